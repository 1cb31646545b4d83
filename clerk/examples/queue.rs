//! A work queue on tokio. Each job is completed once; that of a worker that dies goes to another.
//! The argument names the nodes.

use std::error::Error;
use std::time::Duration;

use clerk::{AsyncClerk, ClerkError, Options, Range, WatchOptions};

const JOBS: &str = "queue/jobs/";

fn main() -> Result<(), Box<dyn Error>> {
    let endpoints = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7117".into());
    let clerk = AsyncClerk::new(endpoints.split(','), Options::default())?;
    tokio::runtime::Builder::new_current_thread().enable_time().build()?.block_on(async {
        for word in ["red", "green", "blue", "cyan", "black"] {
            let number = clerk.incr("queue/count", 1).await?.value;
            clerk.put(format!("{JOBS}{number:020}"), word).await?;
        }
        for worker in [(); 3].map(|()| tokio::spawn(work(clerk.clone()))) {
            worker.await??;
        }
        Ok(())
    })
}

/// Works until the queue is empty.
async fn work(clerk: AsyncClerk) -> Result<(), ClerkError> {
    let range = Range::prefix(JOBS).with_keys_only(true).with_limit(100);
    loop {
        let mut jobs = clerk.scan(range.clone()).await?;
        let mut is_empty = true;
        while let Some(job) = jobs.next().await {
            is_empty = false;
            match complete(&clerk, &job?.key).await {
                Ok(()) | Err(ClerkError::LockHeld | ClerkError::LockLost) => {}
                Err(error) => return Err(error),
            }
        }
        if is_empty {
            return Ok(());
        }
        // The lock of a dead worker expires without a change of the queue.
        let mut changes = clerk
            .watch(WatchOptions::new(range.clone()).with_since(jobs.position()).with_state(true));
        tokio::time::timeout(Duration::from_secs(1), changes.update()).await.ok().transpose()?;
    }
}

async fn complete(clerk: &AsyncClerk, job: &[u8]) -> Result<(), ClerkError> {
    let guard = &clerk.lock(job).acquire(Duration::ZERO).await?;
    // another worker was faster
    let Some(input) = clerk.get(job).await?.record else { return Ok(()) };
    let result = &input.value.to_ascii_uppercase();
    let done = clerk.transaction(|keys| async move {
        keys.require(guard);
        keys.delete(job);
        keys.put([b"queue/results/", &job[JOBS.len()..]].concat(), result);
        Ok(())
    });
    done.await?;
    println!("{}", result.escape_ascii());
    Ok(())
}
