//! Damages synced data, and finds out when a node has repaired it. It stays within the fault model
//! (docs/operate/disks.md). One block of a log may be damaged on every node, but other damage
//! spares:
//!
//! - a majority of the disks;
//! - one of the two copies of `identity` and of `promised`;
//! - a cluster that is not formed yet, because its elections need every vote.

use std::ops::Range;

use data::fake::Rot;
use data::limits::BLOCK_LEN;
use data::{FakeDisk, Notice, Options, Promised, Record, Store};
use fastrand::Rng;
use node::limits::PACED_STEP_US_MAX;
use wire::limits::CUT_WAIT_US;

use crate::faults::effects::Effect;
use crate::faults::inject;
use crate::faults::kind::FaultKind;
use crate::machine::{Host, process};
use crate::report::trace::record;
use crate::world::World;
use crate::world::event::Death;

/// The interval between two checks whether a damaged disk has been repaired.
const CHECK_EVERY_US: u64 = 300_000;

#[derive(Default)]
pub(crate) struct Damage {
    /// Whether the damage hit one of the metadata files `identity` and `promised`, or one of their
    /// redundant copies.
    has_bad_copy: bool,
    check_at_us: u64,
}

/// Injects a `Fault::Damage`, unless the fault model forbids it now.
pub(crate) fn damage(world: &mut World, node: usize, rot: Rot, pick: u64, down_us: Option<u64>) {
    if !may_lose_data(world, node) {
        return;
    }
    if down_us.is_some() {
        process::kill(world, node, Death::Process, down_us);
    }
    let host = &mut world.hosts[node];
    let mut rng = Rng::with_seed(pick);
    let Some((path, offset)) = (0..8).find_map(|_| draw_location(host, &mut rng)) else {
        return;
    };
    host.disk.rot(&path, offset, rot, rng.u64(..));
    host.damage.get_or_insert_default().has_bad_copy |= !path.contains('/');
    world.report.effects[Effect::Damaged] += 1;
    record!(world, "n{}: {rot:?} at offset {offset} of {path}", node + 1);
}

/// Injects a `Fault::DamageTail` on a running node, unless the fault model forbids it now.
pub(crate) fn damage_tail(
    world: &mut World,
    node: usize,
    rot: Rot,
    blocks: usize,
    pick: u64,
    down_us: u64,
) {
    // The node must rebuild one block by itself, so the checks are not told of it.
    let may_lose = 1 < blocks || world.hosts[node].damage.is_some();
    if may_lose && !may_lose_data(world, node) {
        return;
    }
    process::kill(world, node, Death::Power, Some(down_us));
    let host = &mut world.hosts[node];
    let mut rng = Rng::with_seed(pick);
    let Some((path, batches)) = last_segment(host) else { return };
    // The very last one may be torn, and the one before it acknowledged.
    let Some(batch) = rng.choice(batches.into_iter().rev().take(2)) else { return };
    let first = if rng.bool() { batch.start } else { rng.usize(batch) };
    let len = host.disk.content(&path).map_or(0, |content| content.len());
    for offset in (first..len).step_by(BLOCK_LEN).take(blocks) {
        host.disk.rot(&path, offset, rot, rng.u64(..));
    }
    if may_lose {
        host.damage.get_or_insert_default();
    }
    world.report.effects[Effect::DamagedTail] += 1;
    record!(world, "n{}: {rot:?} in {blocks} blocks from offset {first} of {path}", node + 1);
}

/// Returns whether the fault model lets this node lose data now.
fn may_lose_data(world: &World, node: usize) -> bool {
    let is_whole = world.checker.members().voters.len() == world.hosts.len();
    is_whole && inject::may_lose_disk(world, node) && world.formed && !world.hosts[node].is_former
}

/// Returns the path of the last segment of a node's log, and the bytes of each batch in it.
fn last_segment(host: &Host) -> Option<(String, Vec<Range<usize>>)> {
    let disk = &mut stopped(&host.disk);
    let last = Promised::read(disk, &host.identity).ok()?.segment.name;
    let mut is_last = false;
    let mut batches = Vec::new();
    let position = |offset: u64| usize::try_from(offset).expect("a segment fits into memory");
    data::inspect(disk, &mut |record| match record {
        Record::Segment { name, .. } => is_last = name == last,
        Record::Batch { offset, header, .. } if is_last => {
            batches.push(position(offset)..position(offset + header.batch_len()));
        }
        _ => {}
    })
    .expect("a fake directory can be listed");
    Some((last.to_string(), batches))
}

