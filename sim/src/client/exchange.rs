//! The client side of enhanced authentication (MQTT 5, 4.12). The client echoes each challenge, and sometimes violates
//! the protocol on purpose.

use super::{Client, Ctx};
use crate::facts::Fact;
use mast_core::codec::{Auth, Packet, Property, PropsBuf, Reason};

/// The authentication method that the simulated node supports.
pub const METHOD: &str = "SIM";

/// A deliberate protocol violation during the exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthViolation {
    /// No violation.
    Nothing,
    /// CONNECT names a method that the node does not support.
    Method,
    /// The response to a challenge names a different method than CONNECT.
    Response,
    /// The client sends PINGREQ instead of responding to a challenge.
    Packet,
}

/// Options for a connection that uses enhanced authentication.
#[derive(Clone, Copy, Debug)]
pub struct AuthStart {
    /// The violation to commit, if any.
    pub spoil: AuthViolation,
}

/// The authentication state of one connection.
#[derive(Debug)]
pub struct Exchange {
    spoil: AuthViolation,
    /// A re-authentication is in progress.
    pub reauthenticating: bool,
}

impl Exchange {
    /// Creates the state when CONNECT is sent.
    #[must_use]
    pub const fn new(start: AuthStart) -> Exchange {
        Exchange { spoil: start.spoil, reauthenticating: false }
    }

    /// The method that CONNECT names.
    #[must_use]
    pub fn method(&self) -> &'static str {
        if self.spoil == AuthViolation::Method { "ODD" } else { METHOD }
    }
}

impl Client {
    /// Records that the server must refuse the packet that is about to be sent, and with which reason code.
    pub(super) fn expect_refusal(&mut self, ctx: &mut Ctx<'_>, link: usize, spoil: AuthViolation) {
        let due = match spoil {
            AuthViolation::Nothing => return,
            // [MQTT-4.12.0-1]
            AuthViolation::Method => Reason::BAD_AUTHENTICATION_METHOD,
            // [MQTT-4.12.0-5], [MQTT-3.1.2-30]
            AuthViolation::Response | AuthViolation::Packet => Reason::PROTOCOL_ERROR,
        };
        ctx.note(Fact::AuthSpoiled { client: self.index, link, due: due.0 });
    }

    /// Handles an AUTH packet from the server.
    pub(super) fn on_auth(&mut self, ctx: &mut Ctx<'_>, auth: &Auth<'_>) {
        let (client, online) = (self.index, self.online());
        let Some(wire) = &mut self.wire else { return };
        let link = wire.link;
        let Some(exchange) = wire.exchange.as_mut().filter(|e| !online || e.reauthenticating) else {
            ctx.broken = Some(format!("[MQTT-4.12.0-6] {auth:?} outside of an exchange"));
            return;
        };
        if auth.props.auth_method() != Some(METHOD) {
            ctx.broken = Some(format!("[MQTT-4.12.0-5] method differs from the one in CONNECT: {auth:?}"));
            return;
        }
        if auth.reason == Reason::SUCCESS {
            exchange.reauthenticating = false;
            ctx.note(Fact::Reauthenticated { client, link });
            return;
        }
        let spoil = if online { AuthViolation::Nothing } else { exchange.spoil };
        ctx.note(Fact::AuthContinued { client, link });
        self.expect_refusal(ctx, link, spoil);
        let method = match spoil {
            AuthViolation::Packet => {
                self.send_packet(ctx, &Packet::PingReq);
                return;
            }
            AuthViolation::Response => "ODD",
            AuthViolation::Nothing | AuthViolation::Method => METHOD,
        };
        let data = auth.props.auth_data().unwrap_or_default();
        self.send_auth(ctx, Reason::CONTINUE_AUTHENTICATION, method, data);
    }

    /// Sends AUTH 0x19 (Re-authenticate), unless a re-authentication is in progress or the connection has no method.
    pub fn reauthenticate(&mut self, ctx: &mut Ctx<'_>) {
        let exchange = self.wire.as_mut().and_then(|wire| wire.exchange.as_mut());
        let Some(exchange) = exchange.filter(|e| !e.reauthenticating) else { return };
        exchange.reauthenticating = true;
        self.send_auth(ctx, Reason::REAUTHENTICATE, METHOD, b"");
    }

    fn send_auth(&mut self, ctx: &mut Ctx<'_>, reason: Reason, method: &str, data: &[u8]) {
        let mut props = PropsBuf::new();
        let fits = props.push(&Property::AuthMethod(method)).is_ok()
            && props.push(&Property::AuthData(data)).is_ok();
        if !fits {
            ctx.broken = Some("AUTH property did not encode".to_owned());
        }
        self.send_packet(ctx, &Packet::Auth(Auth { reason, props: props.as_props() }));
    }
}
