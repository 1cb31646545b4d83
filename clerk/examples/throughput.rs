//! Measures the puts of one async handle, to compare with `kvcli bench --clients 256`. It writes
//! keys that begin with `example/`.
//!
//! `cargo run --release -p kvraft-clerk --features async --example throughput -- ENDPOINTS
//! [CALLS_IN_FLIGHT [SECONDS]]`

use std::error::Error;
use std::ops::Range;
use std::time::{Duration, Instant};

use clerk::{AsyncClerk, ClerkError, Options};

const KEYS: u32 = 10_000;
const VALUE: [u8; 256] = [b'.'; 256];
const WARMUP: Duration = Duration::from_secs(1);

fn main() -> Result<(), Box<dyn Error>> {
    let endpoints = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7117".into());
    let number =
        |at: usize, default: u64| std::env::args().nth(at).map_or(Ok(default), |text| text.parse());
    let calls = number(2, 256)?;
    let seconds = number(3, 10)?.max(1);
    let clerk = AsyncClerk::new(endpoints.split(','), Options::default())?;
    let start = Instant::now() + WARMUP;
    tokio::runtime::Builder::new_current_thread().build()?.block_on(async {
        let tasks: Vec<_> = (0..calls)
            .map(|seed| {
                tokio::spawn(write(
                    clerk.clone(),
                    seed,
                    start..start + Duration::from_secs(seconds),
                ))
            })
            .collect();
        let mut count = 0;
        for task in tasks {
            count += task.await??;
        }
        println!("ops_per_s\t{}", count / seconds);
        Ok(())
    })
}

/// Puts random keys until `measured` ends, and returns how many puts finished within that interval.
async fn write(clerk: AsyncClerk, seed: u64, measured: Range<Instant>) -> Result<u64, ClerkError> {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut count = 0;
    while Instant::now() < measured.end {
        clerk.put(format!("example/{:08}", random.u32(..KEYS)), VALUE).await?;
        count += u64::from(measured.contains(&Instant::now()));
    }
    Ok(count)
}
