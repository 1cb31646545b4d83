//! Messages to the service manager. Without one (no `NOTIFY_SOCKET`) they do nothing.

use std::time::{Duration, Instant};

use sd_notify::NotifyState;

/// Returns whether a service manager has started this process, and waits for its messages.
pub(crate) fn has_manager() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

/// Tells the service manager that the node has recovered and listens. It may not have a leader yet;
/// the status says what it waits for.
pub(crate) fn ready(status: &str) {
    let _ = sd_notify::notify(&[NotifyState::Ready, NotifyState::Status(status)]);
}

/// Sets the status line in `systemctl status`.
pub(crate) fn status(status: &str) {
    let _ = sd_notify::notify(&[NotifyState::Status(status)]);
}

/// Tells the service manager that the node still loads its data. The start fails if it says nothing
/// more for `us_max` microseconds, unless `TimeoutStartSec=` allows more.
pub(crate) fn loading(status: &str, us_max: u32) {
    let _ =
        sd_notify::notify(&[NotifyState::Status(status), NotifyState::ExtendTimeoutUsec(us_max)]);
}

/// Calls `reload` while the service manager shows the node as reloading.
pub(crate) fn while_reloading(reload: impl FnOnce()) {
    let reloading = NotifyState::monotonic_usec_now()
        .and_then(|now| sd_notify::notify(&[NotifyState::Reloading, now]));
    reload();
    if reloading.is_ok() {
        let _ = sd_notify::notify(&[NotifyState::Ready]);
    }
}

pub(crate) fn stopping() {
    let _ = sd_notify::notify(&[NotifyState::Stopping]);
}

/// Keeps the service manager from killing a stopping node during a repair, which may take longer
/// than `TimeoutStopSec=`.
#[derive(Default)]
pub(crate) struct StopExtension {
    renewed: Option<Instant>,
}

impl StopExtension {
    /// The time that each message asks for, counted from its arrival. It covers the last sync of a
    /// large snapshot and the rest of the stop.
    const ASKED_US: u32 = 120_000_000;
    const RENEW_EVERY: Duration = Duration::from_secs(1);

    /// Asks for more time, unless that was just done.
    pub(crate) fn renew(&mut self, now: Instant) {
        const STATUS: &str = "finishing the repair of damaged files before the stop";
        match self.renewed {
            Some(renewed) if now.duration_since(renewed) < Self::RENEW_EVERY => return,
            Some(_) => {}
            None => tracing::warn!("{STATUS}: do not kill this process"),
        }
        self.renewed = Some(now);
        let extension = NotifyState::ExtendTimeoutUsec(Self::ASKED_US);
        let _ = sd_notify::notify(&[NotifyState::Status(STATUS), extension]);
    }
}

/// Tells the service manager twice per `WatchdogSec=` that the event loop runs. Otherwise it
/// restarts the node.
pub(crate) struct Watchdog {
    interval: Option<Duration>,
    next: Instant,
}

impl Watchdog {
    pub(crate) fn new(now: Instant) -> Watchdog {
        Watchdog { interval: sd_notify::watchdog_enabled().map(|limit| limit / 2), next: now }
    }

    pub(crate) fn ping(&mut self, now: Instant) {
        if let Some(interval) = self.interval
            && self.next <= now
        {
            self.next = now + interval;
            let _ = sd_notify::notify(&[NotifyState::Watchdog]);
        }
    }
}
