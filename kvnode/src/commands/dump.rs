//! `kvnode dump`: prints the contents of a data directory, offline and read-only, in the notation
//! of the logs: `i7/t3` is entry 7 of term 3. If files are damaged, it prints all that is intact,
//! then the errors, and exits with 65.

use std::io::{self, BufWriter, Write};

use data::{Bad, BatchKind, Identity, IdentityError, RealDisk, Record, SnapshotState, inspect};
use raft::{EntryHeader, EntryKind, Index};
use wire::snapshot::{self, decode_record};
use wire::{
    ClusterLevel, Command, Compare, Condition, HistoryOp, LeaseOp, LockOp, Member, MemberRole,
    NewLease, Op, Operand, Role, Step, Txn, UserOp, decode_membership,
};

use crate::config::flags::DumpArgs;
use crate::exit::{Exit, Failure, OrExit};

/// The number of bytes of a key that are printed. Longer keys are truncated.
const KEY_SHOWN_MAX: usize = 120;

pub(crate) fn dump(args: &DumpArgs) -> Result<(), Failure> {
    let dir = args.data_dir.display();
    let mut disk = RealDisk::open_read_only(&args.data_dir)
        .or_exit(Exit::Config, || format!("cannot open {dir}"))?;
    let mut printer = Printer::new(BufWriter::new(io::stdout().lock()));
    inspect(&mut disk, &mut |record| printer.record(&record))
        .or_exit(Exit::Io, || format!("cannot list {dir}"))?;
    // Only `promised` tells a lost end of the log from a torn write.
    if let Ok(Some(identity)) = data::read_identity(&mut disk)
        && let Err(error @ data::OpenError::Lost { .. }) = data::verify(&mut disk, &identity)
    {
        printer.torn = None;
        printer.damage.retain(|damage| !error.to_string().starts_with(damage));
        printer.damage.push(error.to_string());
    }
    match printer.finish() {
        Verdict::Good => Ok(()),
        Verdict::Unwritten(error) => {
            Err(Exit::Io.with_message(format!("standard output: {error}")))
        }
        Verdict::Damaged(damage) => {
            Err(Exit::Corrupt.with_message(format!("{dir} is damaged:\n  {}", damage.join("\n  "))))
        }
        Verdict::NoNode => Err(Exit::Config
            .with_message(format!("{dir} holds no node: there is no identity and no log"))),
    }
}

/// The result of a dump, which decides the exit code.
enum Verdict {
    Good,
    /// No damage was found, but the output could not be written.
    Unwritten(io::Error),
    Damaged(Vec<String>),
    NoNode,
}

/// Prints records in order and collects errors.
struct Printer<W: Write> {
    out: W,
    /// Why output has failed. The directory is checked to the end all the same, for the exit code.
    unwritten: Option<io::Error>,
    seen_anything: bool,
    damage: Vec<String>,
    /// The description of a damaged batch of log records that no intact batch has followed yet. At
    /// the end of the log it is probably a torn write.
    torn: Option<String>,
    /// An incomplete record of the snapshot's content.
    partial: Vec<u8>,
}

impl<W: Write> Printer<W> {
    fn new(out: W) -> Printer<W> {
        Printer {
            out,
            unwritten: None,
            seen_anything: false,
            damage: Vec::new(),
            torn: None,
            partial: Vec::new(),
        }
    }

