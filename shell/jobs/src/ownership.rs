//! Decides which connectors run on this node.
//!
//! In a cluster, the edge that holds a connector's session owns it, and a session takeover settles competing claims. The owner
//! announces its connectors every second. Another edge claims one after it has not heard of it for a while, and announces that
//! at once, because each takeover can repeat messages. Nothing is stored, so an edge that starts first asks the others what they run.
//!
//! An edge that cannot wait, as during a reload, *proposes* its claim and then asks each other edge once more. It announces the
//! claim to the edges with higher names, which makes them withdraw theirs. It withdraws its own if a response lists the connector.

use crate::bug::Bug;
use mast_core::time::Mono;
use std::collections::BTreeMap;
use std::time::Duration;

/// How often the driver sends [`Ownership::owned`] to the other edges.
pub const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// How long an owner may go unheard before another edge claims its connector.
const OWNER_TIMEOUT: Duration = Duration::from_secs(4);
/// Each edge adds its own delay to that, which spreads the connectors over the edges.
const MAX_DELAY_MS: u32 = 2000;
/// How long an edge announces a connector that it has claimed or is restarting. After that, another edge may try.
const START_TIMEOUT: Duration = Duration::from_secs(12);

/// How far the task of a connector has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// It is resuming its session.
    Starting,
    /// It holds the session.
    Delivering,
    /// It held the session, and has failed since.
    Interrupted,
    /// It failed before it had subscribed.
    Failed,
    /// Another edge has taken the session over.
    TakenOver,
    /// This node does not serve its tenant, for example during a restore.
    Unserved,
}

#[derive(Clone, Debug)]
pub enum Event<N> {
    /// A connector exists. `spread` is any number that differs between edges and between connectors. With `claim`, this node
    /// starts it without waiting for an owner.
    Added {
        name: N,
        spread: u32,
        claim: bool,
    },
    /// Its settings have changed. The owner restarts it.
    Changed(N),
    Removed(N),
    /// This node is to start it now, even if another edge has its session.
    Claimed(N),
    /// No edge has said that it runs it, so this node intends to start it. An announcement withdraws that.
    Proposed(N),
    /// The other edges have responded since the proposal. This node starts it, unless it has withdrawn.
    Polled(N),
    Progressed(N, Progress),
    /// Its task has ended.
    Ended(N),
    /// Another edge runs it.
    Announced(N),
    /// The node accepts clients, and has asked the other edges what they run. No connector starts before this.
    Ready,
    /// Time has passed, or other events may have made a start due.
    Tick {
        is_cut_off: bool,
    },
    /// Like a tick of a node that is not cut off, for only this connector.
    TickOf(N),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action<N> {
    Start(N),
    Stop(N),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Standby {
        claim_at: Mono,
    },
    /// Like `Standby`, but it is among [`Ownership::claims`].
    Proposed {
        claim_at: Mono,
    },
    /// It starts again at the next tick. That is not a claim, so an edge on which it keeps failing does not hold the others off.
    Stopped,
    Running(Progress),
}

#[derive(Debug)]
struct Connector {
    state: State,
    /// How long this node waits for another owner.
    timeout: Duration,
    /// Keeps the connector on its edge while it resumes its session, which can take longer than [`OWNER_TIMEOUT`].
    start_deadline: Option<Mono>,
    /// Another edge has announced it since its task started or last delivered, so a retry would take it from that edge.
    has_other_owner: bool,
}

impl Connector {
    /// Postpones this node's claim, because another edge may own the connector.
    const fn defer(&mut self, now: Mono) {
        if !matches!(self.state, State::Running(_)) {
            self.state = State::Standby { claim_at: now.after(self.timeout) };
        }
    }

