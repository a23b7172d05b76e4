//! Checks of everything that `tests/fixtures/create.sh` stores.

mod access;
mod connectors;
mod delays;
mod devices;
mod erasures;
mod messages;
mod plans;

use super::fixture::{Fixture, Release, TENANTS};
use mast_tests::{Api, Connect};
use serde_json::Value;

pub use connectors::check_alarm_history;
pub use delays::check_pending_publish;
pub use erasures::check_erasure_finishes;
pub use messages::{check_drops, check_stream_position};

/// The tenant with most of the data that 0.1.4 added.
const UMBRELLA: &str = "umbrella";
/// The tenants with the data that 0.1.5 added. Only the first has a plan.
const WAYNE: &str = "wayne";
const STARK: &str = "stark";

/// Checks all data of the fixture's release. This consumes the backlogs.
pub fn check(fixture: &Fixture) {
    if fixture.release >= Release::V0_1_5 {
        plans::check(fixture);
        devices::check_enrollments(fixture);
        for tenant in [WAYNE, STARK] {
            devices::check_receipts(fixture, tenant);
        }
        delays::check_due_publish(fixture);
        access::check_locks(fixture);
        messages::check_usage(fixture, WAYNE);
    }
    if fixture.release >= Release::V0_1_4 {
        access::check_foreign_hashes(fixture);
        access::check_token_binding(fixture);
        access::check_session_of_deleted_user(fixture);
        connectors::check_target_settings(fixture);
        connectors::check_copy(fixture);
        delays::check_wills(fixture);
        delays::check_copies(fixture);
        messages::check_bursts(fixture);
        messages::check_rewinds(fixture);
    }
    if fixture.release >= Release::V0_1_3 {
        erasures::check_erasures(fixture);
        access::check_http_authorization(fixture);
        access::check_suspension(fixture);
    }
    for tenant in TENANTS {
        messages::check_sessions(fixture, tenant);
        access::check_restrictions(fixture, tenant);
        if fixture.release >= Release::V0_1_1 {
            connectors::check_backlog(fixture, tenant);
        }
        // This precedes the check of the HTTP authenticator, which replaces its service.
        if fixture.release >= Release::V0_1_3 {
            access::check_rotations(fixture, tenant);
            access::check_revocation(fixture, tenant);
            connectors::check_side_queue(fixture, tenant);
            messages::check_sparkplug(fixture, tenant);
        }
        if fixture.release >= Release::V0_1_2 {
            messages::check_origins(fixture, tenant);
            messages::check_stream(fixture, tenant);
            messages::check_declared_groups(fixture, tenant);
            messages::check_presence(fixture, tenant);
            connectors::check_dead_letters(fixture, tenant);
            access::check_host_and_ca(fixture, tenant);
            access::check_issuer(fixture, tenant);
            access::check_http_authenticator(fixture, tenant);
        }
    }
    if fixture.release >= Release::V0_1_1 {
        access::check_console(fixture);
    }
}

/// A persistent session of the tenant's user.
fn connect(tenant: &str, client_id: &str) -> Connect {
    Connect::v5(client_id).persistent().login(&format!("{tenant}-user"), "secret")
}

/// Reads a tenant's resource from the admin API.
#[track_caller]
fn get(fixture: &Fixture, tenant: &str, path: &str) -> Value {
    Api::bootstrap(&fixture.broker).get(&format!("/api/v1/tenants/{tenant}/{path}")).ok()
}
