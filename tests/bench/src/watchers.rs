//! Measures how long the watchers of one key wait for its changes. Each put carries the time at
//! which it was sent, so the delay of an event includes the commit of its put.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hdrhistogram::Histogram;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::process::wait_for;

/// The key that is watched and written.
pub(crate) const KEY: &[u8] = b"key";
/// The number of watchers that share one connection, like the watchers in one client process.
pub(crate) const WATCHERS_PER_CONNECTION: usize = 10;
/// The pause between starting the last watcher and sending the first put.
const SETTLE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy)]
pub(crate) struct Audience {
    pub(crate) watchers: usize,
    pub(crate) puts_per_second: u32,
}

/// A connection to the store under test, which either watches `KEY` or writes it.
pub(crate) trait Client: Sized + 'static {
    async fn connect(address: &str) -> Result<Self>;
    async fn put(&mut self, value: &[u8]) -> Result<()>;
    /// Creates `WATCHERS_PER_CONNECTION` watchers. Returns a future that reports all their events
    /// to `delays`.
    async fn watch(self, delays: Rc<Delays>) -> Result<impl Future<Output = Result<()>> + 'static>;
}

/// A histogram of the time from sending a put until a watcher receives its event.
pub(crate) struct Delays {
    began: Instant,
    delays_us: RefCell<Histogram<u64>>,
}

impl Delays {
    /// Records the delay of an event that has just arrived. `value` is the event's value, which
    /// holds the time at which its put was sent.
    pub(crate) fn received(&self, value: &[u8]) -> Result<()> {
        let sent_us = u64::from_le_bytes(value.try_into().context("an event of another put")?);
        Ok(self.delays_us.borrow_mut().record(self.now_us() - sent_us)?)
    }

    fn now_us(&self) -> u64 {
        self.began.elapsed().as_micros() as u64
    }
}

/// Starts the watchers of `audience`, and writes `KEY` at a steady rate for `seconds`. Returns the
/// median time from a put to its event, in milliseconds. Fails unless each watcher gets each event.
pub(crate) async fn median_delay_ms<C: Client>(
    address: &str,
    audience: Audience,
    seconds: f64,
) -> Result<f64> {
    let delays = Rc::new(Delays { began: Instant::now(), delays_us: Histogram::new(3)?.into() });
    let mut watching = JoinSet::new();
    for _ in 0..audience.watchers / WATCHERS_PER_CONNECTION {
        watching.spawn_local(C::connect(address).await?.watch(delays.clone()).await?);
    }
    let mut writer = C::connect(address).await?;
    sleep(SETTLE).await;

    let put_count = (seconds * f64::from(audience.puts_per_second)).ceil() as u64;
    let mut ticks = interval(Duration::from_secs(1) / audience.puts_per_second);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for _ in 0..put_count {
        ticks.tick().await;
        writer.put(&delays.now_us().to_le_bytes()).await?;
    }
    let expected = put_count * audience.watchers as u64;
    let all_arrived = wait_for(async || {
        let count = delays.delays_us.borrow().len();
        ensure!(count == expected, "{count} events have arrived instead of {expected}");
        Ok(())
    });
    tokio::select! {
        arrived = all_arrived => arrived?,
        Some(ended) = watching.join_next() => ended?.context("a watcher has failed")?,
    }
    Ok(delays.delays_us.borrow().value_at_quantile(0.5) as f64 / 1e3)
}
