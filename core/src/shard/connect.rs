//! Takes an admitted CONNECT to its CONNACK: selects the session, checks its owner and stores what must be
//! durable first.
//!
//! `admit` registers a connection that has passed authentication. In a cluster, `locate_session` then fetches
//! its session from another node if necessary. `choose_session` resumes, replaces or creates the session and
//! writes its record if it needs one. `go_online` sends the CONNACK once that write has completed.

use crate::activity::Kind;
use crate::authz::{Access, Request};
use crate::codec::{ConnAck, Connect, Packet, Property, Props, PropsBuf, Reason, Version};
use crate::conn::alias::{AliasesIn, AliasesOut};
use crate::conn::handshake::{Admission, put_refusal};
use crate::conn::owner::OwnerStatus;
use crate::conn::{Conn, Terms};
use crate::delivery::permissions::{self, Requester};
use crate::effect::{Effect, LogEvent};
use crate::identity::{CONNECTOR_PREFIX, is_exempt_session};
use crate::ids::{ConnId, SessionId, SessionUid};
use crate::invariant::DebugExpect;
use crate::pending::fallback::Fallback;
use crate::pending::ops::{Connecting, Op};
use crate::persistence;
use crate::quota::connect::{ExistingSession, QuotaCheck};
use crate::report::client_events::{self, ClientEvent};
use crate::session::presence::Presence;
use crate::session::will::Will;
use crate::session::{ExpiryClock, Login, Session};
use crate::shard::close::for_each_qos0;
use crate::shard::owner_checks;
use crate::shard::presence;
use crate::shard::{Shard, successors, timeouts};
use crate::store::port::{CommitResult, Refusal, Write};
use crate::store::position::Seq;
use crate::sys::Drop;
use crate::sys::discards::Cause;
use crate::sys::drops::{Lost, Party, Role};
use crate::tenant::mount::Mount;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// Clients reject a larger Maximum Packet Size.
const ANNOUNCED_PACKET_MAX: u32 = 268_435_455;

impl Shard {
    /// Registers a connection whose CONNECT has passed the handshake, and starts looking for its session.
    /// Refuses it if its tenant is not served here or the node is shutting down or redirecting clients.
    pub(crate) fn admit(&mut self, id: ConnId, admission: Box<Admission>) {
        let mount = Mount::new(admission.identity.tenant);
        let mut conn = Conn::new(id, admission.version, mount, self.cx.clients.system_now);
        let Ok(connect) = admission.packet() else {
            // The handshake decoded the same bytes, so this is a driver bug.
            self.cx.log(LogEvent::Invariant { what: "admitted CONNECT does not decode" });
            self.cx.effects.push(Effect::Close { conn: id, flush: false });
            return;
        };
        self.negotiate(&mut conn, &connect, &admission);
        let slot = id.idx as usize;
        if self.cx.clients.conns.len() <= slot {
            self.cx.clients.conns.resize_with(slot + 1, || None);
        }
        let counted = conn.is_counted();
        self.cx.clients.conns[slot] = Some(Box::new(conn));
        if counted && let Some(tenant) = self.cx.tenants.state_mut(mount.tenant()) {
            tenant.counters.connected += 1;
            tenant.counters.connects += 1;
        }
        if !self.cx.serves(mount.tenant()) {
            self.refuse_admission(id, Reason::NOT_AUTHORIZED);
            return;
        }
        if self.cx.draining {
            // 0x8B (Server shutting down) is not valid in a CONNACK.
            self.refuse_admission(id, Reason::SERVER_UNAVAILABLE);
            return;
        }
        if self.refuse_if_redirecting(id) {
            return;
        }
        super::service_checks::check_will(self, id, admission);
    }

