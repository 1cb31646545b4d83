//! Limits of a node, with their reasons. Limits that decide the result of a command are in
//! `wire::limits`.

use std::time::Duration;

use wire::limits::{MEMBERS_MAX, SESSIONS_MAX, SNAPSHOT_CHUNK_LEN_MAX};

/// Pending writes and reads. Above it, new ones are answered *busy*. This and the other limits of a
/// `Resource` are divided among the users.
pub const WAITING_MAX: usize = 65_536;

/// Claims of caches that a user may have, unless it is an admin. A write looks at all that conflict
/// with it.
pub const USER_CACHES_MAX: usize = 4_096;

/// Pending renewals of leases. They have a limit of their own, so that other writes cannot keep
/// them out.
pub(crate) const RENEWALS_MAX: usize = 16_384;

/// Unanswered writes that a follower has forwarded. Further ones wait at the follower.
pub(crate) const FORWARDED_WRITES_MAX: usize = 8_192;

/// Other unanswered requests that it has forwarded, apart from renewals. Most wait for a lock.
pub(crate) const FORWARDED_MAX: usize = 32_768;

/// The bytes of each of these two groups. Together they fit into the output buffer of a link.
pub(crate) const FORWARDED_BYTES_MAX: usize = 4 << 20;

/// A follower gives up a forwarded request that has made no progress for this many election
/// timeouts.
pub(crate) const FORWARDED_ELECTIONS_MAX: u64 = 10;

/// Memory for lines of the audit log, from the moment when their write is accepted until they are
/// in the file.
pub(crate) const AUDIT_BYTES_MAX: usize = 32 << 20;

/// Lines per user and second about requests that have changed nothing because they were denied or
/// repeated. Further ones are counted.
pub(crate) const AUDIT_NOTES_PER_S_MAX: u64 = 50;

/// Writes that wait for the end of clients' caches, and their memory in bytes. They have limits of
/// their own, so that a dead client does not keep out the writers of other keys.
pub const CACHED_WRITES_MAX: usize = 4_096;
/// See `CACHED_WRITES_MAX`.
pub const CACHED_BYTES_MAX: usize = 16 << 20;

/// Such a write is answered *busy* after this time, in microseconds: a client that heard nothing
/// for longer would go to other nodes.
pub const CACHED_WAIT_US_MAX: u64 = 300_000;

/// A client that has stopped using its cache and waits for the end of its claim is answered after
/// this time at the earliest, in microseconds. So the reply to the writer does not compete with one
/// to every cache.
pub const UNUSED_CLAIM_PACE_US: u64 = 10_000;

/// Caches that one entry ends.
pub const ENDED_CACHES_MAX: usize = 1_024;

/// Memory for pending writes and reads: their keys may be 64 KiB each, which times the limit above
/// would be 4 GiB. Stale reads have a limit of their own, of the same size: they must work when
/// reads that need a leader wait.
pub const WAITING_BYTES_MAX: usize = 64 << 20;

/// Bytes of writes that a leader has proposed and not applied. Further ones are queued, so this is
/// what a renewal waits for. More would not reach the followers sooner.
pub const PROPOSED_BYTES_MAX: usize = INFLIGHT_BYTES_MAX;

/// The expected work of applying these writes, since a short one may cause much.
pub(crate) const PROPOSED_WORK_MAX: usize = 8 * TURN_WORK_MAX;

/// Bytes proposed by this leader and not yet committed. Without a quorum they must not fill its
/// memory.
pub const UNCOMMITTED_BYTES_MAX: usize = 64 << 20;

/// Bytes of entries that wait for the next save while another is running. Above it a leader is
/// busy, and a follower drops appends, which the leader repeats. One save is one batch, so this is
/// well below the longest batch.
pub const UNSAVED_BYTES_MAX: usize = 16 << 20;

/// Longest time to read and await more writes before a sync. One slow sync must not delay the next
/// batch, too.
pub const GATHER_US_MAX: u64 = 2_000;

/// Bytes of entries in one append. A larger entry is sent alone.
pub const APPEND_BYTES_MAX: usize = 1 << 20;

/// Appends in flight to one follower.
pub const INFLIGHT_APPENDS_MAX: usize = 256;

/// Bytes of entries in flight to one follower. They may become one batch and one sync there, and
/// its replies to heartbeats and reads wait for that. A slow follower gets up to four times as
/// many, or it would fall ever further behind.
pub const INFLIGHT_BYTES_MAX: usize = 2 << 20;

