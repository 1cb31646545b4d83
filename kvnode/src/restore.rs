//! `kvnode restore`: makes an empty directory the first member of a new cluster, with the keys of a backup. Offline.

use std::fs::File;
use std::path::Path;

use data::{InitError, RealDisk};
use flags::RestoreArgs;
use raft::NodeId;

use crate::exit::{Exit, Failure, OrExit, say};
use crate::first_admin;
use crate::init::{create_disk, description, lock};
use crate::new_cluster::Survivor;
use crate::recover::{next_steps, only_member};

pub(crate) fn restore(args: &RestoreArgs) -> Result<(), Failure> {
    let (dir, file, (name, address)) = (&args.data_dir, args.backup.display(), &args.new_cluster);
    let opened = File::open(&args.backup).or_exit(Exit::Io, || format!("cannot read {file}"))?;
    // The whole backup is read and verified before the directory is touched.
    let (survivor, summary) = Survivor::restored(opened).map_err(|error| {
        let exit = match &error {
            backup::Error::Io(_) => Exit::Io,
            backup::Error::Version(_) => Exit::Config,
            _ => Exit::Corrupt,
        };
        exit.with_message(format!("{file} cannot be restored: {error}"))
    })?;
    let mut disk = create_disk(dir)?;
    let _lock = lock(dir)?;
    refuse_node(dir, &mut disk)?;
    args.admin_token_file.iter().try_for_each(|file| first_admin::keep(dir, file))?;
    let new = only_member(NodeId(1), name, address)?;
    survivor.found_cluster(&mut disk, &new).map_err(|error| match error {
        InitError::LogWithoutIdentity { .. } => Exit::Config.with_message(format!("{}/{error}", dir.display())),
        error => Exit::Io.with_error(anyhow::Error::new(error).context(format!("cannot write to {}", dir.display()))),
    })?;
    say(format_args!(
        "{} is now {}, its only member, with {} keys as of position {} of cluster {}.\n{}",
        dir.display(),
        description(&new),
        summary.keys,
        summary.position.0,
        summary.cluster_id,
        next_steps(dir),
    ));
    Ok(())
}

/// Fails if the directory, which is locked, has the data of a node.
fn refuse_node(dir: &Path, disk: &mut RealDisk) -> Result<(), Failure> {
    data::finish_replacement(disk).or_exit(Exit::Io, || format!("cannot finish an interrupted restore in {}", dir.display()))?;
    match data::read_identity(disk) {
        Ok(None) => Ok(()),
        Ok(Some(present)) => Err(Exit::Config.with_message(format!(
            "{} holds the data of {}: choose another --data-dir, or delete it if it is not needed",
            dir.display(),
            description(&present)
        ))),
        Err(error) => Err(Exit::Corrupt.with_message(format!("{}/{error}", dir.display()))),
    }
}
