//! Disconnects clients that were banned while they were connected.

use super::shard_rpc::TimedOut;
use crate::Admin;
use crate::objects::bans::{REVOCATION_PREFIX, SUSPENSION_PREFIX};
use mast_core::admin_request::lockout::{Lockout, LockoutAction};
use mast_core::admin_request::{AdminRequest, AdminResponse, SessionFilter};
use mast_core::codec::Reason;
use mast_core::identity::CONNECTOR_PREFIX;
use mast_core::ids::{ShardIx, TenantId};
use mast_net::auth::{BanCandidate, Bans};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// The most sessions that one shard request returns.
const SESSIONS_PER_REQUEST: u32 = 1000;

/// Disconnects (0x98) the banned clients of the tenant `of`, or of all tenants if it is `None`. Returns their number.
///
/// # Errors
/// A shard did not respond in time. Its clients stay connected.
pub async fn evict(admin: &Arc<Admin>, bans: &Bans, of: Option<&str>) -> Result<usize, TimedOut> {
    if bans.is_empty() {
        return Ok(0);
    }
    // Before it handles its next request, each shard refuses the banned clients that still wait for their CONNACK.
    admin.control.auth.bans.begin_eviction();
    let mut disconnected = 0;
    for name in of.map_or_else(|| admin.control.tenant_names(), |of| vec![of.to_owned()]) {
        let Some(tenant) = admin.control.tenant(&name) else { continue };
        for shard in 0..admin.shard_rpc().shards() {
            for ask in evictions_on(admin, bans, (&name, tenant), ShardIx(shard)).await? {
                let disconnects =
                    !matches!(ask, AdminRequest::Lockout(Lockout { action: LockoutAction::DiscardWill, .. }));
                let (response, _) = admin.shard_rpc().request(ShardIx(shard), ask).await?;
                if disconnects && matches!(response, AdminResponse::Done) {
                    disconnected += 1;
                }
            }
        }
    }
    Ok(disconnected)
}

/// The requests that disconnect a shard's banned clients. A revoked one must not speak through its will.
async fn evictions_on(
    admin: &Arc<Admin>,
    bans: &Bans,
    (name, tenant): (&str, TenantId),
    shard: ShardIx,
) -> Result<Vec<AdminRequest>, TimedOut> {
    let now = admin.clock.now().wall;
    let mut found = Vec::new();
    let mut from = Some(0);
    while let Some(at) = from {
        let filter = SessionFilter { connected: Some(true), ..SessionFilter::default() };
        let ask = AdminRequest::Sessions { tenant, from: at, max: SESSIONS_PER_REQUEST, filter };
        let (AdminResponse::Sessions { sessions, next }, peers) =
            admin.shard_rpc().request(shard, ask).await?
        else {
            break;
        };
        for (session, peer) in sessions.into_iter().zip(peers) {
            // No ban refuses a connector, so it would only reconnect and miss the QoS 0 messages in between.
            if session.client.starts_with(CONNECTOR_PREFIX) {
                continue;
            }
            let user = session.user.as_deref();
            let suspect = BanCandidate {
                tenant: Some(name),
                client_id: &session.client,
                user,
                address: address(&peer),
            };
            let Some(ban) = bans.find(&suspect, now) else { continue };
            let client = session.client;
            // First, because the end of a clean session would publish a delayed will.
            if session.will && !ban.id.starts_with(SUSPENSION_PREFIX) {
                let action = LockoutAction::DiscardWill;
                found.push(AdminRequest::Lockout(Lockout { tenant, client: client.clone(), action }));
            }
            found.push(if ban.id.starts_with(REVOCATION_PREFIX) {
                AdminRequest::Lockout(Lockout { tenant, client, action: LockoutAction::Revoke })
            } else {
                AdminRequest::Disconnect { tenant, client, reason: Reason::ADMINISTRATIVE_ACTION }
            });
        }
        from = next;
    }
    Ok(found)
}

/// Extracts the IP address from a connection's description, which has the form `ADDRESS:PORT (CLIENT_ID)`.
fn address(peer: &str) -> Option<IpAddr> {
    let text = peer.split(' ').next().unwrap_or_default();
    text.parse::<SocketAddr>().ok().map(|a| a.ip().to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ip_address_is_parsed_from_a_connection_description() {
        let ip = |text: &str| text.parse::<IpAddr>().ok();
        assert_eq!(address("192.0.2.1:4711 (c 1)"), ip("192.0.2.1"));
        assert_eq!(address("[2001:db8::1]:4711 (c)"), ip("2001:db8::1"));
        assert_eq!(address("[::ffff:192.0.2.1]:4711"), ip("192.0.2.1"));
        assert_eq!(address("/run/mast.sock (c)"), None);
    }
}
