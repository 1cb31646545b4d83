//! Turns Ctrl-C and SIGTERM into a flag, so that a run can heal its faults and write its records
//! before it exits.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::signal::{SigSet, Signal};

use crate::exit::{Exit, Failure};

/// A shared flag that is set when the process gets Ctrl-C or SIGTERM.
#[derive(Clone, Debug)]
pub(crate) struct Interrupt(Arc<AtomicBool>);

/// Blocks SIGHUP if the process was started with it ignored, as under `nohup`. Otherwise the
/// handler of [`Interrupt`] would catch it and end the run. Call this before the first thread
/// starts.
pub(crate) fn respect_nohup() {
    let ours = procfs::process::Process::myself().and_then(|process| process.stat());
    // The lowest bit of the mask stands for SIGHUP.
    if ours.is_ok_and(|stat| stat.sigignore & 1 == 1) {
        let _ = SigSet::from(Signal::SIGHUP).thread_block(); // it only fails for a wrong argument
    }
}

impl Interrupt {
    /// Installs the handler: a signal sets the flag, a second one ends the process at once. Starts
    /// a thread, so call it after `Cluster::start`.
    pub(crate) fn catch() -> Result<Interrupt, Failure> {
        let flag = Arc::new(AtomicBool::new(false));
        let sets = Arc::clone(&flag);
        ctrlc::set_handler(move || {
            if sets.swap(true, Ordering::Relaxed) {
                std::process::exit(Exit::Interrupted as i32);
            }
        })
        .map_err(|error| Exit::Internal.with_message(format!("cannot handle signals: {error}")))?;
        Ok(Interrupt(flag))
    }

    pub(crate) fn is_requested(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Fails with `Exit::Interrupted` if the process has received Ctrl-C or SIGTERM.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        if self.is_requested() {
            return Err(Exit::Interrupted.with_message(
                "interrupted; all faults are healed, and history.jsonl has the recording so far",
            ));
        }
        Ok(())
    }
}
