//! The shard's deterministic random number generator. Never use it for secrets, which arrive as inputs.

/// SplitMix64 (Steele, Lea, Flood 2014): one multiply-xor chain per draw, any seed is good.
#[derive(Clone, Debug)]
pub struct Rng(u64);

crate::field::newtypes!(Rng);

impl Rng {
    /// A generator that repeats exactly for an equal `seed`.
    #[must_use]
    pub const fn new(seed: u64) -> Rng {
        Rng(seed)
    }

    /// The next 64 bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    /// A number below `bound`; 0 if `bound` is 0. The modulo bias (under 2^-32 for bounds below 2^32)
    /// does not matter for load spreading and jitter.
    pub fn below(&mut self, bound: u64) -> u64 {
        if bound == 0 { 0 } else { self.next_u64() % bound }
    }
}