    /// Applies the node's settings and the tenant's limits to a new connection.
    fn negotiate(&self, conn: &mut Conn, connect: &Connect<'_>, admission: &Admission) {
        let settings = &self.cx.clients.settings;
        let tenant = admission.identity.tenant;
        let caps = self.quotas.caps(&self.cx.clients.settings, tenant);
        let aliases_out = connect.props.topic_alias_maximum().unwrap_or(0).min(settings.topic_alias_out_max);
        let terms = Terms {
            receive_maximum: caps.receive_maximum,
            // A connector applies the limit of its CONNACK itself, except to the copies of messages that were accepted once.
            max_packet: if admission.client_id.starts_with(CONNECTOR_PREFIX) {
                u32::MAX
            } else {
                caps.max_packet
            },
            keep_alive_secs: caps.keep_alive(connect.version, connect.keep_alive),
            aliases_in: AliasesIn::new(caps.aliases),
            aliases_out: AliasesOut::new(aliases_out, self.cx.hash_seed),
            out_high_water: settings.out_high_water,
        };
        conn.negotiate(connect, admission, terms);
        *conn.origin_mut() = crate::conn::origin::ConnOrigin::of(
            connect,
            &admission.identity.claims,
            &self.cx.clients.settings,
        );
        let limits_deliveries =
            self.cx.clients.rates.get(tenant).is_some() && !is_exempt_session(&admission.client_id);
        conn.quota_mut().apply_limits(self.quotas.limits_packets(tenant), limits_deliveries);
    }

