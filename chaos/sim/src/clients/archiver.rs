//! Simulated archivers: clerks that fetch bases and follow the log, as `kvarchive run` does. When
//! an archiver meets a gap in the log or its cluster ends, each of its bases is replayed to a
//! random position and checked.

use clerk::ClerkError;
use clerk::internal::{Answer, Request, RequestNumber};
use fastrand::Rng;
use raft::Index;
use wire::{ArchiveId, ArchiveOp, BackupPart, LogPage, Op, Query, Reply};

use crate::checks::archive::{self, Base};
use crate::clients::clerks;
use crate::plan::stream;
use crate::report::failure::must;
use crate::world::World;
use crate::world::event::{Death, Due, Event};

pub(crate) struct Archiver {
    rng: Rng,
    /// The number of the archiver's clerk, or `None` if the next request must create a new clerk.
    clerk: Option<u64>,
    pending: Option<Pending>,
    /// The log entries that were read since the last gap, or `None` if a base must be fetched
    /// first.
    log: Option<Log>,
    /// The parts of a base that have arrived so far, while the next part is being requested.
    unfinished: Option<Base>,
}

#[derive(Clone, Copy)]
struct Pending {
    number: RequestNumber,
    purpose: Purpose,
}

/// What an archiver does with the answer to its request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    TakeBase,
    Follow,
    /// The answer is checked, but not added to the archiver's log. Such requests make nodes read
    /// old entries from their disks.
    Probe,
    /// The request tells the cluster what to keep for the archive.
    Report,
}

/// Consecutive entries of the log, and the bases to which they can be applied.
struct Log {
    /// The position before the first entry.
    after: Index,
    entries: Vec<Vec<u8>>,
    bases: Vec<Base>,
}

impl Log {
    fn last(&self) -> Index {
        Index(self.after.0 + self.entries.len() as u64)
    }
}

/// Creates as many archivers as the workload asks for, and schedules their first requests.
pub(crate) fn start(world: &mut World) {
    for place in 0..world.plan.workload.archiver_count {
        world.clerks.archivers.push(Archiver {
            rng: stream(world.plan.seed, &format!("archiver {place}")),
            clerk: None,
            pending: None,
            log: None,
            unfinished: None,
        });
        ask_later(world, place, 0);
    }
}

fn ask_later(world: &mut World, place: usize, delay_us: u64) {
    world.after(delay_us, Event::Clerks(Due::Archive { place }));
}

/// Chooses and sends the next request of the archiver with the index `place`.
pub(crate) fn ask(world: &mut World, place: usize) {
    let last = world.clerks.ledger.last_index();
    let Archiver { rng, log, .. } = &mut world.clerks.archivers[place];
    let id = ArchiveId(u32::from(place > 0));
    let read = |purpose, query| (purpose, Request::Read(query));
    let write = |op| (Purpose::Report, Request::from(Op::Archive(op)));
    let (purpose, request) = match (log, rng.u32(..15)) {
        (None, _) | (_, 0 | 1) => read(Purpose::TakeBase, Query::Base),
        (_, 2) => read(Purpose::Probe, Query::Log { after: None }),
        (_, 3 | 4) => read(Purpose::Probe, Query::Log { after: Some(Index(rng.u64(..=last.0))) }),
        (_, 5) if rng.u32(..4) == 0 => write(ArchiveOp::Forget { id }),
        (Some(log), 5..=7) => write(ArchiveOp::Report {
            id,
            position: log.last(),
            age_ms: Some(0),
            lacks_base: false,
            target: b"sim",
        }),
        (Some(log), _) => read(Purpose::Follow, Query::Log { after: Some(log.last()) }),
    };
    // A new clerk knows the present addresses. Some know only one node, which may be far behind.
    let node = rng.bool().then(|| rng.usize(..world.hosts.len()));
    if rng.u32(..8) == 0 {
        remove_clerk(world, place);
    }
    if world.clerks.archivers[place].clerk.is_none() {
        world.clerks.archivers[place].clerk = Some(clerks::add_clerk(world, node));
    }
    submit(world, place, purpose, request);
}

fn submit(world: &mut World, place: usize, purpose: Purpose, request: Request) {
    let archiver = &mut world.clerks.archivers[place];
    let clerk = archiver.clerk.expect("it has a clerk");
    let timeout = clerks::exact(archiver.rng.u64(200_000..1_500_000));
    let core = &mut world.clerks.running.get_mut(&clerk).expect("a living clerk").core;
    let number = core.submit(world.now_us, request, timeout);
    archiver.pending = Some(Pending { number, purpose });
    clerks::pump(world, clerk);
}

