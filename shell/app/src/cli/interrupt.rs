//! Removes a command's partial output when a signal ends it.

use std::io;
use tokio::signal::unix::{SignalKind, signal};

/// From now on, SIGINT and SIGTERM run `cleanup` and end the process with the code that a shell reports for the signal.
pub(super) fn on_interrupt(cleanup: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let (mut interrupt, mut terminate) = {
        let _context = runtime.enter();
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?)
    };
    let wait = move || {
        let kind = runtime.block_on(async {
            tokio::select! {
                _ = interrupt.recv() => SignalKind::interrupt(),
                _ = terminate.recv() => SignalKind::terminate(),
            }
        });
        cleanup();
        std::process::exit(128 + kind.as_raw_value());
    };
    std::thread::Builder::new().name("mast-signals".to_owned()).spawn(wait).map(drop)
}