    /// Resumes, replaces or creates the session for a CONNECT.
    pub(crate) fn choose_session(&mut self, id: ConnId, connect: &Connect<'_>, admission: &Admission) {
        let mount = Mount::new(admission.identity.tenant);
        let client_id = &admission.client_id;
        let identity = &admission.identity;
        let user = identity.principal.as_deref();
        let permissions = permissions::resolve(&self.cx, mount.tenant(), user, client_id, &identity.claims);
        if let (Some(permissions), Some(will)) = (&permissions, &connect.will) {
            let verdict = permissions.check(&Request::publish(will.topic, will.qos, will.retain));
            if !verdict.allowed {
                // Refuse a will that could never be published, before the client relies on it.
                let party = Party { tenant: mount.tenant(), role: Role::Publisher, name: client_id };
                let lost = Lost::packet(will.topic, will.qos, will.payload);
                self.cx.clients.dropped(Drop::NotAuthorized, &party, &lost);
                permissions::note_denial(
                    &mut self.cx,
                    Requester::Connecting(mount.tenant(), client_id),
                    Access::Publish,
                    will.topic,
                    verdict,
                );
                self.cx.activity.note_denied_will();
                self.refuse_admission(id, Reason::NOT_AUTHORIZED);
                return;
            }
        }
        let found = self.cx.tenants.state_mut(mount.tenant()).and_then(|t| t.clients.get(client_id).copied());
        let mut present = false;
        let mut old_epoch = 0;
        let mut discarded = None;
        let mut chosen = None;
        if let Some(old) = found {
            let Some(session) = self.cx.clients.live_session(old) else { return };
            // A service is not asked again about a session's subscriptions, and never about a superuser's.
            let needs_service =
                self.cx.policies.of(mount.tenant()).service.is_some() && !identity.claims.superuser;
            let has_unchecked_subscriptions =
                session.claims().superuser || session.claims().has_deleted_user();
            let mut may_resume = !(needs_service && has_unchecked_subscriptions);
            if !session.may_be_claimed_for(user) {
                match self.owner_checks.status(id, session.principal()) {
                    OwnerStatus::Protected => {
                        let owner = session.principal().map(Box::from);
                        let is_listed = session.has_listed_owner();
                        return owner_checks::begin(self, id, owner, is_listed, Box::new(admission.clone()));
                    }
                    // Rules apply to every subscription and delivery, but a service has allowed the subscriptions only for the former user.
                    OwnerStatus::Gone => {
                        may_resume = user.is_some() && self.cx.policies.of(mount.tenant()).service.is_none()
                    }
                    OwnerStatus::Renamed => {}
                    OwnerStatus::Displaced => may_resume = false,
                }
            }
            // An enrollment code grants a name, but nothing that its earlier holder has left.
            if identity.claims.enrolled().is_some() && !session.is_of_device(user, &identity.claims) {
                may_resume = false;
            }
            // A connector that leaves the configuration file can uncover a tenant's connector of the same name.
            if identity.claims.is_tenant_connector() && session.claims().is_file_connector() {
                may_resume = false;
            }
            old_epoch = session.epoch();
            let busy = session.is_busy();
            let existing = ExistingSession { conn: session.conn(), is_persistent: session.is_persistent() };
            if existing.conn.is_some_and(|former| successors::must_wait(self, id, admission, former)) {
                return;
            }
            // If the record is being written, the quota is checked after that write completes.
            let check = if busy {
                QuotaCheck::Granted
            } else {
                self.quotas.acquire_connect(&mut self.cx, id, connect, admission, Some(existing))
            };
            if !self.may_proceed(id, &check) {
                return;
            }
            let Some(session) = self.cx.clients.live_session(old) else { return };
            if !session.is_busy()
                && let Some(displaced) = session.conn()
            {
                let replaying = session.has_scans();
                self.cx.clients.counters.takeovers += 1;
                self.cx.clients.counters.takeovers_replaying += u64::from(replaying);
                self.cx.log(LogEvent::TakenOver { conn: displaced });
                self.successors.hand_over(&mut self.cx, &self.quotas, id, admission, displaced);
                // [MQTT-3.1.4-3]
                self.disconnect(displaced, Reason::SESSION_TAKEN_OVER);
            }
            if let Some(session) = self.cx.clients.session(old).filter(|s| s.is_busy()) {
                if let Some(displaced) = session.wait_for_record(id, Box::new(admission.clone())) {
                    self.refuse_admission(displaced, Reason::SERVER_BUSY);
                }
                return;
            }
            // A session with expiry 0 has just ended with its connection.
            let now = self.cx.clients.now;
            let redirected = self.awaits_redirect(old);
            if let Some(session) = self.cx.clients.session(old) {
                let is_over = session.is_over(self.cx.timeline.downtime(), &self.cx.tenancy.registry, now);
                if connect.clean_start || !may_resume || is_over {
                    // [MQTT-3.1.2-4] The session ends, which publishes a pending will (MQTT 5, 3.1.3.2.2),
                    // unless the client was redirected here from another node.
                    if redirected {
                        session.take_will();
                    }
                    let cause = if is_over {
                        Cause::SessionExpired
                    } else if client_id.starts_with(CONNECTOR_PREFIX) {
                        // A connector starts clean only to delete its session.
                        Cause::SessionDeleted
                    } else {
                        Cause::CleanStart
                    };
                    discarded = Some((old, cause));
                } else {
                    present = true;
                    chosen = Some(old);
                }
            }
        }
        if found.is_none() {
            let check = self.quotas.acquire_connect(&mut self.cx, id, connect, admission, None);
            if !self.may_proceed(id, &check) {
                return;
            }
        }
        let mut writes = Vec::new();
        let mut published_will = None;
        // The new connection takes over what the previous one owes.
        let former =
            found.and_then(|old| self.cx.clients.session(old)).map(|old| core::mem::take(old.presence_mut()));
        let owes_presence =
            former.is_some_and(Presence::is_owed) || presence::is_shown(&self.cx, mount.tenant(), client_id);
        let mut backlog = None;
        if let Some((old, cause)) = discarded {
            backlog = self.discards.of_offline(&self.cx, old, cause);
            writes = self.end_session_writes(old);
        } else if let Some(old) = chosen
            && self.will_is_due(old)
        {
            // The previous connection ended and the will delay has passed, so reconnecting does not cancel
            // the will.
            published_will = self.cx.clients.session(old).and_then(|s| s.will().cloned().map(Box::new));
            writes = self.fire_will(old, false);
        }
        let session_id = chosen.unwrap_or_else(|| {
            let uid = SessionUid::from_random(self.cx.rng.next_u64());
            let session = Session::new(mount, uid, client_id.clone(), admission.identity.principal.clone());
            self.add_session(session)
        });
        let caps = self.quotas.caps(&self.cx.clients.settings, mount.tenant());
        // A connector's durability and throughput do not depend on the limits for clients.
        let (expiry, max_window) = if client_id.starts_with(CONNECTOR_PREFIX) {
            (connect.props.session_expiry().unwrap_or(0), u16::MAX)
        } else {
            let settings = &self.cx.clients.settings;
            let expiry = caps.expiry(connect, admission, settings);
            let windows = [settings.max_inflight_out, settings.max_inflight_clean];
            let clean =
                expiry == 0 && self.cx.clients.session(session_id).is_some_and(|s| !s.is_persistent());
            (expiry, if clean { windows[0].max(windows[1]) } else { windows[0] })
        };
        let window = connect.props.receive_maximum().unwrap_or(u16::MAX).min(max_window).max(1);
        let will = connect.will.as_ref().map(|w| Box::new(Will::from_packet(w, &self.cx.clients.settings)));
        let Some(conn) = self.cx.clients.live_conn(id) else { return };
        conn.bind(session_id);
        let window = if conn.controls_flow() { 0 } else { window };
        let login = Login {
            conn: id,
            arrival: conn.arrival(),
            previous_epoch: old_epoch,
            expiry_secs: expiry,
            window,
            claims: identity.claims.clone(),
            permissions,
            will,
        };
        let is_unverified = self.cx.lacks_quorum
            && self
                .cluster
                .as_ref()
                .is_some_and(|cluster| cluster.is_unverified(&(mount.tenant(), Box::from(&**client_id))));
        let owes_event = owes_presence
            || client_events::is_wanted(&self.cx, (mount.tenant(), client_id), ClientEvent::Disconnect);
        let Some(session) = self.cx.clients.live_session(session_id) else { return };
        let persists = !session.is_persistent() && expiry > 0;
        session.set_owner(user, self.owner_checks.is_listed(id));
        let replaced = session.attach(login);
        // A connector's interval is mast's own choice.
        let requested = connect.props.session_expiry().filter(|_| !client_id.starts_with(CONNECTOR_PREFIX));
        session.set_expiry_clock(ExpiryClock::of(requested, expiry));
        *session.presence_mut() = Presence::new(owes_presence);
        // The will to put back if the commit fails.
        let previous = if writes.is_empty() { replaced } else { published_will };
        // `store_will` writes the record once the quorum is back.
        let is_deferred =
            is_unverified && writes.is_empty() && !session.is_persistent() && !session.is_stored();
        let must_store = (session.needs_record() || owes_event) && !is_deferred;
        if must_store || !writes.is_empty() {
            session.begin_record_write();
        }
        if persists && !is_exempt_session(client_id) {
            self.quotas.session_persists(&mut self.cx, id, mount.tenant());
        }
        let admission = Box::new(admission.clone());
        let fallback = Fallback::of(&writes);
        let connecting =
            Connecting { conn: id, session: session_id, owes_event, present, admission, fallback, previous };
        if must_store {
            self.add_session_write(session_id, &mut writes);
        }
        let commit = if writes.is_empty() {
            self.go_online(connecting);
            None
        } else {
            let durability = self.cx.durability();
            Some(self.cx.commit(Op::Connect(Box::new(connecting)), writes, durability))
        };
        self.discards.count_after(&mut self.cx, commit, backlog);
    }

