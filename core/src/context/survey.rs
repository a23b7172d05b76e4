//! Finds what a shard's sessions need from the log, in passes whose steps do not grow with the number of sessions.
//!
//! A pass fixes the log's head at its start, so every later message counts as needed. It only ever lowers a position, and each
//! step first revisits the sessions that have changed since the one before. A position that moves back during the pass, or a
//! session that is loaded into a slot that it has passed, therefore lowers its result.

use super::Context;
use crate::identity::ClientType;
use crate::ids::{SessionUid, TenantId};
use crate::policy::TenantPolicies;
use crate::session::Session;
use crate::session::table::Held;
use crate::settings::Settings;
use crate::store::needs::{LogNeeds, Progress};
use crate::store::position::{EMBEDDED, Position};
use crate::time::Mono;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// A session with more subscriptions counts as subscribed to everything, which bounds the work for one connection.
const MAX_SUBSCRIPTIONS: usize = 1024;
/// The most slots in one of several steps, which then takes about 0.1 ms.
const MAX_STEP: u32 = 256;
/// The least time from the start of a pass to that of the next, per slot. It limits passes to about 1 % of a CPU core.
const MICROS_PER_SLOT: u64 = 30;

/// The position up to which a shard needs none of a tenant's messages.
pub(crate) type Floors = BTreeMap<TenantId, Position>;

/// It is empty on a shard whose sessions fit into one step.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Survey {
    pass: Option<Box<Pass>>,
    /// [`Pass::queued`] of the last complete pass.
    queued: Option<BTreeMap<TenantId, u64>>,
    /// The next pass starts no earlier.
    rests_until: Mono,
}

/// The result of a pass.
pub(crate) struct Findings {
    /// The head of the log at its start.
    pub head: Position,
    pub floors: Floors,
    /// It has [renewed](crate::cluster::demand::Demand::renew) the filters of all sessions.
    pub has_renewed_demand: bool,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Pass {
    head: Position,
    /// The first slot that it has not visited.
    next: u32,
    floors: Floors,
    /// `None` if the store does not get them from this pass.
    needs: Option<LogNeeds>,
    /// The messages in the sessions' queues and windows.
    queued: BTreeMap<TenantId, u64>,
    renews_demand: bool,
    /// It may list more than an erasure allows.
    is_outdated: bool,
}

crate::field::fields! {
    Survey { pass, queued, rests_until }
    Pass { head, next, floors, needs, queued, renews_demand, is_outdated }
}

/// The number of slots in one step.
fn step_size(cx: &Context) -> u32 {
    let budget = cx.clients.settings.step_budget.max(1);
    if fits_one_step(cx) { budget } else { budget.min(MAX_STEP) }
}

fn fits_one_step(cx: &Context) -> bool {
    cx.clients.sessions.end() <= cx.clients.settings.step_budget.max(1)
}

fn is_restoring(cx: &Context) -> bool {
    cx.restoring || !cx.restoring_shards.is_empty()
}

fn no_needs(head: &Position) -> LogNeeds {
    LogNeeds { head: head.get(EMBEDDED).0, ..LogNeeds::default() }
}

fn queued_of(session: &Session) -> u64 {
    (session.feed().pending().len() + session.window().inflight().len()) as u64
}

impl Pass {
    fn begin(cx: &Context) -> Pass {
        let head = cx.clients.head.clone();
        // Messages after the head may be needed by a session that does not exist yet.
        let floors = Floors::from_iter(cx.tenants.ids_from(0).map(|tenant| (tenant, head.clone())));
        let has_needs = !fits_one_step(cx) && !cx.is_clustered() && !is_restoring(cx);
        Pass {
            needs: has_needs.then(|| no_needs(&head)),
            head,
            next: 0,
            floors,
            queued: BTreeMap::new(),
            renews_demand: cx.demand.is_due(cx.clients.now.mono),
            is_outdated: false,
        }
    }

