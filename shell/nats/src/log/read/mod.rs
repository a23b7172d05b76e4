//! Brings stored messages to the shards: [`feed`] announces new ones, and [`query`] responds to reads of older ones.

pub(super) mod backlog;
pub(super) mod barriers;
pub(super) mod bound;
pub(super) mod chunk;
pub(super) mod cursor_pages;
pub(super) mod export;
pub(super) mod feed;
pub(super) mod feed_filter;
pub(super) mod feed_waste;
pub(super) mod history;
pub(super) mod interest;
pub(super) mod query;
pub(super) mod sample;
pub(super) mod sessions;
