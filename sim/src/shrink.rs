//! Minimizes a failing scenario. Operations, faults, rules, limits and clients are removed in ever smaller chunks, as
//! long as the same oracle still fails.

use crate::scenario::Scenario;
use crate::world::run;

/// Returns the smallest scenario found within `budget` runs that still fails `oracle`.
#[must_use]
pub fn shrink(scenario: &Scenario, oracle: &str, budget: u32) -> Scenario {
    let mut best = scenario.clone();
    let mut runs_left = budget;
    let mut still_fails = |candidate: &Scenario, runs_left: &mut u32| {
        if *runs_left == 0 {
            return false;
        }
        *runs_left -= 1;
        run(candidate).failure.is_some_and(|f| f.oracle == oracle)
    };
    let size = |s: &Scenario| {
        s.ops.len() + s.faults.len() + s.permissions.len() + s.limits.len() + s.topology.clients.len()
    };
    loop {
        let before = size(&best);
        remove_chunks(&mut best, &mut runs_left, &mut still_fails, |s| &mut s.ops);
        remove_chunks(&mut best, &mut runs_left, &mut still_fails, |s| &mut s.faults);
        remove_chunks(&mut best, &mut runs_left, &mut still_fails, |s| &mut s.permissions);
        remove_chunks(&mut best, &mut runs_left, &mut still_fails, |s| &mut s.limits);
        simplify(&mut best, &mut runs_left, &mut still_fails);
        if runs_left == 0 || size(&best) == before {
            return best;
        }
    }
}

/// Tries to remove chunks from one list of the scenario, halving the chunk size after each pass.
fn remove_chunks<T: Clone>(
    best: &mut Scenario,
    runs_left: &mut u32,
    still_fails: &mut impl FnMut(&Scenario, &mut u32) -> bool,
    list: impl Fn(&mut Scenario) -> &mut Vec<T>,
) {
    let mut size = list(best).len().div_ceil(2);
    while size > 0 && *runs_left > 0 {
        let mut at = 0;
        while at < list(best).len() {
            let mut candidate = best.clone();
            let all = list(&mut candidate);
            let end = (at + size).min(all.len());
            all.drain(at..end);
            if still_fails(&candidate, runs_left) {
                *best = candidate;
            } else {
                at += size;
            }
        }
        size /= 2;
    }
}

/// Tries fewer clients, one message per publish operation, and fewer shards.
fn simplify(
    best: &mut Scenario,
    runs_left: &mut u32,
    still_fails: &mut impl FnMut(&Scenario, &mut u32) -> bool,
) {
    for client in (0..best.topology.clients.len()).rev() {
        let candidate = best.without(client);
        if still_fails(&candidate, runs_left) {
            *best = candidate;
        }
    }
    for at in 0..best.ops.len() {
        let mut candidate = best.clone();
        if let crate::scenario::Op::Publish { count, .. } = &mut candidate.ops[at].op
            && *count > 1
        {
            *count = 1;
            if still_fails(&candidate, runs_left) {
                *best = candidate;
            }
        }
    }
    while best.topology.shards > 1 {
        let mut candidate = best.clone();
        candidate.topology.shards -= 1;
        if !still_fails(&candidate, runs_left) {
            return;
        }
        *best = candidate;
    }
}
