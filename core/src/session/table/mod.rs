//! The sessions of a shard, in a generational slab that keeps those [at rest](super::state::packed) packed.
//!
//! Mutable access unpacks a session, and the end of the step packs it again. Which sessions are packed is not part of a
//! snapshot, so no decision may depend on it.

mod bits;
#[cfg(test)]
mod tests;

use self::bits::Bits;
use super::Session;
use super::state::packed::PackedSession;
use crate::chunked::{CHUNK, Chunked};
use crate::field::{Field, Sink, Source};
use crate::ids::{SessionId, TenantId};
use crate::store::position::Seq;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;
use alloc::vec::Vec;

#[derive(Debug)]
struct Slot {
    generation: u32,
    /// Meaningless while the slot is vacant.
    tenant: TenantId,
    content: Content,
}

#[derive(Debug)]
enum Content {
    Vacant,
    Unpacked(Box<Session>),
    Packed(PackedSession),
}

/// A session as the table holds it. Both forms of one session must be treated alike.
#[derive(Clone, Copy)]
pub(crate) enum Held<'a> {
    Unpacked(&'a Session),
    Packed(TenantId, &'a PackedSession),
}

/// Read access to a session. A packed one is copied.
pub(crate) enum SessionRef<'a> {
    Borrowed(&'a Session),
    Copied(Box<Session>),
}

impl core::ops::Deref for SessionRef<'_> {
    type Target = Session;

    #[inline]
    fn deref(&self) -> &Session {
        match self {
            SessionRef::Borrowed(session) => session,
            SessionRef::Copied(session) => session,
        }
    }
}

impl<'a> Held<'a> {
    pub const fn tenant(self) -> TenantId {
        match self {
            Held::Unpacked(session) => session.tenant(),
            Held::Packed(tenant, _) => tenant,
        }
    }

    #[inline]
    pub fn session(self) -> SessionRef<'a> {
        match self {
            Held::Unpacked(session) => SessionRef::Borrowed(session),
            Held::Packed(_, packed) => SessionRef::Copied(packed.unpack()),
        }
    }

    /// Passes each of its filters to `visit`.
    pub fn each_filter(self, visit: impl FnMut(&'a str)) {
        match self {
            Held::Unpacked(session) => session.subscriptions().keys().map(|filter| &**filter).for_each(visit),
            Held::Packed(_, packed) => packed.outline().filters().map(|(filter, _)| filter).for_each(visit),
        }
    }
}

impl Slot {
    #[inline]
    fn held(&self) -> Option<Held<'_>> {
        match &self.content {
            Content::Vacant => None,
            Content::Unpacked(session) => Some(Held::Unpacked(session)),
            Content::Packed(packed) => Some(Held::Packed(self.tenant, packed)),
        }
    }
}

/// The slots before `end` whose sessions may have changed.
#[derive(Debug, Default)]
struct Watch {
    /// 0 while nothing is watched.
    end: u32,
    changed: Vec<u32>,
    is_listed: Bits,
}

impl Watch {
    #[inline]
    fn note(&mut self, idx: u32) {
        if idx < self.end && self.is_listed.insert(idx) {
            self.changed.push(idx);
        }
    }
}

#[derive(Debug)]
pub(crate) struct SessionTable {
    slots: Chunked<Slot>,
    free: Vec<u32>,
    unpacked: Bits,
    /// The number of a tenant's sessions in each chunk of slots.
    by_tenant: BTreeMap<(TenantId, u32), u32>,
    /// The slots that [`SessionTable::pack_resting`] checks.
    to_pack: Vec<u32>,
    watch: Watch,
    scratch: Sink,
}

impl Default for SessionTable {
    fn default() -> SessionTable {
        SessionTable {
            slots: Chunked::new(),
            free: Vec::new(),
            unpacked: Bits::default(),
            by_tenant: BTreeMap::new(),
            to_pack: Vec::new(),
            watch: Watch::default(),
            scratch: Sink::whole(),
        }
    }
}

/// Single sessions.
impl SessionTable {
    /// Stores a session, and returns its index and generation.
    pub fn insert(&mut self, session: Session) -> (u32, u32) {
        let idx = self.free.pop().unwrap_or_else(|| self.add_slot(0));
        self.fill(idx, Box::new(session));
        (idx, self.slots[idx as usize].generation)
    }

