//! Rebuilds a cluster's state from its archive: loads a base, and applies the archived log to it.
//!
//! It reads every object in the range, also where those of several archivers overlap, and checks
//! that they agree. An object that cannot be used is skipped, and matters only if no other has its
//! entries.

use std::collections::VecDeque;
use std::io::{self, Read};

use cli::Progress;
use node::{Bounds, Replay};
use raft::{EntryHeader, Index};

use crate::catalog::timeline::Goal;
use crate::catalog::{Base, Catalog};
use crate::failure::{Exit, Failure};
use crate::keys::PrivateKeys;
use crate::name::{Cluster, Name, Object};
use crate::object::{self, Content, Entry, Fault};
use crate::target::{Downloaded, Downloads, Target};

/// Downloads and decodes the objects of one cluster's archive, and remembers those that cannot be
/// used.
pub(crate) struct Reader<'a> {
    target: &'a Target,
    keys: &'a PrivateKeys,
    pub(crate) catalog: &'a Catalog,
    pub(crate) unusable: Vec<Unusable>,
    pub(crate) progress: Progress,
}

/// An object of the archive that has disappeared or cannot be decoded, with the reason.
#[derive(Clone, Copy)]
pub(crate) struct Unusable {
    pub(crate) object: Object,
    pub(crate) fault: Fault,
}

impl Unusable {
    pub(crate) fn explain(&self, cluster: Cluster) -> String {
        let path = self.object.path(cluster);
        match self.fault {
            Fault::NoKey | Fault::WrongKey => format!("an object {} ({path})", self.fault),
            _ => format!("{path} {}", self.fault),
        }
    }
}

impl<'a> Reader<'a> {
    pub(crate) fn new(
        target: &'a Target,
        keys: &'a PrivateKeys,
        catalog: &'a Catalog,
    ) -> Reader<'a> {
        Reader { target, keys, catalog, unusable: Vec::new(), progress: Progress::begin() }
    }

    /// Starts a replay towards `goal`, from the newest base that can be used.
    pub(crate) fn replay_for(&mut self, goal: Goal) -> Result<Replayer<'_, 'a>, Failure> {
        let unusable_before = self.unusable.len();
        for base in self.catalog.bases_for(goal.from, goal.until) {
            if let Some(replay) = self.load(base)? {
                return Ok(self.replay_from(replay, goal.until));
            }
        }
        let why = self.unusable.get(unusable_before).map(|it| it.explain(self.catalog.cluster));
        let why = why.unwrap_or_else(|| "there is none".to_owned());
        Err(Exit::No
            .with_message(format!("no base can be used for position {}: {why}", goal.from.0)))
    }

    /// Downloads a base and loads its state. Returns `None` if one of its parts is missing or
    /// cannot be decoded. Fails if a download does, or if the parts are intact but this program
    /// cannot use what they hold.
    pub(crate) fn load(&mut self, base: &Base) -> Result<Option<Replay>, Failure> {
        let unusable_before = self.unusable.len();
        let transfer =
            self.transfer("loading the base", base.distinct_parts().map(Object::from).collect());
        let mut parts =
            Parts { reader: self, transfer, part: io::Cursor::default(), failure: None };
        let loaded = Replay::from_base(&mut parts, Bounds::default());
        if let Some(failure) = parts.failure {
            return Err(failure);
        }
        match loaded {
            Ok(replay) => Ok(Some(replay)),
            Err(_) if unusable_before < self.unusable.len() => Ok(None),
            Err(error) => Err(Exit::No.with_message(format!(
                "the base at position {} cannot be used: {error}",
                base.id.position.0
            ))),
        }
    }

    /// Returns a replayer that can apply the archived log to `replay`, the state of a loaded base,
    /// up to position `until`.
    pub(crate) fn replay_from(&mut self, replay: Replay, until: Index) -> Replayer<'_, 'a> {
        let start = replay.position();
        let transfer = self.transfer_log(start, until);
        Replayer {
            unusable_before: self.unusable.len(),
            reader: self,
            transfer,
            replay,
            current: Content { digest: None, payload: Vec::new() },
            offset: 0,
            checksums: VecDeque::new(),
            wall_ms: None,
            digest_count: 0,
            checked: start,
        }
    }

    /// Prepares the download of the log objects that cover the positions from `start` to `until`.
    fn transfer_log(&self, start: Index, until: Index) -> Transfer<'a> {
        let in_range = self.catalog.log.iter().filter(|object| {
            start <= object.name.last && (object.name.after < until || object.name.last == until)
        });
        self.transfer("replaying the log", in_range.map(|log| Object::from(*log)).collect())
    }

    fn transfer(&self, doing: &'static str, objects: Vec<Object>) -> Transfer<'a> {
        let total_len = objects.iter().map(|object| object.len).sum();
        let downloads = self.target.download(self.catalog.cluster, objects);
        Transfer { downloads, doing, done_len: 0, total_len }
    }

    /// Downloads and opens the next object of a transfer.
    fn open_next(&mut self, transfer: &mut Transfer<'_>) -> Result<Opened, Failure> {
        let Some(Downloaded { object, bytes }) = transfer.downloads.next()? else {
            return Ok(Opened::End);
        };
        transfer.done_len += object.len;
        self.progress.show_bytes(transfer.doing, transfer.done_len, Some(transfer.total_len));
        let open =
            |bytes: Vec<u8>| object::open(self.catalog.cluster, object.name, &bytes, self.keys);
        match bytes.and_then(open) {
            Ok(content) => Ok(Opened::Intact(object, content)),
            Err(fault) => {
                self.unusable.push(Unusable { object, fault });
                Ok(Opened::Unusable)
            }
        }
    }
}

