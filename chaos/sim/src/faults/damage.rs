//! Damages synced data, and finds out when a node has repaired it. It stays within the fault model
//! (docs/operate/disks.md), so it spares:
//!
//! - a majority of the disks;
//! - one of the two copies of `identity` and of `promised`;
//! - the last batches beyond what `promised` records, because their loss looks like a torn write;
//! - a cluster that is not formed yet, because its elections need every vote.

use data::fake::Rot;
use data::limits::BLOCK_LEN;
use data::{FakeDisk, Options, Promised, Record, Store};
use fastrand::Rng;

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
    let is_whole = world.checker.members().voters.len() == world.hosts.len();
    if !is_whole
        || !inject::may_lose_disk(world, node)
        || !world.formed
        || world.hosts[node].is_former
    {
        return;
    }
    if down_us.is_some() {
        process::kill(world, node, Death::Process, down_us);
    }
    let host = &mut world.hosts[node];
    let mut rng = Rng::with_seed(pick);
    let Some((path, offset)) = (0..8).find_map(|_| draw_location(host, rot, &mut rng)) else {
        return;
    };
    host.disk.rot(&path, offset, rot, rng.u64(..));
    host.damage.get_or_insert_default().has_bad_copy |= !path.contains('/');
    world.report.effects[Effect::Damaged] += 1;
    record!(world, "n{}: {rot:?} at offset {offset} of {path}", node + 1);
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
    let opens_whole = Store::open(disk, &host.identity, Options::default())
        .is_ok_and(|(store, _)| store.damage().is_none());
    if opens_whole && !running.status().setup.refilling {
        host.damage = None;
        record!(world, "the files of n{} are whole", node + 1);
    }
}

/// Draws a file and an offset to damage: mostly within written data, and often near the end of the
/// log. Returns `None` if the fault model spares the drawn location.
fn draw_location(host: &Host, rot: Rot, rng: &mut Rng) -> Option<(String, usize)> {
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
    let is_allowed = if !path.contains('/') {
        ["identity", "promised"].iter().all(|file| {
            let copy = format!("{file}.copy");
            disk.content(file) == disk.content(&copy)
                && [file, &*copy].iter().all(|path| disk.survives(path, 0, 8))
        })
    } else {
        path != last
            || matches!(rot, Rot::Truncated | Rot::Deleted)
            || (block as u64) < unproven_from(disk, &promised)
    };
    is_allowed.then_some((path, offset))
}

/// Returns the offset in the last segment from which recovery could mistake damage for a torn
/// write, because nothing proves that those batches were synced. The very last batch may yet be
/// torn, so it is no proof.
fn unproven_from(disk: &mut FakeDisk, promised: &Promised) -> u64 {
    let mut is_last = false;
    let mut is_readable = false;
    let mut later = Vec::new();
    inspect(disk, |record| match record {
        Record::Segment { name, header, .. } => {
            is_last = name == promised.segment.name;
            is_readable |= is_last && header.is_some();
        }
        Record::Batch { offset, header, intact: true } if is_last && promised.offset <= offset => {
            later.push((offset, header))
        }
        _ => {}
    });
    let is_seal = |(_, header): &(u64, data::BatchHeader)| {
        header.entry_count == 0
            && header.first_index == promised.last.index.next()
            && header.hard_state == promised.hard_state
    };
    match later.len() {
        _ if !is_readable => promised.offset,
        _ if later.iter().all(is_seal) => u64::MAX,
        count => {
            let (offset, _) = later[count.saturating_sub(2)];
            offset
        }
    }
}

/// Returns a copy of the disk as after a kill, without the faults that are planned for it.
fn stopped(disk: &FakeDisk) -> FakeDisk {
    let copy = disk.fork();
    copy.kill();
    copy
}

fn inspect(disk: &mut FakeDisk, mut see: impl FnMut(Record<'_>)) {
    data::inspect(disk, &mut see).expect("a fake directory can be listed");
}
