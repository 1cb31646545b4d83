//! Limits of a node, with their reasons. Limits that decide the result of a command are in
//! `wire::limits`.

use std::time::Duration;

use wire::limits::{MEMBERS_MAX, SESSIONS_MAX, SNAPSHOT_CHUNK_LEN_MAX};

/// The least memory that a node needs.
pub const MEMORY_BYTES_MIN: u64 = 128 << 20;

/// The memory that is left out when quotas are computed. A small node needs it for its program, its
/// links and its log, which do not shrink with the memory.
const FIXED_MEMORY_BYTES: u64 = 64 << 20;

/// A quota of memory is at most the rest of a node's memory divided by this number.
const QUOTA_PARTS: u64 = 16;

/// Returns the size of a quota on a node with this memory (`None` if unknown). `max` is its size if
/// memory is plentiful.
pub fn quota(max: usize, memory_bytes: Option<u64>) -> usize {
    let share = |bytes: u64| (bytes.max(MEMORY_BYTES_MIN) - FIXED_MEMORY_BYTES) / QUOTA_PARTS;
    memory_bytes
        .and_then(|bytes| usize::try_from(share(bytes)).ok())
        .map_or(max, |own| own.min(max))
}

/// The memory for requests of clients that have arrived in part, or wait in their connections.
pub(crate) const INPUT_BYTES_MAX: usize = 256 << 20;

/// The memory for unsent replies to clients.
pub(crate) const OUTPUT_BYTES_MAX: usize = 64 << 20;

/// The maximum number of pending writes and reads. Further ones are answered *busy*. This and the
/// other limits of a `Resource` are divided among the users.
pub const WAITING_MAX: usize = 65_536;

/// The maximum number of key prefixes that a user other than an admin may reserve for client-side
/// caches. It is limited because a write examines every reservation that conflicts with it.
pub const USER_CACHES_MAX: usize = 4_096;

/// The maximum number of pending renewals of leases. They have a limit of their own, so that other
/// writes cannot keep them out.
pub(crate) const RENEWALS_MAX: usize = 16_384;

/// The maximum number of unanswered writes that a follower has forwarded. Further ones wait at the
/// follower.
pub(crate) const FORWARDED_WRITES_MAX: usize = 8_192;

/// The maximum number of forwarded requests other than writes and renewals. Most wait for a lock.
pub(crate) const FORWARDED_MAX: usize = 32_768;

/// The maximum bytes of forwarded writes, and again of other forwarded requests. Both together fit
/// into the output buffer of a link.
pub(crate) const FORWARDED_BYTES_MAX: usize = 4 << 20;

/// The timeout of a forwarded request that makes no progress, in election timeouts.
pub(crate) const FORWARDED_ELECTIONS_MAX: u64 = 10;

/// How long a recovered or restored cluster grants no lock, because a holder that it does not know
/// may still work. It is the default TTL of the locks of `kvcli` and of the Rust client.
pub const LOCK_WAIT_MS: u64 = 15_000;

/// How long a stopping node waits for a successor and for its writes, in election timeouts. A
/// forwarded write has time to fail once, and to be repeated at the next leader.
pub(crate) const STOP_ELECTIONS_MAX: u64 = 2 * FORWARDED_ELECTIONS_MAX;

/// The lower bound of that time, for clusters with short election timeouts.
pub(crate) const STOP_US_MIN: u64 = 6_000_000;

/// The upper bound of that time. Service managers usually kill a process 30 seconds after they have
/// asked it to stop.
pub(crate) const STOP_US_MAX: u64 = 20_000_000;

/// The number of snapshots for which a stopping node waits while it has damaged files. The first
/// may have begun before the damage was found.
pub(crate) const STOP_REPAIR_SNAPSHOTS_MAX: u64 = 3;

/// Memory for lines of the audit log, from the moment when their write is accepted until they are
/// in the file.
pub(crate) const AUDIT_BYTES_MAX: usize = 32 << 20;

/// The maximum number of audit log lines, per user and second, about denied requests or about
/// retries. Further such requests are only counted.
pub(crate) const AUDIT_NOTES_PER_S_MAX: u64 = 50;

