//! Changes a connector's subscriptions, one request at a time.

use super::{Retained, SUBSCRIPTION_ID, Session, subscription_options};
use crate::codec::{FiltersBuf, NamesBuf, Packet, Props, SubOptions, Subscribe, Unsubscribe, Version};
use alloc::string::{String, ToString};

/// Bounds the commit of one UNSUBSCRIBE.
const MAX_UNSUBSCRIBE_BYTES: u32 = 4 << 10;

impl Session {
    /// Subscribes to `wanted`, and unsubscribes from the rest of `existing`. With `retained`, a new subscription also
    /// delivers the current retained messages.
    pub fn subscribe(&mut self, wanted: &[&str], existing: &[&str], retained: bool) {
        let options = subscription_options(if retained { 1 } else { 2 });
        if retained && existing.is_empty() {
            self.retained = Retained::Requested(self.finished());
        }
        self.changes.extend(wanted.iter().map(|filter| (filter.to_string(), Some(options))));
        let removed = existing.iter().filter(|filter| !wanted.contains(filter));
        self.changes.extend(removed.map(|filter| (filter.to_string(), None)));
        self.send_change();
    }

    /// Notes that the remote broker may have lost the retained messages that it was sent.
    pub(in crate::connector) fn note_retained_lost(&mut self) {
        if self.retained != Retained::Requested(self.finished()) || self.dispatcher.accepted() > 0 {
            self.retained = Retained::Lost;
        }
    }

    pub(in crate::connector) fn has_lost_retained(&self) -> bool {
        self.retained == Retained::Lost
    }

    /// Asks for the retained messages of existing subscriptions again.
    pub(in crate::connector) fn request_retained<'a>(&mut self, filters: impl Iterator<Item = &'a str>) {
        self.retained = Retained::Sent;
        let was_idle = self.changes.is_empty();
        // An earlier request that has not been sent yet is replaced.
        let (options, mut index) = (Some(subscription_options(0)), 0..);
        self.changes.retain(|(_, other)| index.next() == Some(0) || *other != options);
        self.changes.extend(filters.map(|filter| (filter.to_string(), options)));
        if was_idle {
            self.send_change();
        }
    }

    /// Subscribes, or unsubscribes if there are no `options`, after the earlier changes.
    pub(super) fn change(&mut self, filter: String, options: Option<SubOptions>) {
        self.changes.push_back((filter, options));
        if self.changes.len() == 1 {
            self.send_change();
        }
    }

    /// How many of the next changes release a held slot and fit into one packet. An outage can leave thousands, and a paused
    /// session resumes only after the last.
    fn releases_in_one_packet(&self) -> usize {
        let max_bytes = self.max_packet.min(MAX_UNSUBSCRIBE_BYTES) as usize;
        // The fixed header, packet ID and property length.
        let mut bytes = 8;
        let releases = self.changes.iter().take_while(|(filter, options)| {
            bytes += 2 + filter.len();
            options.is_none() && self.side.slot_of(filter).is_some() && bytes <= max_bytes
        });
        releases.count()
    }

    pub(super) fn send_change(&mut self) {
        let Some((filter, options)) = self.changes.front() else { return };
        let (mut filters, mut names) = (FiltersBuf::new(), NamesBuf::new());
        let (packet_id, props) = (SUBSCRIPTION_ID, Props::EMPTY);
        let packet = match options {
            Some(options) => {
                filters.push(filter, *options).unwrap_or_default();
                Packet::Subscribe(Subscribe { packet_id, props, filters: filters.as_filters() })
            }
            None => {
                names.push(filter).unwrap_or_default();
                for (further, _) in self.changes.iter().take(self.releases_in_one_packet()).skip(1) {
                    names.push(further).unwrap_or_default();
                }
                Packet::Unsubscribe(Unsubscribe { packet_id, props, filters: names.as_names() })
            }
        };
        packet.encode(Version::V5, &mut self.output).unwrap_or_default();
    }
}
