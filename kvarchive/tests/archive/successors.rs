//! Tests what happens to an archive when its cluster is restored from a backup, created anew, or
//! rolled back to older disks.

use std::fs;
use std::path::PathBuf;

use nix::sys::signal::Signal;
use tests::Cluster;

use crate::archive::{Archive, shown, time_ms};
use crate::gaps::write_until_dropped;
use crate::writer::Writer;

fn contents(objects: &[PathBuf]) -> Vec<Vec<u8>> {
    objects.iter().map(|object| fs::read(object).unwrap()).collect()
}

/// Replaces a cluster by a new one at the same address while its archiver runs. Checks that the
/// archiver exits, and that the next one uses a new folder and leaves the old cluster's files
/// intact. `replace` creates the new cluster's data directory.
fn check_successor(replace: impl Fn(&Cluster, &Archive)) {
    let mut cluster = Cluster::start(1);
    let mut writer = Writer::new(&cluster);
    let archive = Archive::encrypted();
    let archiver = archive.start(&cluster, "");
    archive.wait_until_current();
    let old = archive.wait_for_position(writer.write());

    cluster.kill(0);
    fs::remove_dir_all(&cluster.nodes[0].data_dir).unwrap();
    replace(&cluster, &archive);
    cluster.start_node(0);
    cluster.wait_healthy();
    archiver.expect_exit(5, "start the archiver again");
    let old_objects = archive.all_objects();
    let old_contents = contents(&old_objects);

    cluster.kvcli(["put", "key0", "of the successor"]).expect_code(0);
    let archiver = archive.start(&cluster, "--keep 1s");
    archiver.wait_for_line("pruned");
    let new = archive.wait_until_current();
    archiver.stop();
    assert_ne!(new["cluster"], old["cluster"]);
    assert!(contents(&old_objects) == old_contents);

    let options = [&old, &new].map(|it| format!("--cluster {}", it["cluster"].as_str().unwrap()));
    archive.expect_refusal("", 2, &[&options[0], &options[1]]);
    writer.expect_all(&archive.extract(&options[0]).unwrap());
    let successor = archive.extract(&options[1]).unwrap();
    assert_eq!(Vec::from_iter(successor.keys().values()), ["of the successor"]);
    // A time that only one of them has needs no choice.
    let end = shown(time_ms(&old["restorable"][0]["to"]).unwrap());
    writer.expect_all(&archive.extract(&format!("--at {end}")).unwrap());
    archive.read("verify", "").expect_code(0);
    archive.without_key("status", "").expect_code(0).expect_stdout(&["replaced by"]);

    // A healthy successor does not hide that nothing is left of its predecessor.
    let old_folder = PathBuf::from(&archive.target).join(old["cluster"].as_str().unwrap());
    fs::remove_dir_all(old_folder.join("base")).unwrap();
    archive.without_key("status", "").expect_code(1).expect_output(&["the earlier cluster"]);
}

#[test]
fn a_restored_cluster_is_archived_in_a_new_folder_and_the_old_folder_stays_intact() {
    check_successor(|cluster, archive| {
        let node = &cluster.nodes[0];
        archive.read("extract", "latest.backup").expect_code(0);
        let script = format!(
            "kvnode restore --backup latest.backup --data-dir {} --new-cluster n1={}",
            node.data_dir.display(),
            node.peer_addr
        );
        archive.shell(&script).expect_code(0);
    });
}

#[test]
fn a_cluster_that_is_founded_again_is_archived_in_a_new_folder_and_the_old_folder_stays_intact() {
    check_successor(|cluster, _| _ = cluster.init(0).expect_code(0));
}

/// The archiver is paused during the rollback, and resumes only when the log has grown past the
/// last archived position again. So only the different entry at that position reveals the rollback.
#[test]
fn an_archiver_refuses_a_cluster_whose_disks_were_rolled_back() {
    let mut cluster = Cluster::start(1);
    let archive = Archive::unencrypted();
    let dir = cluster.nodes[0].data_dir.clone();
    assert!(cluster.terminate(0).success());
    archive.shell(&format!("cp -a {} copy", dir.display())).expect_code(0);
    cluster.start_node(0);
    cluster.wait_healthy();
    let mut writer = Writer::new(&cluster);
    let archiver = archive.start(&cluster, "");
    archive.wait_until_current();
    let last = writer.write();
    archive.wait_for_position(last);

    archiver.pause();
    cluster.kill(0);
    fs::remove_dir_all(&dir).unwrap();
    fs::rename(archive.path("copy"), &dir).unwrap();
    cluster.start_node(0);
    cluster.wait_healthy();
    let clerk = cluster.clerk();
    while clerk.put("key0", "of another history").unwrap().position.0 < last + 5 {}
    archiver.signal(Signal::SIGCONT);

    archiver.expect_exit(5, "put back to an earlier state");
    // Now the nodes can no longer show that entry, and the archive would seem to have a gap.
    write_until_dropped(&cluster, &writer, last + 1, |_| {});
    archive.start(&cluster, "").expect_exit(5, "put back to an earlier state");
    writer.expect_all(&archive.extract("").unwrap());
}