/// The maximum number of writes that wait until clients have stopped caching their keys. They have
/// a limit of their own, so that a dead client does not keep out the writers of other keys.
pub const CACHED_WRITES_MAX: usize = 4_096;
/// The maximum memory, in bytes, of the writes that wait until clients have stopped caching their
/// keys.
pub const CACHED_BYTES_MAX: usize = 16 << 20;

/// The longest time that a write waits for a client to stop caching its keys, before it is answered
/// *busy*. A client that heard nothing for longer would go to other nodes.
pub const CACHED_WAIT_US_MAX: u64 = 300_000;

/// The least delay before a client that has stopped using its cache learns that its reservation of
/// the cached prefix has ended. So the reply to the writer does not compete with a reply to every
/// cache.
pub const UNUSED_CLAIM_PACE_US: u64 = 10_000;

/// The maximum number of cache claims (key prefixes that clients have reserved for caching) that
/// one log entry releases.
pub const ENDED_CACHES_MAX: usize = 1_024;

/// The memory for pending writes and reads. Keys may be 64 KiB each, so `WAITING_MAX` alone would
/// allow 4 GiB. Stale reads have a separate limit of the same size, because they must work while
/// other reads wait for a leader. Long writes have a third one.
pub const WAITING_BYTES_MAX: usize = 64 << 20;

/// The length above which a pending write counts as long. Such writes have their own quota, because
/// a few dozen of them would leave no memory for any other request.
pub(crate) const SHORT_WRITE_LEN_MAX: usize = 16 << 10;

/// The maximum bytes of writes that a leader has proposed and not applied, and of those that wait
/// for its next save. Further ones are queued, so the renewal of a lease waits behind at most this
/// much. More would not reach the followers sooner.
pub const PROPOSED_BYTES_MAX: usize = 2 << 20;

/// The maximum expected work (in units of about one copied byte) of the writes that are proposed
/// and not applied. A short write may cause much work, so a limit on bytes is not enough.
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

/// Appends in flight to one follower. It is so many that the limit of bytes decides: a follower
/// whose disk stalls stays up to date for as long as it gets entries.
pub const INFLIGHT_APPENDS_MAX: usize = 32_768;

/// Bytes of entries in flight to one follower. They may wait in its memory, and become one batch
/// there. It is several times what writers can add meanwhile, so a follower that is behind gains.
pub const INFLIGHT_BYTES_MAX: usize = 4 * PROPOSED_BYTES_MAX;

/// Capacity that an empty queue keeps. Long queues are freed, since the allocator cannot return the
/// memory below them.
pub const QUEUE_CAPACITY_KEPT: usize = 1024;

/// The number of written keys after which a leader logs another `Expire` entry, while expired
/// leases await removal. One such entry removes about four times as many keys, so expiry keeps up
/// with any writer.
pub(crate) const KEYS_PER_EXPIRY_MAX: usize = wire::limits::ENDED_PER_ENTRY_MAX / 4;

/// The maximum number of `Expire` entries that a leader logs at once. They share one sync, so a
/// slow disk does not hold up a burst of lease expiries.
pub(crate) const EXPIRIES_AT_ONCE_MAX: usize = 32;

/// The bytes of memory that all locks together may use even when the store is full, so that the
/// consumers of a queue can still empty it. It is enough for some 250 locks with short names.
pub const GRANTED_LOCK_BYTES: u64 = 64 << 10;

/// The cluster time (the clock by which leases expire) without a write after which a session may be
/// evicted: an hour.
pub const SESSION_IDLE_MS_MAX: u64 = 3_600_000;

/// The least cluster time for which an idempotency key is remembered, in seconds. It decides the
/// outcome of commands, so it must never change.
pub const IDEMPOTENCY_KEY_KEPT_S: u64 = 3_600;

/// The bytes of memory that are counted for an idempotency key, including spare capacity.
pub const IDEMPOTENCY_KEY_BYTES: u64 = 20;

/// Idempotency keys may take the memory that the members allow for the key history, divided by this
/// number. Like the history, they need as much again while a snapshot is written or received.
pub(crate) const IDEMPOTENCY_HISTORY_PARTS: u64 = 2;

