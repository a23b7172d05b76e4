//! Black-box tests of a single node: administration, tenants, tools and failures.

mod admin_api;
mod admin_authenticators;
mod admin_bans;
mod admin_cli;
mod admin_endpoint;
mod admin_logins;
mod admin_schema;
mod chaos;
mod conformance_guard;
mod drops;
mod fuzz_replay;
mod hardening_logins;
mod hardening_process;
mod load;
mod operator_tools;
mod recording;
mod recording_while_running;
mod tenant_bans;
mod tenant_deletion;
mod tenant_http_auth;
mod tenant_identity;
mod tenant_incidents;
mod tenant_isolation;
mod tenant_limits;
mod tenant_mosquitto;
mod tenant_tokens;
