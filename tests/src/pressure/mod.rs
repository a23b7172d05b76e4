//! Scenarios for a cluster under pressure: one edge has a slow link, or one tenant fills the store.
//!
//! A scenario panics if a guarantee is violated: a message is lost, refused, duplicated or reordered, the link is
//! reset, or far more bytes are moved than the messages hold. It returns times as [`Figures`] and asserts none of them.
//! Its `size` factor scales the amount of data; 1 is the amount in its description.

pub mod link;
pub mod storage;
mod testbed;
mod traffic;

pub use testbed::Testbed;

use link::{Delivery, Direction};
use std::fmt;
use storage::Filters;

/// The parameters of a cluster that every scenario can run with.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    /// The slow link's rate in each direction, in Mbit/s. Its round trip is 80 ms.
    pub mbit: f64,
    /// The number of log partitions.
    pub partitions: u16,
}

/// The storage limits of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Store {
    Default,
    /// `cluster.max_bytes` is 64 MiB.
    Small,
    /// Like `Small`, and tenant A's `log_bytes` is 8 MiB.
    SmallWithLogLimit,
}

fn scaled(amount: usize, size: f64) -> usize {
    ((amount as f64 * size) as usize).max(1)
}

#[derive(Clone, Debug)]
struct Figure {
    name: &'static str,
    value: f64,
    unit: &'static str,
    /// The highest value that meets the target.
    target: Option<f64>,
}

impl Figure {
    fn meets_target(&self) -> bool {
        self.target.is_none_or(|target| self.value <= target)
    }
}

/// The measurements of one run.
#[derive(Clone, Debug, Default)]
pub struct Figures(Vec<Figure>);

impl Figures {
    fn with(mut self, name: &'static str, value: f64, unit: &'static str) -> Figures {
        self.0.push(Figure { name, value, unit, target: None });
        self
    }

    fn with_target(mut self, name: &'static str, value: f64, unit: &'static str, target: f64) -> Figures {
        self.0.push(Figure { name, value, unit, target: Some(target) });
        self
    }

    /// Returns whether every figure that has a target meets it.
    pub fn meet_targets(&self) -> bool {
        self.0.iter().all(Figure::meets_target)
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, figure) in self.0.iter().enumerate() {
            let Figure { name, value, unit, target } = figure;
            write!(f, "{}{name} {value:.2} {unit}", if index == 0 { "" } else { "; " })?;
            if let Some(target) = target {
                write!(f, " ({} {target:.1})", if figure.meets_target() { "within" } else { "ABOVE" })?;
            }
        }
        Ok(())
    }
}

/// Runs a scenario on a cluster, with a size factor.
type Run = Box<dyn Fn(&Testbed, f64) -> Figures>;

/// A named scenario and the cluster that it needs.
pub struct Scenario {
    pub name: String,
    pub store: Store,
    pub fast_edges: usize,
    /// Whether it can share a cluster with other such scenarios, because it leaves no traffic and little data behind.
    pub shares_cluster: bool,
    pub run: Run,
}

impl Scenario {
    fn on_link(
        name: String,
        shares_cluster: bool,
        run: impl Fn(&Testbed, f64) -> Figures + 'static,
    ) -> Scenario {
        let name = name.to_lowercase();
        Scenario { name, store: Store::Default, fast_edges: 1, shares_cluster, run: Box::new(run) }
    }

    fn on_store(name: &str, store: Store, run: impl Fn(&Testbed, f64) -> Figures + 'static) -> Scenario {
        Scenario {
            name: name.to_lowercase(),
            store,
            fast_edges: 2,
            shares_cluster: false,
            run: Box::new(run),
        }
    }
}

/// Returns all scenarios.
pub fn scenarios() -> Vec<Scenario> {
    use Delivery::{Offline, Persistent, Plain, Qos0, Qos2, Retained, Shared};
    let mut all = Vec::new();
    for direction in [Direction::Up, Direction::Down] {
        for delivery in [Plain, Persistent, Qos2, Retained, Qos0, Shared, Offline] {
            let run = move |bed: &Testbed, size| link::large_message(bed, size, direction, delivery);
            all.push(Scenario::on_link(format!("large-{delivery:?}-{direction:?}"), true, run));
        }
        let run = move |bed: &Testbed, size| link::burst(bed, size, direction);
        all.push(Scenario::on_link(format!("burst-{direction:?}"), true, run));
        for qos in [1, 0] {
            for (label, len) in [("small", 256), ("50kb", 50_000), ("4mb", link::LARGE_BYTES)] {
                let run = move |bed: &Testbed, size| link::saturation(bed, size, direction, qos, len);
                all.push(Scenario::on_link(format!("flood-qos{qos}-{label}-{direction:?}"), qos == 1, run));
            }
        }
    }
    for (label, busy) in [("idle", None), ("up", Some(Direction::Up)), ("down", Some(Direction::Down))] {
        let run = move |bed: &Testbed, size| link::black_hole(bed, size, busy);
        all.push(Scenario::on_link(format!("black-hole-{label}"), false, run));
    }
    all.push(Scenario::on_store("trimming", Store::SmallWithLogLimit, storage::trimming));
    all.push(Scenario::on_store("overlapping-writes", Store::SmallWithLogLimit, storage::overlapping_writes));
    all.push(Scenario::on_store("retained-hoard", Store::Small, |bed, _| storage::retained_hoard(bed)));
    for filters in [Filters::Overlapping, Filters::Disjoint] {
        let run = move |bed: &Testbed, size| storage::large_backlog(bed, size, filters);
        all.push(Scenario::on_store(&format!("backlog-{filters:?}"), Store::Default, run));
    }
    all.push(Scenario::on_store("fresh-retained", Store::Default, storage::fresh_retained));
    all
}
