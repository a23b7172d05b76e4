//! The simulated authenticator. It accepts every password. A client that uses enhanced authentication gets challenges and is
//! then randomly accepted or refused. A re-authentication may also get a late response, a different identity or no response.

use super::World;
use super::link::Server;
use super::store::ShardInput;
use crate::client::{AuthStart, AuthViolation, METHOD};
use crate::facts::{AuthVerdict, Fact};
use mast_core::codec::Reason;
use mast_core::conn::handshake::{AuthOutcome, CredentialCheck, Identity};
use mast_core::conn::owner::{OwnerCheck, OwnerStatus};
use mast_core::ids::{OpId, TenantId};
use mast_core::shard::input::Input;

/// The reason codes with which a client may be refused.
const REFUSALS: [Reason; 4] =
    [Reason::NOT_AUTHORIZED, Reason::BAD_USER_NAME_OR_PASSWORD, Reason::SERVER_UNAVAILABLE, Reason::BANNED];

impl World {
    /// Whether a client's user name changes with each login, as a token's can. Rules name users, and a cluster lets only the same
    /// user take a connection over, so this applies only to a single node without rules.
    fn has_changing_name(&self, client: usize) -> bool {
        let is_chosen = (self.scenario.seed as usize).wrapping_add(client).is_multiple_of(4);
        is_chosen
            && self.scenario.permissions.is_empty()
            && !self.is_clustered()
            && !self.clients[client].is_raw()
    }

    /// Responds at once, as the driver does. The shard is being polled, and is polled again afterwards.
    pub(super) fn check_owner(&mut self, shard: u16, check: &OwnerCheck) {
        let Some(link) = self.link_of(shard, check.conn) else { return };
        let client = self.links[link].client;
        let status = if self.clients[client].is_raw() {
            OwnerStatus::Protected
        } else if self.has_changing_name(client) && self.is_renewal(link, check) {
            self.marks.hit("a session's owner logged in under a new name");
            OwnerStatus::Renamed
        } else {
            return self.fail("session owner", &format!("client {client} caused {check:?}"));
        };
        let now = self.clock();
        if let Some((node, at)) = self.locate(shard) {
            node.shards[at].handle(now, Input::OwnerChecked { conn: check.conn, status });
        }
    }

    /// Whether a check names the connection's own session, and the user of another of its client's connections.
    fn is_renewal(&self, link: usize, check: &OwnerCheck) -> bool {
        let Identity { tenant, principal, .. } = self.identity(link);
        let client = self.links[link].client;
        let mut others =
            (0..self.links.len()).filter(|other| *other != link && self.links[*other].client == client);
        check.tenant == tenant
            && check.newcomer == principal
            && *check.client_id == *self.clients[client].spec.name
            && others.any(|other| self.identity(other).principal == check.owner)
    }

    /// Picks how a client's next connection authenticates. `None` means with a password.
    pub(super) fn auth_start(&mut self, client: usize) -> Option<AuthStart> {
        let spec = &self.clients[client].spec;
        if spec.auth_steps == 0 || !spec.v5 {
            return None;
        }
        let spoil = match self.auth_draw.below(30) {
            0 => AuthViolation::Method,
            1 | 2 => AuthViolation::Response,
            3 => AuthViolation::Packet,
            _ => AuthViolation::Nothing,
        };
        Some(AuthStart { spoil: if self.faults_over { AuthViolation::Nothing } else { spoil } })
    }

    fn identity(&self, link: usize) -> Identity {
        let client = self.links[link].client;
        let spec = &self.clients[client].spec;
        let user =
            if self.has_changing_name(client) { format!("{}-{link}", spec.name) } else { spec.name.clone() };
        let principal = Some(user.into());
        let identity = Identity::new(TenantId(u32::from(spec.tenant)), principal);
        Identity { claims: self.tracker.permissions.claims(&spec.name), ..identity }
    }