/// Capacity that an empty queue keeps. Long queues are freed, since the allocator cannot return the
/// memory below them.
pub const QUEUE_CAPACITY_KEPT: usize = 1024;

/// A session without a write for this long, in cluster time, may be evicted: an hour.
pub const SESSION_IDLE_MS_MAX: u64 = 3_600_000;

/// Limits that simulation and tests lower, to reach them often. They are not settings: the first
/// two decide what commands do, so nodes with different values would get different states from the
/// same log. Every real node uses the defaults.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bounds {
    /// For one more session the one that has been idle for longest is evicted.
    pub sessions_max: usize,
    /// A session without a write for longer than this, in cluster time, is evicted.
    pub session_idle_ms_max: u64,
    /// Bytes of keys and values in one page of a scan, unless a single item is larger.
    pub page_bytes_max: usize,
    /// See `VIEW_BYTES_MAX`.
    pub view_bytes_max: usize,
    /// The default budget of the history. All nodes must have the same.
    pub history_bytes_max: usize,
    /// For how long changes are kept by default, in cluster time.
    pub history_age_ms: u64,
    /// Older changes may take this much of the budget.
    pub old_history_bytes: u64,
    /// Bytes of a snapshot in one message.
    pub chunk_bytes_max: usize,
    /// See `TURN_WORK_MAX`.
    pub turn_work_max: usize,
    /// The default limit of the log for a small state, in bytes.
    pub log_bytes_default: u64,
    /// The default limit of the log for a small state, in entries.
    pub log_entries_default: u64,
    /// Bytes in an ordinary slice of a snapshot.
    pub slice_bytes: usize,
    /// A scan counts as stalled if its client requests no page for this long.
    pub scan_stall_us: u64,
    /// Ticks between two slices of the scrub. By default it reads 1 GiB in seven minutes.
    pub scrub_ticks: u32,
    /// After a pass the scrub pauses this many times as long as the pass took, plus as many
    /// seconds.
    pub scrub_pause_factor: u64,
}

impl Default for Bounds {
    fn default() -> Bounds {
        Bounds {
            sessions_max: SESSIONS_MAX,
            session_idle_ms_max: SESSION_IDLE_MS_MAX,
            page_bytes_max: PAGE_BYTES_MAX,
            view_bytes_max: VIEW_BYTES_MAX,
            history_bytes_max: HISTORY_BYTES_DEFAULT,
            history_age_ms: 600_000,
            old_history_bytes: 64 << 20,
            chunk_bytes_max: SNAPSHOT_CHUNK_LEN_MAX,
            turn_work_max: TURN_WORK_MAX,
            log_bytes_default: data::limits::LOG_BYTES_DEFAULT,
            log_entries_default: LOG_ENTRIES_DEFAULT,
            slice_bytes: SLICE_BYTES_MAX,
            scan_stall_us: SCAN_STALL_US,
            scrub_ticks: 10,
            scrub_pause_factor: 10,
        }
    }
}

/// Bytes of old values that a stalled scan may keep. All scans together may keep this much more
/// than the size of the data.
pub const VIEW_BYTES_MAX: usize = 64 << 20;

/// A write saves its old value once for each scan that needs it. So that many scans cannot multiply
/// that work, those of a user after the first `CLIENT_SCANS_MAX` are dropped if they need more old
/// values than this between two pages.
pub(crate) const EXTRA_SAVES_MAX: usize = 1_024;

/// Newer keys that one slice of a view may skip, at some 50 ns each.
pub const VIEW_STEPS_MAX: usize = 16_384;

/// The budget of the history until an admin sets another: some three million small changes.
pub const HISTORY_BYTES_DEFAULT: usize = 1 << 30;

/// A history of this size is not trimmed when disks are full.
pub(crate) const HISTORY_BYTES_ON_FULL_DISK: u64 = 256 << 10;

/// The history takes at most one of this many parts of a member's memory. It needs as much again
/// while a snapshot is written or received.
pub(crate) const HISTORY_MEMORY_PARTS: u64 = 8;

/// Steps for one page of keys or changes, at some 20 ns each.
pub(crate) const PAGE_STEPS_MAX: usize = 65_536;

/// Waiting watches of all clients. Each needs some 500 bytes, and its keys.
pub const WATCHES_MAX: usize = 65_536;