    fn record(&mut self, record: &Record<'_>) {
        self.seen_anything |= !matches!(record, Record::NoIdentity(None));
        match record {
            Record::Identity(identity) => self.identity(identity),
            Record::Promised(promised) => {
                let data::Promised { hard_state, segment, offset, last, is_closed, floor, .. } =
                    promised;
                let vote =
                    hard_state.voted_for.map_or(String::new(), |node| format!(" vote {node}"));
                let reach = if *is_closed { "ends with" } else { "reaches" };
                self.line(format!(
                    "promised: {}{vote}, the log {reach} {last}, at offset {offset} of {}",
                    hard_state.term, segment.name
                ));
                if let Some(floor) = floor {
                    self.line(format!(
                        "  {}",
                        data::Missing { first: last.index.next(), floor: *floor }
                    ));
                }
            }
            Record::BadCopy(file) => {
                self.line(format!("BAD {file}"));
                self.damage.push(format!("{file}: the file is bad or missing"));
            }
            Record::Snapshot { file, file_len, state: SnapshotState::SetAside } => {
                self.line(format!("{file} ({file_len} bytes), set aside"))
            }
            Record::NoIdentity(None) => {
                self.line("no identity: `kvnode init` has not finished here")
            }
            Record::NoIdentity(Some(error @ IdentityError::Unfinished)) => self.line(error),
            Record::NoIdentity(Some(error)) => {
                self.line(format!("BAD {error}"));
                self.damage.push(error.to_string());
            }
            Record::Snapshot { file, file_len, state: SnapshotState::Newest(meta) } => {
                self.line(format!(
                    "{file} ({file_len} bytes) up to {} at {}ms",
                    meta.last, meta.time_ms
                ));
            }
            Record::Snapshot { file, file_len, state: SnapshotState::Leftover } => {
                self.line(format!(
                    "{file} ({file_len} bytes), not needed: it is removed at the next start"
                ));
            }
            Record::SnapshotContent(content) => self.content(content),
            Record::BadSnapshot(error) => {
                self.line(format!("  BAD {error}"));
                self.damage.push(error.to_string());
            }
            Record::Segment { name, file_len, header: Some(header) } if header.is_recycled => {
                self.line(format!("{name} ({file_len} bytes) recycled"))
            }
            Record::Segment { name, file_len, header: Some(_) } => {
                self.line(format!("{name} ({file_len} bytes)"))
            }
            Record::Segment { name, file_len, header: None } => {
                self.line(format!("{name} ({file_len} bytes) without a header"))
            }
            Record::Batch { offset, header, intact } => {
                // An intact batch after a bad one proves that the bad one was not a torn write.
                if *intact {
                    self.damage.extend(self.torn.take());
                }
                let vote = header
                    .hard_state
                    .voted_for
                    .map_or(String::new(), |node| format!(" vote {node}"));
                let what = match header.entry_count {
                    0 if header.kind == BatchKind::Base => {
                        format!("the log restarts after t{}", header.last_entry_term.0)
                    }
                    0 if header.body_len == 0 => "hard state only".to_owned(),
                    1 => "1 entry".to_owned(),
                    count => format!("{count} entries"),
                };
                let intact = if *intact { "" } else { ", bad body" };
                let term = header.hard_state.term;
                let commit = header.commit_index;
                let len = header.batch_len();
                self.line(format!(
                    "  batch at {offset}, {len} bytes: {term}{vote} commit {commit}, {what} from \
                     {}{intact}",
                    header.first_index
                ));
            }
            Record::Entry { index, header, payload } => {
                self.line(format!("    {}", entry(*index, header, payload)))
            }
            Record::Bad { segment, offset, what } => {
                let text = format!("{segment}: {what} at offset {offset}");
                self.line(format!("  BAD {text}"));
                match what {
                    Bad::Batch(_) => self.damage.extend(self.torn.replace(text)),
                    _ => self.damage.push(text),
                }
            }
        }
    }

    /// Prints the state in the newest snapshot, record by record.
    fn content(&mut self, content: &[u8]) {
        let mut bytes = std::mem::take(&mut self.partial);
        bytes.extend_from_slice(content);
        let mut at = 0;
        loop {
            match decode_record(&bytes[at..]) {
                Ok(Some((record, len))) => {
                    self.snapshot_record(&record);
                    at += len;
                }
                Ok(None) => {
                    self.partial = bytes.split_off(at);
                    return;
                }
                Err(error) => {
                    self.line(format!("  BAD content: {error}"));
                    self.damage.push(format!("the content of the snapshot: {error}"));
                    return;
                }
            }
        }
    }

