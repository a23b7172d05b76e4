//! Measures a quiet tenant while a noisy one abuses one resource, with default limits and a 256 MiB memory budget.

mod abuses;
mod noisy;
mod quiet;
mod site;

pub use abuses::{ABUSES, Abuse};
pub use site::Layout;

use noisy::Noisy;
use quiet::Service;
use site::{BUDGET_MIB, Site};
use std::time::{Duration, Instant};

const BASELINE_TIME: Duration = Duration::from_millis(1500);
/// The target for the p99 of logins and of PUBACKs.
const MQTT_TARGET: Duration = Duration::from_millis(250);
/// The target for the p99 of health checks and API requests.
const HTTP_TARGET: Duration = Duration::from_secs(1);
/// An abuse is stopped at this multiple of the budget, to protect the machine.
const MAX_BUDGETS: f64 = 3.0;

/// The header of the table whose rows [`Outcome::cells`] returns. Times are in milliseconds.
pub const COLUMNS: [&str; 7] = [
    "Refused",
    "Lost",
    "Login p99 (baseline)",
    "PUBACK p99 (baseline)",
    "HTTP p99 (baseline)",
    "Peak MiB",
    "Noisy tenant's operations",
];

/// The result of one abuse.
#[derive(Debug)]
pub struct Outcome {
    baseline: Service,
    abused: Service,
    /// The highest resident memory of a node that serves clients.
    peak_mib: f64,
    operations: u64,
}

impl Outcome {
    /// Whether the quiet tenant saw no refusal, loss or delay, and memory stayed within the budget.
    pub fn meets_targets(&self) -> bool {
        let Service { refusals, lost, login, puback, http } = &self.abused;
        let is_fast = *login.max(puback) < MQTT_TARGET && *http < HTTP_TARGET;
        refusals.is_empty() && *lost == 0 && is_fast && self.peak_mib <= BUDGET_MIB
    }

    /// One cell for each of the [`COLUMNS`].
    pub fn cells(&self) -> [String; 7] {
        let millis = |time: Duration| time.as_secs_f64() * 1000.0;
        let p99 = |of: fn(&Service) -> Duration| {
            format!("{:.1} ({:.1})", millis(of(&self.abused)), millis(of(&self.baseline)))
        };
        let refusals = Vec::from_iter(self.abused.refusals.iter().map(|(cause, n)| format!("{n} × {cause}")));
        [
            if refusals.is_empty() { "0".to_owned() } else { refusals.join(", ") },
            self.abused.lost.to_string(),
            p99(|service| service.login),
            p99(|service| service.puback),
            p99(|service| service.http),
            format!("{:.0}", self.peak_mib),
            self.operations.to_string(),
        ]
    }
}

/// Starts a node or a cluster, measures the quiet tenant alone, and then again during `time` of the abuse.
pub fn run(abuse: &Abuse, layout: Layout, time: Duration) -> Outcome {
    let site = Site::start(layout, abuse.scarce);
    let mut probe = quiet::Probe::connect(&site);
    let baseline = probe.measure(BASELINE_TIME);
    assert!(baseline.refusals.is_empty() && baseline.lost == 0, "the baseline failed: {baseline:?}");
    let noisy = Noisy::new(&site, Instant::now() + time);
    std::thread::scope(|scope| {
        scope.spawn(|| (abuse.run)(&noisy));
        scope.spawn(|| {
            while noisy.is_running() && site.peak_mib() < MAX_BUDGETS * BUDGET_MIB {
                std::thread::sleep(Duration::from_millis(50));
            }
            noisy.stop();
        });
        let abused = probe.measure(time);
        let outcome = Outcome { baseline, abused, peak_mib: site.peak_mib(), operations: noisy.operations() };
        // This also ends the requests that the noisy tenant still waits for.
        site.kill_edges();
        outcome
    })
}
