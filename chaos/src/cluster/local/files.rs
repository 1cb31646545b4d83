//! Damage to the files of a node. It is done while the node is down, and undone, where that is
//! possible, while the node is down.
//!
//! Damage that a node has accepted cannot be undone: restoring old bytes under a log that has grown
//! since would be a second, worse fault.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clerk::ClerkError;
use launcher::ProcessState;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use wire::MemberChange;

use super::Local;
use super::damage::{Damage, DamageKind};
use crate::cluster::health::POLL_INTERVAL;
use crate::exit::{Exit, Failure};
use crate::fault::ProcessFault;
use crate::fault::effect::Effect;
use crate::journal::Undo;

/// How long a restarted node may take to either serve or exit because of its damaged files.
const START_WAIT: Duration = Duration::from_secs(10);
/// How long the cluster may take to replace a member. It is longer than an election.
const REPLACE_WAIT: Duration = Duration::from_secs(10);
/// The free disk space with which a node starts under the fault `disk-full`, in bytes.
const FREE_DISK_BYTES: u64 = 24 << 20;
/// The name of the file that fills the disk.
const FILLER: &str = "somebody-else's";

impl Local {
    /// Damages the files of the stopped node `at` as `fault` says, and starts the node. Each change
    /// that must be undone is added to `damages`, even if this fails.
    pub(super) fn damage(
        &mut self,
        id: u64,
        at: usize,
        fault: ProcessFault,
        effect: &mut Effect,
        damages: &mut Vec<Damage>,
    ) -> Result<(), Failure> {
        let dir = self.nodes[at].data_dir.clone();
        let name = self.nodes[at].name.clone();
        let cannot = |what| failure_of(&name, what);
        match fault {
            ProcessFault::Truncate(_) | ProcessFault::Flip => {
                let (file, content) =
                    draw_file(&dir, &mut self.random).map_err(cannot("read its files"))?;
                let end = data::written_len(&content);
                let (start, old, bytes) = match fault {
                    // A truncated file also loses the unused bytes after its data.
                    ProcessFault::Truncate(count) => {
                        let start = end.saturating_sub(usize::try_from(count).unwrap_or(end));
                        (start, content[start..].to_vec(), (end - start) as u64)
                    }
                    // Zeros are mostly padding.
                    _ => {
                        let used = || (0..end).filter(|at| content[*at] != 0);
                        let start = used()
                            .nth(self.random.usize(..used().count()))
                            .expect("it was counted");
                        (start, vec![content[start]], 1)
                    }
                };
                let offset = start as u64;
                let undo = Undo::PutBack { file: file.clone(), offset, bytes: old.clone() };
                let step = self
                    .journal
                    .begin(undo.clone())
                    .map_err(cannot("write the undo journal for it"))?;
                damages.push(Damage { node: at, how: DamageKind::Journalled(step, undo) });
                if fault == ProcessFault::Flip {
                    let flipped = old[0] ^ 1 << self.random.u32(0..8);
                    write_at(&file, offset, &[flipped]).map_err(cannot("damage a file"))?;
                } else {
                    OpenOptions::new()
                        .write(true)
                        .open(&file)
                        .and_then(|file| file.set_len(offset))
                        .map_err(cannot("truncate a file"))?;
                }
                effect.bytes_lost += bytes;
                effect.down_ms += self.start_if_down(at)?;
                if self.accepts_its_disk(at)? {
                    // accepted damage must not be undone, even if writing the journal fails
                    damages.pop();
                    if self.is_refused(at)? {
                        damages.push(Damage { node: at, how: DamageKind::Excluded });
                    }
                    self.journal.end(step).map_err(cannot("write the undo journal for it"))?;
                }
            }
            ProcessFault::Wipe => {
                let aside = ensure_absent(dir.with_file_name(format!("{name}.wiped-{id}")))
                    .map_err(cannot("move its directory"))?;
                effect.bytes_lost += size_of(&dir).map_err(cannot("read its directory"))?;
                let undo = Undo::MoveBack { from: aside.clone(), to: dir.clone() };
                let step = self
                    .journal
                    .begin(undo.clone())
                    .map_err(cannot("write the undo journal for it"))?;
                damages.push(Damage { node: at, how: DamageKind::Journalled(step, undo) });
                std::fs::rename(&dir, &aside).map_err(cannot("move its directory"))?;
                self.init_node(at)?;
                effect.down_ms += self.start_if_down(at)?;
            }
            ProcessFault::DiskFull => {
                let aside = dir.with_file_name(format!("{name}.before-disk-full-{id}"));
                let aside = ensure_absent(aside).map_err(cannot("move its directory"))?;
                // Not in the journal: once the node has used the small disk, its old data lacks
                // votes and acknowledgements. If this process ends, so does the small disk, and an
                // empty directory is left, on which no node starts.
                let disk_bytes =
                    size_of(&dir).map_err(cannot("read its directory"))? + FREE_DISK_BYTES;
                std::fs::rename(&dir, &aside).map_err(cannot("move its directory"))?;
                damages.push(Damage { node: at, how: DamageKind::Aside(aside.clone()) });
                std::fs::create_dir(&dir).map_err(cannot("make a directory for a small disk"))?;
                let options = format!("size={disk_bytes},mode=0700");
                mount(Some("chaos"), &dir, Some("tmpfs"), MsFlags::empty(), Some(options.as_str()))
                    .map_err(|errno| {
                        Exit::Unsupported
                            .with_message(format!("cannot mount a small disk: {errno}"))
                    })?;
                copy(&aside, &dir).map_err(cannot("copy its directory"))?;
                damages.pop();
                damages.push(Damage { node: at, how: DamageKind::SmallDisk(aside) });
                effect.down_ms += self.start_if_down(at)?;
                self.accepts_its_disk(at)?;
                effect.bytes_filled += fill(&dir.join(FILLER)).map_err(cannot("fill its disk"))?;
            }
            ProcessFault::Kill
            | ProcessFault::Restart
            | ProcessFault::PowerCut
            | ProcessFault::Move
            | ProcessFault::Replace
            | ProcessFault::Remove
            | ProcessFault::Recover
            | ProcessFault::CrashLoop
            | ProcessFault::SlowDisk(_)
            | ProcessFault::ClockSkew(_)
            | ProcessFault::Pause => {}
        }
        self.disks[at].sync().map_err(cannot("sync its disk"))
    }

