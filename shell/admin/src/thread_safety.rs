//! Proves once that [`Admin`] is `Send` and `Sync`.
//!
//! `Admin` reaches most types of the broker, and every request handler holds one. Without explicit implementations, the
//! compiler walks all those types thousands of times, which is half of the time that `mast-api` takes to build.

#![allow(unsafe_code)]

use crate::Admin;

// SAFETY: every field is `Send`, as `check_fields!` asserts. That is the compiler's own rule.
unsafe impl Send for Admin {}
// SAFETY: every field is `Sync`, likewise.
unsafe impl Sync for Admin {}

const fn assert_send_and_sync<T: Send + Sync>(_: &T) {}

/// The pattern is exhaustive, so the build fails until a new field is listed.
macro_rules! check_fields {
    ($($field:ident),*) => {
        const _: fn(&Admin) = |Admin { $($field),* }| {
            $(assert_send_and_sync($field);)*
        };
    };
}

check_fields! {
    http_clients,
    services, memberships, restores, loading,
    state, catalog, stored_size, writer, shard_rpc, control, listeners, drops, recordings, edge, deletions, backlogs,
    connectors, history, shard_config, activity, past_alarms, backups, login_throttle, traces, usage, websockets,
    request_pools, process, clock, pending, next, progress, scheduler, this, erasures, ended_logins, plan_failure
}
