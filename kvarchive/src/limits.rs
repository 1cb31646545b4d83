//! Limits and intervals, with their reasons.

use std::time::Duration;

/// The maximum size of one object (file) of the archive in bytes, both as stored and when
/// decompressed. Larger ones count as damaged.
pub(crate) const OBJECT_LEN_MAX: u64 = 8 << 20;

/// The payload size at which an object is full. A base is split into parts of this size, and a log
/// object is closed at the latest when it reaches it. A log object may exceed it by one reply of a
/// node, which must still fit into `OBJECT_LEN_MAX`.
pub(crate) const CONTENT_LEN: usize = 4 << 20;
const _: () =
    assert!(((CONTENT_LEN + wire::limits::COMMAND_LEN_MAX + (64 << 10)) as u64) < OBJECT_LEN_MAX);

/// The total size of the log objects that may wait for their upload. At this limit the archiver
/// stops reading the log, and the archive gets a gap if the nodes drop unread entries meanwhile.
const QUEUE_BYTES_MAX: u64 = 64 << 20;

/// The least memory with which an archiver starts.
pub(crate) const MEMORY_BYTES_MIN: u64 = 128 << 20;

/// Returns the limit of the queue of log objects for an archiver with this memory.
pub(crate) fn queue_bytes(memory_bytes: u64) -> u64 {
    QUEUE_BYTES_MAX.min(memory_bytes / 8)
}

/// The pause between two requests for the log, once the archiver has caught up. Nodes keep entries
/// in memory for a few times as long.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The pause before the next request for the log, if the archiver is behind but a node has replied
/// without entries, because it must first read them from its disk.
pub(crate) const DISK_READ_PAUSE: Duration = Duration::from_millis(5);

/// Returns the time between two empty log objects while the cluster is idle, given `--interval`.
/// These objects show that the archiver is still alive. The archiver checks at the same interval
/// that its newest base still exists.
pub(crate) fn idle_interval(interval: Duration) -> Duration {
    (15 * interval).min(Duration::from_secs(60))
}

/// The default time between two bases.
pub(crate) const BASE_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// The number of entries after which a new base is taken. It bounds a replay to a few minutes.
pub(crate) const BASE_ENTRIES_MAX: u64 = 10_000_000;

/// The time between two requests for more of a base while the upload of one of its parts is
/// pending. They keep the transfer open, which a node may end after 10 s without a request.
pub(crate) const BASE_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(4);

/// The most bytes of a base that are read ahead and buffered to keep its transfer from the node
/// open during a slow upload. That usually suffices for eight minutes.
pub(crate) const BASE_BUFFER_LEN_MAX: usize = 32 << 20;

/// The time after which a request to a bucket is given up if no bytes arrive. It is also the time
/// that the first attempt at an upload gets.
pub(crate) const BUCKET_TIMEOUT: Duration = Duration::from_secs(30);

/// The longest timeout for one attempt to upload an object. It suffices for any object at 100
/// kbit/s.
pub(crate) const UPLOAD_TIMEOUT_MAX: Duration = Duration::from_secs(16 * 60);

/// The time for which an archiver may lag behind the cluster before it logs a warning.
pub(crate) const LAG_WARNING_AFTER: Duration = Duration::from_secs(30);

/// The longest time between two listings of the archive, by which an archiver finds objects to
/// prune and notices lost ones. Listing a large bucket takes long and costs money.
pub(crate) const REVIEW_INTERVAL_MAX: Duration = Duration::from_secs(3600);

/// The first pause after a failure, before the next attempt.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The longest pause between two attempts to take a base. Each costs a node much work.
pub(crate) const BASE_RETRY_PAUSE_MAX: Duration = Duration::from_secs(300);

/// How long a stopping archiver waits for its last uploads.
pub(crate) const STOP_WAIT: Duration = Duration::from_secs(20);

/// The largest difference between two clocks that the archiver still accepts as agreement. Among
/// themselves, the nodes tolerate half as much.
pub(crate) const CLOCK_TOLERANCE_MS: u64 = 2_000;

/// The most objects that a replay downloads ahead of their use. A day of log has tens of thousands
/// of small ones, and each request to a bucket takes tens of milliseconds.
pub(crate) const DOWNLOADS_MAX: usize = 32;

/// The total size of the objects downloaded ahead at which a replay starts no further download.
/// With more, they could all time out together on a slow link.
pub(crate) const DOWNLOAD_BYTES_MAX: u64 = 8 << 20;