/// Limits that simulation and tests lower, to reach them often. They are not settings: the first
/// two decide what commands do, so nodes with different values would get different states from the
/// same log. Every real node uses the defaults.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bounds {
    /// The maximum number of sessions. A further one evicts the session that has been idle longest.
    pub sessions_max: usize,
    /// The cluster time without a write after which a session is evicted.
    pub session_idle_ms_max: u64,
    /// Bytes of keys and values in one page of a scan, unless a single item is larger.
    pub page_bytes_max: usize,
    /// The maximum bytes of overwritten values that are kept for a scan whose client has stopped
    /// requesting pages.
    pub view_bytes_max: usize,
    /// The default size limit of the key history, in bytes. All nodes must have the same.
    pub history_bytes_max: usize,
    /// For how long the key history keeps changes by default, in milliseconds of cluster time (the
    /// clock by which leases expire).
    pub history_age_ms: u64,
    /// The maximum bytes that the key history spends on changes older than `history_age_ms`.
    pub old_history_bytes: u64,
    /// Bytes of a snapshot in one message.
    pub chunk_bytes_max: usize,
    /// The work (in units of about one copied byte) that one turn of the event loop may spend on
    /// applying entries. Answering reads has a separate allowance of the same size.
    pub turn_work_max: usize,
    /// The default limit of the log for a small state, in bytes.
    pub log_bytes_default: u64,
    /// The default limit of the log for a small state, in entries.
    pub log_entries_default: u64,
    /// The number of bytes that a node usually writes in one step of taking a snapshot.
    pub slice_bytes: usize,
    /// The time without a request for a page after which a scan counts as stalled.
    pub scan_stall_us: u64,
    /// The ticks between two reads of the scrub, the background check of the files for damage. By
    /// default it reads 1 GiB in seven minutes.
    pub scrub_ticks: u32,
    /// The length of the pause between two checks of all files for damage, as a multiple of the
    /// last check's duration plus one second.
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

/// The maximum bytes of overwritten values that are kept for a scan whose client has stopped
/// requesting pages. All scans together may keep this much more than the size of the data.
pub const VIEW_BYTES_MAX: usize = 64 << 20;

/// The maximum number of overwritten values that are saved for a scan between two of its pages, if
/// its user has `CLIENT_SCANS_MAX` older scans that need them too. Beyond that, the scan is closed.
/// A write saves its old value once for each scan, and many scans must not multiply that work.
pub(crate) const EXTRA_SAVES_MAX: usize = 1_024;

/// The maximum number of keys that one step of a scan or snapshot may skip because they were
/// written after it began. Each takes some 50 ns.
pub const VIEW_STEPS_MAX: usize = 16_384;

/// The size limit of the key history, in bytes, until an admin sets another: some three million
/// small changes.
pub const HISTORY_BYTES_DEFAULT: usize = 1 << 30;

/// The size of history that is kept even when disks are full.
pub(crate) const HISTORY_BYTES_ON_FULL_DISK: u64 = 256 << 10;

/// The key history may take at most a member's memory divided by this number. It needs as much
/// again while a snapshot is written or received.
const HISTORY_MEMORY_PARTS: u64 = 8;

/// Returns the size of key history that a node with this memory can afford. The smallest nodes
/// afford only half of the usual share, because their fixed costs take so much.
pub(crate) fn history_bytes(memory_bytes: u64) -> u64 {
    let least = MEMORY_BYTES_MIN / HISTORY_MEMORY_PARTS / 2;
    let of_small = least + memory_bytes.saturating_sub(MEMORY_BYTES_MIN) / 4;
    of_small.min(memory_bytes / HISTORY_MEMORY_PARTS)
}

/// Returns how many bytes of its log a starting node may keep in memory until it has applied them,
/// given the node's memory (`None` if unknown).
///
/// This borrows the memory that is set aside for a second copy of the key history, which is only
/// needed while a snapshot is written. The log after a snapshot is rarely longer than that.
pub fn replay_bytes(memory_bytes: Option<u64>) -> u64 {
    let share = |bytes: u64| history_bytes(bytes).min(HISTORY_BYTES_DEFAULT as u64);
    memory_bytes.map_or(data::limits::REPLAY_BYTES_DEFAULT, share)
}

/// The maximum number of items that are examined for one page of keys or changes, at some 20 ns
/// each.
pub(crate) const PAGE_STEPS_MAX: usize = 65_536;

