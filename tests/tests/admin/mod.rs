//! The admin API and the commands that use it.

mod api;
mod apply;
mod authenticators;
mod bans;
mod bounds;
mod cli;
mod commands;
mod endpoint;
mod listener_updates;
mod logins;
mod resources;
mod responses;
mod round_trips;
mod schema;
mod updates;
mod user_csv;
