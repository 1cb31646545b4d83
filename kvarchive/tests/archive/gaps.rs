//! Archivers that are stopped or killed, and what `status` and the metrics then say.

use nix::sys::signal::Signal;
use tests::wait::WAIT_MAX;
use tests::{Cluster, wait_until};

use crate::archive::{Archive, Archiver, Metrics, now_ms, position_in_name, shown, time_ms};
use crate::retention::{forget, known_archives};
use crate::writer::Writer;

/// Writes filler values until log compaction on the cluster's only node has deleted the entry at
/// `position`, for which it must forget its archives. Calls `after_write` with the position of each
/// write.
pub(crate) fn write_until_dropped(
    cluster: &Cluster,
    writer: &Writer,
    position: u64,
    after_write: impl Fn(u64),
) {
    while cluster.status().number("n1", "first_log_index").unwrap() <= position {
        for archive in known_archives(cluster) {
            forget(cluster, &archive);
        }
        after_write(writer.fill(200_000));
    }
}

#[test]
fn missed_log_entries_cause_a_new_base_and_a_reported_gap_whose_moments_extract_refuses() {
    let cluster = Cluster::start(1);
    let mut writer = Writer::new(&cluster);
    let archive = Archive::unencrypted();
    let metrics = Metrics::new();
    let archiver = archive.start(&cluster, &metrics.option());
    archive.wait_until_current();
    let before = writer.write();
    archive.wait_for_position(before);
    assert_eq!(metrics.get("gaps_total"), 0.0);

    archiver.pause();
    // A request that was on its way may still fetch the first of these two.
    writer.write();
    let inside = writer.write();
    let inside_ms = now_ms();
    write_until_dropped(&cluster, &writer, inside, |_| {});
    archiver.signal(Signal::SIGCONT);
    archive.wait_until_current();
    let status = archive.wait_for_position(writer.write());

    assert_eq!(status["gaps"].as_array().unwrap().len(), 1, "{status:#}");
    assert_eq!(metrics.get("gaps_total"), 1.0);
    archive.without_key("status", "").expect_code(7).expect_stdout(&["gap"]);
    archive.read("verify", "").expect_code(7);
    archive.read("changes", "--prefix key").expect_code(7).expect_stdout(&["key0", "key3"]);
    archive.expect_refusal(&format!("--at {inside}"), 1, &["a gap follows"]);
    archive.expect_refusal(&format!("--at {}", shown(inside_ms)), 1, &["has a gap from"]);
    writer.expect_first(1, &archive.extract(&format!("--at {before}")).unwrap());
    let end = shown(time_ms(&status["gaps"][0]["to"]).unwrap());
    writer.expect_first(3, &archive.extract(&format!("--at {end}")).unwrap());
    writer.expect_all(&archive.extract("").unwrap());
}

#[test]
fn a_second_archiver_prevents_a_gap_while_the_first_is_paused() {
    let cluster = Cluster::start(1);
    let mut writer = Writer::new(&cluster);
    let archive = Archive::unencrypted();
    let [first, second] = [(); 2].map(|()| archive.start(&cluster, ""));
    first.wait_for_line("saving cluster");
    second.wait_for_line("saving cluster");
    archive.wait_until_current();

    first.pause();
    writer.write();
    let inside = writer.write();
    write_until_dropped(&cluster, &writer, inside, |position| {
        archive.wait_for_position(position);
    });
    first.signal(Signal::SIGCONT);
    first.wait_for_line("the nodes have dropped");
    archive.wait_for_position(writer.write());
    second.stop();
    archive.wait_for_position(writer.write());

    archive.read("verify", "").expect_code(0);
    writer.expect_first(2, &archive.extract(&format!("--at {inside}")).unwrap());
    writer.expect_all(&archive.extract("").unwrap());
}

#[test]
fn an_archiver_resumes_after_sigkill_without_a_new_base_and_saves_all_on_sigterm() {
    let cluster = Cluster::start(1);
    let mut writer = Writer::new(&cluster);
    let archive = Archive::encrypted();
    for _ in 0..3 {
        let archiver = archive.start(&cluster, "");
        archive.wait_until_current();
        writer.write();
        archiver.kill();
        writer.write();
    }
    let archiver = Archiver::spawn(archive.run_command(&cluster, "--interval 1m"));
    archive.wait_until_current();
    writer.write();
    archiver.stop();

    assert_eq!(archive.objects("base").len(), 1);
    archive.read("verify", "").expect_code(0);
    writer.expect_all(&archive.extract("").unwrap());
}

#[test]
fn an_archiver_keeps_taking_bases_after_the_only_node_in_its_endpoints_is_killed() {
    let mut cluster = Cluster::start(3);
    let mut writer = Writer::new(&cluster);
    let archive = Archive::unencrypted();
    let endpoint = &cluster.nodes[0].client_addr;
    let args = format!("--unencrypted --interval 100ms --base-interval 1s --endpoints {endpoint}");
    let _archiver = Archiver::spawn(archive.command("run", &args));
    archive.wait_until_current();

    cluster.kill(0);
    let position = writer.write();
    wait_until("a base has that write", WAIT_MAX, || {
        archive.objects("base").iter().any(|base| position <= position_in_name(base, 0))
    });
}

#[test]
fn a_running_archiver_takes_a_new_base_when_its_bases_are_deleted_from_the_archive() {
    let cluster = Cluster::start(1);
    let mut writer = Writer::new(&cluster);
    let archive = Archive::unencrypted();
    let archiver = archive.start(&cluster, "");
    archive.wait_until_current();
    for base in archive.objects("base") {
        std::fs::remove_file(base).unwrap();
    }
    archiver.wait_for_line("is gone");
    archive.wait_for_position(writer.write());
    writer.expect_all(&archive.extract("").unwrap());
}

#[test]
fn status_and_the_metrics_tell_an_idle_cluster_from_a_dead_archiver() {
    let cluster = Cluster::start(1);
    let archive = Archive::encrypted();
    std::fs::remove_file(archive.path("archive.key")).unwrap();
    archive.without_key("status", "").expect_code(1).expect_output(&["holds no archive"]);
    let metrics = Metrics::new();
    let archiver = archive.start(&cluster, &metrics.option());
    archive.wait_for_status("the cluster is idle", |status| status["idle_since"].is_string());
    // The archive goes on, although nothing is written.
    let idle_ms = now_ms();
    archive.wait_until_current();
    wait_until("the metric follows", WAIT_MAX, || {
        idle_ms as f64 <= 1000.0 * metrics.get("restorable_timestamp_seconds")
    });
    archive.without_key("status", "").expect_code(0).expect_stdout(&["idle since"]);

    archiver.kill();
    let status = || archive.without_key("status", "--max-age 1s");
    wait_until("the archive is too old", WAIT_MAX, || status().code != 0);
    status().expect_code(1).expect_output(&["The archiver is stopped"]);
}