    fn snapshot_record(&mut self, record: &snapshot::Record<'_>) {
        match record {
            snapshot::Record::Head(head) => {
                let digest = head.digest;
                let horizon = head.horizon;
                let sessions = head.session_count;
                let keys = head.key_count;
                self.line(format!(
                    "  digest {digest:016x}, horizon {horizon}, sessions {sessions}, keys {keys}"
                ));
                for (member, announced) in &head.members {
                    self.line(format!("    {}", self::member(member)));
                    if let Some(announce) = announced {
                        self.line(format!("    {}", command(&Command::Announce(announce.clone()))));
                    }
                }
            }
            snapshot::Record::History(history) => self.line(format!(
                "  history, last change {}, compacted {}",
                history.revision, history.compacted
            )),
            snapshot::Record::Kept(kept) => self.line(format!("    after {}", kept.start.position)),
            snapshot::Record::Branch(branch) => {
                let kind = if branch.is_key { "key" } else { "prefix" };
                let lost = branch.lost.map(|lost| format!(" after {}", lost.position));
                self.line(format!(
                    "    {kind}={}{}",
                    bytes(branch.prefix),
                    lost.unwrap_or_default()
                ))
            }
            snapshot::Record::Clocks(clocks) => {
                self.line(format!("    {} earlier periods of the wall clock", clocks.periods.len()))
            }
            snapshot::Record::Archive(archive) => {
                self.line(format!("    archive {} up to {}", archive.id, archive.position))
            }
            snapshot::Record::Imported(revisions) => {
                self.line(format!("    {}", imported(revisions)))
            }
            snapshot::Record::UserName(user) => {
                self.line(format!("    user {} is {:?}", user.number.0, user.name))
            }
            snapshot::Record::Change(extras, change) => {
                let user =
                    extras.user.map(|user| format!(" by user {}", user.0)).unwrap_or_default();
                let old = change
                    .old
                    .map_or("nothing".to_owned(), |old| format!("version {}", old.version));
                self.line(format!(
                    "      {} {:?} of {}{user} replaced {old}",
                    change.at.position,
                    change.kind,
                    bytes(change.key)
                ));
            }
            snapshot::Record::KeyUsage(usage) => self.line(format!(
                "    idempotency keys of {:?} until {}s: {} kept, {} skipped",
                usage.user, usage.until_s, usage.kept, usage.skipped
            )),
            snapshot::Record::Fingerprints(fingerprints) => {
                self.line(format!("    {} fingerprints", fingerprints.len()))
            }
            snapshot::Record::Horizon(of) => {
                self.line(format!("    horizon {} of {}", of.horizon, bytes(of.user.as_bytes())))
            }
            snapshot::Record::Session(_, session) => {
                let numbers: Vec<String> = session
                    .replies
                    .iter()
                    .map(|(ahead, _)| session.seq(*ahead).to_string())
                    .collect();
                let active = session.last_active_index;
                let ms = session.last_active_ms;
                let first = session.first_unanswered;
                let kept = if numbers.is_empty() {
                    "no reply kept".to_owned()
                } else {
                    format!("replies kept: {}", numbers.join(" "))
                };
                self.line(format!(
                    "    session {:032x} active {active} {ms}ms, answered below {first}, {kept}",
                    session.id.0
                ));
            }
            snapshot::Record::User(user) => {
                let roles: Vec<String> =
                    user.grants.iter().map(|grant| role(grant.role, &grant.prefix)).collect();
                self.line(format!("    user {} {}", bytes(user.name.as_bytes()), roles.join(", ")));
            }
            snapshot::Record::LimitedName(limited) => {
                let removed =
                    limited.removed_ms.map(|ms| format!(", removed at {}", cli::format_utc(ms)));
                let name = bytes(limited.name.as_bytes());
                self.line(format!("    {name} needs roles{}", removed.unwrap_or_default()));
            }
            snapshot::Record::RoleStart(start) => {
                self.line(format!("      reads {} from {}", bytes(start.prefix), start.position));
            }
            snapshot::Record::Lease(lease) => {
                let id = lease.id;
                let ttl_ms = lease.ttl_ms;
                let end_ms = lease.end_ms;
                self.line(format!("    lease {id} of {ttl_ms} ms ends at {end_ms}ms"));
            }
            snapshot::Record::Claim(claim) => {
                let token = claim.token;
                let lease = claim.lease;
                let kind = match claim.details.slots {
                    Some(_) => "semaphore",
                    None if claim.shared => "shared",
                    None => "exclusive",
                };
                self.line(format!(
                    "    lock={} claimed {token} {kind}{} lease {lease}",
                    bytes(claim.name),
                    claim_details(&claim.details)
                ));
            }
            snapshot::Record::Key(lease, key) => {
                let version = key.version;
                let modified = key.modified;
                let len = key.value.len();
                let lease = lease.map_or(String::new(), |lease| format!(" lease {lease}"));
                self.line(format!(
                    "    key={} version {version} modified {modified}{lease} value({len})",
                    bytes(key.key)
                ));
            }
        }
    }