/// The download of a list of objects, with its progress.
struct Transfer<'a> {
    downloads: Downloads<'a>,
    doing: &'static str,
    done_len: u64,
    total_len: u64,
}

enum Opened {
    Intact(Object, Content),
    Unusable,
    End,
}

/// A reader that downloads the parts of a base, and yields their payloads as one stream.
struct Parts<'r, 'a> {
    reader: &'r mut Reader<'a>,
    transfer: Transfer<'a>,
    part: io::Cursor<Vec<u8>>,
    /// The error of a failed download, if one has ended the stream.
    failure: Option<Failure>,
}

impl Read for Parts<'_, '_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.part.position() == self.part.get_ref().len() as u64 {
            match self.reader.open_next(&mut self.transfer) {
                Ok(Opened::Intact(_, content)) => self.part = io::Cursor::new(content.payload),
                Ok(Opened::End) => break,
                Ok(Opened::Unusable) => return Err(io::ErrorKind::InvalidData.into()),
                Err(failure) => {
                    self.failure = Some(failure);
                    return Err(io::ErrorKind::Other.into());
                }
            }
        }
        self.part.read(buffer)
    }
}

/// A replay in progress, which applies archived log entries to a base and checks the resulting
/// state against the cluster's digests.
pub(crate) struct Replayer<'r, 'a> {
    pub(crate) reader: &'r mut Reader<'a>,
    /// The number of unusable objects that the reader had met before this replay.
    unusable_before: usize,
    transfer: Transfer<'a>,
    pub(crate) replay: Replay,
    /// The content of the log object whose entries are being applied.
    current: Content,
    /// The offset of the next entry to apply in `current.payload`.
    offset: usize,
    /// The checksums of the most recently applied entries. They show whether a later object that
    /// repeats these entries agrees with them.
    checksums: VecDeque<u32>,
    /// The time of the last applied entry, if there is one.
    pub(crate) wall_ms: Option<u64>,
    /// The number of archived digests with which the replayed state has been compared.
    pub(crate) digest_count: u64,
    /// The position of the last digest that was compared, or else that of the base.
    pub(crate) checked: Index,
}

impl Replayer<'_, '_> {
    /// Applies entries up to `goal`, and calls `applied` after each. Fails if an entry is missing,
    /// or if the result differs from the cluster's.
    pub(crate) fn advance(
        &mut self,
        goal: Goal,
        mut applied: impl FnMut(&Replay, &EntryHeader) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        while self.replay.position() < goal.until {
            let Some(header) = self.peek()? else { return Err(self.missing_entry()) };
            if goal.from <= self.replay.position() && goal.time_ms < header.wall_ms {
                break;
            }
            self.apply()?;
            applied(&self.replay, &header)?;
        }
        Ok(())
    }

    /// Applies entries up to position `until`. Unlike [`Replayer::advance`], it stops without an
    /// error if an entry is missing.
    pub(crate) fn advance_while_possible(
        &mut self,
        until: Index,
        mut applied: impl FnMut(&Replay),
    ) -> Result<(), Failure> {
        while self.replay.position() < until && self.peek()?.is_some() {
            self.apply()?;
            applied(&self.replay);
        }
        Ok(())
    }

    /// Verifies the current state by replaying on to the next archived digest, unless one has
    /// already confirmed it. Stops without an error if an entry is missing first. Only the end of a
    /// log object has a digest, and only if its archiver had caught up with the cluster.
    pub(crate) fn advance_to_digest(&mut self) -> Result<(), Failure> {
        let start = self.replay.position();
        self.transfer = self.reader.transfer_log(start, self.reader.catalog.reach_from(start));
        while self.checked < start && self.peek()?.is_some() {
            // `peek` may have met an object that ends here, and compared its digest.
            if self.checked < start {
                self.apply()?;
            }
        }
        Ok(())
    }

