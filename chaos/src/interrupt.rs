//! Turns Ctrl-C and SIGTERM into a flag, so that a run can heal its faults and write its records
//! before it exits.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::exit::{Exit, Failure};

/// A shared flag that is set when the process gets Ctrl-C or SIGTERM.
#[derive(Clone, Debug)]
pub(crate) struct Interrupt(Arc<AtomicBool>);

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
}
