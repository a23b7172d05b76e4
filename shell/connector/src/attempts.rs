//! Connects to a target's addresses in turn, and pauses between the attempts.

use super::{Link, Progress, State, Target, search_memory};
use futures_util::future::BoxFuture;
use mast_config::connector::Connector;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How often a connector on a spare address checks the first one. It doubles after each return that does not last.
pub(super) const RETURN_INTERVALS: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(300));

/// Returns when a connector on a spare address can go back to the first one.
async fn first_is_back(link: &Link, target: &Arc<Target>, interval: Duration) {
    loop {
        tokio::time::sleep(interval).await;
        if target.test_address(link.account(), &target.connector.addresses[0], None).await.is_ok() {
            return link.finish_requests().await;
        }
    }
}

/// Frees the copies of the messages that are erased during a pause, which can last an hour.
async fn keep_forgetting(link: &Link, progress: &mut Progress, erasure_hits: &mut u64) -> ! {
    loop {
        link.erased(erasure_hits).await;
        progress.forget_erased(link);
    }
}

/// Waits for the dispatcher's `pause`, or else for the `backoff`.
async fn next_round(link: &Link, retry_min: Duration, pause: Option<Duration>, backoff: Duration) {
    // Jitter keeps many brokers from reconnecting at the same moment.
    let jitter = mast_base::entropy::entropy().unwrap_or_default() as u32 % 250;
    let jittered = backoff - backoff * jitter / 1000;
    // The first message does not wait for a pause that has grown while there was nothing to send.
    let first_message = async {
        tokio::time::sleep(retry_min).await;
        link.watch(|session| !session.pending().is_empty()).await;
    };
    tokio::select! {
        () = tokio::time::sleep(pause.map_or(jittered, |pause| pause + pause * jitter / 2000)) => {}
        () = first_message, if pause.is_none() && !link.has_backlog() => {}
    }
}

/// Moves messages until it is cancelled.
pub fn deliver<'a>(link: &'a Link, target: &'a Arc<Target>) -> BoxFuture<'a, !> {
    Box::pin(async move {
        tokio::select! {
            never = attempt_in_turn(link, target) => never,
            never = search_memory::provide(link, &target.connector) => never,
        }
    })
}

/// Tries the addresses in order, and pauses after the last one.
fn attempt_in_turn<'a>(link: &'a Link, target: &'a Arc<Target>) -> BoxFuture<'a, !> {
    Box::pin(async move {
        let Connector { keys, addresses, kind, .. } = &*target.connector;
        // The pool of a shared connector chooses the address.
        let addresses = if target.member.is_some() { &addresses[..1] } else { &addresses[..] };
        link.start();
        if !keys.enabled {
            link.set_state(State::Disabled);
            return std::future::pending().await;
        }
        link.set_state(State::Connecting);
        let prefers_first = kind.has_key("round_robin") && !keys.round_robin;
        let mut progress = Progress {
            #[cfg(feature = "kafka")]
            kafka: link.kafka_state(),
            ..Progress::default()
        };
        let mut backoff = keys.retry_min;
        let mut return_interval = RETURN_INTERVALS.0;
        let mut erasure_hits = 0;
        'round: loop {
            // The dispatcher's pause applies if a request has failed, and the backoff if only connections have.
            let mut pause = None;
            for (index, address) in addresses.iter().enumerate() {
                let (started, finished_count) = (Instant::now(), link.finished_count());
                let hits_before = erasure_hits;
                let ended = tokio::select! {
                    biased;
                    // A request with an erased message must not be completed.
                    () = link.erased(&mut erasure_hits) => Ok(()),
                    ended = target.run(link, address, &mut progress) => ended,
                    failure = link.revoked() => Err(failure),
                    () = async { Box::pin(first_is_back(link, target, return_interval)).await }, if prefers_first && index > 0 => {
                        return_interval = RETURN_INTERVALS.1.min(2 * return_interval);
                        Ok(())
                    }
                };
                pause = pause.max(link.update(|session| {
                    session.dispatcher().disconnected();
                    session.dispatcher().take_failure();
                    session.settle();
                    session.dispatcher().take_pause(link.now()).map(Duration::from_millis)
                }));
                if erasure_hits != hits_before {
                    progress.forget_erased(link);
                }
                let Err(failure) = ended else { continue 'round };
                link.release_memory();
                link.update(|session| progress.records.follow(session));
                let was_healthy = link.is_connected()
                    && (link.finished_count() != finished_count || started.elapsed() > keys.retry_max);
                link.fail(match target.member {
                    Some(_) => failure.message,
                    None => format!("{}: {failure}", address.authority()),
                });
                if was_healthy {
                    backoff = keys.retry_min;
                    return_interval = if index == 0 { RETURN_INTERVALS.0 } else { return_interval };
                    break;
                }
            }
            tokio::select! {
                never = keep_forgetting(link, &mut progress, &mut erasure_hits) => match never {},
                () = Box::pin(next_round(link, keys.retry_min, pause, backoff)) => {}
            }
            backoff = keys.retry_max.min(2 * backoff);
        }
    })
}
