//! `kvnode recover`: after a majority of the members is lost for good, one surviving directory
//! becomes the first member of a new cluster. Its node must be stopped.

mod old_members; // whether the old cluster still runs

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cli::{Progress, Service};
use data::{Identity, InitError, InitialMember, LockGuard, RealDisk, Recovered};
use node::Survivor;
use node::limits::{Bounds, LOCK_WAIT_MS};
use raft::{ClusterId, DiskId, EntryId, Index, NodeId};
use wire::address::Address;
use wire::{LEVEL_MAX, LeaseId};

use crate::commands::first_position;
use crate::commands::init::{description, lock, open_disk, random_id};
use crate::commands::run::{existing_identity, load_failure, open_failure};
use crate::config::flags::RecoverArgs;
use crate::exit::{Exit, Failure, OrExit, say};
use crate::logs::apply_trace::ApplyTrace;
use crate::owner::ActingAs;

pub(crate) fn recover(args: &RecoverArgs) -> Result<(), Failure> {
    match (&args.new_cluster, args.data_dir.as_slice()) {
        (None, dirs) => compare(dirs),
        (Some((name, address)), [dir]) => make_cluster(dir, name, address, args),
        (Some(_), _) => {
            let message = "--new-cluster takes one --data-dir. Without it, the command compares \
                           several and names the best";
            Err(Exit::Usage.with_message(message))
        }
    }
}

// Comparing.

/// An intact data directory of a surviving member, with the log that was found in it.
struct IntactCopy<'a> {
    dir: &'a Path,
    identity: Identity,
    recovered: Recovered,
}

impl IntactCopy<'_> {
    fn last(&self) -> EntryId {
        self.recovered.entries.last().map_or(self.recovered.base, |meta| meta.id())
    }
}

impl fmt::Display for IntactCopy<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "last entry {}, committed at least up to {}, ",
            self.last(),
            self.recovered.commit_index
        )?;
        match self.recovered.snapshot {
            Some(snapshot) => {
                write!(f, "snapshot of {} bytes up to {}", snapshot.len, snapshot.meta.last)
            }
            None => write!(f, "no snapshot"),
        }
    }
}

/// Prints how far the log of each directory reaches, and the command that recovers from the best
/// one.
fn compare(dirs: &[PathBuf]) -> Result<(), Failure> {
    let mut copies = Vec::new();
    let mut damaged = Vec::new();
    for dir in dirs {
        let _owner = ActingAs::owner_of(dir);
        let (identity, _lock) = lock_stopped(dir)?;
        say(format_args!("{}: {}", dir.display(), description(&identity)));
        let mut disk = RealDisk::open_read_only(dir)
            .or_exit(Exit::Io, || format!("cannot open {}", dir.display()))?;
        match data::verify(&mut disk, &identity) {
            Ok(recovered) => {
                let copy = IntactCopy { dir, identity, recovered };
                say(format_args!("  {copy}"));
                copies.push(copy);
            }
            Err(error) => {
                let failure = open_failure(dir, &error);
                say(format_args!("  cannot be used: {failure}"));
                damaged.push(failure);
            }
        }
    }
    if let Some(other) =
        copies.iter().find(|copy| copy.identity.cluster_id != copies[0].identity.cluster_id)
    {
        let message = format!(
            "{} and {} belong to different clusters",
            copies[0].dir.display(),
            other.dir.display()
        );
        return Err(Exit::Config.with_message(message));
    }
    // As in an election: the later term counts first (Raft 5.4.1). Of equal copies the first is
    // taken.
    let best = copies.iter().rev().max_by_key(|copy| (copy.last().term, copy.last().index));
    let Some(best) = best else {
        say("\nNo copy is intact. Try the directories of other members, or make a new cluster \
             from a backup with `kvnode restore`.");
        return Err(damaged.swap_remove(0));
    };
    say(advice(best));
    Ok(())
}

fn advice(best: &IntactCopy<'_>) -> String {
    let Identity { name, node, members, .. } = &best.identity;
    let peer_addr =
        members.iter().find(|member| member.id == *node).map_or("HOST:PORT", |own| &own.peer_addr);
    let dir = best.dir.display();
    let last = best.last();
    let committed = best.recovered.commit_index;
    let uncommitted = match committed < last.index {
        true => format!(
            "Entries after {committed} may never have been committed. They will take effect.\n"
        ),
        false => String::new(),
    };
    format!(
        "\nThe best copy is {dir}: its log ends with {last}.\nIf writes after {last} were \
         acknowledged, they will be lost: only lost or damaged copies have \
         them.\n{uncommitted}\nIf a majority of the members is intact and can be started, start \
         them instead: then nothing is lost.\nIf not, make this copy the first member of a new \
         cluster, at its present address for nodes:\n\n  kvnode recover --data-dir {dir} \
         --new-cluster {name}={peer_addr}\n"
    )
}

// Making a new cluster.