    /// Returns false if it was not running. If another edge has taken it over, this node leaves it to that edge.
    fn stop(&mut self, now: Mono, is_cluster: bool) -> bool {
        let State::Running(progress) = self.state else { return false };
        self.state = State::Stopped;
        match progress {
            Progress::Delivering | Progress::Interrupted => {
                self.start_deadline = Some(now.after(START_TIMEOUT));
            }
            Progress::Starting => {}
            Progress::Failed | Progress::TakenOver | Progress::Unserved => self.start_deadline = None,
        }
        let is_left_to_others =
            self.has_other_owner || matches!(progress, Progress::TakenOver | Progress::Unserved);
        if is_left_to_others && is_cluster && !Bug::TakenConnectorReclaimed.is_injected() {
            self.defer(now);
        }
        true
    }

    /// Returns whether it starts. A claim sets `has_news`.
    fn start_if_due(&mut self, now: Mono, has_news: &mut bool) -> bool {
        match self.state {
            State::Standby { claim_at } | State::Proposed { claim_at } if claim_at <= now => {
                self.start_deadline = Some(now.after(START_TIMEOUT));
                *has_news = true;
            }
            State::Stopped => {}
            State::Standby { .. } | State::Proposed { .. } | State::Running(_) => return false,
        }
        self.has_other_owner = false;
        self.state = State::Running(Progress::Starting);
        true
    }

    fn is_owned(&self, now: Mono) -> bool {
        match self.state {
            State::Running(Progress::Delivering) => true,
            State::Running(Progress::Starting) if !Bug::RestartNotAnnounced.is_injected() => {
                self.start_deadline.is_some_and(|deadline| now < deadline)
            }
            State::Running(_) | State::Standby { .. } | State::Proposed { .. } | State::Stopped => false,
        }
    }
}

/// `N` names a connector.
#[derive(Debug)]
pub struct Ownership<N> {
    connectors: BTreeMap<N, Connector>,
    is_cluster: bool,
    is_ready: bool,
    /// This node has become the owner of a connector since [`Ownership::take_news`].
    has_news: bool,
}

impl<N: Clone + Ord> Ownership<N> {
    pub const fn new(is_cluster: bool) -> Ownership<N> {
        Ownership { connectors: BTreeMap::new(), is_cluster, is_ready: false, has_news: false }
    }

    /// The connectors that were started and not stopped, with their latest progress. Reporting that again has no effect.
    pub fn running(&self) -> impl Iterator<Item = (&N, Progress)> {
        self.connectors.iter().filter_map(|(name, connector)| match connector.state {
            State::Running(progress) => Some((name, progress)),
            State::Standby { .. } | State::Proposed { .. } | State::Stopped => None,
        })
    }

    /// The connectors to announce.
    pub fn owned(&self, now: Mono) -> Vec<N> {
        let owned = self.connectors.iter().filter(|(_, connector)| connector.is_owned(now));
        owned.map(|(name, _)| name.clone()).collect()
    }

    /// The response to another edge's announcement: the connectors that this node owns or has proposed to start.
    pub fn claims(&self, now: Mono) -> Vec<N> {
        let claimed = self.connectors.iter().filter(|(_, connector)| {
            connector.is_owned(now) || matches!(connector.state, State::Proposed { .. })
        });
        claimed.map(|(name, _)| name.clone()).collect()
    }

