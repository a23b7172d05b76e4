//! Everything that a driver can tell a shard. Every new input is a variant of [`Event`], because programs can match the
//! released [`Input`] exhaustively.

pub use crate::effect::DriverRequest;

use crate::ask::lockout::Lockout;
use crate::conn::service::Decision;
use crate::ids::{ConnId, OpId};
use crate::options::ShardOptions;
use crate::shard::input::Input;
use crate::shard::owner_checks::OwnerStatus;
use crate::store::notice::Notices;
use crate::tenant::memory::Restrictions;

/// The argument of [`Shard::apply`](super::Shard::apply).
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "boxing the options would change a released variant")]
pub enum Event<'a> {
    /// One of the released inputs.
    Input(Input<'a>),
    /// Replaces the options. They apply to the messages that are accepted from now on.
    Options(ShardOptions),
    /// Replaces the restrictions of the tenants that hold too much memory.
    Restrict(Restrictions),
    /// Notices of the store, in order with [`Input::Committed`].
    Notices(Notices),
    /// The response to [`DriverRequest::Authorize`].
    Decided(OpId, Decision),
    /// Precedes the admission of a connection whose user is in a password file or in the store.
    ListedUser(ConnId),
    /// The response to [`Shard::owner_check`](super::Shard::owner_check).
    OwnerChecked {
        /// The connection that waits.
        conn: ConnId,
        /// What is known about the owner.
        status: OwnerStatus,
    },
    /// An admin request that the released `Ask` has no variant for.
    Lockout {
        /// Identifies the response, as in [`Input::Ask`].
        token: u64,
        /// The session and its change.
        request: Lockout,
    },
    /// The driver has stopped or resumed reading a connection. Keep alive is suspended meanwhile.
    Unread {
        /// The affected connection.
        conn: ConnId,
        /// True if reading stopped.
        unread: bool,
    },
}