    fn identity(&mut self, identity: &Identity) {
        let Identity { cluster_id, node, name, disk_id, members, origin: _ } = identity;
        self.line(format!(
            "identity: {name}, node {} of cluster {cluster_id}, disk {disk_id}",
            node.0
        ));
        for member in members {
            self.line(format!("  {} {}={}", member.id, member.name, member.peer_addr));
        }
    }

    fn line(&mut self, line: impl std::fmt::Display) {
        if self.unwritten.is_none() {
            self.unwritten = writeln!(self.out, "{line}").err();
        }
    }

    fn finish(mut self) -> Verdict {
        if self.torn.take().is_some() {
            self.line("  (no valid batch follows: the next start rebuilds it, or cuts it off)");
        }
        let unwritten = self.unwritten.or_else(|| self.out.flush().err());
        match unwritten {
            _ if !self.seen_anything => Verdict::NoNode,
            _ if !self.damage.is_empty() => Verdict::Damaged(self.damage),
            // A closed pipe needs no message.
            Some(error) if error.kind() != io::ErrorKind::BrokenPipe => Verdict::Unwritten(error),
            _ => Verdict::Good,
        }
    }
}

/// Formats a log entry on one line: `i7/t3 put key=colour value(4)`.
fn entry(index: Index, header: &EntryHeader, payload: &[u8]) -> String {
    let id = header.meta(index).id();
    let what = match header.kind {
        EntryKind::NoOp => "no-op".to_owned(),
        EntryKind::Membership => match decode_membership(payload) {
            Ok(members) => {
                format!("members {}", members.iter().map(member).collect::<Vec<_>>().join(", "))
            }
            Err(error) => format!("members, unreadable: {error}"),
        },
        EntryKind::Command => match Command::decode(payload) {
            Ok(command) => self::command(&command),
            Err(error) => format!("command({}), unreadable: {error}", payload.len()),
        },
    };
    format!("{id} {}ms {what}", header.time_ms)
}

fn member(member: &Member) -> String {
    format!(
        "{}:{}={}{}",
        member.id,
        member.name,
        member.peer_addr,
        match member.role {
            MemberRole::Voter => "",
            MemberRole::Learner => " (learner)",
            MemberRole::Joining => " (joining)",
        }
    )
}

fn command(command: &Command<'_>) -> String {
    match command {
        Command::Write { write_id, op } => {
            let op = operation(op);
            format!(
                "{op} session {:032x} seq {} born {}",
                write_id.session.0, write_id.seq, write_id.birth_index
            )
        }
        Command::WriteBy { author, write_id, op } => format!(
            "{} by {:?} {}",
            self::command(&Command::Write { write_id: *write_id, op: *op }),
            author.user,
            author.host
        )
        .trim_end()
        .to_owned(),
        &Command::OpenWrite { user, host, write_id, op } => format!(
            "{} without roles",
            self::command(&Command::WriteBy { author: wire::Author { user, host }, write_id, op })
        ),
        &Command::KeyedWrite { key, author, write_id, op } => format!(
            "{} idempotency key {} of {:?}",
            self::command(&Command::WriteBy { author, write_id, op }),
            bytes(key.text),
            key.user
        ),
        Command::Announce(announce) => format!(
            "announce {} disk {} clients at {} peers at {} level {} start {}",
            announce.node,
            announce.disk_id,
            bytes(announce.client_addr.as_bytes()),
            bytes(announce.peer_addr.as_bytes()),
            announce.level,
            announce.start.number
        ),
        Command::AddAdmin { .. } => "add the first admin, unless there is one".to_owned(),
        Command::TrimHistory { budget } => format!(
            "trim the history; memory allows {} bytes, disks {}, free space {}",
            budget.memory_bytes, budget.disk_bytes, budget.free_space_bytes
        ),
        Command::Clock(note) if note.is_disputed => "the clocks disagree".to_owned(),
        Command::Clock(note) => format!("the clocks agree, after a jump of {} ms", note.jump_ms),
        Command::Expire => "leases that are due end".to_owned(),
        Command::EndCaches { tokens } => {
            format!(
                "end caches claimed at {}",
                tokens.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
            )
        }
        Command::SetLevel(ClusterLevel { level, version, pinned }) => {
            let pinned = pinned.map_or(String::new(), |pinned| format!(", pinned at {pinned}"));
            format!("level {level} of version {}{pinned}", bytes(version.as_bytes()))
        }
    }
}

