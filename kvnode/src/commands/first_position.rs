//! The position at which `recover` and `restore` begin a cluster: the microseconds since 2026.
//!
//! The source cannot tell how far its cluster has gone since, or whether it was restored before.
//! The clock can: no cluster logs a million entries per second, so one that began at an earlier
//! time, or at position 1, is still behind it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raft::Index;
use wire::limits::POSITION_EPOCH;

use crate::exit::{Exit, Failure};

/// The highest log position at which a restored or recovered cluster may start. It leaves as many
/// positions again below 2^53, where numbers in JSON stop being exact. The clock reaches it in the
/// year 2168.
const POSITION_MAX: u64 = 1 << 52;

/// The minimum gap between the last log position of the old data and the first position of the
/// cluster that is restored or recovered from it. First positions count microseconds, so this
/// equals one second.
const GAP_MIN: u64 = 1_000_000;

/// By how much the clock of the machine that made a backup or a change may be ahead.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(60);

/// Chooses the first log position of a new cluster: `given` by `--position`, or else from the
/// clock.
///
/// `last` is the last position of the old data, and `made` is the Unix time of its backup or of its
/// last change. Fails if `given` or the clock is out of range. May sleep for up to a second.
pub(crate) fn choose(given: Option<u64>, last: Index, made: Duration) -> Result<Index, Failure> {
    match given {
        Some(given) if last.0 < given && given <= POSITION_MAX => Ok(Index(given)),
        Some(given) => Err(Exit::Usage.with_message(format!(
            "--position {given} must be above {}, the last position of the source, and at most \
             {POSITION_MAX}",
            last.0
        ))),
        None => {
            let now = UNIX_EPOCH.elapsed().unwrap_or_default();
            let (position, wait) = by_clock(now, last, made).ok_or_else(|| wrong_clock(last))?;
            // sleeps because no cluster may be ahead of the clock
            std::thread::sleep(wait);
            Ok(position)
        }
    }
}

/// Returns the log position at which a cluster that is restored at the Unix time `now` starts, and
/// how long to wait until the clock, in microseconds since 2026, has reached that number. Returns
/// `None` if the clock must be wrong.
fn by_clock(now: Duration, last: Index, made: Duration) -> Option<(Index, Duration)> {
    let clock = u64::try_from(now.checked_sub(POSITION_EPOCH)?.as_micros()).ok()?;
    let position = clock.max(last.0.checked_add(GAP_MIN)?);
    let is_possible = last.0 < clock && made <= now + CLOCK_TOLERANCE && position <= POSITION_MAX;
    is_possible.then(|| (Index(position), Duration::from_micros(position - clock)))
}

fn wrong_clock(last: Index) -> Failure {
    Exit::Config.with_message(format!(
        "the first position of the new cluster follows from the clock, but {} does not fit the \
         age of the data, or its position {}. Nothing was changed. Set the clock, or give \
         --position N, above every position of this cluster and of each earlier restore or \
         recovery",
        humantime::format_rfc3339_seconds(SystemTime::now().max(UNIX_EPOCH)),
        last.0,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restored_cluster_takes_its_first_log_index_from_the_clock_if_that_is_plausible() {
        let second = Duration::from_secs(1);
        let none = Duration::ZERO;
        let now = POSITION_EPOCH + 9 * second;
        assert_eq!(by_clock(now, Index(7), now + CLOCK_TOLERANCE), Some((Index(9_000_000), none)));
        assert_eq!(by_clock(now, Index(8_500_000), none), Some((Index(9_500_000), second / 2)));
        for (now, last, made) in [
            (none, 7, none),
            (now, 9_000_000, none),
            (now, u64::MAX, none),
            (now, 7, 2 * now),
            (9 * now, 7, none),
        ] {
            assert_eq!(by_clock(now, Index(last), made), None, "{now:?} {last} {made:?}");
        }
    }
}