    fn add_slot(&mut self, generation: u32) -> u32 {
        self.slots.push(Slot { generation, tenant: TenantId(0), content: Content::Vacant });
        self.end() - 1
    }

    fn fill(&mut self, idx: u32, session: Box<Session>) {
        *self.by_tenant.entry((session.tenant(), idx / CHUNK as u32)).or_default() += 1;
        self.unpacked.insert(idx);
        self.watch.note(idx);
        let slot = &mut self.slots[idx as usize];
        slot.tenant = session.tenant();
        slot.content = Content::Unpacked(session);
    }

    #[inline]
    fn held(&self, idx: u32, generation: u32) -> Option<Held<'_>> {
        self.slots.get(idx as usize).filter(|slot| slot.generation == generation)?.held()
    }

    /// `None` if the handle is stale.
    #[inline]
    pub fn get(&self, idx: u32, generation: u32) -> Option<SessionRef<'_>> {
        self.held(idx, generation).map(Held::session)
    }

    /// The session, if it has a connection.
    #[inline]
    pub fn connected(&self, id: SessionId) -> Option<&Session> {
        match self.held(id.idx, id.generation)? {
            Held::Unpacked(session) if session.conn().is_some() => Some(session),
            Held::Unpacked(_) | Held::Packed(..) => None,
        }
    }

    /// The revision of a session's record, without unpacking it.
    pub fn revision(&self, id: SessionId) -> Option<Seq> {
        match self.held(id.idx, id.generation)? {
            Held::Unpacked(session) => session.stored().revision(),
            Held::Packed(_, packed) => packed.outline().revision,
        }
    }

    #[inline]
    pub fn get_mut(&mut self, idx: u32, generation: u32) -> Option<&mut Session> {
        let slot = self.slots.get_mut(idx as usize).filter(|slot| slot.generation == generation)?;
        self.watch.note(idx);
        if matches!(slot.content, Content::Packed(_)) {
            unpack(slot, idx, &mut self.unpacked, &mut self.to_pack);
        }
        match &mut slot.content {
            Content::Unpacked(session) => Some(session),
            Content::Vacant | Content::Packed(_) => None,
        }
    }

    /// Removes a session and frees its slot, unless the handle is stale.
    pub fn remove(&mut self, idx: u32, generation: u32) -> Option<Box<Session>> {
        let slot = self.slots.get_mut(idx as usize).filter(|slot| slot.generation == generation)?;
        let session = match core::mem::replace(&mut slot.content, Content::Vacant) {
            Content::Vacant => return None,
            Content::Unpacked(session) => session,
            Content::Packed(packed) => packed.unpack(),
        };
        slot.generation = slot.generation.wrapping_add(1) & 0x7FFF_FFFF;
        self.free.push(idx);
        self.unpacked.remove(idx);
        if let Entry::Occupied(mut count) = self.by_tenant.entry((session.tenant(), idx / CHUNK as u32)) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        Some(session)
    }
}

#[cold]
fn unpack(slot: &mut Slot, idx: u32, unpacked: &mut Bits, to_pack: &mut Vec<u32>) {
    if let Content::Packed(packed) = &slot.content {
        slot.content = Content::Unpacked(packed.unpack());
        unpacked.insert(idx);
        to_pack.push(idx);
    }
}

/// Packing.
impl SessionTable {
    /// Has the session in a slot packed at the end of the step, if it is at rest by then.
    pub fn may_rest(&mut self, idx: u32) {
        self.to_pack.push(idx);
    }

    /// Packs the sessions at rest among those that were unpacked or passed to [`SessionTable::may_rest`].
    #[inline]
    pub fn pack_resting(&mut self) {
        while let Some(idx) = self.to_pack.pop() {
            self.pack(idx);
        }
    }

    fn pack(&mut self, idx: u32) {
        let Some(slot) = self.slots.get_mut(idx as usize) else { return };
        slot.content = match core::mem::replace(&mut slot.content, Content::Vacant) {
            Content::Unpacked(session) if session.is_at_rest() => {
                self.unpacked.remove(idx);
                Content::Packed(session.pack(&mut self.scratch))
            }
            other => other,
        };
    }
}