fn imported(revisions: &wire::ImportedRevisions) -> String {
    format!("the import of revision {} at {}", revisions.first.0, revisions.position)
}

fn claim_details(details: &wire::ClaimDetails) -> String {
    let slots = details.slots.map_or(String::new(), |slots| format!(" slots={slots}"));
    match details.value.len() {
        0 => slots,
        len => format!("{slots} value({len})"),
    }
}

fn operation(op: &Op<'_>) -> String {
    match op {
        Op::Key { key, only_if, write } => key_write(key, *only_if, write),
        Op::Lease(LeaseOp::Grant { ttl_ms }) => format!("grant a lease of {ttl_ms} ms"),
        Op::Lock(op @ (LockOp::Claim { .. } | LockOp::ClaimWith(_))) => {
            let claim = op.as_claim().expect("it is a claim");
            format!(
                "claim lock={}{}{} lease {}",
                bytes(claim.name),
                if claim.shared { " shared" } else { "" },
                claim_details(&claim.details()),
                new_lease(claim.lease)
            )
        }
        Op::Lock(LockOp::Cache { prefix, shared, ttl_ms }) => {
            format!(
                "claim cache={}{} lease of {ttl_ms} ms",
                bytes(prefix),
                if *shared { " shared" } else { "" }
            )
        }
        Op::Lock(LockOp::Release { name, token }) => {
            format!("release lock={} claimed {token}", bytes(name))
        }
        Op::User(op) => {
            let what = match op {
                UserOp::Add { .. } => "add".to_owned(),
                UserOp::Remove { .. } => "remove".to_owned(),
                UserOp::Grant { role, prefix, .. } => {
                    format!("grant {}", self::role(*role, prefix))
                }
                UserOp::Revoke { role, prefix, .. } => {
                    format!("revoke {}", self::role(*role, prefix))
                }
                UserOp::AddToken { .. } => "one more token".to_owned(),
                UserOp::RevokeTokens { .. } => "revoke older tokens".to_owned(),
                UserOp::SetToken { .. } => "new token".to_owned(),
            };
            format!("user {}: {what}", bytes(op.name().as_bytes()))
        }
        Op::Lease(LeaseOp::Keep { lease }) => format!("keep lease {lease}"),
        Op::Lease(LeaseOp::Revoke { lease }) => format!("revoke lease {lease}"),
        Op::Lease(LeaseOp::GrantAs { lease, ttl_ms }) => {
            format!("grant lease {lease} of {ttl_ms} ms")
        }
        Op::Lease(LeaseOp::Import { lease, ttl_ms }) => {
            format!("import lease {lease} of {ttl_ms} ms")
        }
        Op::History(HistoryOp::Compact { position, .. }) => {
            format!("compact the history before i{position}")
        }
        Op::History(HistoryOp::SetBudget { bytes }) => format!("keep {bytes} bytes of history"),
        Op::History(HistoryOp::SetAge { age_ms }) => format!("keep {age_ms} ms of history"),
        Op::Archive(wire::ArchiveOp::Report { id, position, .. }) => {
            format!("archive {id} reaches {position}")
        }
        Op::Archive(wire::ArchiveOp::Forget { id }) => format!("forget archive {id}"),
        Op::Import(wire::ImportOp::Key { key, modified, .. }) => {
            format!("import {} of revision {}", bytes(key), modified.0)
        }
        Op::Import(wire::ImportOp::Finish(revisions)) => format!("finish {}", imported(revisions)),
        Op::Txn { .. } => {
            let txn = op.decode_txn().unwrap_or_default();
            match txn.deleted_prefix() {
                Some(prefix) => format!("delete prefix={}", bytes(prefix)),
                None => transaction(&txn),
            }
        }
    }
}