    /// A second visit of an unchanged session changes no position.
    fn visit(&mut self, held: Held<'_>, policies: &TenantPolicies, settings: &Settings) {
        if let Some(floor) = self.floors.get_mut(&held.tenant())
            && let Some(own) = floor_of(held, &self.head, policies)
        {
            floor.lower_to(&own);
        }
        if let Some(needs) = &mut self.needs {
            add_needs(needs, held, &self.head, policies, settings);
        }
    }

    fn revisit_changed(&mut self, cx: &mut Context) {
        let settings = &cx.clients.settings;
        cx.clients.sessions.end_watch(self.next, |held| self.visit(held, &cx.policies, settings));
    }

    /// Returns true if it has reached the last slot.
    fn step(&mut self, cx: &mut Context) -> bool {
        self.revisit_changed(cx);
        let end = self.next.saturating_add(step_size(cx)).min(cx.clients.sessions.end());
        let mut resting = Vec::new();
        for (id, held) in cx.clients.sessions.between(self.next, end) {
            self.visit(held, &cx.policies, &cx.clients.settings);
            if self.renews_demand {
                held.each_filter(|filter| {
                    if !filter.starts_with("$share/") {
                        cx.demand.renew(held.tenant(), filter);
                    }
                });
            }
            let Held::Unpacked(session) = held else { continue };
            if session.is_at_rest() {
                resting.push(id.idx);
            } else if let count @ 1.. = queued_of(session) {
                *self.queued.entry(session.tenant()).or_default() += count;
            }
        }
        resting.into_iter().for_each(|idx| cx.clients.sessions.may_rest(idx));
        self.next = end;
        end == cx.clients.sessions.end()
    }
}

impl Survey {
    /// Whether a new pass may start.
    pub fn is_due(&self, now: Mono) -> bool {
        self.pass.is_none() && now >= self.rests_until
    }
}

/// Continues the running pass, or starts one.
pub(crate) fn step(cx: &mut Context) -> Option<Findings> {
    cx.finished_survey = None;
    if cx.survey.pass.is_none() {
        let pause_ms = u64::from(cx.clients.sessions.end()) * MICROS_PER_SLOT / 1000;
        cx.survey.rests_until =
            if fits_one_step(cx) { Mono(0) } else { cx.clients.now.mono.after_millis(pause_ms) };
    }
    let mut pass = cx.survey.pass.take().unwrap_or_else(|| Box::new(Pass::begin(cx)));
    if !pass.step(cx) {
        cx.clients.sessions.watch(pass.next);
        cx.survey.pass = Some(pass);
        return None;
    }
    let queued = core::mem::take(&mut pass.queued);
    cx.survey.queued = if fits_one_step(cx) { None } else { Some(queued) };
    let head = pass.head.clone();
    let mut floors = core::mem::take(&mut pass.floors);
    floors.retain(|tenant, _| !cx.tenants.is_deleted(*tenant));
    let has_renewed_demand = pass.renews_demand;
    if pass.needs.is_some() {
        cx.clients.sessions.watch(pass.next);
        cx.finished_survey = Some(pass);
    }
    Some(Findings { head, floors, has_renewed_demand })
}

/// Call this when a tenant's erasures change, or when one of its persistent sessions ends during an erasure. A pass that still
/// lists that session, or has merged its filter, would leave the erased queue on the disk.
pub(crate) fn note_erasure(cx: &mut Context) {
    for pass in cx.survey.pass.iter_mut().chain(&mut cx.finished_survey) {
        pass.is_outdated = true;
    }
}

/// The needs of all sessions, with the head that they refer to. `None` during a restore.
pub(crate) fn take_needs(cx: &mut Context) -> Option<(Position, LogNeeds)> {
    let mut finished = cx.finished_survey.take();
    if let Some(pass) = &mut finished {
        pass.revisit_changed(cx);
        for (_, held) in cx.clients.sessions.iter_from(pass.next) {
            pass.visit(held, &cx.policies, &cx.clients.settings);
        }
    }
    if is_restoring(cx) {
        return None;
    }
    if let Some(pass) = finished
        && let Pass { head, needs: Some(needs), is_outdated: false, .. } = *pass
    {
        return Some((head, needs));
    }
    let head = cx.clients.head.clone();
    let mut needs = no_needs(&head);
    for (_, held) in cx.clients.sessions.iter_from(0) {
        add_needs(&mut needs, held, &head, &cx.policies, &cx.clients.settings);
    }
    Some((head, needs))
}

/// The messages in each tenant's queues and windows. On a shard with many sessions, they are those of the last pass.
pub(crate) fn queued(cx: &Context, mut add: impl FnMut(TenantId, u64)) {
    match &cx.survey.queued {
        Some(queued) => queued.iter().for_each(|(tenant, count)| add(*tenant, *count)),
        None => {
            cx.clients.sessions.active().for_each(|(_, session)| add(session.tenant(), queued_of(session)))
        }
    }
}

/// `None` if the session does not restrict trimming.
fn floor_of(held: Held<'_>, head: &Position, policies: &TenantPolicies) -> Option<Position> {
    match held {
        Held::Unpacked(session) if session.needs_log() => {
            // Otherwise a declared group's anchor, which is always offline, would keep the whole log.
            let only_shares = policies.of(session.tenant()).declared().is_some() && session.only_shares();
            let reads_nothing = only_shares || session.subscriptions().is_empty();
            Some(if reads_nothing { session.inflight_floor(head) } else { session.floor(head) })
        }
        Held::Unpacked(_) => None,
        Held::Packed(_, packed) => {
            let session = packed.outline();
            session.has_subscriptions().then_some(session.read_pos)
        }
    }
}

fn add_needs(
    needs: &mut LogNeeds,
    held: Held<'_>,
    head: &Position,
    policies: &TenantPolicies,
    settings: &Settings,
) {
    // A merged filter could cover an erased client's queue, which would then stay on the disk.
    let must_be_exact = policies.of(held.tenant()).erasures().is_some();
    let session = match held {
        Held::Unpacked(session) => session,
        Held::Packed(tenant, packed) => {
            let session = packed.outline();
            let after = session.read_pos.get(EMBEDDED).0;
            let is_application = session.is_application(settings);
            let progress = Progress { is_application, ..Progress::new(session.client_id, after) };
            let filters = session.filters().filter(|(_, is_durable)| *is_durable).map(|(filter, _)| filter);
            return add_reader(needs, tenant, session.uid, progress, filters, must_be_exact);
        }
    };
    let listed = needs.inflight.len();
    needs.inflight.extend(session.window().inflight().iter().filter_map(|entry| Some(entry.pos?.1.0)));
    let after = session.feed().floor(head).get(EMBEDDED).0;
    let unfinished_after =
        needs.inflight[listed..].iter().map(|seq| seq.saturating_sub(1)).fold(after, u64::min);
    if unfinished_after >= needs.head {
        return;
    }
    let is_connector = session.is_privileged();
    let is_application = is_connector || session.client_type(settings) == ClientType::Application;
    let progress = Progress { holder: session.client_id(), after, unfinished_after, is_application };
    // Most subscriptions of a connector only record its waiting topics, and queue nothing.
    let has_too_many = if is_connector {
        session.durable_subscriptions().nth(MAX_SUBSCRIPTIONS).is_some()
    } else {
        session.subscriptions().len() > MAX_SUBSCRIPTIONS
    };
    if has_too_many && !must_be_exact {
        let tenant = needs.tenants.entry(session.tenant()).or_default();
        tenant.readers.push((session.uid(), after));
        return tenant.add_all_topics(progress);
    }
    let filters = session.durable_subscriptions().map(|(filter, _)| &**filter);
    add_reader(needs, session.tenant(), session.uid(), progress, filters, must_be_exact);
}

fn add_reader<'a>(
    needs: &mut LogNeeds,
    tenant: TenantId,
    uid: SessionUid,
    progress: Progress<'_>,
    filters: impl Iterator<Item = &'a str>,
    must_be_exact: bool,
) {
    if progress.unfinished_after >= needs.head {
        return;
    }
    let tenant = needs.tenants.entry(tenant).or_default();
    tenant.readers.push((uid, progress.after));
    for filter in filters {
        if must_be_exact {
            tenant.add_exact_subscription(filter, progress);
        } else {
            tenant.add_subscription(filter, progress);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::SubOptions;
    use crate::context::fixture::{TENANT, connect, context};
    use crate::ids::SessionId;
    use crate::message::QoS;
    use crate::session::Subscription;
    use crate::session::feed::Feed;
    use crate::store::position::Seq;
    use alloc::format;

    fn at(seq: u64) -> Position {
        let mut position = Position::start();
        position.raise(EMBEDDED, Seq(seq));
        position
    }

    fn subscriber(cx: &mut Context, name: &str) -> SessionId {
        let id = connect(cx, name);
        let subscription = Subscription::new(SubOptions::new(QoS::AtLeastOnce), 0, 1, &at(0), None, false);
        cx.clients.session(id).expect("a session").subscribe(name.into(), subscription);
        id
    }

    fn move_back(cx: &mut Context, id: SessionId, seq: u64) {
        *cx.clients.session(id).expect("a session").feed_mut() = Feed::reading_from(at(seq));
    }

    /// Ten sessions that have read up to the head, and steps of three.
    fn fleet() -> (Context, Vec<SessionId>) {
        let mut cx = context(1);
        cx.clients.settings.step_budget = 3;
        cx.clients.head = at(100);
        let ids = Vec::from_iter((0..10).map(|n| subscriber(&mut cx, &format!("d{n}"))));
        (cx, ids)
    }

    #[test]
    fn a_position_that_moves_back_during_a_pass_lowers_its_result() {
        let changes: [fn(&mut Context, SessionId); 2] = [
            |cx, id| move_back(cx, id, 7),
            |cx, id| {
                let mut session = cx.clients.sessions.remove(id.idx, id.generation).expect("a session");
                *session.feed_mut() = Feed::reading_from(at(7));
                cx.clients.sessions.insert(*session);
            },
        ];
        for change in changes {
            for (steps_before, moved) in (1..=4).flat_map(|steps| (0..10).map(move |moved| (steps, moved))) {
                let (mut cx, ids) = fleet();
                let mut result = None;
                for steps in 1..=4 {
                    assert!(result.is_none());
                    result = step(&mut cx);
                    if steps == steps_before {
                        change(&mut cx, ids[moved]);
                    }
                }
                let Findings { floors, .. } = result.expect("a complete pass");
                assert_eq!(floors[&TENANT], at(if steps_before < 4 { 7 } else { 100 }));
                let (_, needs) = take_needs(&mut cx).expect("needs");
                assert_eq!(needs.tenants[&TENANT].sessions[&*format!("d{moved}")].after, 7);
            }
        }
    }

    #[test]
    fn a_session_that_ends_during_a_pass_stays_listed_unless_an_erasure_is_noted() {
        for is_erased in [false, true] {
            let (mut cx, ids) = fleet();
            move_back(&mut cx, ids[0], 7);
            assert!(step(&mut cx).is_none());
            cx.clients.sessions.remove(ids[0].idx, ids[0].generation);
            if is_erased {
                note_erasure(&mut cx);
            }
            (0..3).find_map(|_| step(&mut cx)).expect("a complete pass");
            assert_eq!(take_needs(&mut cx).expect("needs").1.tenants.is_empty(), is_erased);
        }
    }

    #[test]
    fn a_pass_says_nothing_about_the_messages_after_its_start() {
        let (mut cx, _) = fleet();
        assert!(step(&mut cx).is_none());
        cx.clients.head = at(200);
        let Findings { head, floors, .. } = (0..3).find_map(|_| step(&mut cx)).expect("a complete pass");
        assert_eq!([&head, &floors[&TENANT]], [&at(100), &at(100)]);
        assert_eq!(take_needs(&mut cx).expect("needs").1.head, 100);
    }
}
