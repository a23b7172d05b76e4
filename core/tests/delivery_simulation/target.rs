//! A target's behaviour, whatever its protocol.

use mast_core::rng::Rng;
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An MQTT broker, behind the real bridge.
    Broker,
    /// A pipeline that deduplicates, like JetStream.
    Stream,
    /// Concurrent batches, like a webhook.
    Webhook,
    /// Batches for lanes that fail separately, like Kafka.
    Partitions,
}

impl Kind {
    pub const ALL: [Kind; 4] = [Kind::Broker, Kind::Stream, Kind::Webhook, Kind::Partitions];
}

/// What the target does with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It names the message as the cause.
    Reject,
    /// It reports an error that could have any cause.
    Fail,
    Throttle,
    Close,
    /// It neither stores nor acknowledges.
    Ignore,
    /// It stores, and omits the acknowledgement.
    OmitAck,
    /// It stores, and acknowledges late, perhaps after the deadline.
    Delay,
    /// It stores some messages, and reports an error.
    Partial,
    /// It refuses connections, and comes back without its sessions and deduplication state.
    Restart,
}

impl Fault {
    /// Those that have nothing to do with a message.
    pub const ALL: [Fault; 8] = [
        Fault::Fail,
        Fault::Throttle,
        Fault::Close,
        Fault::Ignore,
        Fault::OmitAck,
        Fault::Delay,
        Fault::Partial,
        Fault::Restart,
    ];
}

/// A time in which `percent` of the requests meet a fault.
#[derive(Clone, Debug)]
struct Episode {
    millis: std::ops::Range<u64>,
    fault: Fault,
    percent: u64,
}

#[derive(Debug)]
pub struct Target {
    pub kind: Kind,
    /// The time that each message of a batch takes.
    pub millis_per_message: u64,
    episodes: Vec<Episode>,
    /// What it does with each message that it never takes.
    pub poison: BTreeMap<usize, Fault>,
    /// The messages in the order in which they were stored.
    pub stored: Vec<usize>,
    pub arrivals_ms: Times,
    pub has_session: bool,
    /// The stream's position for each ID.
    known: Hidden<BTreeMap<(usize, u32), u64>>,
    /// Each message of a request, and whether the request was acknowledged in time.
    history: Hidden<Vec<(usize, bool)>>,
}

/// Omitted from the report of a failure.
#[derive(Default)]
pub struct Hidden<T>(T);
pub type Times = Hidden<Vec<u64>>;

impl<T> std::fmt::Debug for Hidden<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("..")
    }
}

impl<T> std::ops::Deref for Hidden<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

pub fn any<T: Copy>(choices: &[T], rng: &mut Rng) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

impl Target {
    pub fn new(rng: &mut Rng) -> Target {
        let (kind, mut end) = (any(&Kind::ALL, rng), 0);
        let episodes = (0..rng.below(4)).map(|_| {
            let start = end + rng.below(3000) * rng.below(2);
            end = start + 1 + rng.below(15_000);
            Episode {
                millis: start..end,
                fault: any(&Fault::ALL, rng),
                percent: any(&[100, 100, 50, 10, 2], rng),
            }
        });
        let episodes = episodes.collect();
        let is_slow = matches!(kind, Kind::Webhook | Kind::Partitions) && rng.below(4) == 0;
        let (poison, stored, arrivals_ms, known, history) = Default::default();
        let millis_per_message = if is_slow { 40 } else { 0 };
        Target {
            kind,
            millis_per_message,
            episodes,
            poison,
            stored,
            arrivals_ms,
            has_session: false,
            known,
            history,
        }
    }

    pub fn healthy(kind: Kind) -> Target {
        Target { kind, millis_per_message: 0, episodes: Vec::new(), ..Target::new(&mut Rng::new(0)) }
    }

    pub fn has_lanes(&self) -> bool {
        matches!(self.kind, Kind::Webhook | Kind::Partitions)
    }