    /// Adds the session's record to a CONNECT's commit.
    pub(super) fn add_session_write(&mut self, session_id: SessionId, writes: &mut Vec<Write>) {
        writes.extend(persistence::unsaved_cursor_write(&mut self.cx, session_id));
        let mut put = persistence::session_write(&mut self.cx, session_id);
        // Merge it with the delete of the discarded session's record, because a commit must not write a
        // key twice.
        if let Write::Put { key, expect, .. } = &mut put
            && let Some(at) =
                writes.iter().position(|w| matches!(w, Write::Delete { key: k, .. } if k == key))
            && let Write::Delete { expect: former, .. } = writes.remove(at)
        {
            *expect = former;
        }
        writes.push(put);
    }

    /// Repeats a CONNECT's commit after the store has refused the previous connection's messages.
    fn connect_without_messages(&mut self, mut connecting: Connecting, needs_record: bool) {
        let fallback = core::mem::take(&mut connecting.fallback);
        self.drop_messages(&fallback, &connecting.admission.client_id);
        // In a cluster, the will stays in the record if the repeated commit fails, and the next owner publishes it.
        if !self.cx.is_clustered() {
            super::unstored::route_undelivered(self, &fallback);
        }
        connecting.previous = None;
        let mut writes = fallback.into_writes();
        if needs_record {
            self.add_session_write(connecting.session, &mut writes);
        }
        if writes.is_empty() {
            self.connect_stored(connecting, &CommitResult::Done { last: Seq(0) });
        } else {
            let durability = self.cx.durability();
            self.cx.commit(Op::Connect(Box::new(connecting)), writes, durability);
        }
    }

