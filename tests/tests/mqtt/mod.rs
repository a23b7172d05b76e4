//! The protocol. `tests/run.sh --repeats` runs these tests as two tenants and on two edges.

mod bug_cases_access;
mod bug_cases_delivery;
mod bug_cases_protocol;
mod bug_cases_transport;
mod conformance_connect;
mod conformance_limits;
mod conformance_malformed;
mod conformance_publish;
mod conformance_session;
mod conformance_subscribe;
mod conformance_ws;
mod hardening_listeners;
mod hardening_traffic;
mod real_clients;
mod repeated_publishes;
mod transcripts;
