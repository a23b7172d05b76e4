//! MQTT 5 over a WebSocket on the admin endpoint, confined to the caller's tenant and role.

use super::Routes;
use super::wire::{Caller, Names};
use crate::routing::routes;
use axum::http::header;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::BytesMut;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use mast_admin::access::identity::Principal;
use mast_admin::node::request_pools::MAX_OPEN;
use mast_base::model::operators::Role;
use mast_base::model::problem::Problem;
use mast_base::task;
use mast_core::codec::{self, ConnAck, Disconnect};
use mast_core::codec::{Packet, Props, Reason, Version};
use mast_core::ids::TenantId;
use mast_net::listen::ws_codec::{self, WsCodec, WsState};
use mast_runtime::accept::local::{LocalClient, decode, encode};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// The timeout for CONNECT and for each write.
const IO_TIMEOUT: Duration = Duration::from_secs(10);
/// How often an idle connection checks that its login is still valid.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

const MAX_CONNECT_BYTES: u32 = 8 << 10;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(mqtt_websocket))
}

struct Browser {
    stream: TokioIo<Upgraded>,
    codec: WsCodec,
    max_packet: u32,
    received: BytesMut,
    unsent: Vec<u8>,
}

impl Browser {
    /// The next packet. Cancelling this loses nothing.
    async fn receive(&mut self) -> io::Result<BytesMut> {
        loop {
            if let Some(codec::Frame { total, .. }) = codec::cut(&self.received, self.max_packet)
                .map_err(|violation| io::Error::other(violation.why))?
            {
                return Ok(self.received.split_to(total));
            }
            let (mut raw, mut mqtt) = (Vec::with_capacity(16 << 10), Vec::new());
            if self.codec.is_closed()
                || self.unsent.len() > raw.capacity()
                || self.stream.read_buf(&mut raw).await? == 0
            {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let _: WsState =
                self.codec.decode(&raw, &mut mqtt, &mut self.unsent).map_err(io::Error::other)?;
            self.received.extend_from_slice(&mqtt);
        }
    }

    /// Sends the pending control frames, and then `packet` unless it is empty.
    async fn send(&mut self, packet: &[u8]) -> io::Result<()> {
        let mut frames = std::mem::take(&mut self.unsent);
        if !packet.is_empty() {
            ws_codec::wrap(packet, &mut frames);
        }
        timeout(IO_TIMEOUT, async { self.stream.write_all(&frames).await.and(self.stream.flush().await) })
            .await?
    }
}

/// The role needed to send a packet. Publishing changes state, and a shared subscription takes messages from the other
/// members, so both need an operator.
fn required_role(packet: &[u8]) -> Role {
    match decode(packet) {
        Some(Packet::Subscribe(subscribe))
            if subscribe
                .filters
                .iter()
                .any(|(filter, _)| filter.starts_with("$share/") || filter.starts_with("$queue/")) =>
        {
            Role::Operator
        }
        Some(Packet::Publish(_)) | None => Role::Operator,
        Some(_) => Role::Viewer,
    }
}

fn connect_as(caller: &Caller, tenant: TenantId, keep_alive: u16) -> io::Result<LocalClient> {
    if caller.admin.control.registry().name(tenant).is_some_and(|name| caller.admin.is_starting(name)) {
        return Err(io::Error::other(
            "the tenant is starting: its plan or a shared connector is not in place yet",
        ));
    }
    LocalClient::connect(caller.admin.control.acceptor(), super::sender::identity(caller, tenant), keep_alive)
}

async fn relay(caller: &Caller, tenant: &str, browser: &mut Browser) -> io::Result<()> {
    let permits = |role| {
        Principal::find(&caller.admin, &caller.credential).is_some_and(|principal| principal.role >= role)
            && (role == Role::Viewer || crate::lockout::check_not_suspended(caller).is_ok())
    };
    let mut broker = match (decode(&timeout(IO_TIMEOUT, browser.receive()).await??), caller.tenant(tenant)) {
        (Some(Packet::Connect(connect)), Ok(id))
            if connect.version == Version::V5
                && super::access::passes_csrf(&caller.headers, connect.password) =>
        {
            connect_as(caller, id, connect.keep_alive)?
        }
        _ => {
            return browser
                .send(&encode(&Packet::ConnAck(ConnAck {
                    session_present: false,
                    code: Reason::NOT_AUTHORIZED,
                    props: Props::EMPTY,
                }))?)
                .await;
        }
    };
    browser.max_packet = caller.admin.control.config().mqtt.max_packet_size;
    browser.send(&broker.receive().await?).await?;
    loop {
        let outbound = tokio::select! {
            packet = broker.receive() => packet?,
            packet = browser.receive() => {
                let packet = packet?;
                if !permits(required_role(&packet)) {
                    break;
                }
                timeout(IO_TIMEOUT, broker.send(&packet)).await??;
                continue;
            }
            () = tokio::time::sleep(RECHECK_INTERVAL) => bytes::Bytes::new(),
        };
        if !permits(Role::Viewer) {
            break;
        }
        browser.send(&outbound).await?;
    }
    browser
        .send(&encode(&Packet::Disconnect(Disconnect {
            reason: Reason::NOT_AUTHORIZED,
            props: Props::EMPTY,
        }))?)
        .await
}

/// Upgrades to MQTT 5 over WebSocket. The session is clean, has no will and gets an assigned client ID. With a cookie login,
/// the CONNECT password is the CSRF token. A viewer that publishes or joins a shared group is disconnected (0x87).
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/mqtt", tag = "messages",
    params(("tenant" = String, Path, description = "The tenant")),
    responses((status = 101), (status = "4XX", body = Problem)))]
