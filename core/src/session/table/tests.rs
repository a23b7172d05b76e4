use super::*;
use crate::codec::SubOptions;
use crate::context::Context;
use crate::context::fixture::{TENANT, connect, context};
use crate::field::encoded;
use crate::ids::SessionUid;
use crate::message::QoS;
use crate::session::Subscription;
use crate::store::position::{EMBEDDED, Position};
use crate::tenant::mount::Mount;
use alloc::format;

/// Adds a subscribed session whose client has left.
fn offline(cx: &mut Context, client_id: &str, filter: &str) -> SessionId {
    let id = connect(cx, client_id);
    let now = cx.clients.now;
    let head = Position::at(EMBEDDED, Seq(3_000_000));
    let session = cx.clients.session(id).expect("a session");
    session.subscribe(
        filter.into(),
        Subscription::new(SubOptions::new(QoS::AtLeastOnce), 7, 1, &head, None, false),
    );
    session.detach(now);
    session.suspend_deliveries(&head);
    cx.clients.sessions.may_rest(id.idx);
    id
}

fn packed_bytes(table: &SessionTable, id: SessionId) -> Option<usize> {
    match table.held(id.idx, id.generation)? {
        Held::Packed(_, packed) => Some(packed.bytes()),
        Held::Unpacked(_) => None,
    }
}

#[test]
fn a_session_at_rest_is_small_and_returns_as_it_was_but_without_permissions() {
    for has_read in [false, true] {
        let mut cx = context(1);
        let id = offline(&mut cx, "device-00000001", "fleet/device-00000001/command/#");
        let table = &mut cx.clients.sessions;
        let session = table.get_mut(id.idx, id.generation).expect("a session");
        if has_read {
            session.log_filters();
        }
        let before = (encoded(session), session.subscription_bytes());
        table.pack_resting();
        assert!(packed_bytes(table, id).is_some_and(|bytes| bytes <= 128), "{:?}", packed_bytes(table, id));
        let session = table.get_mut(id.idx, id.generation).expect("a session");
        assert!(!session.may_receive("fleet/device-00000001/command/open", &[]));
        session.set_permissions(None);
        assert_eq!((encoded(session), session.subscription_bytes()), before);
        table.pack_resting();
        assert!(packed_bytes(table, id).is_some());
    }
}

#[test]
fn sessions_with_a_connection_a_group_or_a_write_in_flight_stay_unpacked() {
    let mut cx = context(1);
    let online = connect(&mut cx, "online");
    cx.clients.sessions.may_rest(online.idx);
    let member = offline(&mut cx, "member", "$share/g/t");
    offline(&mut cx, "resting", "t");
    let busy = offline(&mut cx, "busy", "t");
    cx.clients.session(busy).expect("a session").begin_record_write();
    for _ in 0..2 {
        assert!(cx.clients.sessions.active().map(|(id, _)| id).eq([online, member, busy]));
        cx.clients.sessions.pack_resting();
    }
}

#[test]
fn a_snapshot_keeps_packed_sessions_apart_and_free_slots_in_order() {
    let mut cx = context(1);
    let ids = Vec::from_iter((0..6).map(|n| offline(&mut cx, &format!("d{n}"), &format!("t/{n}"))));
    for id in &ids {
        cx.clients.session(*id).expect("a session").log_filters();
    }
    cx.clients.sessions.pack_resting();
    cx.clients.sessions.remove(ids[2].idx, ids[2].generation);
    let mut out = Sink::whole();
    out.moment(&cx.clients.sessions);
    let mut copy: SessionTable = Source::new(&out.bytes).moment().expect("a table");
    for n in [0, 1, 3, 4, 5] {
        let session = copy.get_mut(ids[n].idx, ids[n].generation).expect("a session");
        assert_eq!(*session.log_filters()[0].filter, format!("t/{n}"));
    }
    assert_eq!(copy.insert(Session::new(Mount::new(TENANT), SessionUid(9), "new".into(), None)), (2, 1));
}

#[test]
fn a_tenants_sessions_are_found_without_visiting_the_slots_of_others() {
    let mut table = SessionTable::default();
    let small = TenantId(1);
    let own = [5, 7 * CHUNK as u32 + 1];
    for idx in 0..10 * CHUNK as u32 {
        let tenant = if own.contains(&idx) { small } else { TENANT };
        table.insert(Session::new(Mount::new(tenant), SessionUid(1), "".into(), None));
    }
    assert!(table.of_tenant(small).map(|(id, _)| id.idx).eq(own));
    assert_eq!((table.count_of(small), table.chunks_of(small).count()), (2, 2));
    table.remove(own[0], 0);
    assert_eq!((table.count_of(small), table.chunks_of(small).count()), (1, 1));
}