/// Returns the time for which the healthy majority may rightly wait for the other voters, because
/// one of its nodes has cut off the end of its log.
pub(crate) fn cut_wait_us(world: &World) -> u64 {
    let may_wait = |node: &usize| {
        world.hosts[*node].process.as_ref().is_none_or(|running| running.raft().has_cut())
    };
    // It may wait twice, and its clock may run slow.
    if world.core.iter().any(may_wait) { 3 * CUT_WAIT_US } else { 0 }
}

/// Returns the extra time that the scrub may rightly need to find damage. A stall of the disk makes
/// it wait ten times as long, and the pause before its next pass grows with that.
pub(crate) fn scrub_wait_us(world: &World) -> u64 {
    let passes = 1 + world.plan.workload.bounds.scrub_pause_factor;
    let is_damaged = world.hosts.iter().any(|host| host.damage.is_some());
    if is_damaged { passes * 10 * PACED_STEP_US_MAX } else { 0 }
}

/// Returns whether a power cut garbles a sector that this node is writing.
pub(crate) fn may_garble(world: &World, node: usize) -> bool {
    let has_bad_copy = world.hosts[node].damage.as_ref().is_some_and(|damage| damage.has_bad_copy);
    world.plan.kinds.contains(&FaultKind::Damage) && !has_bad_copy
}

/// Marks a damaged disk as intact again once its node has repaired the files and fetched its lost
/// log entries again.
pub(crate) fn check_repaired(world: &mut World, node: usize) {
    let host = &mut world.hosts[node];
    let (Some(damage), Some(running)) = (&mut host.damage, &host.process) else { return };
    let store = running.store();
    // An unfinished snapshot may have the damage.
    if world.now_us < damage.check_at_us
        || store.damage().is_some()
        || store.snapshot_in_progress()
        || store.incoming_len().is_some()
    {
        return;
    }
    damage.check_at_us = world.now_us + CHECK_EVERY_US;
    let disk = stopped(&host.disk);
    disk.set_space(None);
    let opens_whole =
        Store::open(disk, &host.identity, Options::default()).is_ok_and(|(mut copy, _)| {
            let is_harmless = |notice: &Notice| matches!(notice, Notice::TailCut { .. });
            copy.end() == store.end() && copy.take_notices().iter().all(is_harmless)
        });
    // Peers send no log ends to an older program, so only the next term ends its cut.
    let has_cut = running.raft().has_cut() && (wire::LEVEL_0_5 <= host.program || !world.calm);
    if opens_whole && !running.status().setup.refilling && !has_cut {
        host.damage = None;
        record!(world, "the files of n{} are whole", node + 1);
    }
}

/// Draws a file and an offset to damage: mostly within written data, and often near the end of the
/// log. Returns `None` if the fault model spares the drawn location.
fn draw_location(host: &Host, rng: &mut Rng) -> Option<(String, usize)> {
    let disk = &mut stopped(&host.disk);
    let promised = Promised::read(disk, &host.identity).ok()?;
    let last = promised.segment.name.to_string();
    let prefix = [&last, "log/", "snapshot/", ""][rng.usize(..4)];
    let path = rng.choice(
        disk.files().into_iter().filter(|path| path.starts_with(prefix)).collect::<Vec<_>>(),
    )?;
    let content = disk.content(&path).filter(|content| !content.is_empty())?;
    let len = if rng.u32(..8) == 0 {
        content.len()
    } else {
        data::written_len(&content).clamp(1, content.len())
    };
    let from = if rng.bool() { len.saturating_sub(3 * BLOCK_LEN) } else { 0 };
    let offset = rng.usize(from..len);
    let block = offset - offset % BLOCK_LEN;
    let offset = if rng.bool() { offset.min(block + rng.usize(..200)) } else { offset };
    let has_intact_copies = |file: &&str| {
        let copy = format!("{file}.copy");
        disk.content(file) == disk.content(&copy)
            && [file, &*copy].iter().all(|path| disk.survives(path, 0, 8))
    };
    let is_allowed = path.contains('/') || ["identity", "promised"].iter().all(has_intact_copies);
    is_allowed.then_some((path, offset))
}

/// Returns a copy of the disk as after a kill, without the faults that are planned for it.
fn stopped(disk: &FakeDisk) -> FakeDisk {
    let copy = disk.fork();
    copy.kill();
    copy
}