async fn mqtt_websocket(
    mut caller: Caller,
    Names(tenant): Names<String>,
    mut request: Parts,
) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    let (Some(upgrade), Some(Ok(key))) = (
        request.extensions.remove::<OnUpgrade>(),
        request.headers.get(header::SEC_WEBSOCKET_KEY).map(HeaderValue::to_str),
    ) else {
        return Err(Problem::new(
            426,
            "upgrade",
            "this path is a WebSocket",
            "a proxy must forward the Upgrade and Connection headers",
        ));
    };
    let max_packet = caller.admin.control.config().mqtt.max_packet_size;
    let open = caller.admin.websockets.open(&tenant, caller.tenant.is_none()).ok_or_else(|| {
        Problem::new(
            429,
            "too_many_websockets",
            format!("this tenant has {MAX_OPEN} console clients"),
            "close one",
        )
    })?;
    let charge =
        caller.tenant.as_deref().map(|own| caller.admin.request_pools.charge_websocket(own)).transpose()?;
    // The request ends with the upgrade.
    caller.charges = None;
    task::spawn(async move {
        let _held = (open, charge);
        let Ok(stream) = upgrade.await.map(TokioIo::new) else { return };
        let mut browser = Browser {
            stream,
            codec: WsCodec::new(2 * u64::from(max_packet)),
            max_packet: MAX_CONNECT_BYTES,
            received: BytesMut::new(),
            unsent: Vec::new(),
        };
        let result = relay(&caller, &tenant, &mut browser).await;
        if !browser.codec.is_closed() {
            ws_codec::write_close(&mut browser.unsent, 1000);
        }
        if let Err(error) = result.and(browser.send(&[]).await) {
            mast_base::debug!(%error, "the console's MQTT connection ended");
        }
    });
    let accept = mast_net::listen::ws::accept_value(key);
    Ok((
        StatusCode::SWITCHING_PROTOCOLS,
        [
            (header::CONNECTION, "upgrade"),
            (header::UPGRADE, "websocket"),
            (header::SEC_WEBSOCKET_PROTOCOL, "mqtt"),
            (header::SEC_WEBSOCKET_ACCEPT, &accept),
        ],
    )
        .into_response())
}