    /// Replaces the stopped node `at` by a new member with the same name and no data.
    ///
    /// # Errors
    ///
    /// `Exit::Inconclusive` if no node is running, and `Exit::Late` if the cluster does not change
    /// its members in time.
    pub(super) fn replace(&mut self, at: usize, effect: &mut Effect) -> Result<(), Failure> {
        // The new member asks all running nodes, because one that lags has not heard of it yet.
        let running = self.nodes.iter().filter(|node| node.state() == ProcessState::Running);
        let members = Vec::from_iter(running.map(|node| node.peer_addr.as_str())).join(",");
        if members.is_empty() {
            return Err(Exit::Inconclusive.with_message("no node is running"));
        }
        let name = self.nodes[at].name.clone();
        let dir = self.nodes[at].data_dir.clone();
        let cannot = |what| failure_of(&name, what);
        let late =
            |why| Exit::Late.with_message(format!("{name} cannot become a new member: {why}"));
        let new = || name.clone();
        let addr = self.nodes[at].peer_addr.clone();
        // Only the leader knows whether it is still a member, and declines the change that does not
        // fit. `force`: a node that was killed just now seems to be alive for some milliseconds.
        let changes = [
            MemberChange::Replace { old: new(), name: new(), peer_addr: addr.clone(), force: true },
            MemberChange::Add { name: new(), peer_addr: addr, learner: false },
        ];
        self.monitor.await_for(REPLACE_WAIT, || {
            let mut refusals = Vec::new();
            for change in changes.clone() {
                match self.monitor.driver_for(REPLACE_WAIT)?.change_members(change) {
                    Ok(_) => return Ok(Ok(())),
                    Err(ClerkError::Declined { message }) => refusals.push(message),
                    Err(error) => return Err(late(error.to_string())),
                }
            }
            // A voter that waits for a slow sync does not answer the leader in time.
            Ok(Err(late(refusals.join("; "))))
        })?;
        effect.bytes_lost += size_of(&dir).map_err(cannot("read its directory"))?;
        std::fs::remove_dir_all(&dir).map_err(cannot("delete its directory"))?;
        self.nodes[at].join(&self.processes, &self.network.hosts()[at], &members)
    }

