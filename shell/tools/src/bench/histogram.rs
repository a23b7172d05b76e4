//! Latencies in microseconds, to three significant digits.

/// A latency distribution.
#[derive(Clone, Debug)]
pub struct Histogram {
    counts: hdrhistogram::Histogram<u64>,
    max: u64,
}

impl Default for Histogram {
    fn default() -> Self {
        Self { counts: hdrhistogram::Histogram::new(3).expect("up to 5 digits are valid"), max: 0 }
    }
}

impl Histogram {
    /// Adds one sample.
    pub fn record(&mut self, micros: u64) {
        self.counts += micros;
        self.max = self.max.max(micros);
    }

    /// Adds all samples of `other`.
    pub fn merge(&mut self, other: &Histogram) {
        self.counts += &other.counts;
        self.max = self.max.max(other.max);
    }

    /// The latency that `mille` of 1,000 samples do not exceed, or 0 without samples.
    pub fn per_mille(&self, mille: u64) -> u64 {
        self.counts.value_at_quantile(mille as f64 / 1000.0).min(self.max)
    }

    /// The number of samples.
    pub fn total(&self) -> u64 {
        self.counts.len()
    }

    /// The largest sample, exactly.
    pub fn max(&self) -> u64 {
        self.max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_histograms_give_the_right_percentiles() {
        let mut one = Histogram::default();
        assert_eq!(one.per_mille(500), 0);
        (1..=500).for_each(|v| one.record(v));
        let mut two = Histogram::default();
        (501..=1000).for_each(|v| two.record(v));
        one.merge(&two);
        for (mille, exact) in [(500, 500), (900, 900), (990, 990), (999, 999), (1000, 1000)] {
            let got = one.per_mille(mille);
            assert!(got >= exact && got <= exact + exact / 32, "{mille}: {got}");
        }
        assert_eq!((one.total(), one.max()), (1000, 1000));
    }
}
