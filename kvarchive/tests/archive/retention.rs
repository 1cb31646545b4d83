//! Tests what a cluster knows of its archives, and the log that its nodes keep for them.

use serde_json::Value;
use tests::wait::WAIT_MAX;
use tests::{Cluster, wait_for, wait_until};

use crate::archive::Archive;
use crate::mock_bucket::{Fault, Kind, MockBucket};
use crate::writer::Writer;

/// Returns the output of `kvcli cluster archive`.
pub(crate) fn known_archives(cluster: &Cluster) -> Vec<Value> {
    let ran = cluster.kvcli(["cluster", "archive", "-o", "json"]).expect_code(0);
    serde_json::from_slice(&ran.stdout).unwrap()
}

pub(crate) fn forget(cluster: &Cluster, archive: &Value) {
    let id = archive["id"].as_str().unwrap();
    cluster.kvcli(["cluster", "archive", "--forget", id]).expect_code(0);
}

/// Waits until `condition` holds for the cluster's only archive, and returns that archive.
fn wait_for_archive(cluster: &Cluster, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    wait_for(what, WAIT_MAX, || match &known_archives(cluster)[..] {
        [archive] if condition(archive) => Ok(archive.clone()),
        others => Err(format!("{others:?}")),
    })
}

/// Writes four times the limit of the log.
fn outgrow_the_log(writer: &mut Writer) {
    for _ in 0..80 {
        writer.fill(200_000);
        writer.write();
    }
}

fn retained_bytes(archive: &Value) -> u64 {
    archive["retained_bytes"].as_u64().unwrap()
}

#[test]
fn an_archiver_that_was_away_finds_all_entries_although_all_nodes_have_restarted() {
    let mut cluster = Cluster::start(3);
    let mut writer = Writer::new(&cluster);
    let archive = Archive::unencrypted();
    let archiver = archive.start(&cluster, "");
    wait_for_archive(&cluster, "it reports a base", |it| it["restorable"] == true);
    archiver.kill();
    let first = writer.write();
    for _ in 0..2 {
        outgrow_the_log(&mut writer);
        cluster.kill_all();
        cluster.start_all();
        cluster.wait_healthy();
    }

    let _archiver = archive.start(&cluster, "");
    let status = archive.wait_for_position(writer.write());
    assert_eq!(status["gaps"].as_array().unwrap().len(), 0, "{status:#}");
    writer.expect_first(1, &archive.extract(&format!("--at {first}")).unwrap());
    writer.expect_all(&archive.extract("").unwrap());
    wait_for_archive(&cluster, "the nodes drop that log", |it| retained_bytes(it) < 4 << 20);
}

#[test]
fn doctor_shows_an_archive_until_it_is_forgotten_which_frees_its_log() {
    let cluster = Cluster::start(1);
    let mut writer = Writer::new(&cluster);
    let archive = Archive::unencrypted();
    archive.save(&cluster).expect_code(0);
    outgrow_the_log(&mut writer);
    let known = wait_for_archive(&cluster, "log is kept", |it| 4 << 20 < retained_bytes(it));
    let id = known["id"].as_str().unwrap();
    cluster.kvcli(["doctor"]).expect_output(&[
        &format!("archive {id} in "),
        &archive.target,
        " old",
    ]);

    forget(&cluster, &known);
    wait_until("the node drops the log", WAIT_MAX, || {
        cluster.status().number("n1", "first_log_index") > known["position"].as_u64()
    });
    assert_eq!(known_archives(&cluster), [] as [Value; 0]);
    cluster.kvcli(["cluster", "archive", "--forget", id]).expect_code(1);
}

#[test]
fn a_moved_directory_stays_the_same_archive_and_another_one_at_its_path_does_not() {
    let cluster = Cluster::start(1);
    let mut archive = Archive::unencrypted();
    archive.save(&cluster).expect_code(0);
    let first_path = archive.target.clone();
    archive.target += "-moved";
    std::fs::rename(&first_path, &archive.target).unwrap();
    archive.save(&cluster).expect_code(0);
    assert_eq!(known_archives(&cluster).len(), 1);
    archive.target = first_path;
    archive.save(&cluster).expect_code(0);
    assert_eq!(known_archives(&cluster).len(), 2);
}

#[test]
fn a_restored_cluster_knows_no_archive() {
    let mut cluster = Cluster::start(1);
    let archive = Archive::unencrypted();
    archive.save(&cluster).expect_code(0);
    let backup = archive.path("backup");
    cluster.kvcli(["backup", backup.to_str().unwrap()]).expect_code(0);
    cluster.replace_by_backup(&backup);
    cluster.start_all();
    cluster.wait_healthy();
    assert_eq!(known_archives(&cluster), [] as [Value; 0]);
}

#[test]
fn an_archiver_waits_for_a_node_that_is_down_before_it_accepts_a_gap() {
    let mut cluster = Cluster::start(3);
    let writer = Writer::new(&cluster);
    let archive = Archive::unencrypted();
    archive.save(&cluster).expect_code(0);
    forget(&cluster, &known_archives(&cluster)[0]);
    let missed = writer.fill(1);
    cluster.kill(2);
    let has = |node| cluster.status().number(node, "first_log_index") <= Some(missed);
    while has("n1") || has("n2") {
        writer.fill(200_000);
    }
    let archiver = archive.start(&cluster, "");
    archiver.wait_for_line("only a node that is down may have");
    assert!(!archiver.log().contains("have dropped"));
    cluster.start_node(2);
    archiver.wait_for_line("have dropped");
}

#[test]
fn doctor_reports_an_archive_that_has_lost_its_base_until_there_is_another() {
    let cluster = Cluster::start(1);
    let bucket = MockBucket::start();
    let _archiver = bucket.archive().start(&cluster, "");
    wait_for_archive(&cluster, "it reports a base", |it| it["restorable"] == true);
    bucket.fail(|request| {
        (request.kind == Kind::Put && request.key.contains("/base/"))
            .then_some(Fault::Error(403, "AccessDenied"))
    });
    bucket.content().objects.retain(|key, _| !key.contains("/base/"));
    wait_for_archive(&cluster, "it reports the loss", |it| it["restorable"] == false);
    cluster.kvcli(["doctor"]).expect_stdout(&["has no base for its newest writes"]);
    bucket.heal();
    wait_for_archive(&cluster, "it reports a new base", |it| it["restorable"] == true);
}

#[test]
fn a_directory_that_is_emptied_under_its_archiver_stays_the_same_archive() {
    let cluster = Cluster::start(1);
    let archive = Archive::unencrypted();
    let archiver = archive.start(&cluster, "");
    let before = wait_for_archive(&cluster, "it reports a base", |it| it["restorable"] == true);
    archiver.pause();
    archive.shell("rm -r $target/*").expect_code(0);
    let position = Writer::new(&cluster).write();
    archiver.signal(nix::sys::signal::Signal::SIGCONT);
    let after = wait_for_archive(&cluster, "it reports a new base", |it| {
        it["restorable"] == true && Some(position) <= it["position"].as_u64()
    });
    assert_eq!(after["id"], before["id"]);
}