/// Waiting watches of all clients. Each needs some 500 bytes, and its keys.
pub const WATCHES_MAX: usize = 65_536;

/// Memory for the keys of waiting watches.
pub const WATCHES_BYTES_MAX: usize = 64 << 20;

/// Longest time that a watch waits. A client that has disconnected without a word is noticed by
/// then.
pub const WATCH_WAIT_US_MAX: u64 = 60_000_000;

/// The interval at which an idle leader appends an entry only to record the cluster time (the clock
/// by which leases expire), as long as there are leases.
pub(crate) const LEASE_CLOCK_MS: u64 = 10_000;

/// The lag behind the leader from which a node sends watching clients to another node.
pub(crate) const BEHIND_MS: u64 = 2_000;

/// The delay before a follower logs that it is behind, so that a short transfer adds no line.
pub(crate) const BEHIND_LOGGED_AFTER_US: u64 = 1_000_000;
/// The interval at which a follower logs again that it is behind, and in which a leader compares
/// its progress with that of the writers.
pub(crate) const BEHIND_LOGGED_EVERY_US: u64 = 10_000_000;

/// The estimated time that a node spends on one reply to a watch and on that client's next request.
/// Replies are not delayed if the writers pause this long for each of them.
pub(crate) const WATCH_REPLY_US: u64 = 10;

/// The least time between the arrival of a watch and its reply while writers keep the node busy. So
/// a client that watches a busy key gets several changes in one reply.
pub const WATCH_PACE_US: u64 = 2_000;

/// The time by which a reply to a watch is delayed for each reply with changes that the same user
/// got in the last `WATCH_COUNTED_US`. Otherwise a writer would share the processor with a hundred
/// clients that each want to know of every write at once.
pub const WATCH_PACE_PER_REPLY_US: u64 = 500;
/// The interval in which replies to watches are counted, to delay and batch them under load. It is
/// also their longest delay.
pub const WATCH_COUNTED_US: u64 = 100_000;

/// Bytes of keys and values in one page of a scan, unless a single item is larger. Small enough to
/// be read within a turn of the event loop.
pub const PAGE_BYTES_MAX: usize = 256 << 10;

/// Backups that are read at the same time. Each may keep as many old values as the node has data.
pub const BACKUPS_MAX: usize = 3;

/// Open scans of all clients.
pub const SCANS_MAX: usize = 256;

/// The maximum number of open scans of one client, so that it leaves some for others.
pub const CLIENT_SCANS_MAX: usize = 8;

/// The time without a request for a page after which a scan is closed.
pub const SCAN_IDLE_US_MAX: u64 = 30_000_000;

/// The idle time after which a scan is closed if it keeps more than `VIEW_BYTES_MAX` of old values.
pub const SCAN_STALL_US: u64 = 10_000_000;

/// Default number of log entries above which a snapshot is taken. With a million keys a restart
/// applies them at some 2 us each.
pub const LOG_ENTRIES_DEFAULT: u64 = 200_000;

/// In a large state, the log may grow by one entry for every this many keys before a snapshot is
/// due, since the cost of a snapshot grows with the keys.
pub const LOG_ENTRIES_PER_KEYS: u64 = 2;

/// Bytes of a snapshot that are written, or sent to a follower, for each byte of log. So meanwhile
/// the log grows by half of the snapshot at most.
pub const SNAPSHOT_PACE: u64 = 2;
/// Bytes of a snapshot that are written for each byte of log while disk space is short.
pub const SNAPSHOT_PACE_SHORT: u64 = 8;

/// Bytes in an ordinary slice of a snapshot. It takes a fraction of a millisecond to encode, and
/// one or two to write.
pub const SLICE_BYTES_MAX: usize = 256 << 10;

/// The size of the state below which its snapshot is written in a single step, as a multiple of
/// `Bounds::slice_bytes`.
pub const SMALL_STATE_SLICES: usize = 4;

/// The most that one step of taking a snapshot may write, as a multiple of the usual
/// `Bounds::slice_bytes`.
pub const LONG_SLICE_SLICES: usize = 16;

/// Pause before the next snapshot, after one that found the disk full.
pub const SNAPSHOT_PAUSE_US: u64 = 1_000_000;