    /// Kills a damaged node and undoes `damage`, by restoring its files or by making it a new
    /// member. The node is not restarted.
    pub(super) fn put_back(&mut self, damage: &Damage) -> Result<(), Failure> {
        let name = self.nodes[damage.node].name.clone();
        let cannot = |what| failure_of(&name, what);
        self.nodes[damage.node].kill()?;
        let dir = self.nodes[damage.node].data_dir.clone();
        match &damage.how {
            DamageKind::Journalled(step, undo) => {
                undo.files().map_err(cannot("restore its files"))?;
                self.journal.end(*step).map_err(cannot("write the undo journal for it"))?;
            }
            DamageKind::Excluded => self.replace(damage.node, &mut Effect::default())?,
            DamageKind::Aside(aside) => {
                if is_mounted(&dir).map_err(cannot("inspect its disk"))? {
                    umount2(&dir, MntFlags::MNT_DETACH)
                        .map_err(|errno| cannot("unmount its disk")(errno.into()))?;
                }
                let undo = Undo::MoveBack { from: aside.clone(), to: dir };
                undo.files().map_err(cannot("restore its files"))?;
            }
            // An earlier attempt may have stopped after any of these steps.
            DamageKind::SmallDisk(aside) => {
                let after = dir.with_file_name(format!("{name}.after"));
                if is_mounted(&dir).map_err(cannot("inspect its disk"))? {
                    ignore_not_found(std::fs::remove_file(dir.join(FILLER)))
                        .map_err(cannot("free its disk"))?;
                    copy(&dir, &after).map_err(cannot("copy its directory"))?;
                    umount2(&dir, MntFlags::MNT_DETACH)
                        .map_err(|errno| cannot("unmount its disk")(errno.into()))?;
                }
                ignore_not_found(std::fs::rename(&after, &dir))
                    .map_err(cannot("move its directory"))?;
                ignore_not_found(std::fs::remove_dir_all(aside))
                    .map_err(cannot("remove its old directory"))?;
            }
        }
        self.disks[damage.node].sync().map_err(cannot("sync its disk"))
    }

