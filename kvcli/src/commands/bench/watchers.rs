//! Clients that watch all keys of a bench while others use them. They have a thread of their own.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use clerk::core::Core;
use clerk::error::{ClerkError, local};
use clerk::transport::{Finished, Transport};
use clerk::{Namespace, Options, Range, Update, WatchOptions, WatchState, new_core};

/// The end of a bench is noticed within this time.
const TURN: Duration = Duration::from_millis(10);

pub(super) struct Watchers {
    is_over: Arc<AtomicBool>,
    thread: JoinHandle<Result<u64, ClerkError>>,
}

impl Watchers {
    /// Starts watchers of the keys that begin with `prefix`.
    pub(super) fn start(
        count: u32,
        endpoints: &[String],
        options: &Options,
        namespace: &Namespace,
        prefix: &str,
    ) -> Result<Watchers, ClerkError> {
        let watched = WatchOptions {
            range: namespace.range(Range::prefix(prefix)),
            ..WatchOptions::default()
        };
        let cores: Vec<Core> =
            (0..count).map(|_| new_core(endpoints, options)).collect::<Result<_, _>>()?;
        let mut transport =
            Transport::new(cores, options.tls.clone()).map_err(local("preparing the watchers"))?;
        let is_over = Arc::new(AtomicBool::new(false));
        let ends = Arc::clone(&is_over);
        let thread = thread::spawn(move || {
            let (mut watches, mut seen) = (vec![WatchState::new(watched); count as usize], 0);
            let now_us = transport.now_us();
            for (at, watch) in watches.iter().enumerate() {
                transport.core_mut(at).submit(now_us, watch.ask(), u64::MAX);
            }
            let mut finished = |at: usize, core: &mut Core, now_us: u64, (_, answer): Finished| {
                if let Ok(Some(Update::Changes { changes, .. })) = watches[at].take(answer) {
                    seen += changes.len() as u64;
                }
                core.submit(now_us, watches[at].ask(), u64::MAX);
            };
            while !ends.load(Ordering::Relaxed) {
                transport.turn(TURN, &mut finished).map_err(local("waiting for the network"))?;
            }
            Ok(seen)
        });
        Ok(Watchers { is_over, thread })
    }

    /// Ends them, and returns the number of changes that all have seen.
    pub(super) fn end(self) -> Result<u64, ClerkError> {
        self.is_over.store(true, Ordering::Relaxed);
        self.thread.join().expect("watching does not panic")
    }
}
