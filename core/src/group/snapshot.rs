//! The encoding of groups in a shard's snapshot. It keeps the released order of fields, in which the parts of one state are not
//! adjacent.

use super::Group;
use super::kind::Kind;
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
            moved,
            inherited,
            start,
            stores_cursor,
            assigned,
            withheld,
            leavers,
            rewinds,
            confirmations,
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
        moved.put(out);
        inherited.put(out);
        start.put(out);
        stores_cursor.put(out);
        assigned.put(out);
        withheld.put(out);
        leavers.put(out);
        rewinds.put(out);
        confirmations.put(out);
        reservation.put(out);
        claims.put(out);
        kind.was_declared().put(out);
    }

    fn take(from: &mut Source<'_>) -> Option<Group> {
        // The fields are read in the order in which they are listed.
        let mut group = Group {
            tenant: Field::take(from)?,
            name: Field::take(from)?,
            filter: Field::take(from)?,
            uid: Field::take(from)?,
            members: Field::take(from)?,
            feed: Field::take(from)?,
            outstanding: Field::take(from)?,
            next_delivery: Field::take(from)?,
            turn: Field::take(from)?,
            kind: Kind::decode(from)?,
            durable: Field::take(from)?,
            finished: Field::take(from)?,
            moved: Field::take(from)?,
            inherited: Field::take(from)?,
            start: Field::take(from)?,
            stores_cursor: Field::take(from)?,
            assigned: Field::take(from)?,
            withheld: Field::take(from)?,
            leavers: Field::take(from)?,
            rewinds: Field::take(from)?,
            confirmations: Field::take(from)?,
            reservation: Field::take(from)?,
            claims: Field::take(from)?,
        };
        group.kind.decode_was_declared(from)?;
        Some(group)
    }
}