/// The maximum number of snapshot chunks in flight to one peer. That is enough for 50 MB/s over a
/// round trip of 80 ms.
pub(crate) const SNAPSHOT_WINDOW_CHUNKS_MAX: usize = 16;
pub(crate) const SNAPSHOT_WINDOW_BYTES_MAX: usize =
    SNAPSHOT_WINDOW_CHUNKS_MAX * SNAPSHOT_CHUNK_LEN_MAX;

/// The longest queueing delay of a snapshot chunk, on the link or at its receiver, at which the
/// transfer's window still grows. A transfer may delay a client's request by about this much.
pub(crate) const CHUNK_QUEUED_US_MAX: u64 = 10_000;

/// The time without progress after which a member no longer counts as catching up, so that no
/// snapshot is kept for it. It is in addition to the member's own timeout. An installation takes
/// about ten syncs, which may take a second each.
pub const TRANSFER_SILENT_US: u64 = 20_000_000;

/// The longest time for which a lagging follower counts as making progress while it is still
/// receiving one long message: enough for an append of 1 MiB at 4 KiB/s.
pub(crate) const TRANSFER_FRAME_US_MAX: u64 = 300_000_000;

/// The number of election timeouts that a commit may take, while commits still advance, before the
/// leader stops the clock by which leases expire. With fewer, a dead holder keeps its lease for
/// long. With more, short leases expire while their renewals queue.
pub(crate) const SLOW_COMMIT_TIMEOUTS: u64 = 4;

/// The most disk space for log entries that are retained for members and archives which are behind.
/// It lasts for half a million lone writes.
pub(crate) const RETAINED_BYTES_MAX: u64 = 4 << 30;

/// Retained entries may take the free disk space divided by this number.
pub(crate) const RETAINED_DISK_PARTS: u64 = 4;

/// Retained entries may take this many times the node's memory on disk. Locating them then takes a
/// thirty-second of that memory at worst.
pub(crate) const RETAINED_PER_MEMORY: u64 = 8;

/// If the log's size limit is below this many bytes, the log is compacted even while a lagging
/// follower needs its entries, as the test cases of Raft courses demand. This applies only if the
/// snapshot fits into one chunk, which costs little to send again.
pub(crate) const STRICT_LOG_BYTES: u64 = 16 << 10;

/// The least time between two snapshots that are retaken because a peer has reported damage.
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

/// The backlog of committed, unapplied entries above which a follower stops acknowledging, so that
/// its leader stops sending. Each entry counts with its bytes and `CHANGE_WORK`.
pub(crate) const BACKLOG_WORK_MAX: usize = 64 << 20;

/// The delay after which a leader sends a new commit index, for which watchers at followers wait.
/// Under load the next append carries it sooner, and nothing more is sent.
pub const TELL_COMMIT_AFTER_US: u64 = 1_000;

/// The number of entries between two comparisons of the replicas' states.
pub const DIGEST_EVERY: u64 = 1024;

/// Indexes whose digests are kept: how far apart two replicas may be and still compare.
pub const DIGESTS_KEPT_MAX: usize = 64;

/// The pause between two attempts to transfer leadership, as a multiple of the time that the
/// successor may take to answer. Writes have to wait during an attempt.
pub(crate) const HAND_OVER_EVERY_ELECTIONS: u64 = 4;

/// Segments of the log for which there must be space beside a snapshot: the current one, the next
/// one, and one that the snapshot covers in part.
pub(crate) const RESERVED_SEGMENTS: u64 = 3;

/// When the length of segment files is chosen, the log is assumed to take at most the file system's
/// size divided by this number.
pub const DISK_PARTS: u64 = 16;

/// The interval at which a node on a nearly full disk adds up the lengths of its files.
pub(crate) const FILES_MEASURED_EVERY_US: u64 = 100_000;

/// The pause between two greetings to an address of `--peer`, in microseconds. An operator who
/// starts the nodes one by one hardly waits.
pub const BOOTSTRAP_RETRY_US: u64 = 1_000_000;

/// The least number of bytes that one read of the log fetches. On a disk with high latency, only
/// long reads gain on the log.
pub(crate) const READ_BYTES_MIN: u64 = 2 << 20;

