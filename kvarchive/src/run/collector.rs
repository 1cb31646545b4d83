//! Gathers the nodes' replies with log entries (*pages*) into the archive's log objects, and judges
//! whether their times can be trusted. It does no I/O, and reads no clock.

use raft::{EntryHeader, EntryKind, Index};
use wire::{Command, LogPage};

use crate::limits::{CLOCK_TOLERANCE_MS, CONTENT_LEN};
use crate::name::{KeyTag, LogName};
use crate::object::{self, Content};

/// The allowance for clock drift, as a divisor: cluster time may run faster than wall time by one
/// part in this many.
const CLOCK_DRIFT_PARTS: u64 = 100;

/// When a request was sent and answered, by the archiver's clock.
#[derive(Clone, Copy)]
pub(super) struct RoundTrip {
    pub(super) sent_ms: u64,
    pub(super) received_ms: u64,
}

/// Why a node's reply with log entries cannot be added to the archive.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum BadPage {
    Malformed,
    /// The cluster's entry at the last position that was read is gone, or differs from the one that
    /// was read.
    Diverged,
}

/// The builder of the next log object. It holds the entries read since the previous object, and
/// knows where to continue reading.
pub(super) struct Collector {
    /// The position before the first entry in `entries`.
    after: Index,
    last: Index,
    entries: Vec<u8>,
    /// The digest of the cluster's state at `last`, or `None` if the node was already beyond `last`
    /// when it replied.
    digest: Option<u64>,
    /// The latest time at which the cluster is known to have been at `last`.
    time_ms: Option<u64>,
    /// Whether a clock was wrong for a collected entry, so that the object gets no timestamp.
    is_doubtful: bool,
    /// Whether a reply, even one without entries, has been added since the last object was closed.
    has_news: bool,
    /// The checksum of the header of the entry at `last`, or 0 if that entry was not seen.
    fingerprint: u32,
    /// Whether the entry at `last` must be read again before any new ones. That shows whether the
    /// cluster still has the same entry there, or supplies `fingerprint` if it is not known.
    must_confirm: bool,
    /// The header of an earlier entry, against which `follows_in_time` checks the next entry's
    /// time.
    reference: Option<EntryHeader>,
}

impl Collector {
    /// Returns an empty collector for the entries after `position`. `fingerprint` is the checksum
    /// of the header of the entry at `position`, or 0 if it is not known.
    pub(super) fn after(position: Index, fingerprint: u32) -> Collector {
        Collector {
            after: position,
            last: position,
            entries: Vec::new(),
            digest: None,
            time_ms: None,
            is_doubtful: false,
            has_news: false,
            fingerprint,
            must_confirm: true,
            reference: None,
        }
    }

    /// Returns the last position that was read.
    pub(super) fn last(&self) -> Index {
        self.last
    }

    /// Returns the position after which the next request to a node must ask for entries.
    pub(super) fn wanted_after(&self) -> Index {
        if self.must_confirm { self.last.prev() } else { self.last }
    }

    /// Arranges for the entry at `last` to be read again and compared. Returns `false` if that was
    /// already arranged. This detects nodes that were restarted from an earlier state of their
    /// disks, which neither the cluster's id nor its origin would show.
    pub(super) fn ask_for_confirmation(&mut self) -> bool {
        !std::mem::replace(&mut self.must_confirm, true)
    }

    /// Cancels reading the entry at `last` again, for use when no node has it any more. Returns
    /// `false` if no such read was pending.
    pub(super) fn skip_confirmation(&mut self) -> bool {
        std::mem::take(&mut self.must_confirm)
    }

