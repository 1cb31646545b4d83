//! Runs work on several threads and returns the results in the order of the work: so a range always
//! fails at its first failing seed, on any number of cores.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use parking_lot::Mutex;

/// How long `in_order` waits for a result before it asks its caller whether to go on.
const LOOK_UP_EVERY: Duration = Duration::from_millis(50);

/// Runs `work` for every item on `threads` threads, and passes the results to `take` in the order
/// of the items. While no result arrives, `take` regularly gets `None`, so that it can cancel the
/// work. When `take` breaks, no further item is begun. An item is taken from `items` only when a
/// thread is free for it.
pub(crate) fn in_order<I: Send, T: Send>(
    threads: usize,
    items: impl Iterator<Item = I> + Send,
    work: impl Fn(I) -> T + Sync,
    mut take: impl FnMut(Option<T>) -> ControlFlow<()>,
) {
    let stopped = AtomicBool::new(false);
    let items = Mutex::new(items.enumerate());
    let (send, results) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            let send = send.clone();
            scope.spawn(|| {
                let send = send;
                while !stopped.load(Ordering::Relaxed) {
                    let Some((number, item)) = items.lock().next() else {
                        break;
                    };
                    if send.send((number, work(item))).is_err() {
                        break;
                    }
                }
            });
        }
        drop(send);
        let mut early = BTreeMap::new();
        let mut next = 0;
        loop {
            let received = match results.recv_timeout(LOOK_UP_EVERY) {
                Ok((number, result)) => {
                    early.insert(number, result);
                    true
                }
                Err(RecvTimeoutError::Timeout) => false,
                Err(RecvTimeoutError::Disconnected) => break,
            };
            let mut went_on = if received { ControlFlow::Continue(()) } else { take(None) };
            while let (ControlFlow::Continue(()), Some(result)) = (went_on, early.remove(&next)) {
                next += 1;
                went_on = take(Some(result));
            }
            if went_on.is_break() {
                break;
            }
        }
        stopped.store(true, Ordering::Relaxed);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_come_in_order_from_any_number_of_threads() {
        for threads in [0, 1, 2, 7] {
            let mut taken = Vec::new();
            let slow_first = |number: u64| {
                let rounds = if number.is_multiple_of(3) { 200_000 } else { 1 };
                (number, (0..rounds).fold(number, |sum, round| std::hint::black_box(sum ^ round)))
            };
            in_order(threads, 0..100, slow_first, |result| {
                taken.extend(result.map(|(number, _)| number));
                ControlFlow::Continue(())
            });
            assert_eq!(taken, (0..100).collect::<Vec<_>>());
        }
    }

    #[test]
    fn the_pool_stops_an_endless_input_when_the_consumer_breaks() {
        let mut taken = Vec::new();
        in_order(
            2,
            0..,
            |number: u64| number,
            |result| {
                taken.extend(result);
                if taken.len() < 10 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            },
        );
        assert_eq!(taken, (0..10).collect::<Vec<_>>());
    }
}
