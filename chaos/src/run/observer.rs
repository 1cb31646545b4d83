//! Records the leaders and their terms while faults are active.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::cluster::health::{Leader, Monitor};
use crate::report::records::Leadership;

/// The polling interval; a leader that leads for a shorter time may be missed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A thread that polls the cluster for its leader, and records each change.
pub(crate) struct Observer {
    thread: JoinHandle<()>,
    stop: Arc<AtomicBool>,
    seen: Arc<Mutex<Vec<Leadership>>>,
}

impl Observer {
    pub(crate) fn start(monitor: Monitor, start: Instant) -> std::io::Result<Observer> {
        let stop = Arc::new(AtomicBool::new(false));
        let seen = Arc::new(Mutex::new(Vec::<Leadership>::new()));
        let stops = Arc::clone(&stop);
        let sees = Arc::clone(&seen);
        let thread = std::thread::Builder::new().name("observer".into()).spawn(move || {
            let interval = monitor.interval().max(POLL_INTERVAL);
            while !stops.load(Ordering::Relaxed) {
                if let Some(Leader { name, term }) = monitor.leader() {
                    let now_ms = u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX);
                    let mut seen = sees.lock();
                    // A slow poll is no evidence of a time without a leader.
                    if let Some(last) = seen.last_mut().filter(|it| !it.is_over && it.term <= term)
                    {
                        last.until_ms = now_ms;
                    }
                    Leadership::note(&mut seen, name, term, now_ms);
                } else if let Some(last) = sees.lock().last_mut() {
                    last.is_over = true;
                }
                // sleeps because there is no notification when a leader is elected
                std::thread::sleep(interval);
            }
        })?;
        Ok(Observer { thread, stop, seen })
    }

    /// Returns the last leader seen.
    pub(crate) fn last(&self) -> Option<Leadership> {
        self.seen.lock().last().cloned()
    }

    /// Returns the number of leaders so far. One that is seen again in the same term counts once.
    pub(crate) fn count(&self) -> usize {
        let seen = self.seen.lock();
        seen.chunk_by(|a, b| a.term == b.term && a.leader == b.leader).count()
    }

    /// Stops polling, and returns all leaders that were seen, in order.
    pub(crate) fn stop(self) -> Vec<Leadership> {
        self.stop.store(true, Ordering::Relaxed);
        let _ = self.thread.join();
        self.seen.lock().clone()
    }
}
