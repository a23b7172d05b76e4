//! Decides whose new drops are stored next. A tenant's first few writes after a quiet time start immediately. Later ones wait
//! for a shared round with a separate rate, so a tenant that keeps dropping messages delays only its own counts and those of
//! other such tenants.

use super::TENANTS_PER_COMMIT;
use mast_core::ids::TenantId;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// On average, each of the two rates allows one commit and one record in these times.
const COMMIT_INTERVAL: Duration = Duration::from_millis(500);
const RECORD_INTERVAL: Duration = Duration::from_millis(100);
/// How far the writes may be ahead of that average.
const BURST: Duration = Duration::from_secs(5);
/// A tenant has this many immediate writes, and gets them back after `QUIET_TIME` without unsaved drops.
const IMMEDIATE_WRITES: u32 = 3;
const QUIET_TIME: Duration = Duration::from_secs(10);

/// Limits the average rate of writes, without delaying the first ones after a quiet time.
struct Pace {
    /// When the writes so far would have ended at the average rate.
    busy_until: Instant,
}

impl Pace {
    fn pause(&self, now: Instant) -> Duration {
        self.busy_until.saturating_duration_since(now).saturating_sub(BURST)
    }

    fn charge(&mut self, now: Instant, records: usize) {
        self.busy_until = self.busy_until.max(now) + COMMIT_INTERVAL.max(RECORD_INTERVAL * records as u32);
    }
}

/// A tenant that has had unsaved drops within `QUIET_TIME`.
struct Account {
    writes: u32,
    last_unsaved: Instant,
    /// Its place in the queue. Each write, even a failed one, moves it to the end.
    ticket: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Store these tenants' counts in one commit.
    Write(Vec<TenantId>),
    /// Nothing is due for this long, unless another tenant drops a message.
    Wait(Duration),
    Idle,
}

pub(super) struct Schedule {
    accounts: BTreeMap<TenantId, Account>,
    last_ticket: u64,
    immediate: Pace,
    rounds: Pace,
}

impl Schedule {
    pub fn new(now: Instant) -> Schedule {
        let pace = || Pace { busy_until: now };
        Schedule { accounts: BTreeMap::new(), last_ticket: 0, immediate: pace(), rounds: pace() }
    }

    /// Chooses among the tenants with unsaved drops, and charges the chosen ones.
    pub fn next(&mut self, now: Instant, unsaved: impl IntoIterator<Item = TenantId>) -> Next {
        self.accounts.retain(|_, account| now - account.last_unsaved < QUIET_TIME);
        let mut quiet = Vec::new();
        let mut all = Vec::new();
        for tenant in unsaved {
            self.last_ticket += 1;
            let new = Account { writes: 0, last_unsaved: now, ticket: self.last_ticket };
            let account = self.accounts.entry(tenant).or_insert(new);
            account.last_unsaved = now;
            all.push((account.ticket, tenant));
            if account.writes < IMMEDIATE_WRITES {
                quiet.push((account.ticket, tenant));
            }
        }
        let mut pauses = Vec::new();
        for (mut queue, pace) in [(quiet, &mut self.immediate), (all, &mut self.rounds)] {
            if queue.is_empty() {
                continue;
            }
            let pause = pace.pause(now);
            if !pause.is_zero() {
                pauses.push(pause);
                continue;
            }
            queue.sort_unstable();
            queue.truncate(TENANTS_PER_COMMIT);
            pace.charge(now, queue.len());
            let tenants = Vec::from_iter(queue.into_iter().map(|(_, tenant)| tenant));
            for tenant in &tenants {
                self.last_ticket += 1;
                self.accounts.entry(*tenant).and_modify(|account| {
                    account.writes = account.writes.saturating_add(1);
                    account.ticket = self.last_ticket;
                });
            }
            return Next::Write(tenants);
        }
        pauses.into_iter().min().map_or(Next::Idle, Next::Wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    const QUIET: TenantId = TenantId(1000);
    const STEP: Duration = Duration::from_millis(10);

    /// Lets the tenants drop messages without a pause for a minute, and returns the commits.
    fn flood(schedule: &mut Schedule, now: &mut Instant, tenants: &[TenantId]) -> Vec<Vec<TenantId>> {
        let mut commits = Vec::new();
        for _ in 0..6000 {
            *now += STEP;
            if let Next::Write(written) = schedule.next(*now, tenants.iter().copied()) {
                commits.push(written);
            }
        }
        commits
    }

    #[test]
    fn tenants_that_keep_dropping_do_not_delay_a_quiet_one() {
        for count in [1, 10, 100] {
            let mut now = Instant::now();
            let mut schedule = Schedule::new(now);
            let mut tenants = Vec::from_iter((0..count).map(TenantId));
            flood(&mut schedule, &mut now, &tenants);
            tenants.push(QUIET);
            for _ in 0..IMMEDIATE_WRITES {
                assert_eq!(schedule.next(now, tenants.iter().copied()), Next::Write(vec![QUIET]), "{count}");
            }
        }
    }

    #[test]
    fn a_tenant_that_keeps_dropping_is_written_twice_a_second_until_it_has_been_quiet() {
        let mut now = Instant::now();
        let mut schedule = Schedule::new(now);
        let commits = flood(&mut schedule, &mut now, &[TenantId(0)]).len();
        assert!((120..=135).contains(&commits), "{commits}");
        assert_matches!(schedule.next(now, [TenantId(0)]), Next::Wait(pause) if pause <= COMMIT_INTERVAL);
        assert_eq!(schedule.next(now, []), Next::Idle);

        flood(&mut schedule, &mut now, &[TenantId(1)]);
        assert_eq!(schedule.next(now, [TenantId(1), TenantId(0)]), Next::Write(vec![TenantId(0)]));
    }

    #[test]
    fn tenants_take_turns_even_if_every_write_fails() {
        let mut now = Instant::now();
        let mut schedule = Schedule::new(now);
        let tenants = Vec::from_iter((0..100).map(TenantId));
        let commits = flood(&mut schedule, &mut now, &tenants);
        assert!(commits.iter().all(|commit| commit.len() <= TENANTS_PER_COMMIT));
        let writes = |tenant| commits.iter().filter(|commit| commit.contains(tenant)).count();
        assert!(tenants.iter().all(|tenant| (8..=11).contains(&writes(tenant))));
    }
}
