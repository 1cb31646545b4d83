//! Tests `kvarchive` during an upgrade. Each version must archive the nodes of the other, and read
//! what the other has archived, as far as it knows the level.

use std::process::{Child, Command};

use tests::wait::WAIT_MAX;
use tests::{Cluster, CommandOutput, process, programs, wait_for};

use super::version::{Kvcli, Version};

/// The `kvarchive` of one version, which works in the directory of a cluster.
struct Kvarchive<'a> {
    version: &'a Version,
    cluster: &'a Cluster,
}

impl Kvarchive<'_> {
    fn command(&self, args: &str) -> Command {
        let mut command = programs::command(self.version.kvarchive());
        command.args(args.split(' ')).current_dir(self.cluster.path());
        command.env("KVARCHIVE_ENDPOINTS", self.cluster.endpoints());
        command
    }

    /// Repeats a command until it succeeds.
    fn succeed(&self, args: &str) -> CommandOutput {
        wait_for(&format!("`kvarchive {args}` succeeds"), WAIT_MAX, || {
            let ran = CommandOutput::run(self.command(args), b"");
            if ran.code == 0 { Ok(ran) } else { Err(ran) }
        })
    }

    /// Starts an archiver, and waits until the directory `target` has its first base.
    fn start(&self, target: &str) -> Child {
        let run = format!("run {target} --unencrypted --interval 100ms --token-file root.token");
        let archiver = process::spawn(self.command(&run)).expect("kvarchive starts");
        self.succeed(&format!("status {target}"));
        archiver
    }

    /// Writes a key, waits until a backup with that write can be extracted from `target`, and
    /// returns its position.
    fn write_and_extract(&self, target: &str) -> u64 {
        let admin = Kvcli::new(self.version, self.cluster, "root");
        let position = admin.number("put archived yes", "position");
        self.succeed(&format!("extract {target} {position}.backup --at {position}"));
        position
    }
}

fn stop(mut archiver: Child) {
    archiver.kill().and_then(|()| archiver.wait()).expect("the archiver ends");
}

/// Checks that the archiver of `new` saves a cluster whose nodes run `old`, and that `old` can read
/// that archive.
pub(super) fn save_old_cluster(cluster: &Cluster, old: &Version, new: &Version) {
    let reader = Kvarchive { version: old, cluster };
    let archiver = Kvarchive { version: new, cluster }.start("early");
    reader.write_and_extract("early");
    stop(archiver);
    reader.succeed("verify early");
    println!("{} has read what {} has archived", old.name, new.name);
}

/// Runs the archiver of `old` while `raise_level` raises the cluster's level. That archiver goes
/// on, because it need not understand the entries. Checks that `new` replays them on the base from
/// before the rise and continues the archive, while `old` refuses them and still extracts the time
/// before.
pub(super) fn replay_across(
    cluster: &Cluster,
    old: &Version,
    new: &Version,
    raise_level: impl FnOnce(),
) {
    let [old, new] = [old, new].map(|version| Kvarchive { version, cluster });
    let archiver = old.start("archive");
    let before = old.write_and_extract("archive");
    raise_level();
    let after = new.write_and_extract("archive");
    stop(archiver);
    let archiver = new.start("archive");
    new.write_and_extract("archive");
    stop(archiver);
    new.succeed("verify archive").expect_stdout(&["bases       1\n"]);

    let level = format!("level {}", wire::LEVEL_MAX);
    for args in [&format!("extract archive refused.backup --at {after}"), "verify archive"] {
        CommandOutput::run(old.command(args), b"").expect_code(1).expect_output(&[&level]);
    }
    old.succeed(&format!("extract archive before.backup --at {before}"));
    println!("an archive was replayed across the rise of the level");
}
