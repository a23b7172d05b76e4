//! Notifications to the service manager (sd_notify). Without a service manager they do nothing.

use std::time::Duration;

use sd_notify::NotifyState;

/// A state that is reported to the service manager.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Ready,
    Reloading,
    Stopping,
}

/// Notifies the service manager. A failure is only logged.
pub fn send(phase: Phase) {
    let sent = match phase {
        Phase::Ready => notify(&[NotifyState::Ready]),
        // Type=notify-reload requires a timestamp.
        Phase::Reloading => match NotifyState::monotonic_usec_now() {
            Ok(now) => notify(&[NotifyState::Reloading, now]),
            Err(_) => notify(&[NotifyState::Reloading]),
        },
        Phase::Stopping => notify(&[NotifyState::Stopping]),
    };
    warn_if_failed(sent);
}

/// The library handles only sockets in the file system. A name with a leading `@` is in the abstract namespace.
fn notify(states: &[NotifyState<'_>]) -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    if let Some(name) =
        std::env::var_os("NOTIFY_SOCKET").unwrap_or_default().as_encoded_bytes().strip_prefix(b"@")
    {
        use std::os::linux::net::SocketAddrExt;
        use std::os::unix::net::{SocketAddr, UnixDatagram};
        let text = String::from_iter(states.iter().map(|state| format!("{state}\n")));
        return UnixDatagram::unbound()?
            .send_to_addr(text.as_bytes(), &SocketAddr::from_abstract_name(name)?)
            .map(drop);
    }
    sd_notify::notify(states)
}

fn warn_if_failed(sent: std::io::Result<()>) {
    if let Err(error) = sent {
        mast_base::warn!(%error, "failed to notify the service manager");
    }
}

/// Pings the watchdog at half its interval, whenever `alive` returns true. Returns immediately if there is no watchdog.
pub async fn watchdog(alive: impl Fn() -> bool + Send) {
    let Some(interval) = sd_notify::watchdog_enabled().filter(|i| !i.is_zero()) else { return };
    let mut ticks = tokio::time::interval((interval / 2).max(Duration::from_millis(10)));
    loop {
        ticks.tick().await;
        if alive() {
            warn_if_failed(notify(&[NotifyState::Watchdog]));
        }
    }
}