    /// Adds a node's reply with the entries after [`Collector::wanted_after`]. Returns the nodes'
    /// wall-clock time, or `None` if their clocks disagree with each other or with the archiver's.
    /// Fails if the entries are malformed, or do not continue those read before.
    pub(super) fn add(&mut self, page: &LogPage, trip: RoundTrip) -> Result<Option<u64>, BadPage> {
        let entries = object::entries(&page.entries).ok_or(BadPage::Malformed)?;
        let mut entries = entries.into_iter();
        if self.must_confirm
            && let Some(repeated) = entries.next()
        {
            let found = fingerprint(&repeated.header);
            if self.fingerprint != 0 && found != self.fingerprint {
                return Err(BadPage::Diverged);
            }
            self.fingerprint = found;
            self.reference.get_or_insert(repeated.header);
            self.must_confirm = false;
        }
        let agreed_ms = page.wall_ms.filter(|wall_ms| {
            trip.sent_ms <= wall_ms.saturating_add(CLOCK_TOLERANCE_MS)
                && *wall_ms <= trip.received_ms + CLOCK_TOLERANCE_MS
        });
        if self.must_confirm {
            return if page.position < self.last { Err(BadPage::Diverged) } else { Ok(agreed_ms) };
        }
        for entry in entries {
            let is_past =
                agreed_ms.is_some_and(|now_ms| entry.header.wall_ms <= now_ms + CLOCK_TOLERANCE_MS);
            self.is_doubtful |= !self.follows_in_time(entry.header) || !is_past || is_jump(&entry);
            self.time_ms = self.time_ms.max(Some(entry.header.wall_ms));
            self.fingerprint = fingerprint(&entry.header);
            self.entries.extend_from_slice(entry.encoded);
            self.last = self.last.next();
        }
        self.digest = (self.last == page.position).then_some(page.digest);
        if self.digest.is_some() {
            // The read includes every write that was acknowledged before it was sent.
            let took_ms = trip.received_ms.saturating_sub(trip.sent_ms);
            self.time_ms = self.time_ms.max(agreed_ms.map(|now_ms| now_ms.saturating_sub(took_ms)));
        }
        self.has_news = true;
        Ok(agreed_ms)
    }

    /// Returns whether the wall time of `entry` is plausible: since the entry `reference`, it must
    /// have advanced at least as much as cluster time, less an allowance for drift and
    /// `CLOCK_TOLERANCE_MS`. Otherwise a clock was set back, or the leader has repeated an old time
    /// because the members' clocks disagreed. It also updates `reference`.
    fn follows_in_time(&mut self, entry: EntryHeader) -> bool {
        let reference = *self.reference.get_or_insert(entry);
        let passed_ms = entry.time_ms.saturating_sub(reference.time_ms);
        let earliest_ms = reference.wall_ms + passed_ms - passed_ms / CLOCK_DRIFT_PARTS;
        let is_in_time = earliest_ms <= entry.wall_ms + CLOCK_TOLERANCE_MS;
        // Small delays add up against the same reference, and so does a time that stands still. A
        // clock that was set back becomes the new reference.
        if earliest_ms <= entry.wall_ms || !is_in_time && entry.wall_ms != reference.wall_ms {
            self.reference = Some(entry);
        }
        is_in_time
    }

    pub(super) fn has_entries(&self) -> bool {
        !self.entries.is_empty()
    }

    /// Returns whether the collected entries are large enough to close the log object. Half the
    /// usual size suffices if there is a digest to end the object with.
    pub(super) fn is_full(&self) -> bool {
        let len_max = if self.digest.is_some() { CONTENT_LEN / 2 } else { CONTENT_LEN };
        len_max <= self.entries.len()
    }

    /// Returns the name and content of a log object with the collected entries, and begins the
    /// next. `key` identifies the encryption keys, for the name. Returns `None` if no reply has
    /// been added since the last object.
    pub(super) fn take(&mut self, key: KeyTag) -> Option<(LogName, Content)> {
        if !std::mem::take(&mut self.has_news) {
            return None;
        }
        let is_doubtful = std::mem::take(&mut self.is_doubtful);
        let name = LogName {
            after: std::mem::replace(&mut self.after, self.last),
            last: self.last,
            time_ms: self.time_ms.take().filter(|_| !is_doubtful),
            fingerprint: self.fingerprint,
            key,
        };
        Some((name, Content { digest: self.digest, payload: std::mem::take(&mut self.entries) }))
    }
}

/// Returns whether the entry records a jump of the nodes' clocks. By its times alone, a jump
/// forward looks like an outage.
fn is_jump(entry: &object::Entry<'_>) -> bool {
    let payload = &entry.encoded[raft::ENTRY_HEADER_LEN..];
    entry.header.kind == EntryKind::Command
        && matches!(Command::decode(payload), Ok(Command::Clock(note)) if note.jump_ms != 0)
}

/// Returns a checksum of an entry's term, times and length, which is never 0. It reveals nothing of
/// the entry's content.
fn fingerprint(header: &EntryHeader) -> u32 {
    crc32c::crc32c(&header.encode()).max(1)
}

#[cfg(test)]
mod tests {
    use raft::Term;

    use super::*;

    const NOW_MS: u64 = 1_000_000;

    fn header(time_ms: u64, wall_ms: u64) -> EntryHeader {
        EntryHeader { term: Term(1), time_ms, wall_ms, payload_len: 0, kind: EntryKind::NoOp }
    }

