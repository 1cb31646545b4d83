//! Limits and intervals, with their reasons.

use std::ops::RangeInclusive;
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
/// These objects show that the archiver is still alive. It is also the shortest time between
/// two checks that the archive leads to the present.
pub(crate) fn idle_interval(interval: Duration) -> Duration {
    (15 * interval).min(Duration::from_secs(60))
}

/// How long an archiver waits for a node that is down, if all others lack the next entries. It
/// saves nothing meanwhile.
pub(crate) const ABSENT_NODE_WAIT: Duration = Duration::from_secs(60);

/// The time that the entries of one log object span at most, unless its archiver was behind.
pub(crate) const LOG_OBJECT_TIME_MAX: Duration = Duration::from_secs(300);

/// The time after which the next upload is reported to the cluster. It is a little shorter than the
/// time between the uploads for an idle cluster.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(55);

/// The number of uploaded entries that are reported at once. Lone writes take half a node's default
/// segment then.
pub(crate) const REPORT_ENTRIES: u64 = 1000;

/// The length of uploaded entries that are reported at once.
pub(crate) const REPORT_BYTES: u64 = CONTENT_LEN as u64 / 2;

/// The default time between two bases.
pub(crate) const BASE_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// The number of entries after which a new base is taken if that is cheap, so that recent changes
/// take a short replay.
pub(crate) const BASE_ENTRIES_MIN: u64 = 500_000;

/// A base is cheap if the log after the last one takes this many times the space of that base.
pub(crate) const LOG_PER_CHEAP_BASE: u64 = 2;

/// The number of entries after which a new base is taken in any case. It bounds a replay to a few
/// minutes.
pub(crate) const BASE_ENTRIES_MAX: u64 = 10_000_000;

/// The time between two requests for more of a base while the upload of one of its parts is
/// pending. They keep the transfer open, which a node may end after 10 s without a request.
pub(crate) const BASE_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(4);

/// The most bytes of a base that are read ahead and buffered to keep its transfer from the node
/// open during a slow upload. That usually suffices for eight minutes.
pub(crate) const BASE_BUFFER_LEN_MAX: usize = 32 << 20;

/// The time after which a request to a bucket is repeated if no bytes arrive. An upload also gets
/// the time that its bytes should take.
pub(crate) const BUCKET_TIMEOUT: Duration = Duration::from_secs(30);

/// The time for which a request to a bucket is repeated. Its signature lasts five minutes at least.
pub(crate) const BUCKET_RETRY_TIME: Duration = Duration::from_secs(180);

/// The longest pause before a request to a bucket is repeated.
pub(crate) const BUCKET_PAUSE_MAX: Duration = Duration::from_secs(10);

/// The bytes per second that are expected of an upload: at first the most, and on a link that turns
/// out to be slow as little as 100 kbit/s.
pub(crate) const UPLOAD_RATES: RangeInclusive<u64> = 12_500..=1_000_000;

/// The maximum size of a bucket's response, in bytes. A page of a listing has about 1 MiB at most.
pub(crate) const RESPONSE_LEN_MAX: u64 = OBJECT_LEN_MAX;

/// The maximum size of all pages that list the files and folders directly in one folder, in bytes.
/// They name some 100,000.
pub(crate) const FOLDER_LISTING_LEN_MAX: u64 = 32 << 20;

/// The memory that a listed object takes in a catalog and in what is derived from it, in bytes.
pub(crate) const LISTED_OBJECT_BYTES: u64 = 256;

/// The listings of a process may take its memory divided by this number.
pub(crate) const LISTING_MEMORY_PARTS: u64 = 2;

/// The time for which an archiver may lag behind the cluster before it logs a warning.
pub(crate) const LAG_WARNING_AFTER: Duration = Duration::from_secs(30);

/// The longest time between two prunings. Each lists the whole archive, which takes long and costs
/// money.
pub(crate) const PRUNE_INTERVAL_MAX: Duration = Duration::from_secs(3600);

/// The pause after a check that the archive leads to the present, as a multiple of the time that
/// its listing has taken.
pub(crate) const REVIEW_PAUSE_FACTOR: u32 = 100;

/// The longest pause between two such checks.
pub(crate) const REVIEW_PAUSE_MAX: Duration = Duration::from_secs(300);

/// The first pause after a failure, before the next attempt.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The longest pause between two attempts to take a base. Each costs a node much work.
pub(crate) const BASE_RETRY_PAUSE_MAX: Duration = Duration::from_secs(300);

/// How long an archiver goes on after SIGTERM or SIGINT, to save the last writes.
pub(crate) const STOP_WAIT: Duration = Duration::from_secs(5);

/// How much longer it goes on if the cluster is down, so that it may have the only copy of them.
pub(crate) const LAST_COPY_WAIT: Duration = Duration::from_secs(15);

/// The largest difference between two clocks that the archiver still accepts as agreement. Among
/// themselves, the nodes tolerate half as much.
pub(crate) const CLOCK_TOLERANCE_MS: u64 = 2_000;

/// The most objects that a replay downloads ahead of their use. A day of log has tens of thousands
/// of small ones, and each request to a bucket takes tens of milliseconds.
pub(crate) const DOWNLOADS_MAX: usize = 32;

/// The total size of the objects downloaded ahead at which a replay starts no further download.
/// With more, they could all time out together on a slow link.
pub(crate) const DOWNLOAD_BYTES_MAX: u64 = 8 << 20;