/// Memory for the keys of waiting watches.
pub const WATCHES_BYTES_MAX: usize = 64 << 20;

/// Longest time that a watch waits. A client that has disconnected without a word is noticed by
/// then.
pub const WATCH_WAIT_US_MAX: u64 = 60_000_000;

/// While there are leases and nobody writes, a leader logs the time at this interval.
pub(crate) const LEASE_CLOCK_MS: u64 = 10_000;

/// A node that lags behind its leader for longer sends clients that watch to another one.
pub(crate) const BEHIND_MS: u64 = 2_000;

/// A follower logs that it is behind after this time, so a short transfer adds no line.
pub(crate) const BEHIND_LOGGED_AFTER_US: u64 = 1_000_000;
/// It repeats the line at this interval.
pub(crate) const BEHIND_LOGGED_EVERY_US: u64 = 10_000_000;

/// A watch is answered this long after its arrival or later. So a client that watches a busy key
/// gets several changes in a reply.
pub const WATCH_PACE_US: u64 = 2_000;

/// With many watchers of busy keys it is longer: this time for each reply with changes in the last
/// `WATCH_COUNTED_US`. Otherwise a writer would have to share the processor with a hundred clients
/// that each want to know of every write at once.
pub const WATCH_PACE_PER_REPLY_US: u64 = 500;
/// See `WATCH_PACE_PER_REPLY_US`. It is also the longest pace.
pub const WATCH_COUNTED_US: u64 = 100_000;

/// Bytes of keys and values in one page of a scan, unless a single item is larger. Small enough to
/// be read within a turn of the event loop.
pub const PAGE_BYTES_MAX: usize = 256 << 10;

/// Backups that are read at the same time. Each may keep as many old values as the node has data.
pub const BACKUPS_MAX: usize = 3;

/// Open scans of all clients.
pub const SCANS_MAX: usize = 256;

/// Open scans of one client, so that it leaves room for others.
pub const CLIENT_SCANS_MAX: usize = 8;

/// A scan is closed if its client requests no page for this long.
pub const SCAN_IDLE_US_MAX: u64 = 30_000_000;

/// A scan that keeps more than `VIEW_BYTES_MAX` of old values is closed after this idle time.
pub const SCAN_STALL_US: u64 = 10_000_000;

/// Default number of log entries above which a snapshot is taken. With a million keys a restart
/// applies them at some 2 us each.
pub const LOG_ENTRIES_DEFAULT: u64 = 200_000;

/// With many keys, the limit is one entry per this many keys if that is more, since the cost of a
/// snapshot grows with the keys.
pub const LOG_ENTRIES_PER_KEYS: u64 = 2;

/// Bytes of a snapshot that are written for each byte of log. So meanwhile the log grows by half of
/// the snapshot at most.
pub const SNAPSHOT_PACE: u64 = 2;
/// Bytes of a snapshot that are written for each byte of log while disk space is short.
pub const SNAPSHOT_PACE_SHORT: u64 = 8;

/// Bytes in an ordinary slice of a snapshot. It takes a fraction of a millisecond to encode, and
/// one or two to write.
pub const SLICE_BYTES_MAX: usize = 256 << 10;

/// A state smaller than this many slices is written in one long slice.
pub const SMALL_STATE_SLICES: usize = 4;

/// A long slice has the length of this many ordinary ones at most.
pub const LONG_SLICE_SLICES: usize = 16;

/// Pause before the next snapshot, after one that found the disk full.
pub const SNAPSHOT_PAUSE_US: u64 = 1_000_000;

/// Chunks of a snapshot that are under way to a slow peer, and their bytes. Others get one.
pub(crate) const SNAPSHOT_WINDOW_CHUNKS_MAX: usize = 16;
pub(crate) const SNAPSHOT_WINDOW_BYTES_MAX: usize =
    SNAPSHOT_WINDOW_CHUNKS_MAX * SNAPSHOT_CHUNK_LEN_MAX;

/// Snapshot chunks sent per tick to all peers together: 50 MB/s with ticks of 10 ms, which does not
/// delay entries.
pub const CHUNKS_PER_TICK_MAX: u32 = 2;

/// A leader stops keeping a snapshot and entries for a follower that makes no progress for this
/// long, or for `TRANSFER_SILENT_ELECTIONS` election timeouts. An installation takes about ten
/// syncs, which may take a second each.
pub const TRANSFER_SILENT_US_MIN: u64 = 20_000_000;
/// See `TRANSFER_SILENT_US_MIN`.
pub const TRANSFER_SILENT_ELECTIONS: u64 = 20;

