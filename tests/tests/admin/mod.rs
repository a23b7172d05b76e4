//! The admin API and the commands that use it.

mod ambiguous_input;
mod api;
pub mod apply;
mod apply_safety;
mod apply_transactions;
mod authenticators;
mod backends;
mod bans;
mod bounds;
mod cli;
mod commands;
mod consequences;
mod drift;
mod endpoint;
mod interfaces;
mod listener_updates;
mod logins;
mod outcomes;
mod plans;
mod resources;
mod responses;
mod round_trips;
mod schema;
mod secrets;
mod updates;
mod user_csv;
mod withdrawn_secrets;
