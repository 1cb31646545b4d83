//! Limits of this crate, with their reasons.

/// Longest body of a batch, in bytes, and so the longest save. kvnode gathers up to 16 MiB
/// (`UNSAVED_BYTES_MAX`) and one more append while another save is running; the rest is reserve.
pub const BATCH_BODY_LEN_MAX: u32 = 32 << 20;
/// Smallest segment, in bytes: each batch takes two blocks, and each new segment some syncs. The
/// first segment is not much longer, so that `init` is fast.
pub const SEGMENT_LEN_MIN: u64 = 64 << 10;
/// The bytes by which a node's first segment is longer than that of the node before it. They hold
/// four short batches, which take longer than a switch to the next segment.
pub const STAGGER_LEN: u64 = 32 << 10;
/// The number of nodes with consecutive ids whose first segments differ in length.
pub const STAGGERED_NODES: u64 = 5;
/// Largest segment, in bytes. It must hold the largest batch, and recovery reads a whole segment
/// into memory.
pub const SEGMENT_LEN_MAX: u64 = 64 << 20;
const _: () = assert!(
    BATCH_BODY_LEN_MAX as u64 + (128 << 10) < SEGMENT_LEN_MAX,
    "the longest batch fits in a segment"
);
/// The maximum factor by which a segment is longer than the previous one. The next one is filled
/// while the current one is used up: with 16 MiB after 64 KiB a new node would have to write zeros
/// in every turn.
pub const SEGMENT_GROWTH_MAX: u64 = 8;
/// Default size of the log, in bytes, from which the length of segments follows.
pub const LOG_BYTES_DEFAULT: u64 = 64 << 20;
/// The minimum number of bytes by which one step fills the next segment: about a millisecond on an
/// ordinary disk.
pub const PREPARE_SLICE_LEN: u64 = 256 << 10;
/// The maximum number of bytes by which one step fills the next segment, to keep up with large
/// batches.
pub const PREPARE_SLICE_LEN_MAX: u64 = 2 << 20;
/// The batch length from which the next segment is only allocated, instead of filled with zeros.
/// Syncs then write some blocks of metadata, too, but that costs less than writing as many zeros as
/// data.
pub const LONG_BATCH_LEN: u64 = 128 << 10;
/// The batch length above which the next segment is made about four times as long as usual, or as
/// the batch. Only a slow follower gets such batches.
pub const HUGE_BATCH_LEN: u64 = 4 << 20;
/// How far the zero-filling of the next segment file must be ahead of the writes to the current
/// one, as a divisor of a segment's length. With 8, the next file is full while an eighth of the
/// current one is still unused.
pub const PREPARE_LEAD: u64 = 8;
/// Default size of the entry cache, in bytes. It holds entries until they are applied.
pub const CACHE_BYTES_DEFAULT: usize = 16 << 20;
/// The default for how many bytes of the log a starting node keeps in memory after checking them,
/// so that it can apply them without a second read. It is twice the default size of the log.
pub const REPLAY_BYTES_DEFAULT: u64 = 2 * LOG_BYTES_DEFAULT;
/// Memory that an empty entry cache keeps, in bytes: enough for two batches of long values.
pub const CACHE_KEPT_LEN: usize = 4 << 20;
/// The length of a block, the unit of direct writes, in bytes. It is the block of most file
/// systems, and the longest sector of ordinary disks.
pub const BLOCK_LEN: usize = 4 << 10;
/// Memory for direct writes that is kept after a long batch, in bytes.
pub const DIRECT_KEPT_LEN: usize = 2 * HUGE_PAGE_LEN;
/// The length of the longest ordinary page of memory, in bytes. x86-64 has pages of 4 KiB, but a
/// kernel for arm64 may have 16 or 64 KiB.
pub const PAGE_LEN_MAX: u64 = 64 << 10;
/// The length of a huge page, in bytes, on machines whose ordinary pages have 4 KiB.
pub const HUGE_PAGE_LEN: usize = 2 << 20;
/// The maximum number of process starts that a data directory remembers: as many as a `Hello` to a
/// peer may list.
pub const STARTS_MAX: usize = 31;
/// The maximum length of the identity file, in bytes. It suffices for 32 members with names of 64
/// and addresses of 270 bytes.
pub const IDENTITY_LEN_MAX: usize = 64 << 10;
/// The maximum length of the file `promised`, in bytes: twice what 32 members with the longest
/// names and addresses need.
pub const PROMISED_LEN_MAX: u64 = 64 << 10;
/// The number of bytes that the background check for damage reads at once: about a millisecond on
/// an ordinary disk.
pub const SCRUB_SLICE_LEN: u64 = 256 << 10;
/// Highest sequence number of a segment, so that an entry's location on disk (`Place`) fits into 16
/// bytes. With segments of 64 KiB this is 256 TiB of log.
pub const SEQUENCE_MAX: u64 = u32::MAX as u64;
/// The maximum number of bytes that one read of adjacent log entries fetches.
pub const READ_LEN_MAX: usize = 1 << 20;
/// Bytes that are read ahead when an entry is not in memory: a restarted node applies its log in
/// order.
pub const READ_AHEAD_LEN_MAX: usize = 256 << 10;
/// Bytes of content in a chunk of a snapshot, which has one checksum.
pub const SNAPSHOT_CHUNK_LEN: usize = 64 << 10;
/// Longest chunk that a reader accepts, in bytes. It must buffer a whole chunk to check it.
pub const SNAPSHOT_CHUNK_LEN_MAX: usize = 256 << 10;
/// The number of unsynced bytes from which an unfinished snapshot gets an intermediate sync. Saves
/// wait for each, up to a millisecond per MiB.
pub const SNAPSHOT_SYNC_LEN: u64 = 16 << 20;
/// Bytes of an unneeded file that are freed at once. It takes one or two milliseconds if the system
/// tells the device about freed blocks, otherwise less.
pub const TRIM_SLICE_LEN: u64 = 1 << 20;
/// The minimum number of bytes of unneeded files that one deletion step frees for each byte of the
/// last batch written to the log. Files must be freed faster than the log and its snapshots are
/// written.
pub const TRIM_PACE: u64 = 4;
/// The number of unneeded segments above which their deletion is sped up. It is twice what one
/// compaction leaves.
pub const TRIM_LATE_SEGMENTS: u64 = 8;
/// The number of unneeded snapshots above which their deletion is sped up.
pub const TRIM_LATE_SNAPSHOTS: usize = 4;
/// Bytes of a snapshot that one call reads while loading it. They stay in the processor's cache
/// while they are checked.
pub const SNAPSHOT_READ_LEN: usize = 64 << 10;