    /// Responds to the pending authentication request of a handshake.
    pub(super) fn authenticated(&mut self, link: usize) {
        let state = &self.links[link];
        if state.closing || !matches!(state.server, Server::Handshake(_)) {
            return;
        }
        let client = state.client;
        let Some(credential_check) = self.links[link].auth_request.take() else { return };
        let tenant = self.clients[client].spec.tenant;
        let response = match &credential_check {
            _ if self.nodes[self.links[link].node].is_none() => {
                AuthOutcome::Refuse { reason: Reason::SERVER_UNAVAILABLE }
            }
            _ if self.joint.as_ref().is_some_and(|joint| !joint.accepts(self.links[link].node, tenant)) => {
                AuthOutcome::Refuse { reason: Reason::SERVER_UNAVAILABLE }
            }
            _ if !self.is_served(tenant) => AuthOutcome::Refuse { reason: Reason::NOT_AUTHORIZED },
            CredentialCheck::Password { .. } => {
                AuthOutcome::Accept { identity: self.identity(link), data: None }
            }
            // A raw client whose bytes happen to request enhanced authentication.
            CredentialCheck::Step { .. } if self.clients[client].spec.auth_steps == 0 => {
                AuthOutcome::Refuse { reason: Reason::BAD_AUTHENTICATION_METHOD }
            }
            CredentialCheck::Step { method, data, .. } => {
                let response = self.next_auth_step(link, method, data.as_deref());
                self.record_verdict(link, &response);
                response
            }
        };
        let state = &mut self.links[link];
        if let Server::Handshake(handshake) = &mut state.server {
            let progress = handshake.authenticated(response, &mut state.handshake_output);
            self.progress(link, progress);
        }
    }

    fn record_verdict(&mut self, link: usize, response: &AuthOutcome) {
        let client = self.links[link].client;
        let verdict = match response {
            AuthOutcome::Accept { .. } => AuthVerdict::Accept,
            AuthOutcome::Continue { .. } => AuthVerdict::Continue,
            AuthOutcome::Refuse { reason } => AuthVerdict::Refuse(reason.0),
        };
        self.marks.hit(match verdict {
            AuthVerdict::Refuse(_) => "authentication refused",
            AuthVerdict::Continue => "authentication continued with a challenge",
            AuthVerdict::Accept | AuthVerdict::Silence => "authentication accepted",
        });
        self.record(Fact::AuthDecided { client, link, verdict });
    }

    /// Returns the next challenge or, after the last one, accepts or refuses. Fails the run if the request does not echo the
    /// previous challenge.
    fn next_auth_step(&mut self, link: usize, method: &str, data: Option<&[u8]>) -> AuthOutcome {
        let client = self.links[link].client;
        let challenges_sent = self.links[link].challenges;
        let expected = if challenges_sent == 0 {
            Vec::new()
        } else {
            vec![challenges_sent; usize::from(challenges_sent)]
        };
        if method != METHOD || data != Some(&expected) {
            self.fail("authentication", &format!("got {method} {data:?}, expected {expected:?}"));
        }
        if challenges_sent + 1 < self.clients[client].spec.auth_steps {
            self.links[link].challenges += 1;
            return AuthOutcome::Continue {
                data: vec![challenges_sent + 1; usize::from(challenges_sent) + 1].into(),
            };
        }
        self.links[link].challenges = 0;
        if !self.faults_over && self.auth_draw.chance(25) {
            return AuthOutcome::Refuse { reason: *self.auth_draw.pick(&REFUSALS) };
        }
        AuthOutcome::Accept { identity: self.identity(link), data: None }
    }

    /// Responds to a shard's re-authentication request for an established connection.
    pub(super) fn reauthenticate(
        &mut self,
        shard: u16,
        op: OpId,
        link: usize,
        credential_check: &CredentialCheck,
    ) {
        let client = self.links[link].client;
        let CredentialCheck::Step { method, data, .. } = credential_check else {
            self.fail("authentication", "password check requested for an established connection");
            return;
        };
        let mut response = self.next_auth_step(link, method, data.as_deref());
        if !self.faults_over && matches!(response, AuthOutcome::Accept { .. }) {
            match self.auth_draw.below(10) {
                // Return a different identity. The broker must refuse it, or that user would gain the session.
                0 => {
                    let identity = Identity { principal: Some(Box::from("another")), ..self.identity(link) };
                    response = AuthOutcome::Accept { identity, data: None };
                    let verdict = AuthVerdict::Refuse(Reason::NOT_AUTHORIZED.0);
                    self.marks.hit("re-authentication as another user was refused");
                    self.record(Fact::AuthDecided { client, link, verdict });
                    self.send_input(ShardInput { shard, input: Input::AuthDone { op, response } });
                    return;
                }
                1 => {
                    self.marks.hit("re-authentication got no response");
                    self.record(Fact::AuthDecided { client, link, verdict: AuthVerdict::Silence });
                    return;
                }
                _ => self.marks.hit("re-authentication accepted"),
            }
        }
        self.record_verdict(link, &response);
        self.send_input(ShardInput { shard, input: Input::AuthDone { op, response } });
    }
}
