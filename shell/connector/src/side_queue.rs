//! Runs a connector's side queue, in which failing topics wait, as a second link with its own connection to the target.

use super::status::Side;
use super::{Link, State, Target};
use futures_util::future::BoxFuture;
use mast_core::connector::CONNECTOR_PREFIX;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

const EXCHANGE_INTERVAL: Duration = Duration::from_millis(100);
const BACKLOG_INTERVAL: Duration = Duration::from_secs(1);

/// The client ID of the side queue's session.
pub fn client_id(connector: &str) -> String {
    format!("{CONNECTOR_PREFIX}{connector}/waiting")
}

/// The settings of the side queue. `None` for the types that must keep to one connection.
pub fn target(main: &Target) -> Option<Target> {
    if !main.connector.kind.definition().has_side_queue {
        return None;
    }
    let mut side = main.clone();
    let keys = &mut Arc::make_mut(&mut side.connector).keys;
    keys.concurrency = 1;
    keys.state_topic = None;
    Some(side)
}

/// Passes progress between the two queues. Returns when no topic is held any more.
pub fn coordinate<'a>(main: &'a Link, side: &'a Link) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let _last_counts = LastCounts { main, side };
        tokio::select! {
            () = exchange(main, side) => main.account().status().lock().side = None,
            never = watch_for_emptiness(main, side) => match never {},
        }
    })
}

/// Moves the side queue's remaining counts when the connector stops between two exchanges.
struct LastCounts<'a> {
    main: &'a Link,
    side: &'a Link,
}

impl Drop for LastCounts<'_> {
    fn drop(&mut self) {
        move_counts(self.main, self.side);
    }
}

fn move_counts(main: &Link, side: &Link) {
    let mut own = side.account().status().lock();
    let counts = take(&mut own.counts);
    let filtered = take(&mut own.filtered);
    let duplicates = take(&mut own.duplicates);
    main.account().status().count(|total| {
        total.add(counts);
        total.filtered += filtered;
        total.duplicates += duplicates;
    });
}

async fn exchange(main: &Link, side: &Link) {
    let mut accepted = 0;
    let mut accepted_at = 0;
    loop {
        let is_needed = main.update(|session| {
            let count = session.dispatcher().accepted();
            if std::mem::replace(&mut accepted, count) != count {
                accepted_at = main.wall_ms();
            }
            side.update(|side| session.exchange(main.now(), side))
        });
        main.wake();
        report(main, side, accepted_at);
        if !is_needed {
            return;
        }
        tokio::time::sleep(EXCHANGE_INTERVAL).await;
    }
}

/// Moves the side queue's counters to the connector's status. The main queue last delivered a message at `accepted_at`.
fn report(main: &Link, side: &Link, accepted_at: u64) {
    let held = main.update(|session| session.held_slots());
    let is_unproven = main.update(|session| session.dispatcher().has_unproven_holds());
    move_counts(main, side);
    let mut own = side.account().status().lock();
    let mut total = main.account().status().lock();
    total.last_error = own.last_error.take().or(total.last_error.take());
    total.side = Some(Side {
        held,
        oldest: own.oldest,
        stalled_since: own.stalled_since.map(|since| since.max(accepted_at)),
        is_outage: is_unproven && own.state == State::Retrying,
    });
}

/// Finds out when the messages are finished that the side queue's session has not reported: those from before the connector's
/// start, and those that the broker has dropped.
async fn watch_for_emptiness(main: &Link, side: &Link) -> ! {
    loop {
        let ticket = main.update(|session| session.unfinished_ticket());
        tokio::time::sleep(BACKLOG_INTERVAL).await;
        if let Some(ticket) = ticket
            && !side.has_backlog()
            && side.backlog().await == 0
        {
            main.update(|session| session.side_queue_emptied(ticket));
        }
    }
}