    /// Adds a reply with the entries `headers`, from a node that is at `position` and reports the
    /// time `wall_ms`. The request took 10 ms and ended at `NOW_MS`.
    fn add(
        collector: &mut Collector,
        position: u64,
        wall_ms: Option<u64>,
        headers: &[EntryHeader],
    ) -> Result<Option<u64>, BadPage> {
        let entries = headers.iter().flat_map(EntryHeader::encode).collect();
        let page = LogPage { position: Index(position), digest: 7, wall_ms, entries };
        collector.add(&page, RoundTrip { sent_ms: NOW_MS - 10, received_ms: NOW_MS })
    }

    /// Returns a collector for the entries after `position` that does not first ask for the entry
    /// at `position` again.
    fn unconfirmed(position: u64) -> Collector {
        let mut collector = Collector::after(Index(position), 0);
        collector.skip_confirmation();
        collector
    }

    fn take_time(collector: &mut Collector) -> Option<u64> {
        let (name, _) = collector.take(KeyTag::UNENCRYPTED).unwrap();
        name.time_ms
    }

    #[test]
    fn a_log_object_gets_a_digest_and_the_current_time_only_if_the_archiver_has_caught_up() {
        let mut collector = unconfirmed(10);
        add(&mut collector, 12, Some(NOW_MS), &[header(1, 500)]).unwrap();
        let (name, content) = collector.take(KeyTag::UNENCRYPTED).unwrap();
        assert_eq!((name.after, name.last), (Index(10), Index(11)));
        assert_eq!((name.time_ms, content.digest), (Some(500), None));
        assert!(
            collector.take(KeyTag::UNENCRYPTED).is_none(),
            "nothing is known of the time since"
        );

        add(&mut collector, 12, Some(NOW_MS), &[header(2, 501)]).unwrap();
        let (name, content) = collector.take(KeyTag::UNENCRYPTED).unwrap();
        assert_eq!((name.after, name.last), (Index(11), Index(12)));
        assert_eq!((name.time_ms, content.digest), (Some(NOW_MS - 10), Some(7)));
    }

    #[test]
    fn an_object_has_no_time_if_the_clocks_disagree_or_an_entry_is_from_the_future() {
        for (wall_ms, entry_ms) in [
            (None, NOW_MS),
            (Some(NOW_MS + 3000), NOW_MS),
            (Some(NOW_MS - 3000), NOW_MS - 3000),
            (Some(NOW_MS), NOW_MS + 3000),
        ] {
            let mut collector = unconfirmed(10);
            add(&mut collector, 11, wall_ms, &[header(1, entry_ms)]).unwrap();
            assert_eq!(take_time(&mut collector), None, "{wall_ms:?}, {entry_ms}");
        }
    }

    #[test]
    fn a_log_object_gets_no_time_if_the_wall_time_of_its_entries_stands_still_or_jumps_back() {
        let mut collector = unconfirmed(0);
        for (time_ms, wall_ms, is_trusted) in [
            (0, 50_000, true),
            (1500, 50_000, true),
            (3000, 50_000, false),
            (3001, 50_000, false),
            (4000, 54_000, true),
            (5000, 20_000, false),
            (6000, 21_000, true),
        ] {
            add(&mut collector, 99, Some(NOW_MS), &[header(time_ms, wall_ms)]).unwrap();
            assert_eq!(take_time(&mut collector).is_some(), is_trusted, "at {time_ms}");
        }
    }

    #[test]
    fn the_empty_first_log_object_of_an_idle_cluster_is_named_with_the_last_entrys_fingerprint() {
        let last = header(1, NOW_MS);
        let mut collector = Collector::after(Index(10), 0);
        assert_eq!(collector.wanted_after(), Index(9));
        add(&mut collector, 10, Some(NOW_MS), &[last]).unwrap();
        let (name, content) = collector.take(KeyTag::UNENCRYPTED).unwrap();
        assert_eq!(name.fingerprint, fingerprint(&last));
        assert!(content.payload.is_empty());
    }

    #[test]
    fn after_a_start_or_reconnection_a_changed_or_missing_last_entry_is_reported_as_divergence() {
        let last = header(1, NOW_MS);
        let mut collector = Collector::after(Index(10), fingerprint(&last));
        for _ in ["start", "new connection"] {
            assert_eq!(collector.wanted_after(), Index(9));
            assert_eq!(add(&mut collector, 9, None, &[]), Err(BadPage::Diverged));
            assert_eq!(add(&mut collector, 20, None, &[header(2, NOW_MS)]), Err(BadPage::Diverged));
            add(&mut collector, 10, Some(NOW_MS), &[last]).unwrap();
            assert_eq!((collector.wanted_after(), collector.has_entries()), (Index(10), false));
            assert!(collector.ask_for_confirmation());
        }
    }
}
