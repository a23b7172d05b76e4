//! Log-linear histogram with 128 slots per power of two, so a quantile is less than 0.8% too low.

const SLOT_BITS: u32 = 7;
const SLOTS: usize = 1 << SLOT_BITS;

pub struct Histogram {
    counts: Vec<u64>,
    total: u64,
    max: u64,
    sum: u128,
}

impl Histogram {
    pub fn new() -> Self {
        Self { counts: vec![0; SLOTS * (64 - SLOT_BITS as usize + 1)], total: 0, max: 0, sum: 0 }
    }

    #[inline]
    fn slot(value: u64) -> usize {
        if value < SLOTS as u64 {
            return value as usize;
        }
        let shift = value.ilog2() - SLOT_BITS;
        ((shift as usize + 1) << SLOT_BITS) + ((value >> shift) as usize & (SLOTS - 1))
    }

    fn lower_bound(slot: usize) -> u64 {
        if slot < SLOTS {
            return slot as u64;
        }
        ((SLOTS + (slot & (SLOTS - 1))) as u64) << ((slot >> SLOT_BITS) - 1)
    }

    #[inline]
    pub fn record(&mut self, value: u64) {
        self.counts[Self::slot(value)] += 1;
        self.total += 1;
        self.sum += u128::from(value);
        self.max = self.max.max(value);
    }

    /// Zero if the histogram is empty.
    pub fn quantile(&self, fraction: f64) -> u64 {
        let rank = (self.total as f64 * fraction).ceil() as u64;
        let mut seen = 0;
        let slot = self.counts.iter().position(|count| {
            seen += count;
            seen >= rank
        });
        slot.map_or(self.max, Self::lower_bound)
    }

    pub fn max(&self) -> u64 {
        self.max
    }

    pub fn mean(&self) -> f64 {
        self.sum as f64 / self.total.max(1) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histogram_quantiles_are_accurate_to_one_percent() {
        let mut histogram = Histogram::new();
        assert_eq!(histogram.quantile(0.5), 0);
        (1..=100_000).for_each(|value| histogram.record(value * 1000));
        for (fraction, exact) in [(0.5, 50_000_000), (0.99, 99_000_000), (0.999, 99_900_000)] {
            let found = histogram.quantile(fraction);
            assert!((exact / 100 * 99..=exact).contains(&found), "{fraction}: {found}");
        }
        assert_eq!((histogram.max(), histogram.mean()), (100_000_000, 50_000_500.0));
    }
}
