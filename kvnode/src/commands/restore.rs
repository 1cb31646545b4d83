//! `kvnode restore`: makes an empty directory the first member of a new cluster, with the keys,
//! users and leases of a backup. Offline.

use std::fs::File;
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::time::Duration;

use backup::Summary;
use cli::Progress;
use data::{Disk as _, LockGuard};
use node::Survivor;
use raft::NodeId;

use crate::commands::init::{RESTORING, create_disk, description, lock, open_disk};
use crate::commands::recover::{found, next_steps, only_member};
use crate::commands::{first_admin, first_position};
use crate::config::flags::RestoreArgs;
use crate::exit::{Exit, Failure, OrExit, say, warn};
use crate::owner::ActingAs;

pub(crate) fn restore(args: &RestoreArgs) -> Result<(), Failure> {
    let dir = &args.data_dir;
    let (name, address) = &args.new_cluster;
    // The whole backup is read and verified before the directory is touched.
    let (mut survivor, summary) = read(&args.backup)?;
    let position = first_position::choose(
        args.position,
        summary.position,
        Duration::from_millis(summary.time_ms),
    )?;
    let _owner = ActingAs::owner_of_new(dir);
    let mut disk = create_disk(dir)?;
    let _lock = lock_unused(dir)?;
    let admin =
        args.admin_token_file.as_deref().map(|file| first_admin::keep(dir, file)).transpose()?;
    if let Some(token) = admin {
        survivor.state.users.set_admin(token);
    }
    let new = only_member(summary.cluster_id, NodeId(1), name, address)?;
    let cannot_write = || format!("cannot write to {}", dir.display());
    File::create(dir.join(RESTORING))
        .and_then(|_| disk.sync_dir(""))
        .or_exit(Exit::Io, cannot_write)?;
    let founded = found(survivor, position, dir, &new);
    // A directory that was refused is unchanged.
    if founded.as_ref().err().is_none_or(|failure| failure.exit == Exit::Config) {
        disk.remove(RESTORING).and_then(|()| disk.sync_dir("")).or_exit(Exit::Io, cannot_write)?;
    }
    founded?;
    let Summary { keys, users, leases, cluster_id, .. } = summary;
    say(format_args!(
        "{} is now {}, its only member, with {keys} keys, {users} users and {leases} leases as of \
         position {} of cluster {cluster_id}.\n{}",
        dir.display(),
        description(&new),
        summary.position.0,
        next_steps(dir, position),
    ));
    if users == 0 && admin.is_none() {
        warn(format_args!(
            "this backup has no users, so every client may read and write everything. To prevent \
             that, delete the directory, and restore with --admin-token-file FILE."
        ));
    }
    Ok(())
}

fn read(path: &Path) -> Result<(Survivor, Summary), Failure> {
    let (name, file) = match path == "-" {
        true => {
            ("standard input".to_owned(), io::stdin().as_fd().try_clone_to_owned().map(File::from))
        }
        false => (path.display().to_string(), File::open(path)),
    };
    let file = file.or_exit(Exit::Io, || format!("cannot read {name}"))?;
    if file.is_terminal() {
        return Err(Exit::Usage.with_message(format!(
            "{name} is a terminal: name a file with --backup, or pipe one into this command"
        )));
    }
    let mut progress = Progress::begin();
    let total = file.metadata().ok().map(|file| file.len());
    let restored = Survivor::restored(file, |done| progress.show_bytes("reading", done, total));
    progress.clear();
    restored.map_err(|error| {
        let exit = match &error {
            backup::Error::Io(_) => Exit::Io,
            backup::Error::Version(_) | backup::Error::Level { .. } => Exit::Config,
            _ => Exit::Corrupt,
        };
        exit.with_message(format!("{name} cannot be restored: {error}"))
    })
}

/// Locks the directory. Fails if it has the data of a node, unless an interrupted restore has left
/// that.
fn lock_unused(dir: &Path) -> Result<LockGuard, Failure> {
    let lock = lock(dir)?;
    let mut disk = open_disk(dir)?;
    data::finish_replacement(&mut disk).or_exit(Exit::Io, || {
        format!("cannot finish an interrupted restore in {}", dir.display())
    })?;
    match data::read_identity(&mut disk) {
        Ok(Some(present)) if !dir.join(RESTORING).exists() => {
            Err(Exit::Config.with_message(format!(
                "{} holds the data of {}: choose another --data-dir, or delete it if it is not \
                 needed",
                dir.display(),
                description(&present)
            )))
        }
        Ok(_) => Ok(lock),
        Err(error) => Err(Exit::Corrupt.with_message(format!("{}/{error}", dir.display()))),
    }
}
