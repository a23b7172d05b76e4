//! Changes a connector's subscriptions, one request at a time.

use super::routes::recorded_route;
use super::{Retained, SUBSCRIPTION_ID, Session, SessionError, subscription_options};
use crate::codec::{
    FiltersBuf, NamesBuf, Packet, Props, Reason, SubOptions, Subscribe, Unsubscribe, Version,
};
use crate::time::Mono;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

/// Bounds the commit of one SUBSCRIBE or UNSUBSCRIBE.
const MAX_CHANGE_BYTES: u32 = 4 << 10;

impl Session {
    /// Subscribes to `wanted`, and unsubscribes from the rest of `existing`. With `retained`, a new subscription also
    /// delivers the current retained messages.
    pub fn subscribe(&mut self, wanted: &[&str], existing: &[&str], retained: bool) {
        let options = subscription_options(if retained { 1 } else { 2 });
        if retained && existing.is_empty() {
            self.retained = Retained::Requested(self.finished());
        }
        self.change_all(wanted.iter().map(ToString::to_string).collect(), Some(options));
        let removed = existing.iter().filter(|filter| !wanted.contains(filter));
        self.change_all(removed.map(ToString::to_string).collect(), None);
    }

    /// Whether a new subscription has asked for the retained messages, and none has been sent yet.
    pub(in crate::connector) fn is_retained_ahead(&self) -> bool {
        self.retained == Retained::Requested(self.finished()) && self.dispatcher.accepted() == 0
    }

    /// Notes that the remote broker may have lost the retained messages that it was sent.
    pub(in crate::connector) fn note_retained_lost(&mut self) {
        if !self.is_retained_ahead() {
            self.retained = Retained::Lost;
        }
    }

    pub(in crate::connector) fn has_lost_retained(&self) -> bool {
        self.retained == Retained::Lost
    }

    /// Asks for the retained messages of existing subscriptions again.
    pub(in crate::connector) fn request_retained<'a>(&mut self, filters: impl Iterator<Item = &'a str>) {
        self.retained = Retained::Sent;
        // An earlier request that has not been sent yet is replaced.
        let (options, mut index) = (Some(subscription_options(0)), 0..);
        let filters = Vec::from_iter(filters);
        self.changes.retain(|(filter, other)| {
            index.next() == Some(0) || *other != options || !filters.contains(&filter.as_str())
        });
        self.change_all(filters.iter().map(ToString::to_string).collect(), options);
    }

    /// Subscribes, or unsubscribes if there are no `options`, after the earlier changes.
    pub(super) fn change(&mut self, filter: String, options: Option<SubOptions>) {
        self.change_all(alloc::vec![filter], options);
    }

    /// Like [`Session::change`], for several filters. Only one request is unacknowledged at a time.
    pub(super) fn change_all(&mut self, filters: Vec<String>, options: Option<SubOptions>) {
        let was_idle = self.changes.is_empty();
        self.changes.extend(filters.into_iter().map(|filter| (filter, options)));
        if was_idle {
            self.send_change();
        }
    }

    /// How many of the next changes go into one packet. Only those of held slots share one. There can be thousands, and each
    /// packet waits for a commit.
    fn changes_in_one_packet(&self) -> usize {
        let Some((_, first_options)) = self.changes.front() else { return 0 };
        let max_bytes = self.max_packet.min(MAX_CHANGE_BYTES) as usize;
        // The fixed header, packet ID and property length.
        let mut bytes = 8;
        let slots = self.changes.iter().take_while(|(filter, options)| {
            bytes += 3 + filter.len();
            options == first_options && self.side.slot_of(filter).is_some() && bytes <= max_bytes
        });
        slots.take(self.options.broker.max_filters_per_subscribe as usize).count().max(1)
    }

    pub(super) fn send_change(&mut self) {
        let Some((_, options)) = self.changes.front() else { return };
        let batch = self.changes.iter().take(self.changes_in_one_packet()).map(|(filter, _)| filter);
        let (mut filters, mut names) = (FiltersBuf::new(), NamesBuf::new());
        let (packet_id, props) = (SUBSCRIPTION_ID, Props::EMPTY);
        let packet = match options {
            Some(options) => {
                batch.for_each(|filter| filters.push(filter, *options).unwrap_or_default());
                Packet::Subscribe(Subscribe { packet_id, props, filters: filters.as_filters() })
            }
            None => {
                batch.for_each(|filter| names.push(filter).unwrap_or_default());
                Packet::Unsubscribe(Unsubscribe { packet_id, props, filters: names.as_names() })
            }
        };
        packet.encode(Version::V5, &mut self.output).unwrap_or_default();
    }

    /// Handles a SUBACK or an UNSUBACK.
    pub(super) fn changes_acknowledged(&mut self, now: Mono, codes: &[u8]) -> Result<(), SessionError> {
        if codes.is_empty() || codes.len() > self.changes.len() {
            return Err(SessionError::Protocol);
        }
        let changes = Vec::from_iter(self.changes.drain(..codes.len()));
        self.send_change();
        for ((filter, _), code) in changes.into_iter().zip(codes.iter().copied().map(Reason)) {
            let is_optional = self.dead_letters.subscribed(&filter, code)
                || self.slot_recorded(now, &filter, code)
                || recorded_route(&filter).is_some();
            if !is_optional && code.is_error() {
                return Err(SessionError::Filter(filter, code));
            }
        }
        Ok(())
    }
}
