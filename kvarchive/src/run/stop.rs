//! Stops an archiver at SIGTERM or SIGINT, whatever its threads are waiting for. SIGHUP is left
//! alone, so that `nohup` works.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use super::State;
use crate::failure::{Exit, Failure};
use crate::limits::{LAST_COPY_WAIT, STOP_WAIT};
use crate::log;

/// Whether SIGTERM or SIGINT has arrived.
static MUST_STOP: AtomicBool = AtomicBool::new(false);

pub(super) fn must_stop() -> bool {
    MUST_STOP.load(Ordering::Relaxed)
}

/// Installs the handlers of the signals. After one of them, the archiver has a few seconds to save
/// the last writes and exit, and is then ended.
pub(super) fn watch_signals(runtime: &Runtime, state: Arc<Mutex<State>>) -> Result<(), Failure> {
    let _entered = runtime.enter();
    for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
        let mut signals = signal(kind)
            .map_err(|error| Exit::Local.with_message(format!("cannot handle signals: {error}")))?;
        let state = Arc::clone(&state);
        runtime.spawn(async move {
            signals.recv().await;
            MUST_STOP.store(true, Ordering::Relaxed);
            let now = || *state.lock();
            if now().has_begun {
                sleep(STOP_WAIT).await;
            }
            if now().queued_bytes > 0 && !now().is_following {
                sleep(LAST_COPY_WAIT).await;
            }
            let failure = outcome(&now()).inspect_err(|failure| log(failure)).err();
            std::process::exit(failure.map_or(0, |failure| u8::from(failure.exit).into()))
        });
    }
    Ok(())
}

/// Logs that the archiver stops in this state. Fails if it has read more than it has saved.
pub(super) fn outcome(state: &State) -> Result<(), Failure> {
    let position = state.read_position.0;
    if state.queued_bytes > 0 {
        return Err(Exit::Target.with_message(format!(
            "stopped, although the target has not taken the entries up to position {position}. The \
             next start reads them again, if the nodes still have them"
        )));
    }
    if state.has_begun {
        log(format_args!("stopped at position {position}"));
    } else {
        log("stopped before it had begun to save");
    }
    Ok(())
}