    /// Retries a CONNECT that waited for its session's record or for quota.
    pub(crate) fn retry_connect(&mut self, id: ConnId, admission: Box<Admission>) {
        if self.is_still_connecting(id) {
            self.locate_session(id, admission);
        }
    }

    /// Handles the result of storing the session record for a CONNECT.
    pub(crate) fn connect_stored(&mut self, connecting: Connecting, result: &CommitResult) {
        let id = connecting.conn;
        let still = self.is_still_connecting(id);
        if self.cx.is_clustered()
            && matches!(result, CommitResult::Unknown | CommitResult::Refused(Refusal::Conflict { .. }))
        {
            self.connect_in_doubt(connecting, result);
            return;
        }
        // Another node may have taken the session over during the write.
        let Some(session) = self.cx.clients.session(connecting.session) else { return };
        if connecting.fallback.applies_to(result) {
            let needs_record = session.needs_record() || connecting.owes_event;
            return self.connect_without_messages(connecting, needs_record);
        }
        if session.stored_mut().adopt_revision(result) {
            let write = persistence::session_write(&mut self.cx, connecting.session);
            let durability = self.cx.durability();
            self.cx.commit(Op::Connect(Box::new(connecting)), alloc::vec![write], durability);
            return;
        }
        self.cx.readmit.extend(session.end_record_write());
        match result {
            CommitResult::Done { last } => {
                if session.needs_record() || connecting.owes_event {
                    session.stored_mut().confirm_revision(Some(*last));
                    if !self.still_owned(connecting.session, *last) {
                        return;
                    }
                }
                if still {
                    self.go_online(connecting);
                } else {
                    // The client left meanwhile.
                    self.left_while_connecting(connecting.session);
                }
            }
            CommitResult::Refused(_) | CommitResult::Unknown => {
                let reason = match crate::shard::complete::reason_of(result) {
                    Reason::QUOTA_EXCEEDED => Reason::QUOTA_EXCEEDED,
                    _ => Reason::SERVER_UNAVAILABLE,
                };
                if still {
                    self.refuse_admission(id, reason);
                }
                // The session that a clean start has ended cannot take its will back.
                if !connecting.present && *result != CommitResult::Unknown {
                    self.drop_messages(&connecting.fallback, &connecting.admission.client_id);
                    // In a cluster, the session's next owner finds the will in the record.
                    if !self.cx.is_clustered() {
                        super::unstored::route_undelivered(self, &connecting.fallback);
                    }
                }
                // After a timeout, the previous will may have been published by the same commit.
                let previous = if *result == CommitResult::Unknown { None } else { connecting.previous };
                self.connect_failed(connecting.session, connecting.present, previous);
            }
        }
    }

    /// Handles a conflict or timeout on the session record in a cluster. Another node may own the session, so
    /// it is dropped here and reloaded from the store.
    fn connect_in_doubt(&mut self, connecting: Connecting, result: &CommitResult) {
        let id = connecting.conn;
        let now = self.cx.clients.now;
        if let Some(session) = self.cx.clients.session(connecting.session) {
            session.detach(now);
        }
        let client = self.cx.client_of(connecting.session);
        let waits = self.is_still_connecting(id);
        if *result == CommitResult::Unknown && waits {
            self.refuse_admission(id, Reason::SERVER_UNAVAILABLE);
        }
        let Some(client) = client else { return };
        self.take_over_later(client.clone());
        self.disown_session(connecting.session);
        if *result != CommitResult::Unknown && waits {
            self.take_over(client, Some((id, connecting.admission)));
        }
    }