    /// Whether the next announcement must not wait for [`ANNOUNCE_INTERVAL`].
    pub fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news) && !Bug::ClaimAnnouncedLate.is_injected()
    }

    pub fn handle(&mut self, now: Mono, event: Event<N>) -> Vec<Action<N>> {
        let mut actions = Vec::new();
        match event {
            Event::Added { name, spread, claim } => {
                let timeout = OWNER_TIMEOUT + Duration::from_millis((spread % MAX_DELAY_MS).into());
                let claim_at = if claim { now } else { now.after(timeout) };
                let connector = Connector {
                    state: State::Standby { claim_at },
                    timeout,
                    start_deadline: None,
                    has_other_owner: false,
                };
                let former = self.connectors.insert(name, connector);
                debug_assert!(former.is_none(), "a connector is added once");
            }
            Event::Changed(name) | Event::Ended(name) => actions.extend(self.stop(now, &name)),
            Event::Removed(name) => {
                actions.extend(self.stop(now, &name));
                self.connectors.remove(&name);
            }
            Event::Claimed(name) => {
                actions.extend(self.stop(now, &name));
                if let Some(connector) = self.connectors.get_mut(&name) {
                    connector.state = State::Standby { claim_at: now };
                }
            }
            Event::Proposed(name) => {
                actions.extend(self.stop(now, &name));
                if let Some(connector) = self.connectors.get_mut(&name) {
                    connector.state = State::Proposed { claim_at: now.after(connector.timeout) };
                }
            }
            Event::Polled(name) => {
                if let Some(connector) = self.connectors.get_mut(&name)
                    && matches!(connector.state, State::Proposed { .. })
                {
                    connector.state = State::Standby { claim_at: now };
                }
            }
            Event::Progressed(name, progress) => {
                if let Some(connector) = self.connectors.get_mut(&name)
                    && matches!(connector.state, State::Running(_))
                {
                    self.has_news |= progress == Progress::Delivering && !connector.is_owned(now);
                    connector.has_other_owner &= progress != Progress::Delivering;
                    connector.state = State::Running(progress);
                }
            }
            Event::Announced(name) => {
                if let Some(connector) = self.connectors.get_mut(&name) {
                    connector.has_other_owner = !connector.is_owned(now);
                    connector.defer(now);
                }
            }
            Event::Ready => self.is_ready = true,
            // An edge that is cut off would compete with the new owner for the session at the target.
            Event::Tick { is_cut_off: true } if !Bug::CutOffEdgeDelivers.is_injected() => {
                for (name, connector) in &mut self.connectors {
                    if connector.stop(now, self.is_cluster) {
                        actions.push(Action::Stop(name.clone()));
                    }
                    connector.defer(now);
                }
            }
            Event::Tick { .. } | Event::TickOf(_) if !self.is_ready => {}
            Event::Tick { .. } => {
                for (name, connector) in &mut self.connectors {
                    if connector.start_if_due(now, &mut self.has_news) {
                        actions.push(Action::Start(name.clone()));
                    }
                }
            }
            Event::TickOf(name) => {
                if let Some(connector) = self.connectors.get_mut(&name)
                    && connector.start_if_due(now, &mut self.has_news)
                {
                    actions.push(Action::Start(name));
                }
            }
        }
        actions
    }

    fn stop(&mut self, now: Mono, name: &N) -> Option<Action<N>> {
        self.connectors.get_mut(name)?.stop(now, self.is_cluster).then(|| Action::Stop(name.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Mono = Mono(0);
    const TICK: Event<u8> = Event::Tick { is_cut_off: false };

    /// A connector that has delivered, and is now starting again.
    fn restarting() -> Ownership<u8> {
        let mut ownership = Ownership::new(true);
        let added = Event::Added { name: 1, spread: 0, claim: true };
        let delivering = Event::Progressed(1, Progress::Delivering);
        for event in [added, Event::Ready, TICK, delivering, Event::Changed(1), TICK] {
            ownership.handle(START, event);
        }
        ownership
    }

    /// Delivers an announcement of `names`, and its response.
    fn announce(from: &mut Ownership<u8>, to: &mut Ownership<u8>, names: &[u8]) {
        for name in names {
            to.handle(START, Event::Announced(*name));
        }
        for name in to.claims(START) {
            from.handle(START, Event::Announced(name));
        }
    }

    #[test]
    fn the_tick_of_one_connector_starts_no_other() {
        let mut ownership = Ownership::<u8>::new(false);
        for name in [1, 2] {
            ownership.handle(START, Event::Added { name, spread: 0, claim: true });
        }
        assert!(ownership.handle(START, Event::TickOf(1)).is_empty());
        ownership.handle(START, Event::Ready);
        assert_eq!(ownership.handle(START, Event::TickOf(1)), [Action::Start(1)]);
        assert_eq!(ownership.handle(START, TICK), [Action::Start(2)]);
    }

    #[test]
    fn one_of_two_edges_that_propose_a_claim_starts_the_connector_in_any_order_of_their_steps() {
        // Each edge takes three steps. A set bit gives the turn to the edge with the lower name.
        for order in (0..64u8).filter(|order| order.count_ones() == 3) {
            let mut edges = [(); 2].map(|()| {
                let mut ownership = Ownership::new(true);
                ownership.handle(START, Event::Added { name: 1, spread: 0, claim: false });
                ownership.handle(START, Event::Ready);
                ownership
            });
            let mut steps = [0; 2];
            let mut actions = Vec::new();
            for turn in 0..6 {
                let is_lower = order & (1 << turn) != 0;
                let [lower, higher] = &mut edges;
                let (own, other) = if is_lower { (lower, higher) } else { (higher, lower) };
                let step = &mut steps[usize::from(is_lower)];
                match *step {
                    0 => actions.extend(own.handle(START, Event::Proposed(1))),
                    1 if is_lower => announce(own, other, &[1]),
                    1 => announce(own, other, &[]),
                    _ => actions.extend(own.handle(START, Event::Polled(1))),
                }
                *step += 1;
                actions.extend(own.handle(START, TICK));
            }
            assert_eq!(actions, [Action::Start(1)], "{order:06b}");
        }
    }

    #[test]
    fn a_restart_outlasts_the_owner_timeout_but_is_bounded() {
        let mut ownership = restarting();
        let later = START.after(OWNER_TIMEOUT);
        assert_eq!(ownership.handle(later, Event::Changed(1)), [Action::Stop(1)]);
        assert_eq!(ownership.handle(later, TICK), [Action::Start(1)]);
        assert_eq!(ownership.owned(later), [1]);
        assert!(ownership.owned(START.after(START_TIMEOUT)).is_empty());
    }

    #[test]
    fn a_retry_after_a_failure_is_announced_only_once_it_delivers() {
        let mut ownership = restarting();
        ownership.take_news();
        ownership.handle(START, Event::Progressed(1, Progress::Failed));
        ownership.handle(START, Event::Ended(1));
        assert_eq!(ownership.handle(START, TICK), [Action::Start(1)]);
        assert!(ownership.owned(START).is_empty() && !ownership.take_news());
        ownership.handle(START, Event::Progressed(1, Progress::Delivering));
        assert!(ownership.owned(START) == [1] && ownership.take_news());
    }

    #[test]
    fn a_connector_that_has_failed_is_left_to_an_edge_that_announces_it() {
        let mut ownership = restarting();
        ownership.handle(START, Event::Progressed(1, Progress::Failed));
        ownership.handle(START, Event::Announced(1));
        assert_eq!(ownership.handle(START, Event::Ended(1)), [Action::Stop(1)]);
        assert_eq!(ownership.handle(START, TICK), []);
    }

    #[test]
    fn a_connector_that_was_taken_over_or_is_not_served_waits_for_a_claim_which_is_announced_at_once() {
        for end in [Progress::TakenOver, Progress::Unserved] {
            let mut ownership = restarting();
            ownership.take_news();
            ownership.handle(START, Event::Progressed(1, end));
            ownership.handle(START, Event::Ended(1));
            assert_eq!(ownership.handle(START, TICK), []);
            let later = START.after(OWNER_TIMEOUT);
            assert!(ownership.owned(later).is_empty() && !ownership.take_news());
            assert_eq!(ownership.handle(later, TICK), [Action::Start(1)]);
            assert!(ownership.owned(later) == [1] && ownership.take_news());
            assert!(ownership.owned(later.after(START_TIMEOUT)).is_empty());
        }
    }
}