    /// Chooses up to three of the first `count` messages to be bad.
    pub fn poison(&mut self, count: usize, rng: &mut Rng) {
        // Kafka names the cause, and a partition may have no other message.
        let faults = [Fault::Reject, Fault::Fail, Fault::Close, Fault::Ignore];
        let faults = &faults[..if self.kind == Kind::Partitions { 1 } else { faults.len() }];
        self.poison =
            (0..rng.below(4)).map(|_| (rng.below(count as u64) as usize, any(faults, rng))).collect();
    }

    pub fn last_fault_ms(&self) -> u64 {
        self.episodes.last().map_or(0, |episode| episode.millis.end)
    }

    pub fn has_episode(&self, fault: Fault) -> bool {
        self.episodes.iter().any(|episode| episode.fault == fault)
    }

    pub fn is_down(&mut self, now_ms: u64) -> bool {
        let is_down = self
            .episodes
            .iter()
            .any(|episode| episode.fault == Fault::Restart && episode.millis.contains(&now_ms));
        if is_down {
            (self.has_session, self.known) = Default::default();
        }
        is_down
    }

    /// Handles a request, whose messages come with their repetition. Returns its fault, and the first one's position.
    pub fn receive(&mut self, now_ms: u64, messages: &[(usize, u32)], rng: &mut Rng) -> (Option<Fault>, u64) {
        let episode = self.episodes.iter().find(|episode| episode.millis.contains(&now_ms));
        let fault = episode.filter(|episode| rng.below(100) < episode.percent).map(|episode| episode.fault);
        let fault =
            fault.or_else(|| messages.iter().find_map(|(number, _)| self.poison.get(number).copied()));
        for message in messages {
            let stores = matches!(fault, None | Some(Fault::OmitAck | Fault::Delay))
                || fault == Some(Fault::Partial) && rng.below(2) == 0;
            if stores
                && !self.poison.contains_key(&message.0)
                && (self.kind != Kind::Stream || !self.known.contains_key(message))
            {
                self.stored.push(message.0);
                self.known.0.insert(*message, self.stored.len() as u64);
            }
            self.arrivals_ms.0.push(now_ms);
            self.history.0.push((message.0, matches!(fault, None | Some(Fault::Delay))));
        }
        let is_bad = messages.iter().any(|(number, _)| self.poison.contains_key(number));
        (
            if is_bad && fault == Some(Fault::Delay) { Some(Fault::Fail) } else { fault },
            self.known.get(&messages[0]).copied().unwrap_or(0),
        )
    }

    /// Whether the target has treated a good message exactly like a bad one: it has failed it at least five times and never
    /// acknowledged it, and has acknowledged another in between.
    pub fn has_singled_out(&self, number: usize) -> bool {
        let own = Vec::from_iter((0..self.history.len()).filter(|index| self.history[*index].0 == number));
        let is_random =
            self.episodes.iter().any(|episode| episode.percent < 100 || episode.fault == Fault::Delay);
        is_random
            && own.len() >= 5
            && self.history[own[0]..own[own.len() - 1]].iter().any(|(other, ok)| *other != number && *ok)
    }

    /// The most copies of a message that the faults justify.
    pub fn max_copies(&self) -> usize {
        // A delivered message may be sent again to see whether the target takes others. A stream stores it once.
        let is_lone = self.kind == Kind::Stream && self.poison.len() == 1;
        let is_answered = |fault: &Fault| *fault == Fault::Reject || *fault == Fault::Fail && is_lone;
        let is_exact =
            self.episodes.is_empty() && self.millis_per_message == 0 && self.poison.values().all(is_answered);
        // A target that stores without acknowledging gets one copy per retry.
        let retries: u64 =
            self.episodes.iter().map(|episode| (episode.millis.end - episode.millis.start) / 500).sum();
        if is_exact { 1 } else { 4 + retries as usize + 12 * self.poison.len() }
    }
}
