//! Times the calls of the Rust client, one after the other. For etcd's API, the benchmark's own
//! gRPC client makes those that it knows.

use std::time::{Duration, Instant};

use anyhow::Result;
use clerk::{Clerk, ClerkError, Options, Range};

use crate::cluster::Store;
use crate::jobs::Input;
use crate::load::KEY_PREFIX;
use crate::point::Operation::{self, Get, Put};
use crate::point::Point;
use crate::table::Row;
use crate::trial::Trial;

/// A call of the client with a value.
type Call = fn(&Clerk, &[u8]) -> Result<(), ClerkError>;

const WAIT: Duration = Duration::from_secs(10);

/// The name of each call, with the operation that does the same through etcd's API.
const CALLS: [(&str, Option<Operation>, Call); 6] = [
    ("put of {value}", Some(Put), |clerk, value| clerk.put("k", value).map(drop)),
    ("get of {value}", Some(Get), |clerk, _| clerk.get("k").map(drop)),
    ("append to {value}", None, |clerk, _| clerk.append("k", "+").map(drop)),
    ("transaction that reads and writes {value}", None, |clerk, value| {
        clerk.transaction(|keys| keys.get("k").map(|_| keys.put("k", value)))
    }),
    ("taking and releasing a lock, beside {keys}", None, |clerk, _| {
        clerk.lock("name").acquire(WAIT)?.release()
    }),
    ("scan of {keys}", None, |clerk, _| {
        clerk.scan(Range::prefix(KEY_PREFIX))?.try_for_each(|record| record.map(drop))
    }),
];

/// Repeats each call for an eighth of the trial's seconds, and records its mean time.
pub(crate) async fn run(trial: &mut Trial<'_, '_>, input: Input) -> Result<()> {
    trial.seconds /= 8.0;
    let value = vec![b'v'; input.value_len as usize];
    for (name, rival, call) in CALLS {
        let row = input.row(&format!("Rust: {name}"));
        let row = Row { has_rival: rival.is_some(), in_summary: rival == Some(Put), ..row };
        let per_second = if trial.cluster.store == Store::Kvraft {
            let clerk = Clerk::new([trial.cluster.entrance().await?], Options::default())?;
            call(&clerk, &value)?;
            let began = Instant::now();
            let mut count = 0.0;
            while began.elapsed().as_secs_f64() < trial.seconds {
                call(&clerk, &value)?;
                count += 1.0;
            }
            count / began.elapsed().as_secs_f64()
        } else if let Some(operation) = rival {
            let point = Point { keys: 1, value_len: value.len(), ..Point::new(operation, 1, 1) };
            trial.measure(&row.name, point).await?.per_second
        } else {
            continue;
        };
        trial.record(row, 1e3 / per_second);
    }
    Ok(())
}
