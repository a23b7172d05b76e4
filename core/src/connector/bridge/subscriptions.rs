//! A bridge's subscriptions at the remote broker, and the retained messages that both sides exchange when it connects.
//!
//! Subscribing makes the remote broker send its retained messages. On a two-way route they would replace newer values that
//! are still in the backlog, so those routes subscribe after the backlog. A remote broker that has lost the bridge's session
//! may also have lost its retained messages. They are sent again after the remote broker's own have arrived.
//!
//! A remote broker that was restored from a backup has the session, but older values, and MQTT does not show that. One-way
//! routes therefore send their retained messages after the backlog of every connection.

use super::Bridge;
use crate::codec::{FiltersBuf, Packet, Props, Reason, SubOptions, Subscribe};
use crate::connector::session::Session;
use crate::message::QoS;
use crate::time::Mono;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// The backlog counts as sent when nothing has been pending for this long, because some of it may have expired.
const IDLE_MS: u64 = 1000;

/// A wait for the end of the backlog.
#[derive(Clone, Copy, Debug)]
struct Deferred {
    /// [`Session::finished`] at the end of the backlog.
    until: u64,
    /// Its latest value, and when that changed.
    progress: (u64, Mono),
}

impl Deferred {
    fn is_over(&mut self, now: Mono, session: &Session, timeout_ms: u64) -> bool {
        let finished = session.finished();
        if self.progress.0 != finished {
            self.progress = (finished, now);
        }
        let is_idle = session.pending().is_empty() && !session.is_paused();
        let limit_ms = if is_idle { IDLE_MS } else { timeout_ms };
        finished >= self.until || now >= self.progress.1.after_millis(limit_ms)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Retained {
    #[default]
    Current,
    /// The remote session is new.
    Lost,
    /// They are sent again when this many PINGRESP packets have arrived.
    AfterPing(u64),
}

#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    /// The packet IDs and filters of unacknowledged SUBSCRIBE packets.
    unanswered: Vec<(u16, String)>,
    backlog: u64,
    /// Whether CONNACK had Session Present, until the first subscriptions are sent.
    session_present: Option<bool>,
    /// The two-way routes subscribe after this.
    deferred: Option<Deferred>,
    /// The one-way routes send their retained messages after this.
    refresh: Option<Deferred>,
    retained: Retained,
}

impl Subscriptions {
    pub const fn are_unanswered(&self) -> bool {
        !self.unanswered.is_empty()
    }

    pub const fn are_settled(&self) -> bool {
        self.session_present.is_none() && !self.are_unanswered()
    }

    pub const fn connected(&mut self, session_present: bool) {
        self.session_present = Some(session_present);
    }

    pub fn answered(&mut self, packet_id: u16, code: Option<Reason>, session: &mut Session) {
        let Some(at) = self.unanswered.iter().position(|(id, _)| *id == packet_id) else { return };
        let (_, filter) = self.unanswered.remove(at);
        if let Some(code) = code.filter(|code| code.is_error()) {
            session.warn(format!("the remote broker refused the filter {filter}: {code}"));
        }
    }
}

impl Bridge {
    /// Tells the bridge how many messages wait for it in this broker. Call it before CONNACK arrives.
    pub const fn set_backlog(&mut self, messages: u64) {
        self.subscriptions.backlog = messages;
    }

    /// Whether CONNACK had Session Present. It is known between [`Bridge::receive_connack`] and [`Bridge::poll`].
    #[must_use]
    pub const fn session_present(&self) -> Option<bool> {
        self.subscriptions.session_present
    }

    /// Sends the subscriptions that are due, and asks this broker for its retained messages if the remote one needs them.
    pub(super) fn update_subscriptions(&mut self, now: Mono, session: &mut Session) {
        let finished = session.finished();
        if let Some(is_present) = self.subscriptions.session_present.take() {
            // With MQTT 5, an existing subscription gets no retained messages.
            let defers = self.subscriptions.backlog > 0 && !(is_present && self.options.version.is_v5());
            let deferred =
                Deferred { until: finished + self.subscriptions.backlog, progress: (finished, now) };
            self.subscriptions.deferred = defers.then_some(deferred);
            self.subscribe_to(|is_two_way| !(defers && is_two_way));
            if !is_present {
                session.note_retained_lost();
            }
            if self.limits.is_some_and(|limits| limits.retain) {
                if session.has_lost_retained() {
                    self.subscriptions.retained = Retained::Lost;
                } else if !session.is_retained_ahead() {
                    self.subscriptions.refresh = Some(deferred);
                }
            }
        }
        let timeout_ms = self.options.timeout_ms;
        if self.subscriptions.refresh.take_if(|wait| wait.is_over(now, session, timeout_ms)).is_some() {
            session.request_retained(self.options.routes.one_way_filters());
        }
        if let Some(deferred) = &mut self.subscriptions.deferred {
            if !deferred.is_over(now, session, timeout_ms) {
                return;
            }
            self.subscriptions.deferred = None;
            self.subscribe_to(|is_two_way| is_two_way);
        }
        match self.subscriptions.retained {
            Retained::Lost if !self.subscriptions.are_unanswered() => {
                self.subscriptions.retained = Retained::AfterPing(self.ping(now));
            }
            Retained::AfterPing(ping) if self.pings.1 >= ping => {
                self.subscriptions.retained = Retained::Current;
                session.request_retained(self.options.routes.local_filters());
            }
            Retained::Current | Retained::Lost | Retained::AfterPing(_) => {}
        }
    }

    /// Subscribes to the routes that `chosen` selects by whether they are two-way. Each filter gets its own packet, because
    /// some brokers limit the filters in a packet.
    fn subscribe_to(&mut self, chosen: impl Fn(bool) -> bool) {
        let routes = self.options.routes.clone();
        for (filter, qos, _) in routes.remote_subscriptions().filter(|(.., is_two_way)| chosen(*is_two_way)) {
            self.subscribe(filter, qos);
        }
    }

    fn subscribe(&mut self, filter: &str, qos: QoS) {
        let options = if self.options.version.is_v5() {
            // [MQTT-3.8.3-4]
            let no_local = !filter.starts_with("$share/");
            SubOptions { qos, no_local, retain_as_published: true, retain_handling: 1 }
        } else {
            SubOptions::new(qos)
        };
        let mut filters = FiltersBuf::new();
        filters.push(filter, options).unwrap_or_default();
        let packet_id = self.next_packet_id();
        let packet = Subscribe { packet_id, props: Props::EMPTY, filters: filters.as_filters() };
        Packet::Subscribe(packet).encode(self.options.version, &mut self.output).unwrap_or_default();
        self.subscriptions.unanswered.push((packet_id, filter.into()));
    }
}