fn key_write(key: &[u8], only_if: Option<Condition<'_>>, write: &wire::Write<'_>) -> String {
    let traits = write.traits();
    let arguments = [
        only_if.map(|only_if| format!(" expect {}", condition(only_if))),
        traits.lease.map(|lease| format!(" lease {}", new_lease(lease))),
        traits.value.map(|value| format!(" value({})", value.len())),
        traits.number.map(|(name, number)| format!(" {name} {number}")),
    ];
    let arguments: String = arguments.into_iter().flatten().collect();
    format!("{} key={}{arguments}", write.name(only_if), bytes(key))
}

fn transaction(txn: &Txn<'_>) -> String {
    let range = |from: &[u8], to: Option<&[u8]>| {
        format!("keys={}..{}", bytes(from), to.map(bytes).unwrap_or_default())
    };
    let compare = |compare: &Compare<'_>| match *compare {
        Compare::Key { key, condition: expected } => {
            format!("check key={} {}", bytes(key), condition(expected))
        }
        Compare::Range { from, to, relation, operand: Operand::Value(value) } => {
            format!("check {} {relation:?} value({})", range(from, to), value.len())
        }
        Compare::Range { from, to, relation, operand } => {
            format!("check {} {relation:?} {operand:?}", range(from, to))
        }
    };
    let step = |step: &Step<'_>| match step {
        Step::Write { key, write: wire::Write::Update { .. } } => {
            format!("update key={}", bytes(key))
        }
        Step::Write { key, write } => key_write(key, None, write),
        Step::DeleteRange { from, to } => format!("delete {}", range(from, *to)),
        Step::Read(read) => format!("read {}", range(&read.from, read.to.as_deref())),
        Step::Nested(txn) => transaction(txn),
    };
    let otherwise = txn.otherwise.iter().map(|otherwise| format!("else {}", step(otherwise)));
    let items: Vec<_> = txn
        .compares
        .iter()
        .map(compare)
        .chain(txn.then.iter().map(step))
        .chain(otherwise)
        .collect();
    format!("transaction ({})", items.join(", "))
}

fn role(role: Role, prefix: &[u8]) -> String {
    format!("{} prefix={}", role.name(), bytes(prefix))
}

fn condition(condition: Condition<'_>) -> String {
    match condition {
        Condition::Absent => "absent".to_owned(),
        Condition::AbsentSince(position) => format!("absent since {position}"),
        Condition::Present => "present".to_owned(),
        Condition::Value(value) => format!("value({})", value.len()),
        Condition::Version(version) => format!("version {version}"),
        Condition::Versions { list, excluded } => {
            let versions = list.as_chunks().0.iter().map(|bytes| u64::from_le_bytes(*bytes));
            format!(
                "version {} {:?}",
                if excluded { "not in" } else { "in" },
                Vec::from_iter(versions)
            )
        }
        Condition::UnchangedSince(position) => format!("unchanged since {position}"),
        Condition::Locked(token) => format!("locked by {token}"),
    }
}

fn new_lease(lease: NewLease) -> String {
    match lease {
        NewLease::Ttl { ttl_ms } => format!("of {ttl_ms} ms"),
        NewLease::Existing { lease } => lease.to_string(),
    }
}

/// Formats bytes on one line, with control characters escaped.
fn bytes(bytes: &[u8]) -> String {
    let shown = &bytes[..bytes.len().min(KEY_SHOWN_MAX)];
    let escaped = shown.escape_ascii().to_string().replace(' ', "\\x20");
    if shown.len() < bytes.len() { format!("{escaped}...({} bytes)", bytes.len()) } else { escaped }
}