    /// Waits until a restarted node either replies or exits, and returns whether it replied.
    fn accepts_its_disk(&mut self, at: usize) -> Result<bool, Failure> {
        let deadline = Instant::now() + self.monitor.slowdown.extend(START_WAIT);
        loop {
            self.nodes[at].poll_exit();
            if self.nodes[at].failed().is_some() {
                return Ok(false);
            }
            if self.monitor.driver()?.status(&self.nodes[at].client_addr).is_ok() {
                return Ok(true);
            }
            if Instant::now() > deadline {
                return Err(Exit::Late.with_message(format!(
                    "a node neither answers nor exits: {}",
                    self.nodes[at].describe_state()
                )));
            }
            // sleeps because a refused connection comes back at once
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns whether the peers of a running node refuse it. Waits until they do, or until the
    /// node has a leader and has repaired its files. Without a majority neither happens, and the
    /// node counts as accepted.
    fn is_refused(&mut self, at: usize) -> Result<bool, Failure> {
        let deadline = Instant::now() + self.monitor.slowdown.extend(START_WAIT);
        while Instant::now() < deadline {
            let status = self.monitor.driver()?.status(&self.nodes[at].client_addr);
            if let Ok(status) = status {
                if !status.refused.is_empty() {
                    return Ok(true);
                }
                let is_repaired = !status.setup.refilling && status.setup.damage.is_empty();
                if status.leader.is_some() && is_repaired {
                    return Ok(false);
                }
            }
            // sleeps because nothing tells when a node is greeted
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(false)
    }
}

fn failure_of(node: &str, what: &str) -> impl Fn(io::Error) -> Failure {
    move |error| Exit::Io.with_message(format!("{node}: cannot {what}: {error}"))
}

/// Returns whether a file system is mounted at `dir`, or `false` if `dir` does not exist.
fn is_mounted(dir: &Path) -> io::Result<bool> {
    let device = |dir: &Path| std::fs::metadata(dir).map(|metadata| metadata.dev());
    match device(dir) {
        Ok(there) => Ok(there != device(dir.parent().unwrap_or(dir))?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns `path`, or an error if it exists. An existing file could later be mistaken for the one
/// that a fault moves there.
fn ensure_absent(path: PathBuf) -> io::Result<PathBuf> {
    if path.symlink_metadata().is_ok() {
        return Err(io::Error::new(
            io::ErrorKind::AlreadyExists,
            format!("{} already exists", path.display()),
        ));
    }
    Ok(path)
}

/// Ignores the error for a file that has been removed already.
fn ignore_not_found(outcome: io::Result<()>) -> io::Result<()> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

/// Picks a random file with data in a node's directory, and returns its path and content. It is a
/// segment, a snapshot, or one of the small files.
fn draw_file(dir: &Path, random: &mut fastrand::Rng) -> io::Result<(PathBuf, Vec<u8>)> {
    let mut folders = ["log", "log", "snapshot", ""].map(|folder| dir.join(folder));
    random.shuffle(&mut folders);
    for folder in folders.iter().filter(|folder| folder.is_dir()) {
        let mut files: Vec<PathBuf> =
            std::fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
        files.sort();
        random.shuffle(&mut files);
        for file in files.into_iter().filter(|file| file.is_file()) {
            let content = std::fs::read(&file)?;
            if data::written_len(&content) > 0 {
                return Ok((file, content));
            }
        }
    }
    Err(io::Error::new(io::ErrorKind::NotFound, "no file has any data"))
}

fn write_at(file: &Path, offset: u64, bytes: &[u8]) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(file)?;
    file.write_all_at(bytes, offset)?;
    file.sync_all()
}

fn size_of(dir: &Path) -> io::Result<u64> {
    let mut size = 0;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        size += if metadata.is_dir() { size_of(&entry.path())? } else { metadata.len() };
    }
    Ok(size)
}

/// Copies a directory recursively, and syncs the copy.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &target)?;
        } else {
            std::fs::copy(entry.path(), &target)?;
            File::open(&target)?.sync_all()?;
        }
    }
    File::open(to)?.sync_all()
}

/// Writes until the disk is full; returns the bytes written.
fn fill(path: &Path) -> io::Result<u64> {
    let mut file = File::create(path)?;
    let mut filled = 0;
    // Large pieces first, then small ones for the rest.
    for piece in [1 << 20, 4096] {
        let filler = vec![7; piece];
        loop {
            match file.write(&filler) {
                Ok(len) if len > 0 => filled += len as u64,
                Ok(_) => break,
                Err(error) if error.kind() == io::ErrorKind::StorageFull => break,
                Err(error) => return Err(error),
            }
        }
    }
    Ok(filled)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_corruption_fault_picks_any_file_except_those_that_are_all_zeros() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        std::fs::create_dir(&log).unwrap();
        let mut random = fastrand::Rng::with_seed(1);
        assert!(draw_file(dir.path(), &mut random).is_err());
        std::fs::write(dir.path().join("identity"), [1; 100]).unwrap();
        std::fs::write(log.join("0002.seg"), [[2; 50], [0; 50]].concat()).unwrap();
        std::fs::write(log.join("0003.seg"), [0; 100]).unwrap();
        let drawn: std::collections::BTreeSet<_> =
            (0..50).map(|_| draw_file(dir.path(), &mut random).unwrap().0).collect();
        assert_eq!(drawn, [dir.path().join("identity"), log.join("0002.seg")].into());
        assert_eq!(size_of(dir.path()).unwrap(), 300);
        let other = tempfile::tempdir().unwrap();
        copy(dir.path(), other.path()).unwrap();
        assert_eq!(
            std::fs::read(other.path().join("log/0002.seg")).unwrap(),
            std::fs::read(log.join("0002.seg")).unwrap()
        );
    }
}