    /// Opens the objects that the replay has not needed, so that their damage is found too.
    pub(crate) fn open_the_rest(&mut self) -> Result<(), Failure> {
        while !matches!(self.reader.open_next(&mut self.transfer)?, Opened::End) {}
        Ok(())
    }

    /// Returns the header of the next entry, or `None` if no usable object has it.
    fn peek(&mut self) -> Result<Option<EntryHeader>, Failure> {
        loop {
            if let Some(entry) = Entry::first_of(&self.current.payload[self.offset..]) {
                return Ok(Some(entry.header));
            }
            match self.reader.open_next(&mut self.transfer)? {
                Opened::Intact(object, content) => self.begin_object(object, content)?,
                Opened::Unusable => {}
                Opened::End => return Ok(None),
            }
        }
    }

    /// Makes a log object the source of the next entries, unless it begins after a hole or ends
    /// before the replay's position. Its entries that were already applied are skipped. Fails if
    /// they differ from the applied ones, or if a digest does not match.
    fn begin_object(&mut self, object: Object, content: Content) -> Result<(), Failure> {
        let position = self.replay.position();
        let Name::Log(name) = object.name else { unreachable!("only the log is replayed") };
        let Some(overlap) = position.0.checked_sub(name.after.0) else { return Ok(()) };
        // The objects are sorted by their first position, so no later one reaches further back.
        while overlap < self.checksums.len() as u64 {
            self.checksums.pop_front();
        }
        // There are no checksums of the entries that the base includes.
        let in_base = (self.checksums.len() as u64..overlap).map(|_| None);
        let mut offset = 0;
        for checksum in in_base.chain(self.checksums.iter().map(Some)) {
            let Some(entry) = Entry::first_of(&content.payload[offset..]) else { break };
            if checksum.is_some_and(|checksum| *checksum != crc32c::crc32c(entry.encoded)) {
                return Err(Exit::No.with_message(format!(
                    "{} has other entries than the objects that it overlaps. {}",
                    object.path(self.reader.catalog.cluster),
                    two_histories(name.after),
                )));
            }
            offset += entry.encoded.len();
        }
        if position <= name.last {
            self.current = content;
            self.offset = offset;
            self.compare_digest_at_end()?;
        }
        Ok(())
    }

    /// Applies the next entry of the current object.
    fn apply(&mut self) -> Result<(), Failure> {
        let entry = Entry::first_of(&self.current.payload[self.offset..]).expect("one was found");
        self.replay.apply(entry.encoded).map_err(|error| {
            Exit::No.with_message(format!("the log cannot be replayed: {error}"))
        })?;
        self.checksums.push_back(crc32c::crc32c(entry.encoded));
        self.wall_ms = Some(entry.header.wall_ms);
        self.offset += entry.encoded.len();
        self.compare_digest_at_end()
    }

    fn compare_digest_at_end(&mut self) -> Result<(), Failure> {
        let is_at_end = self.offset == self.current.payload.len();
        let Some(digest) = self.current.digest.filter(|_| is_at_end) else { return Ok(()) };
        self.digest_count += 1;
        self.checked = self.replay.position();
        compare_digest(&self.replay, digest)
    }

    fn missing_entry(&self) -> Failure {
        let position = self.replay.position();
        let has_next = |it: &&Unusable| match it.object.name {
            Name::Log(log) => log.after <= position && position < log.last,
            Name::Part(_) => false,
        };
        let unusable = self.reader.unusable[self.unusable_before..].iter().find(has_next);
        let why = unusable.map_or("the next entry is missing".to_owned(), |unusable| {
            unusable.explain(self.reader.catalog.cluster)
        });
        Exit::No.with_message(format!(
            "the replay cannot go on after position {0}: {why}. `--at {0}` gives the state before \
             that",
            position.0
        ))
    }
}

/// Fails if the state of a replay differs from that of the cluster, whose digest was `expected`.
pub(crate) fn compare_digest(replay: &Replay, expected: u64) -> Result<(), Failure> {
    if replay.digest() == expected {
        return Ok(());
    }
    Err(Exit::No.with_message(format!(
        "at position {} the replay has another state than the cluster had (digest {:016x}, not \
         {expected:016x}). Use the kvarchive of the cluster's version. If this is it, report a bug",
        replay.position().0,
        replay.digest(),
    )))
}

fn two_histories(agreed: Index) -> String {
    format!(
        "Two copies of the cluster have gone separate ways after position {}: move the objects of \
         one of them away",
        agreed.0
    )
}
