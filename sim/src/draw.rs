//! Draws: numbers that follow from a seed and from nothing else.

use mast_core::rng::Rng;

/// What a scenario's seed is drawn for. Each purpose has a stream of its own, so that something new, with a number that nobody has,
/// leaves all seeds as they were: one more draw from an old stream would change every one.
#[derive(Clone, Copy, Debug)]
#[repr(u64)]
#[expect(missing_docs, reason = "named as what is drawn")]
pub enum Stream {
    World = 1,
    Ties = 2,
    Auths = 4,
    Probes = 5,
    Garbage = 9,
    Scenario = 77,
    Later = 78,
    RefuseNew = 79,
    Replays = 80,
    OrderedRules = 81,
    KeepQos0 = 83,
    Foreign = 84,
    Moments = 85,
    CrashUnderLoad = 86,
    Limits = 90,
    Guests = 91,
    SendAway = 92,
    ReceiveStill = 93,
    StandStill = 94,
    Busy = 95,
    Joint = 96,
    Quiet = 100,
    QuietKeepQos0 = 101,
}

/// A stream of draws for one purpose.
#[derive(Clone, Debug)]
pub struct Draw(Rng);

impl Draw {
    /// The stream `purpose` of a seed.
    #[must_use]
    pub fn new(seed: u64, purpose: u64) -> Draw {
        let mut mixed = Rng::new(seed ^ purpose.wrapping_mul(0xD6E8_FEB8_6659_FD93));
        Draw(Rng::new(mixed.next_u64()))
    }

    /// The stream of a scenario's seed for `what`.
    #[must_use]
    pub fn of(seed: u64, what: Stream) -> Draw {
        Draw::new(seed, what as u64)
    }

    /// 64 bits.
    pub fn bits(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Below `bound`; 0 if that is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0.below(bound)
    }

    /// From `low` to `high`, both possible.
    pub fn range(&mut self, low: u64, high: u64) -> u64 {
        low + self.0.below(high - low + 1)
    }

    /// True in `percent` of 100.
    pub fn chance(&mut self, percent: u64) -> bool {
        self.0.below(100) < percent
    }

    /// One of `items`, which is not empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len() as u64) as usize]
    }

    /// A delay up to `max`: usually short, sometimes long.
    pub fn delay(&mut self, max: u64) -> u64 {
        match self.below(8) {
            0 => 0,
            7 => self.below(max + 1),
            _ => self.below(max / 8 + 1),
        }
    }

    /// The generator itself, for what takes one.
    pub fn rng(&mut self) -> &mut Rng {
        &mut self.0
    }
}
