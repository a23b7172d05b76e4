//! The result of `mast soak`, as text and as JSON.

use std::fmt;

use serde_json::json;

use crate::bench::histogram::Histogram;

/// The totals of one pair or of all pairs.
#[derive(Debug, Clone, Default)]
pub struct Report {
    pub(super) acknowledged: u64,
    pub(super) unacknowledged: u64,
    pub(super) resent: u64,
    pub(super) lost: u64,
    pub(super) duplicates: u64,
    pub(super) out_of_order: u64,
    pub(super) foreign: u64,
    /// Messages whose payload or QoS was not as sent.
    pub(super) changed: u64,
    /// The count of the worst affected publisher, because one outage pauses many.
    pub(super) pauses: u64,
    pub(super) longest_pause_micros: u64,
    pub(super) reconnects: u64,
    pub(super) errors: u64,
    pub(super) example_error: Option<String>,
    pub(super) sessions_left: usize,
    pub(super) delivery: Histogram,
    pub(super) acknowledgement: Histogram,
}

impl Report {
    pub(super) fn add(&mut self, pair: &Report) {
        self.acknowledged += pair.acknowledged;
        self.unacknowledged += pair.unacknowledged;
        self.resent += pair.resent;
        self.lost += pair.lost;
        self.duplicates += pair.duplicates;
        self.out_of_order += pair.out_of_order;
        self.foreign += pair.foreign;
        self.changed += pair.changed;
        self.pauses = self.pauses.max(pair.pauses);
        self.longest_pause_micros = self.longest_pause_micros.max(pair.longest_pause_micros);
        self.reconnects += pair.reconnects;
        self.errors += pair.errors;
        if self.example_error.is_none() {
            self.example_error.clone_from(&pair.example_error);
        }
        self.delivery.merge(&pair.delivery);
        self.acknowledgement.merge(&pair.acknowledgement);
    }

    pub(super) fn progress(&self) -> String {
        format!(
            "acknowledged {}, not yet received {}, pauses {}, reconnects {}",
            self.acknowledged, self.lost, self.pauses, self.reconnects
        )
    }

    /// Why the check failed, if it did. QoS 1 allows duplicates.
    pub fn fault(&self) -> Option<String> {
        if self.acknowledged == 0 {
            return Some("no message was acknowledged".to_owned());
        }
        let mut faults = Vec::new();
        for (count, name) in [
            (self.lost, "lost"),
            (self.unacknowledged, "never acknowledged"),
            (self.out_of_order, "out of order"),
            (self.changed, "with a changed payload or QoS"),
            (self.foreign, "from another sender"),
        ] {
            if count > 0 {
                faults.push(format!("messages {name}: {count}"));
            }
        }
        (!faults.is_empty()).then(|| faults.join("; "))
    }

    /// The report as JSON.
    pub fn json(&self) -> String {
        let latency =
            |h: &Histogram| json!({"p50": h.per_mille(500), "p99": h.per_mille(990), "max": h.max()});
        json!({
            "acknowledged": self.acknowledged,
            "unacknowledged": self.unacknowledged,
            "resent": self.resent,
            "lost": self.lost,
            "duplicates": self.duplicates,
            "out_of_order": self.out_of_order,
            "foreign": self.foreign,
            "changed": self.changed,
            "pauses": self.pauses,
            "longest_pause_micros": self.longest_pause_micros,
            "reconnects": self.reconnects,
            "errors": self.errors,
            "example_error": self.example_error,
            "sessions_left": self.sessions_left,
            "delivery_micros": latency(&self.delivery),
            "acknowledgement_micros": latency(&self.acknowledgement),
        })
        .to_string()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "acknowledged  {}", self.acknowledged)?;
        writeln!(f, "lost          {}", self.lost)?;
        writeln!(f, "out of order  {}", self.out_of_order)?;
        writeln!(f, "changed       {}", self.changed)?;
        writeln!(f, "duplicates    {} (publishers resent {})", self.duplicates, self.resent)?;
        writeln!(
            f,
            "pauses        {} (longest {:.1} s)",
            self.pauses,
            self.longest_pause_micros as f64 / 1e6
        )?;
        writeln!(f, "reconnects    {}", self.reconnects)?;
        for (name, latency) in [("PUBACK", &self.acknowledgement), ("delivery", &self.delivery)] {
            let millis = |mille| latency.per_mille(mille) as f64 / 1e3;
            writeln!(
                f,
                "{name:<14}p50 {:.1} ms, p99 {:.1} ms, max {:.1} ms",
                millis(500),
                millis(990),
                millis(1000)
            )?;
        }
        if let Some(error) = &self.example_error {
            writeln!(f, "errors        {}, such as: {error}", self.errors)?;
        }
        if self.sessions_left > 0 {
            writeln!(f, "sessions      {} could not be deleted", self.sessions_left)?;
        }
        Ok(())
    }
}