fn make_cluster(
    dir: &Path,
    name: &str,
    address: &Address,
    args: &RecoverArgs,
) -> Result<(), Failure> {
    let _owner = ActingAs::owner_of(dir);
    let (old, _lock) = lock_stopped(dir)?;
    // The last entries may take effect only now, so they are traced unless the command refuses.
    let mut untraced = Vec::new();
    let applied =
        |_: &_, _: &_, applied: &_| untraced.extend(args.apply_trace.is_some().then_some(*applied));
    let survivor = Survivor::read(open_disk(dir)?, &old, Bounds::default(), LEVEL_MAX, applied)
        .map_err(|error| load_failure(dir, &error))?;
    if !survivor.has_data() {
        let message = format!(
            "{} holds no data yet. Use the directory of another member, or start over with \
             `kvnode init`",
            dir.display()
        );
        return Err(Exit::Config.with_message(message));
    }
    if !args.rehearsal {
        old_members::require_lost_majority(&survivor)?;
    }
    if let Some(mut trace) = args.apply_trace.as_deref().map(ApplyTrace::open).transpose()? {
        untraced
            .iter()
            .try_for_each(|applied| trace.add(applied))
            .and_then(|()| trace.flush())
            .or_exit(Exit::Io, || "cannot write to --apply-trace".to_owned())?;
    }
    let new = only_member(old.cluster_id, old.node, name, address)?;
    let last = survivor.state.last_applied();
    let changed = Duration::from_millis(survivor.last_change_ms());
    let position = first_position::choose(args.position, last.index, changed)?;
    found(survivor, position, dir, &new)?;
    let advice = match args.rehearsal {
        true => format!(
            "The old cluster is not affected. Run this one at other addresses, and keep the \
             clients of the old one away from it: kvnode run --data-dir {} --listen-client \
             HOST:PORT",
            dir.display()
        ),
        false => format!(
            "{}\nThe old members cannot join: delete their directories before they are used again.",
            next_steps(dir, position)
        ),
    };
    say(format_args!(
        "{} is now {}, its only member, with everything up to {last}.\n{advice}",
        dir.display(),
        description(&new),
    ));
    Ok(())
}

/// Returns the identity of the only member of a new cluster, made from the data of `old`.
pub(crate) fn only_member(
    old: ClusterId,
    node: NodeId,
    name: &str,
    address: &Address,
) -> Result<Identity, Failure> {
    Ok(Identity {
        cluster_id: old.descendant(random_id()?),
        node,
        name: name.to_owned(),
        disk_id: DiskId(random_id()?),
        members: vec![InitialMember {
            id: node,
            name: name.to_owned(),
            peer_addr: address.to_string(),
        }],
        origin: None,
    })
}

/// Writes the recovered state to `dir`, as the data directory of the only member of a new cluster
/// whose log begins at `position`. The caller must hold the lock of the directory.
pub(crate) fn found(
    mut survivor: Survivor,
    position: Index,
    dir: &Path,
    new: &Identity,
) -> Result<(), Failure> {
    survivor.state.keep_keyed_writes();
    survivor.begin_at(position, LOCK_WAIT_MS);
    let mut progress = Progress::begin();
    let written = survivor.found_cluster(&mut open_disk(dir)?, new, |done, total| {
        progress.show_bytes("writing", done, Some(total))
    });
    progress.clear();
    written.map_err(|error| match error {
        InitError::LogWithoutIdentity { .. } => {
            Exit::Config.with_message(format!("{}/{error}", dir.display()))
        }
        error => Exit::Io.with_error(
            anyhow::Error::new(error).context(format!("cannot write to {}", dir.display())),
        ),
    })?;
    Ok(())
}

pub(crate) fn next_steps(dir: &Path, Index(position): Index) -> String {
    let start = match Service::of(dir) {
        Some(service) => service.systemctl("start"),
        None => format!("kvnode run --data-dir {}", dir.display()),
    };
    let wait_s = LOCK_WAIT_MS / 1000;
    let lease = LeaseId::granted_at(Index(position));
    format!(
        "Positions, fencing tokens and versions continue at {position}. Restart the clients of \
         the old cluster.\nTheir locks stay held for a full TTL after the start, and lease {lease} \
         holds all other locks for {wait_s} s.\nRun it, with its usual settings: {start}\nAdd \
         other members:               kvcli member add NAME=HOST:PORT"
    )
}

/// Locks the directory of a stopped node, and returns its identity with the lock.
fn lock_stopped(dir: &Path) -> Result<(Identity, LockGuard), Failure> {
    let identity = existing_identity(dir)?;
    let lock = lock(dir)?;
    match data::read_identity(&mut open_disk(dir)?) {
        Ok(Some(locked)) if locked == identity => Ok((identity, lock)),
        _ => {
            Err(Exit::InUse
                .with_message(format!("another process has just changed {}", dir.display())))
        }
    }
}