    /// Refuses an admitted connection: sends a CONNACK with `reason` and closes it.
    pub(crate) fn refuse_admission(&mut self, id: ConnId, reason: Reason) {
        self.refuse_with_props(id, reason, Props::EMPTY);
    }

    /// Like `refuse_admission`, with CONNACK properties.
    pub(crate) fn refuse_with_props(&mut self, id: ConnId, reason: Reason, props: Props<'_>) {
        // A connection that waited for a session may already be closing, and must not be subtracted twice.
        if self.cx.clients.conn(id).is_none_or(|conn| conn.is_closing()) {
            return;
        }
        self.cx.clients.counters.refused += 1;
        self.cx.clients.write(id, |conn| {
            put_refusal(reason, props, conn.version(), conn.max_packet_out(), conn.out_mut().tail());
        });
        let Some(conn) = self.cx.clients.live_conn(id) else { return };
        let unprocessed = conn.begin_close();
        let tenant = conn.tenant();
        let counted = conn.is_counted();
        let (client_id, source) = conn.take_applicant();
        let user = conn.username().map(Box::from);
        let publisher = Party { tenant, role: Role::Publisher, name: &client_id };
        for_each_qos0(&unprocessed, conn.max_packet_in(), conn.version(), |lost| {
            self.cx.clients.dropped(Drop::ConnectionClosed, &publisher, lost);
        });
        if let Some(tenant) = self.cx.tenants.state_mut(tenant) {
            // The counters start again if the tenant was deleted while the CONNECT waited for the store.
            tenant.counters.connected = tenant.counters.connected.saturating_sub(counted.into());
            let tenant = Box::from(&*tenant.name);
            self.cx.activity.refuse();
            self.cx.log(LogEvent::Refused { tenant, client_id, user, source, reason });
        }
        self.quotas.release_conn(&mut self.cx, id, tenant);
        self.cx.effects.push(Effect::Close { conn: id, flush: true });
    }

    /// Sends the CONNACK and starts delivery.
    fn go_online(&mut self, connecting: Connecting) {
        let Connecting { conn: id, session, present, admission, .. } = connecting;
        self.owner_checks.forget(id);
        self.cx.clients.counters.connects += 1;
        let Some(connect) =
            admission.packet().ok().debug_expect("the CONNECT was decoded when it was admitted")
        else {
            return;
        };
        if !self.put_connack(id, session, present, &connect, &admission) {
            // The connection was never accepted, so its will is not published.
            self.close(id, false);
            if !present && let Some(created) = self.cx.clients.session(session) {
                // The client never learned its client ID, so it could not resume the session.
                created.set_expiry(0);
            }
            self.left_while_connecting(session);
            return;
        }
        if let Some(conn) = self.cx.clients.conn(id) {
            conn.go_online();
            if conn.is_counted()
                && let Some(tenant) = self.cx.tenants.state_mut(conn.tenant())
            {
                tenant.connections.opened(self.cx.clients.now.mono);
            }
        }
        timeouts::arm_idle(&mut self.cx, id);
        let details = [
            ("protocol", connect.version.name()),
            ("session_present", if present { "true" } else { "false" }),
        ];
        client_events::emit(&mut self.cx, session, ClientEvent::Connect, &details);
        let user = admission.identity.principal.as_deref();
        let address = admission.identity.claims.source;
        self.cx.record_activity(session, || Kind::Connected {
            user: user.map(Box::from),
            address,
            version: connect.version,
            is_resumed: present,
        });
        self.claim_client(session);
        super::cluster::claims::schedule_repeat(&mut self.cx, session, 0);
        self.attach(id, session);
        self.update_presence(session);
        self.cx.resume_input(id);
        self.check_pause(id);
    }