/// Several sessions, always in the order of their slots.
impl SessionTable {
    pub fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// The index after the last slot.
    pub fn end(&self) -> u32 {
        self.slots.len() as u32
    }

    /// The sessions from the index `from` to before `end`.
    pub fn between(&self, from: u32, end: u32) -> impl Iterator<Item = (SessionId, Held<'_>)> {
        (from..end.min(self.end())).filter_map(|idx| {
            let slot = &self.slots[idx as usize];
            Some((SessionId { idx, generation: slot.generation }, slot.held()?))
        })
    }

    /// The sessions from the index `from` on.
    pub fn iter_from(&self, from: u32) -> impl Iterator<Item = (SessionId, Held<'_>)> {
        self.between(from, u32::MAX)
    }

    /// The sessions that are not at rest.
    pub fn active(&self) -> impl Iterator<Item = (SessionId, &Session)> {
        self.unpacked.iter().flat_map(|idx| self.between(idx, idx + 1)).filter_map(|(id, held)| match held {
            Held::Unpacked(session) if !session.is_at_rest() => Some((id, session)),
            Held::Unpacked(_) | Held::Packed(..) => None,
        })
    }

    fn chunks_of(&self, tenant: TenantId) -> impl Iterator<Item = (u32, u32)> {
        self.by_tenant.range((tenant, 0)..=(tenant, u32::MAX)).map(|((_, chunk), count)| (*chunk, *count))
    }

    pub fn of_tenant(&self, tenant: TenantId) -> impl Iterator<Item = (SessionId, Held<'_>)> {
        self.of_tenant_from(tenant, 0)
    }

    /// A tenant's sessions from the index `from` on.
    pub fn of_tenant_from(&self, tenant: TenantId, from: u32) -> impl Iterator<Item = (SessionId, Held<'_>)> {
        let firsts = self.chunks_of(tenant).map(|(chunk, _)| chunk * CHUNK as u32);
        let near = firsts.flat_map(move |first| self.between(first.max(from), first + CHUNK as u32));
        near.filter(move |(_, held)| held.tenant() == tenant)
    }

    pub fn count_of(&self, tenant: TenantId) -> usize {
        self.chunks_of(tenant).map(|(_, count)| count as usize).sum()
    }

    /// Starts noting which sessions are added or changed before the index `end`.
    pub const fn watch(&mut self, end: u32) {
        self.watch.end = end;
    }

    /// Stops watching, and passes `visit` each session before `end` that may have changed. That includes all that were not
    /// watched, as after a snapshot.
    pub fn end_watch(&mut self, end: u32, mut visit: impl FnMut(Held<'_>)) {
        let watched = core::mem::take(&mut self.watch.end).min(end);
        let mut changed = core::mem::take(&mut self.watch.changed);
        changed.sort_unstable();
        for idx in changed {
            self.watch.is_listed.remove(idx);
            self.between(idx, watched.min(idx + 1)).for_each(|(_, held)| visit(held));
        }
        self.between(watched, end).for_each(|(_, held)| visit(held));
    }
}

/// Encoded like a [`Slab`](crate::slab::Slab).
impl Field for SessionTable {
    fn put(&self, out: &mut Sink) {
        self.slots.len().put(out);
        for slot in self.slots.iter() {
            slot.generation.put(out);
            slot.held().is_some().put(out);
            match slot.held().map(Held::session) {
                Some(SessionRef::Borrowed(session)) => session.put(out),
                Some(SessionRef::Copied(session)) => out.temporary(|out| session.put(out)),
                None => {}
            }
        }
        self.free.put(out);
    }

    fn take(from: &mut Source<'_>) -> Option<SessionTable> {
        let mut table = SessionTable::default();
        let mut vacant = 0;
        for _ in 0..from.number()? {
            let idx = table.add_slot(Field::take(from)?);
            match Field::take(from)? {
                Some(session) => table.fill(idx, session),
                None => vacant += 1,
            }
        }
        table.free = Field::take(from)?;
        let is_vacant = |idx: &u32| table.slots.get(*idx as usize).is_some_and(|slot| slot.held().is_none());
        (table.free.len() == vacant && table.free.iter().all(is_vacant)).then_some(table)
    }
}
