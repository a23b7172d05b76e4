//! The encoding of groups in a shard's snapshot. It keeps the released order of fields, in which the parts of one state are not
//! adjacent.

use super::cursor::Cursor;
use super::kind::Kind;
use super::leadership::Leadership;
use super::{Group, Groups};
use crate::field::{Field, Sink, Source};

impl Field for Group {
    fn put(&self, out: &mut Sink) {
        let Group {
            tenant,
            name,
            filter,
            uid,
            members,
            feed,
            outstanding,
            next_delivery,
            turn,
            kind,
            durable,
            finished,
            inherited,
            cursor,
            assigned,
            withheld,
            leavers,
            rewinds,
            confirmations,
            key_lookup,
            reservation,
            claims,
        } = self;
        tenant.put(out);
        name.put(out);
        filter.put(out);
        uid.put(out);
        members.put(out);
        feed.put(out);
        outstanding.put(out);
        next_delivery.put(out);
        turn.put(out);
        kind.encode(out);
        durable.put(out);
        finished.put(out);
        cursor.is_flush_due().put(out);
        inherited.put(out);
        cursor.encode(out);
        assigned.put(out);
        withheld.put(out);
        leavers.put(out);
        rewinds.put(out);
        confirmations.put(out);
        key_lookup.put(out);
        reservation.put(out);
        claims.put(out);
        kind.was_declared().put(out);
    }

    fn take(from: &mut Source<'_>) -> Option<Group> {
        let tenant = Field::take(from)?;
        let name = Field::take(from)?;
        let filter = Field::take(from)?;
        let uid = Field::take(from)?;
        let members = Field::take(from)?;
        let feed = Field::take(from)?;
        let outstanding = Field::take(from)?;
        let next_delivery = Field::take(from)?;
        let turn = Field::take(from)?;
        let mut kind = Kind::decode(from)?;
        let durable = Field::take(from)?;
        let finished = Field::take(from)?;
        let is_flush_due = Field::take(from)?;
        let inherited = Field::take(from)?;
        let cursor = Cursor::decode(from, is_flush_due)?;
        let assigned = Field::take(from)?;
        let withheld = Field::take(from)?;
        let leavers = Field::take(from)?;
        let rewinds = Field::take(from)?;
        let confirmations = Field::take(from)?;
        let key_lookup = Field::take(from)?;
        let reservation = Field::take(from)?;
        let claims = Field::take(from)?;
        kind.decode_was_declared(from)?;
        Some(Group {
            tenant,
            name,
            filter,
            uid,
            members,
            feed,
            outstanding,
            next_delivery,
            turn,
            kind,
            durable,
            finished,
            inherited,
            cursor,
            assigned,
            withheld,
            leavers,
            rewinds,
            confirmations,
            key_lookup,
            reservation,
            claims,
        })
    }
}

impl Field for Groups {
    fn put(&self, out: &mut Sink) {
        let Groups { slab, leadership, waiting, restored, rejoining, joins, orphans, departures } = self;
        slab.put(out);
        leadership.encode_led(out);
        waiting.put(out);
        restored.put(out);
        rejoining.put(out);
        leadership.encode_elections(out);
        departures.put(out);
        joins.put(out);
        orphans.put(out);
    }

    fn take(from: &mut Source<'_>) -> Option<Groups> {
        let slab = Field::take(from)?;
        let led = Field::take(from)?;
        let waiting = Field::take(from)?;
        let restored = Field::take(from)?;
        let rejoining = Field::take(from)?;
        let leadership = Leadership::decode(from, led)?;
        let departures = Field::take(from)?;
        let joins = Field::take(from)?;
        let orphans = Field::take(from)?;
        Some(Groups { slab, leadership, waiting, restored, rejoining, joins, orphans, departures })
    }
}