    /// Writes a successful CONNACK. Returns false and writes nothing if it exceeds the client's Maximum
    /// Packet Size.
    fn put_connack(
        &mut self,
        id: ConnId,
        session: SessionId,
        present: bool,
        connect: &Connect<'_>,
        admission: &Admission,
    ) -> bool {
        let expiry = self.cx.clients.session(session).map_or(0, |s| s.expiry_secs());
        let mut props = PropsBuf::new();
        let Some(conn) = self.cx.clients.live_conn(id) else { return false };
        // Use the connection's values, because the limits may have changed since it was admitted.
        let acks_max = conn.publishes().receive_maximum();
        let max_packet = conn.max_packet_in();
        let aliases = conn.aliases_in().max();
        if admission.version == Version::V5 {
            let s = &self.cx.clients.settings;
            let caps = self.quotas.caps(&self.cx.clients.settings, admission.identity.tenant);
            let keep_alive = caps.keep_alive(connect.version, connect.keep_alive);
            let is_connector = admission.client_id.starts_with(CONNECTOR_PREFIX)
                && !is_returning_messages(&admission.client_id);
            let max_packet = if is_connector { caps.max_packet } else { max_packet };
            let identity = &admission.identity;
            let future_login = if identity.claims.is_enrollment() {
                let tenant = self.cx.tenancy.registry.name(identity.tenant);
                tenant.zip(identity.principal.as_deref()).map(|(tenant, user)| [tenant, user].join(":"))
            } else {
                None
            };
            let mut list: Vec<Property<'_>> = Vec::new();
            if connect.props.session_expiry().unwrap_or(0) != expiry {
                list.push(Property::SessionExpiry(expiry));
            }
            if acks_max != u16::MAX {
                list.push(Property::ReceiveMaximum(acks_max));
            }
            if caps.max_qos < crate::message::QoS::ExactlyOnce {
                list.push(Property::MaximumQos(caps.max_qos as u8));
            }
            if !caps.retain {
                list.push(Property::RetainAvailable(false));
            }
            list.push(Property::MaximumPacketSize(max_packet.min(ANNOUNCED_PACKET_MAX)));
            if admission.assigned {
                list.push(Property::AssignedClientId(&admission.client_id));
            }
            if aliases > 0 {
                list.push(Property::TopicAliasMaximum(aliases));
            }
            if !caps.wildcards {
                list.push(Property::WildcardAvailable(false));
            }
            if !s.subscription_id_available {
                list.push(Property::SubscriptionIdAvailable(false));
            }
            if !caps.shared {
                list.push(Property::SharedAvailable(false));
            }
            if keep_alive != connect.keep_alive {
                list.push(Property::ServerKeepAlive(keep_alive));
            }
            if let Some(method) = admission.auth_method.as_deref() {
                list.push(Property::AuthMethod(method));
            }
            if let Some(data) = admission.auth_data.as_deref() {
                list.push(Property::AuthData(data));
            }
            if let Some(login) = &future_login {
                list.push(Property::UserProperty("mast-login", login));
            }
            for property in &list {
                if props.push(property).is_err() {
                    self.cx.log(LogEvent::Invariant { what: "CONNACK property too long" });
                }
            }
        }
        let packet = Packet::ConnAck(ConnAck {
            session_present: present,
            code: Reason::SUCCESS,
            props: props.as_props(),
        });
        // [MQTT-3.1.2-24] None of these properties can be omitted, so an oversized CONNACK is not sent.
        self.cx.clients.write_if_fits(id, &packet)
    }

    /// Whether a CONNECT can proceed now. Sends the refusal if it is over a limit.
    fn may_proceed(&mut self, id: ConnId, check: &QuotaCheck) -> bool {
        match check {
            QuotaCheck::Granted => true,
            QuotaCheck::Pending => false,
            QuotaCheck::Refused(reason) => {
                self.refuse_admission(id, *reason);
                false
            }
        }
    }
}

/// Whether a client rewinds a connector or resends its dead letters. Those messages were accepted once, and are wrapped in
/// further properties, so the limit on a packet's size does not apply again. The client ID encodes this as `/ROLE` after
/// the connector's name.
fn is_returning_messages(client_id: &str) -> bool {
    client_id
        .strip_prefix(crate::identity::CONNECTOR_PREFIX)
        .is_some_and(|name| name.contains('/') && !name.ends_with(crate::origin::COPIES_SUFFIX))
}
