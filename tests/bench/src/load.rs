//! Generates the requests of one measurement, and records their rate and latency. The loop is
//! closed: a client sends its next request when one is answered.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Error, Result, anyhow, ensure};
use hdrhistogram::Histogram;
use tokio::task::JoinSet;

use crate::point::Point;

/// The prefix of all keys that the load generator uses. Eight digits follow it.
pub(crate) const KEY_PREFIX: &[u8] = b"key/";
pub(crate) const KEY_LEN: usize = KEY_PREFIX.len() + 8;
/// The time without any reply after which a run is aborted.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The upper limit of the warm-up before a measurement. Below this limit, the warm-up takes a
/// quarter as long as the measurement.
const WARM_UP_MAX: Duration = Duration::from_secs(1);
/// The number of distinct values. Each is a slice of the same random bytes, at its own offset.
const VALUE_OFFSETS: usize = 4096;
/// The longest latency that the histogram can tell apart, ten minutes.
const LATENCY_US_MAX: u64 = 600_000_000;

pub(crate) enum Plan {
    /// Sends requests for random keys for this many seconds, after a warm-up.
    Seconds(f64),
    /// Sends one request for each number in the range, going through the keys in order.
    Requests(Range<u32>),
}

pub(crate) struct RequestArgs<'a> {
    number: u32,
    keys: u32,
    pub(crate) value: &'a [u8],
}

impl RequestArgs<'_> {
    /// Returns the request's key if `which` is 0, or a transaction's second key if it is 1. The
    /// digits are written by hand, because `format!` would allocate.
    pub(crate) fn key(&self, which: u32) -> [u8; KEY_LEN] {
        let mut key = *b"key/00000000";
        let mut number = (self.number + which) % self.keys;
        for digit in key[KEY_PREFIX.len()..].iter_mut().rev() {
            *digit += (number % 10) as u8;
            number /= 10;
        }
        key
    }
}

pub(crate) struct Figures {
    pub(crate) per_second: f64,
    pub(crate) latency_us: Histogram<u64>,
    /// The longest time after the warm-up in which no request succeeded.
    pub(crate) stall: Duration,
    /// The number of successful requests, including those of the warm-up.
    pub(crate) successes: u64,
    pub(crate) errors: u64,
}

impl Figures {
    pub(crate) fn latency_ms(&self, quantile: f64) -> f64 {
        self.latency_us.value_at_quantile(quantile) as f64 / 1e3
    }
}

/// The state that all clients of one measurement share: which requests remain to be sent, and the
/// counts and latencies of the replies.
pub(crate) struct Load {
    pub(crate) point: Point,
    plan: RefCell<Plan>,
    random_bytes: Vec<u8>,
    /// The period after the warm-up in which replies count towards the rate. It is empty for
    /// `Plan::Requests`.
    window: Range<Instant>,
    latency_us: RefCell<Histogram<u64>>,
    last_answer: Cell<Instant>,
    last_success: Cell<Instant>,
    stall: Cell<Duration>,
    successes: Cell<u64>,
    /// The number of requests that have succeeded during the measured period, `window`.
    done: Cell<u64>,
    errors: Cell<u64>,
}

impl Load {
    /// Runs one measurement, with a `client` task for each of `connections`. Returns the measured
    /// rate and latency when all tasks have finished.
    pub(crate) async fn run<C, F>(
        point: Point,
        plan: Plan,
        connections: Vec<C>,
        client: fn(C, Rc<Load>) -> F,
    ) -> Result<Figures>
    where
        F: Future<Output = Result<()>> + 'static,
    {
        fastrand::seed(1);
        let length = if let Plan::Seconds(seconds) = plan {
            Duration::try_from_secs_f64(seconds)?
        } else {
            Duration::ZERO
        };
        let random_bytes = (0..point.value_len + VALUE_OFFSETS).map(|_| fastrand::u8(..)).collect();
        let start = Instant::now() + WARM_UP_MAX.min(length / 4);
        let load = Rc::new(Load {
            point,
            plan: RefCell::new(plan),
            random_bytes,
            window: start..start + length,
            latency_us: RefCell::new(Histogram::new_with_max(LATENCY_US_MAX, 3)?),
            last_answer: Cell::new(start),
            last_success: Cell::new(start),
            stall: Cell::default(),
            successes: Cell::new(0),
            done: Cell::new(0),
            errors: Cell::new(0),
        });
        let mut clients = JoinSet::new();
        for connection in connections {
            clients.spawn_local(client(connection, load.clone()));
        }
        while !clients.is_empty() {
            if let Ok(Some(ended)) =
                tokio::time::timeout(Duration::from_secs(1), clients.join_next()).await
            {
                if let Err(error) = ended? {
                    load.failed(error);
                }
            } else if load.last_answer.get().elapsed() > SILENCE_MAX {
                load.failed(anyhow!("no answer for {SILENCE_MAX:?}"));
                break;
            }
        }
        let errors = load.errors.get();
        let latency_us = load.latency_us.borrow().clone();
        ensure!(errors == 0 || !load.is_counted(), "{errors} calls failed, but all are needed");
        Ok(Figures {
            per_second: load.done.get() as f64 / length.as_secs_f64(),
            latency_us,
            stall: load.stall.get(),
            successes: load.successes.get(),
            errors,
        })
    }

    /// Returns whether the run sends a fixed number of requests, instead of lasting a fixed time.
    pub(crate) fn is_counted(&self) -> bool {
        matches!(*self.plan.borrow(), Plan::Requests(_))
    }

    /// Returns the arguments of the next request, or `None` if the run is over.
    pub(crate) fn next_request(&self, now: Instant) -> Option<RequestArgs<'_>> {
        let number = match &mut *self.plan.borrow_mut() {
            Plan::Seconds(_) => {
                (now < self.window.end).then(|| fastrand::u32(..self.point.keys))?
            }
            Plan::Requests(numbers) => numbers.next()?,
        };
        Some(RequestArgs {
            number,
            keys: self.point.keys,
            value: &self.random_bytes[fastrand::usize(..VALUE_OFFSETS)..][..self.point.value_len],
        })
    }

    pub(crate) fn answered(&self, sent: Instant, now: Instant, outcome: Result<()>) {
        self.last_answer.set(now);
        if let Err(error) = outcome {
            return self.failed(error);
        }
        self.successes.update(|count| count + 1);
        if now >= self.window.start {
            // Also after the window: otherwise a stall at its end would be missing from the
            // latencies.
            self.latency_us.borrow_mut().saturating_record((now - sent).as_micros() as u64);
            let pause = now - self.last_success.replace(now);
            self.stall.update(|stall| stall.max(pause));
            self.done.update(|done| done + u64::from(now < self.window.end));
        }
    }

    pub(crate) fn failed(&self, error: Error) {
        if self.errors.replace(self.errors.get() + 1) == 0 {
            eprintln!("first error of this run: {error:#}");
        }
    }
}

pub(crate) fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[(values.len() - 1) / 2].midpoint(values[values.len() / 2])
}
