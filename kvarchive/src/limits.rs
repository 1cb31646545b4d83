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

/// An idle cluster gets an empty object after this many times `--interval`, which by default is a
/// minute. That tells it from a dead archiver.
pub(crate) const IDLE_INTERVALS: u32 = 15;

/// The default time between two bases.
pub(crate) const BASE_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// The number of entries after which a new base is taken. It bounds a replay to a few minutes.
pub(crate) const BASE_ENTRIES_MAX: u64 = 10_000_000;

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
