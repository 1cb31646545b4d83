//! Limits and intervals, with their reasons.

use std::time::Duration;

/// The longest object, before and after compression. A reader refuses longer ones.
pub(crate) const OBJECT_LEN_MAX: u64 = 8 << 20;

/// The length of a part of a base, and the length at which a log object is closed in any case. One
/// more page of the log must still fit into `OBJECT_LEN_MAX`.
pub(crate) const CONTENT_LEN: usize = 4 << 20;
const _: () =
    assert!(((CONTENT_LEN + wire::limits::COMMAND_LEN_MAX + (64 << 10)) as u64) < OBJECT_LEN_MAX);

/// The bytes of finished objects that may wait for the target. Beyond that the archiver stops
/// reading, and only the nodes' own log can bridge the rest of a stall.
pub(crate) const QUEUE_BYTES_MAX: u64 = 64 << 20;

/// The pause between two requests for the log, once the archiver has caught up. Nodes keep entries
/// in memory for a few times as long.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The pause after a node has sent no entries, to spare its disk.
pub(crate) const SPARED_DISK_PAUSE: Duration = Duration::from_millis(5);

/// Returns how often an archiver with this `--interval` writes an empty object for an idle cluster,
/// which tells that from a dead archiver. It checks just as often that its base still exists.
pub(crate) fn idle_interval(interval: Duration) -> Duration {
    (15 * interval).min(Duration::from_secs(60))
}

/// The default time between two bases.
pub(crate) const BASE_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// The number of entries after which a new base is taken. It bounds a replay to a few minutes.
pub(crate) const BASE_ENTRIES_MAX: u64 = 10_000_000;

/// The time between two pages of a base while a part waits for the target. A node may end a base
/// that was not read for 10 s.
pub(crate) const BASE_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(4);

/// The bytes of a base that may be read ahead in that way. They usually last for eight minutes.
pub(crate) const BASE_BUFFER_LEN_MAX: usize = 32 << 20;

/// The time after which a request to a bucket is given up if no bytes arrive. It is also the time
/// that the first attempt at an upload gets.
pub(crate) const BUCKET_TIMEOUT: Duration = Duration::from_secs(30);

/// The time that an upload gets at most. That is enough for any object at 100 kbit/s.
pub(crate) const UPLOAD_TIMEOUT_MAX: Duration = Duration::from_secs(16 * 60);

/// The time for which an archiver may be behind the cluster before it says so.
pub(crate) const LAG_WARNING_AFTER: Duration = Duration::from_secs(30);

/// The longest time between two listings of the target, for pruning and to notice lost objects.
/// Listing a large bucket takes long and costs money.
pub(crate) const REVIEW_INTERVAL_MAX: Duration = Duration::from_secs(3600);

/// The first pause after a failure, before the next attempt.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The longest pause between two attempts to take a base. Each costs a node much work.
pub(crate) const BASE_RETRY_PAUSE_MAX: Duration = Duration::from_secs(300);

/// How long a stopping archiver waits for its last uploads.
pub(crate) const STOP_WAIT: Duration = Duration::from_secs(20);

/// The largest difference at which two clocks still agree. Nodes allow each other half of it.
pub(crate) const CLOCK_TOLERANCE_MS: u64 = 2_000;

/// The number of objects that a reader downloads ahead. A day has tens of thousands of small ones,
/// and each request to a bucket takes tens of milliseconds.
pub(crate) const DOWNLOADS_MAX: usize = 32;

/// The bytes that a reader downloads ahead. More could time out together on a slow link.
pub(crate) const DOWNLOAD_BYTES_MAX: u64 = 8 << 20;
