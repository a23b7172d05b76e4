//! Deterministic random numbers that depend only on a seed.

use mast_core::rng::Rng;

/// The independent random streams of a scenario's seed, one per purpose. Give a new feature a new stream with an unused
/// number: an extra draw from an existing stream would change the run of every seed.
#[derive(Clone, Copy, Debug)]
#[repr(u64)]
#[expect(missing_docs, reason = "each is named after its purpose")]
pub enum Stream {
    World = 1,
    Ties = 2,
    Auths = 4,
    Probes = 5,
    Garbage = 9,
    Scenario = 77,
    Extras = 78,
    RefuseNew = 79,
    Replays = 80,
    OrderedRules = 81,
    KeepQos0 = 83,
    Foreign = 84,
    CrashMoments = 85,
    CrashUnderLoad = 86,
    Limits = 90,
    TenantDeletion = 91,
    SendAway = 92,
    StallAfterReceive = 93,
    Stall = 94,
    Busy = 95,
    Joint = 96,
    Quiet = 100,
    QuietKeepQos0 = 101,
    Actions = 102,
    Service = 103,
    Jobs = 104,
    Strain = 105,
}

/// A stream of random numbers for one purpose.
#[derive(Clone, Debug)]
pub struct Draw(Rng);

impl Draw {
    /// The stream with the number `purpose` for a seed.
    #[must_use]
    pub fn new(seed: u64, purpose: u64) -> Draw {
        let mut mixed = Rng::new(seed ^ purpose.wrapping_mul(0xD6E8_FEB8_6659_FD93));
        Draw(Rng::new(mixed.next_u64()))
    }

    /// The named stream `what` for a scenario's seed.
    #[must_use]
    pub fn of(seed: u64, what: Stream) -> Draw {
        Draw::new(seed, what as u64)
    }

    /// Returns 64 random bits.
    pub fn bits(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number below `bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0.below(bound)
    }

    /// Returns a number from `low` to `high`, inclusive.
    pub fn range(&mut self, low: u64, high: u64) -> u64 {
        low + self.0.below(high - low + 1)
    }

    /// Returns true with a probability of `percent` percent.
    pub fn chance(&mut self, percent: u64) -> bool {
        self.0.below(100) < percent
    }

    /// Returns one of `items`, which must not be empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len() as u64) as usize]
    }

    /// Returns a delay of at most `max`: usually short, sometimes long.
    pub fn delay(&mut self, max: u64) -> u64 {
        match self.below(8) {
            0 => 0,
            7 => self.below(max + 1),
            _ => self.below(max / 8 + 1),
        }
    }

    /// The underlying generator, for functions that take an [`Rng`].
    pub fn rng(&mut self) -> &mut Rng {
        &mut self.0
    }
}