fn remove_clerk(world: &mut World, place: usize) {
    if let Some(clerk) = world.clerks.archivers[place].clerk.take() {
        clerks::remove_clerk(world, clerk, Death::Process);
    }
}

/// Returns the index of the archiver that waits for request `number` of `clerk`, if there is one.
pub(crate) fn waiting_for(world: &World, clerk: u64, number: RequestNumber) -> Option<usize> {
    world.clerks.archivers.iter().position(|archiver| {
        archiver.clerk == Some(clerk)
            && archiver.pending.is_some_and(|pending| pending.number == number)
    })
}

/// Handles the outcome of an archiver's request, and schedules the next request.
pub(crate) fn finished(world: &mut World, place: usize, outcome: Result<Answer, ClerkError>) {
    let archiver = &mut world.clerks.archivers[place];
    let Pending { purpose, .. } = archiver.pending.take().expect("it has asked");
    let unfinished = archiver.unfinished.take();
    // After a long stall the entries are only on disk, or no longer anywhere.
    let longest_us = if archiver.rng.u32(..16) == 0 { 3_000_000 } else { 400_000 };
    let mut delay_us = archiver.rng.u64(..longest_us);
    match outcome {
        _ if purpose == Purpose::Report => {}
        Ok(Answer { reply: Reply::Backup(part), next }) => {
            let base = add_part(unfinished, part);
            if let Some(request) = next {
                archiver.unfinished = Some(base);
                world.report.archive.later_parts += 1;
                return submit(world, place, purpose, request);
            }
            let after = base.position;
            let log = archiver.log.get_or_insert(Log { after, entries: vec![], bases: vec![] });
            log.bases.push(base);
        }
        Ok(Answer { reply: Reply::Log(LogPage { position, entries, .. }), .. }) => {
            if let Some(log) = archiver.log.as_mut().filter(|_| purpose == Purpose::Follow) {
                log.entries.extend(archive::split(&entries).map(<[u8]>::to_vec));
                if log.last() < position {
                    delay_us = 5_000;
                }
            }
        }
        Err(ClerkError::PositionGone { .. }) if purpose == Purpose::Follow => {
            world.report.archive.gaps += 1;
            replay_bases(world, place);
        }
        Err(
            ClerkError::PositionGone { .. }
            | ClerkError::NotDone { .. }
            | ClerkError::ScanLost { .. },
        ) => {}
        other => must!(false, "an archiver must be able to follow the log", "it got {other:?}"),
    }
    ask_later(world, place, delay_us);
}

/// Appends the records of `part` to the `unfinished` base, or starts a new base if that is `None`.
fn add_part(unfinished: Option<Base>, part: BackupPart) -> Base {
    let BackupPart { position, time_ms, records, .. } = part;
    let mut base = unfinished.unwrap_or(Base { position, time_ms, records: Vec::new() });
    must!(
        base.position == position,
        "all parts of a base must show the same state",
        "a base at {} has a part at {position}",
        base.position
    );
    base.records.extend(records);
    base
}

/// Replays each base of an archiver to a random position, and drops all that it has read.
fn replay_bases(world: &mut World, place: usize) {
    let Archiver { rng, log, .. } = &mut world.clerks.archivers[place];
    let Some(Log { after, entries, bases }) = log.take() else { return };
    for base in bases {
        let skipped = usize::try_from(base.position.0 - after.0).expect("a short log");
        let later = entries.get(skipped..).unwrap_or_default();
        let count = if rng.bool() { later.len() } else { rng.usize(..=later.len()) };
        let mut judge = archive::Judge {
            ledger: &world.clerks.ledger,
            bounds: world.plan.workload.bounds,
            counts: &mut world.report.archive,
            rng,
        };
        judge.replay(&base, &later[..count]);
    }
}

/// Replays and checks the bases of all archivers, and resets the archivers so that they start with
/// a new base. Call this when their cluster ends.
pub(crate) fn end_archives(world: &mut World) {
    for place in 0..world.clerks.archivers.len() {
        replay_bases(world, place);
        remove_clerk(world, place);
        let archiver = &mut world.clerks.archivers[place];
        archiver.unfinished = None;
        if archiver.pending.take().is_some() {
            ask_later(world, place, 0);
        }
    }
}
