//! Topic names, filters and the indexes over them.
//!
//! [`name`] and [`filter`] validate client input. [`index`] finds the filters that match a topic, and
//! [`retained`] finds the topics that match a filter. [`interest`] is a cheap, coarse test of whether another
//! shard could have a match. [`naive`] is the reference implementation that all of them are tested against.

mod cover;
pub(crate) mod emqx;
pub(crate) mod escape;
pub mod filter;
mod filter_set;
mod hash;
pub mod index;
pub mod interest;
mod level;
mod list;
pub mod naive;
pub mod name;
pub(crate) mod ordered;
pub mod retained;
mod shapes;
pub mod share;
mod slab;
mod sorted;
mod text_table;
mod trie;

pub use cover::{covers, overlap};
pub use filter::{check_filter, has_wildcard, matches};
pub use filter_set::FilterSet;
pub use index::{ListId, TopicIndex};
pub use interest::{CoarseKey, Interest, TopicKeys};
pub use list::Subscriber;
pub use name::{Limits, TopicError, check_name, measure};
pub(crate) use retained::EarlyPages;
pub use retained::{RetainedCursor, RetainedIndex, ScanStep};
pub use shapes::Shapes;
pub use share::{Shared, split_share};
