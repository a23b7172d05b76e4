//! The packed form of a session *at rest*: one that is offline, and only waits for its client or its expiry.
//!
//! It is one allocation of about 120 bytes in place of about a dozen. The fields that periodic passes need come first, and can
//! be read without unpacking. The rest has the encoding of a snapshot, without its many zeros. Packing must have no effect on what a shard does.

use super::Session;
use crate::authz::Principal;
use crate::field::{Field, Sink, Source};
use crate::identity::ClientType;
use crate::ids::SessionUid;
use crate::session::Subscription;
use crate::settings::Settings;
use crate::sparse::Sparse;
use crate::store::position::{Position, Seq};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// Bounds the work of packing and unpacking.
const MAX_SUBSCRIPTIONS: usize = 64;

#[derive(Debug)]
pub(crate) struct PackedSession(Box<[u8]>);

/// The leading fields of a packed session.
pub(crate) struct Outline<'a> {
    pub uid: SessionUid,
    pub client_id: &'a str,
    /// The revision of its record.
    pub revision: Option<Seq>,
    /// It has finished the log up to here.
    pub read_pos: Position,
    /// Whether its credential makes it an application, if that names a type.
    is_application: Option<bool>,
    subscriptions: usize,
    /// Begins with the subscriptions.
    rest: &'a [u8],
}

fn text<'a>(from: &mut Source<'a>) -> Option<&'a str> {
    core::str::from_utf8(from.raw()?).ok()
}

impl Session {
    /// Whether it has no connection, will, group, message in memory or work in progress. Such a session has no use for its
    /// permissions, because the next CONNECT replaces them. The broker's own sessions are never at rest.
    pub fn is_at_rest(&self) -> bool {
        let is_idle = self.conn.is_none() && !self.busy && !self.reloading && self.scans == 0;
        let owes_nothing = || self.will.is_none() && !self.presence.is_owed() && !self.has_noted_denial();
        let holds_nothing = || {
            self.feed.is_behind()
                && !self.feed.is_reading()
                && self.feed.pending().is_empty()
                && self.window.inflight().is_empty()
                && self.replays.iter().next().is_none()
        };
        is_idle
            && self.persistent
            && self.is_stored()
            && owes_nothing()
            && holds_nothing()
            && !self.client_id.starts_with('$')
            && self.subscriptions.len() <= MAX_SUBSCRIPTIONS
            && !self.subscriptions.keys().any(|filter| filter.starts_with("$share/"))
    }

    /// `scratch` comes from [`Sink::whole`].
    pub fn pack(mut self: Box<Self>, scratch: &mut Sink) -> PackedSession {
        debug_assert!(self.is_at_rest());
        scratch.bytes.clear();
        core::mem::replace(&mut self.uid, SessionUid(0)).put(scratch);
        core::mem::take(&mut self.client_id).put(scratch);
        self.stored.revision().put(scratch);
        self.feed.read_pos().put(scratch);
        let claimed = self.claims.attribute(ClientType::ATTRIBUTE).and_then(ClientType::parse);
        claimed.map(|claimed| claimed == ClientType::Application).put(scratch);
        let subscriptions = core::mem::take(&mut self.subscriptions);
        subscriptions.len().put(scratch);
        for (filter, subscription) in subscriptions.iter() {
            filter.put(scratch);
            subscription.durable_start().is_some().put(scratch);
        }
        let leading = scratch.bytes.len();
        subscriptions.values().for_each(|subscription| subscription.put(scratch));
        self.permissions = None;
        self.have_log_filters_changed().put(scratch);
        if let Some(scope) = self.log_scope.if_allocated() {
            scope.clear_filters();
        }
        self.put(scratch);
        let end = scratch.bytes.len();
        append_without_zeros(&mut scratch.bytes, leading);
        PackedSession([&scratch.bytes[..leading], &scratch.bytes[end..]].concat().into())
    }
}

/// Appends a copy of the bytes from `start` on, in which each eight are a mask of those that are not zero, and then those.
fn append_without_zeros(bytes: &mut Vec<u8>, start: usize) {
    let end = bytes.len();
    bytes.resize(end + (end - start).div_ceil(8) * 9, 0);
    let (source, copy) = bytes.split_at_mut(end);
    let mut len = 0;
    for group in source[start..].chunks(8) {
        let mask_at = len;
        let mut mask = 0;
        len += 1;
        // Without a branch, which could not be predicted.
        for (bit, byte) in group.iter().enumerate() {
            copy[len] = *byte;
            len += usize::from(*byte != 0);
            mask |= u8::from(*byte != 0) << bit;
        }
        copy[mask_at] = mask;
    }
    bytes.truncate(end + len);
}

/// The inverse of [`append_without_zeros`], which can add zeros at the end.
fn restore_zeros(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut restored = Vec::with_capacity(4 * bytes.len());
    let mut bytes = bytes.iter().copied();
    while let Some(mask) = bytes.next() {
        for bit in 0..8 {
            restored.push(if mask >> bit & 1 == 0 { 0 } else { bytes.next()? });
        }
    }
    Some(restored)
}

impl PackedSession {
    pub const fn bytes(&self) -> usize {
        self.0.len()
    }

    pub fn outline(&self) -> Outline<'_> {
        let mut from = Source::new(&self.0);
        let mut read = || {
            Some(Outline {
                uid: Field::take(&mut from)?,
                client_id: text(&mut from)?,
                revision: Field::take(&mut from)?,
                read_pos: Field::take(&mut from)?,
                is_application: Field::take(&mut from)?,
                subscriptions: Field::take(&mut from)?,
                rest: from.rest,
            })
        };
        read().expect("`Session::pack` has written these bytes")
    }

    pub fn unpack(&self) -> Box<Session> {
        self.outline().complete().expect("`Session::pack` has written these bytes")
    }
}

impl<'a> Outline<'a> {
    pub const fn has_subscriptions(&self) -> bool {
        self.subscriptions > 0
    }

    pub fn is_application(&self, settings: &Settings) -> bool {
        let is_listed =
            || crate::session::is_listed_application(self.client_id, &settings.application_clients);
        self.is_application.unwrap_or_else(is_listed)
    }

    /// Its filters, each with whether the session reads the log for it.
    pub fn filters(&self) -> impl Iterator<Item = (&'a str, bool)> + use<'a> {
        let mut from = Source::new(self.rest);
        (0..self.subscriptions).map_while(move |_| Some((text(&mut from)?, bool::take(&mut from)?)))
    }

    fn complete(&self) -> Option<Box<Session>> {
        let mut from = Source::new(self.rest);
        for _ in 0..self.subscriptions {
            from.raw()?;
            from.u8()?;
        }
        let rest = restore_zeros(from.rest)?;
        let mut from = Source::new(&rest);
        let mut subscriptions = Sparse::<BTreeMap<_, _>>::default();
        for (filter, _) in self.filters() {
            subscriptions.insert(Box::from(filter), Subscription::take(&mut from)?);
        }
        let have_log_filters_changed = bool::take(&mut from)?;
        let mut session = Box::new(Session::take(&mut from)?);
        session.uid = self.uid;
        session.client_id = self.client_id.into();
        session.subscriptions = subscriptions;
        session.subscription_bytes = session.subscription_bytes().try_into().unwrap_or(u32::MAX);
        if !have_log_filters_changed {
            session.log_filters();
        }
        // `None` would allow everything.
        session.permissions = Some(Box::new(Principal::denying_all()));
        Some(session)
    }
}
