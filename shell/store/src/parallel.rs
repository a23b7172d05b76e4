//! Runs two jobs at once, to shorten the start of a large store.

use mast_base::sync::lock;
use std::sync::Mutex;

/// Runs `second` on another thread if `is_large` is set and a thread can be started, and otherwise after `first`.
pub(super) fn both<A, B: Send>(
    is_large: bool,
    first: impl FnOnce() -> A,
    second: impl FnOnce() -> B + Send,
) -> (A, B) {
    let job = Mutex::new(Some(second));
    let run_second = || lock(&job).take().map(|second| second());
    std::thread::scope(|scope| {
        let spawn = || {
            std::thread::Builder::new().name("mast-store-open".into()).spawn_scoped(scope, run_second).ok()
        };
        let thread = is_large.then(spawn).flatten();
        let first = first();
        let second = match thread {
            Some(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            None => run_second(),
        };
        (first, second.expect("the job is taken once"))
    })
}