/// Parts of a frame count as progress for this long: enough for an append of 1 MiB at 4 KiB/s.
pub(crate) const TRANSFER_FRAME_US_MAX: u64 = 300_000_000;

/// While commits are slow but go on, leases run for so many election timeouts of each. With fewer,
/// a dead holder keeps its lease for long. With more, short leases end while their renewals queue.
pub(crate) const SLOW_COMMIT_TIMEOUTS: u64 = 4;

/// While writers are slowed for a follower, it receives this many bytes for each new byte of log.
pub(crate) const CATCH_UP_PACE: u64 = 2;

/// Writers are slowed for this long after the follower's last progress: more than a round trip and
/// a sync of a second each.
pub(crate) const PACED_AFTER_PROGRESS_US: u64 = 2_500_000;

/// A client may write this much in `LIGHT_WRITER_EVERY_US` without waiting for a follower.
/// That is enough for some two thousand short writes a second.
pub(crate) const LIGHT_WRITER_BYTES: usize = 64 << 10;
/// The same, once such writers together have clearly outrun the follower.
pub(crate) const LIGHT_WRITER_BYTES_MIN: usize = 8 << 10;
/// See `LIGHT_WRITER_BYTES`.
pub(crate) const LIGHT_WRITER_EVERY_US: u64 = 250_000;

/// A limit of the log below this, as the teaching labs set it, also holds while a follower catches
/// up, provided that a snapshot is only one chunk. Sending another one then costs little.
pub(crate) const STRICT_LOG_BYTES: u64 = 16 << 10;

/// A snapshot that was taken again because a peer could not use it is not taken once more within
/// this time.
pub const SNAPSHOT_TRUSTED_US: u64 = 60_000_000;

/// How far a peer's term may be above this node's. At ten elections a second a cluster gets there
/// in 13 years. A node that accepted any term would soon be at the highest possible one, and no
/// leader could ever be elected again.
pub const TERM_JUMP_MAX: u64 = 1 << 32;

/// Pause after a transfer that failed because of damaged bytes or a full disk.
pub const TRANSFER_PAUSE_US: u64 = 1_000_000;

/// Keys of a replaced state that are freed per tick. Freeing all at once would stall the node.
pub const FREED_KEYS_PER_TICK: usize = 10_000;

/// The [work](crate::work) that one turn may spend on applying entries, and again on answering
/// reads: some 8 ms, or 8,000 keys.
pub const TURN_WORK_MAX: usize = 8 << 20;

/// A follower acknowledges nothing while more committed entries than this wait to be applied, each
/// counted with its bytes and `CHANGE_WORK`. Its leader then stops sending.
pub(crate) const BACKLOG_WORK_MAX: usize = 64 << 20;

/// A leader tells the others its commit index after this time, unless an append has done so:
/// watchers there wait for it. With a busy client the next append comes sooner, and nothing more is
/// sent.
pub const TELL_COMMIT_AFTER_US: u64 = 1_000;

/// Replicas compare their states after every multiple of this many entries.
pub const DIGEST_EVERY: u64 = 1024;

/// Indexes whose digests are kept: how far apart two replicas may be and still compare.
pub const DIGESTS_KEPT_MAX: usize = 64;

/// A leader tries to hand over once in this many timeouts of its successor, because writes have to
/// wait during an attempt.
pub(crate) const HAND_OVER_EVERY_ELECTIONS: u64 = 4;

/// Segments of the log for which there must be room beside a snapshot: the current one, the next
/// one, and one that the snapshot covers in part.
pub(crate) const RESERVED_SEGMENTS: u64 = 3;

/// Segments are chosen for a log of this part of the file system at most.
pub const DISK_PARTS: u64 = 16;

/// On a nearly full disk a node adds up the lengths of its files this often.
pub(crate) const FILES_MEASURED_EVERY_US: u64 = 100_000;

/// The pause between two greetings to an address of `--peer`, in microseconds. An operator who
/// starts the nodes one by one hardly waits.
pub const BOOTSTRAP_RETRY_US: u64 = 1_000_000;

/// Syncs that can wait take at most one of this many parts of a node's time. So do the scrub, and
/// reads for followers.
pub(crate) const BOOKKEEPING_TIME_PARTS: u64 = 10;