#[cfg(test)]
mod tests {
    use raft::{DiskId, NodeId, Term};
    use wire::{Announce, SessionId, TxnBuilder, Write, WriteId};

    use super::*;

    fn written(op: Op<'_>) -> String {
        let write_id = WriteId {
            session: SessionId(0xab),
            birth_index: Index(3),
            seq: 2,
            first_unanswered: 1,
        };
        let mut payload = Vec::new();
        Command::Write { write_id, op }.encode(&mut payload);
        let payload_len = u32::try_from(payload.len()).unwrap();
        entry(
            Index(7),
            &EntryHeader {
                term: Term(3),
                time_ms: 41,
                wall_ms: 0,
                payload_len,
                kind: EntryKind::Command,
            },
            &payload,
        )
    }

    #[test]
    fn each_kind_of_command_is_printed_on_one_line() {
        let tail = "session 000000000000000000000000000000ab seq 2 born i3";
        let mut transaction = TxnBuilder::default();
        transaction.check(b"a", Condition::UnchangedSince(Index(9)));
        transaction.write(b"b", Write::put(b"v"));
        transaction.write(b"a", Write::Delete);
        let transaction = transaction.build();
        let cases = [
            (Op::put(b"colour", b"blue"), "put key=colour value(4)"),
            (Op::append(b"a b\n\xff\x1b", b""), "append key=a\\x20b\\n\\xff\\x1b value(0)"),
            (Op::delete(b"k"), "delete key=k"),
            (Op::cas(b"k", Condition::Absent, b"v"), "cas key=k expect absent value(1)"),
            (Op::cas(b"k", Condition::Value(b"old"), b"v"), "cas key=k expect value(3) value(1)"),
            (Op::cas(b"k", Condition::Version(9), b"v"), "cas key=k expect version 9 value(1)"),
            (Op::incr(b"k", -2), "incr key=k amount -2"),
            (
                transaction.borrow().unwrap(),
                "transaction (check key=a unchanged since i9, put key=b value(1), delete key=a)",
            ),
        ];

        for (op, line) in cases {
            assert_eq!(written(op), format!("i7/t3 41ms {line} {tail}"));
        }
        let announce = Announce {
            node: NodeId(2),
            disk_id: DiskId(5 << 96),
            client_addr: "h:1".to_owned(),
            peer_addr: "h:2".to_owned(),
            level: 1,
            start: raft::Start { number: 3, incarnation: raft::Incarnation(4) },
            refused_start: None,
        };
        let line = command(&Command::Announce(announce));
        assert_eq!(
            line,
            "announce n2 disk 00000005... clients at h:1 peers at h:2 level 1 start 3"
        );
        let level = ClusterLevel { level: 2, version: "0.3.0".to_owned(), pinned: Some(2) };
        assert_eq!(command(&Command::SetLevel(level)), "level 2 of version 0.3.0, pinned at 2");
    }

    #[test]
    fn an_interrupted_recovery_is_not_reported_as_damage() {
        let mut printer = Printer::new(Vec::new());
        printer.record(&Record::NoIdentity(Some(IdentityError::Unfinished)));
        assert!(
            String::from_utf8_lossy(&printer.out)
                .contains("the next start of the node finishes it")
        );
        assert!(matches!(printer.finish(), Verdict::Good));
    }

    #[test]
    fn a_long_key_is_truncated_and_shown_with_its_length() {
        let line = written(Op::delete(&[b'k'; 1000]));
        assert!(line.contains("kkk...(1000 bytes) "), "{line}");
        assert!(line.len() < 300);
    }

    #[test]
    fn dump_prints_a_log_entry_that_cannot_be_decoded_as_unreadable() {
        let header = EntryHeader {
            term: Term(1),
            time_ms: 0,
            wall_ms: 0,
            payload_len: 2,
            kind: EntryKind::Command,
        };
        assert!(
            entry(Index(2), &header, &[9, 9]).starts_with("i2/t1 0ms command(2), unreadable: ")
        );
    }
}