/// The bytes that readers who are behind may read for each new byte of the log, however busy the
/// disk is. It lets two of them gain on the writers.
pub(crate) const READ_PACE: u64 = 4;

/// The time for which a node keeps in memory the entries that an archiver will ask for next, after
/// its last request. An archiver asks several times in this period. The size of the store's entry
/// cache still limits how many are kept.
pub(crate) const LOG_READER_ACTIVE_US: u64 = 1_000_000;

/// The cap on the duration of a job's step, when the pause after it is computed. Otherwise one
/// stall of the disk would stop the job for minutes.
pub const PACED_STEP_US_MAX: u64 = 2_000_000;

/// The time without a save after which the log counts as idle, and the node records on disk how far
/// it is synced.
pub(crate) const IDLE_US: u64 = 100_000;

/// The time without a save after which the log on a slow disk counts as idle, as a multiple of the
/// duration of a sync. A steady writer pauses for up to three, while it waits for the other nodes.
pub(crate) const IDLE_SYNCS: u64 = 4;

/// The interval at which a node under load records how far its log is synced.
pub(crate) const RECORD_BUSY_US: u64 = 1_000_000;

/// One day in microseconds. It is the longest pause between two checks of the files for damage, and
/// the time for which a repair counts as recent.
pub(crate) const DAY_US: u64 = 24 * 3600 * 1_000_000;

/// Unsent bytes on a link to a peer. Above it messages are dropped, which raft tolerates. Larger
/// than the appends that raft has in flight to one follower, so it is reached only when the peer
/// has stopped reading.
pub const LINK_OUTPUT_BYTES_MAX: usize = 16 << 20;

/// The longest timeout that measurements can cause, whatever a peer reports.
pub const TIMEOUT_US_MAX: u64 = 10_000_000;

/// The time that a change of members waits for a lagging voter, as a multiple of the time that this
/// voter may take to answer. A new segment of the log alone costs it a whole timeout.
pub(crate) const SLOW_VOTER_TIMEOUTS: u64 = 3;

/// The time for which the status reports slow reads. The scrub of a slow disk pauses for minutes.
pub(crate) const READS_REPORTED_US: u64 = 600_000_000;

/// The largest difference at which two wall clocks still agree. A read by time may be off by as
/// much.
pub(crate) const CLOCK_TOLERANCE_MS: u64 = 1_000;

/// The tolerated drift of cluster time against wall time, as one part in this many. That is twice
/// the rate at which NTP corrects a clock.
pub(crate) const CLOCK_DRIFT_PARTS: u64 = 1_000;

/// The time for which a leader's disk must have been stalled, or another voter have been able to
/// commit faster, before it transfers leadership.
pub(crate) const SLOW_LEADER_US: u64 = 2_000_000;

/// The least gain in commit time that is worth a change of the leader.
pub(crate) const SLOW_LEADER_MARGIN_US: u64 = 20_000;

/// The time after which a node forgets that it has given up leadership for being slow. Until then,
/// each such transfer doubles its wait before the next.
pub(crate) const SLOW_LEADER_FORGOTTEN_US: u64 = 600_000_000;

/// The limit up to which slow round trips, as long messages cause them, can extend the timeout of a
/// connection to a peer. The unit is the configured election timeout.
pub const SILENT_ELECTIONS_MAX: u32 = 10;

/// The limit up to which slow disks and links can raise the timeout for connecting to a peer.
/// Connecting waits for no disk, and the kernel repeats an old attempt ever more rarely.
pub(crate) const CONNECT_MAX: Duration = Duration::from_millis(2_500);

/// Lookups of names that may run at once, each on a thread. That is enough for the present and one
/// earlier name of every member to hang.
pub(crate) const LOOKUPS_MAX: usize = 2 * MEMBERS_MAX;

/// First pause before a link is dialled again. It doubles up to one election timeout.
pub(crate) const REDIAL_MIN: Duration = Duration::from_millis(20);

/// The pause before a peer is dialled again after a refused handshake. The reason for a refusal
/// will hardly change within milliseconds.
pub(crate) const REDIAL_REFUSED: Duration = Duration::from_secs(1);

/// The time after its last contact for which a node of another cluster is reported. It is several
/// times `REDIAL_REFUSED`.
pub(crate) const FOREIGN_PEER_US: u64 = 4_000_000;