/// Reads for a follower take one of this many parts of a node's time while that is not enough to
/// gain on the log.
pub(crate) const HURRIED_TIME_PARTS: u64 = 2;

/// Reads hurry for this many bytes at most after the writers have slowed down.
pub(crate) const OWED_READ_BYTES_MAX: u64 = 2 << 20;

/// After this time without a request, reads for followers may use the disk fully.
pub(crate) const CLIENTS_ACTIVE_US: u64 = 1_000_000;

/// A longer sync or read counts as this long for the pause after it. Otherwise one stall of the
/// disk would stop paced work for minutes.
pub(crate) const PACING_SYNC_US_MAX: u64 = 2_000_000;

/// After this time without a save the log is idle, and its reach is recorded.
pub(crate) const IDLE_US: u64 = 100_000;

/// A slow disk is idle only after the time of this many syncs. A steady writer pauses for up to
/// three, while it waits for the other nodes.
pub(crate) const IDLE_SYNCS: u64 = 4;

/// Time between two records of the reach while saves follow each other.
pub(crate) const RECORD_BUSY_US: u64 = 1_000_000;

/// A slow disk records the reach of a busy log after the time of this many syncs. That leaves half
/// of the time for bookkeeping to other work.
pub(crate) const RECORD_BUSY_SYNCS: u64 = 2 * BOOKKEEPING_TIME_PARTS;

/// The longest pause of the scrub, and the time for which repairs count against a disk.
pub(crate) const DAY_US: u64 = 24 * 3600 * 1_000_000;

/// Unsent bytes on a link to a peer. Above it messages are dropped, which raft tolerates. Larger
/// than the appends that raft has in flight to one follower, so it is reached only when the peer
/// has stopped reading.
pub const LINK_OUTPUT_BYTES_MAX: usize = 16 << 20;

/// Measurements raise no timeout above this, whatever a peer reports.
pub const TIMEOUT_US_MAX: u64 = 10_000_000;

/// A change of the members waits for a voter that is behind for this many of its timeouts. A new
/// segment of the log alone costs it a whole timeout.
pub(crate) const SLOW_VOTER_TIMEOUTS: u64 = 3;

/// Slow reads are reported for this long, because the scrub of a slow disk pauses for minutes.
pub(crate) const READS_REPORTED_US: u64 = 600_000_000;

/// Wall clocks agree if they differ by this much at most. A question by time may be off by as much.
pub(crate) const CLOCK_TOLERANCE_MS: u64 = 1_000;

/// Cluster time may run faster than wall time by one part in this many. That is twice the rate at
/// which NTP corrects a clock.
pub(crate) const CLOCK_DRIFT_PARTS: u64 = 1_000;

/// A leader hands over once another voter has been faster for this long.
pub(crate) const SLOW_LEADER_US: u64 = 2_000_000;

/// It also waits for this many of its turns, because the figures of peers are a few turns old.
pub(crate) const SLOW_LEADER_TURNS: u64 = 8;

/// Smaller differences between the commits of two leaders are not worth an election.
pub(crate) const SLOW_LEADER_MARGIN_US: u64 = 20_000;

/// A node that has not handed over for this long is as quick to do so as the first time.
pub(crate) const SLOW_LEADER_FORGOTTEN_US: u64 = 600_000_000;

/// Long frames extend the timeout of a link to this many configured election timeouts at most.
pub const SILENT_ELECTIONS_MAX: u32 = 10;

/// Measurements raise the timeout for connecting to this at most. It waits for no disk, and the
/// kernel repeats an old attempt ever more rarely.
pub(crate) const CONNECT_MAX: Duration = Duration::from_millis(2_500);

/// Lookups of names that may run at once, each on a thread. That is enough for the present and one
/// earlier name of every member to hang.
pub(crate) const LOOKUPS_MAX: usize = 2 * MEMBERS_MAX;

/// First pause before a link is dialled again. It doubles up to one election timeout.
pub(crate) const REDIAL_MIN: Duration = Duration::from_millis(20);

/// Pause after a refusal, which will hardly change within milliseconds.
pub(crate) const REDIAL_REFUSED: Duration = Duration::from_secs(1);

/// A node of another cluster is reported for this long after the last contact, which is several
/// times `REDIAL_REFUSED`.
pub(crate) const FOREIGN_PEER_US: u64 = 4_000_000;
