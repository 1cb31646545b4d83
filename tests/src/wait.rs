//! Waiting for conditions. The limits are long, so that tests do not fail on a slow machine; only a
//! real failure takes that long.

use std::time::{Duration, Instant};

use test_support::host;

/// The usual timeout of a wait in a test. It is long enough for anything that needs an election, a
/// restart or a reconnection, on a machine that is busy compiling and whose disk takes many seconds
/// for one sync.
pub const WAIT_MAX: Duration = Duration::from_secs(100);

/// The shortest pause between two attempts. The pause grows with the wait, because many attempts
/// start a process.
const POLL_MIN: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_millis(100);

/// Polls `condition` until it holds.
///
/// # Panics
///
/// Panics after `limit`, with `what` in the message.
pub fn wait_until(what: &str, limit: Duration, mut condition: impl FnMut() -> bool) {
    wait_for(what, limit, || condition().then_some(()).ok_or("it does not hold"));
}

/// Repeats `attempt` until it succeeds, and returns its value.
///
/// # Panics
///
/// Panics after `limit`, with `what` and the last error in the message.
pub fn wait_for<T, E: std::fmt::Display>(
    what: &str,
    limit: Duration,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> T {
    let start = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(missing) if start.elapsed() >= limit => {
                panic!("waited {limit:?} until {what}: {missing}")
            }
            // sleeps because there is no notification when another process has changed
            Err(_) => std::thread::sleep((start.elapsed() / 8).clamp(POLL_MIN, POLL_MAX)),
        }
    }
}

/// Calls `run` until it returns `Ok`, for test scenarios that can fail merely because the machine
/// stalls. Each repetition appears in the summary of the tests.
///
/// # Panics
///
/// Panics if the run still fails after [`WAIT_MAX`].
pub fn repeat<T, E: std::fmt::Display>(what: &str, mut run: impl FnMut() -> Result<T, E>) -> T {
    wait_for(what, WAIT_MAX, || {
        run().inspect_err(|reason| host::repeated(format!("until {what}: {reason}")))
    })
}

/// Sleeps for `time`. Use it only where the duration is part of the scenario, such as the length of
/// a pause or of a load.
pub fn let_pass(time: Duration) {
    // sleeps because the passing of time is the input
    std::thread::sleep(time);
}
