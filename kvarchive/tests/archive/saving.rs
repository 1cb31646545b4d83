//! Tests `kvarchive save`, and archivers that get a signal.

use nix::sys::signal::Signal;
use tests::wait::WAIT_MAX;
use tests::{Cluster, wait_until};

use crate::archive::{Archive, Archiver};
use crate::mock_bucket::{Fault, Kind, MockBucket, Request};
use crate::writer::Writer;

#[test]
fn save_stores_all_writes_with_one_base_also_beside_a_running_archiver() {
    let cluster = Cluster::start(1);
    let mut writer = Writer::new(&cluster);
    let archive = Archive::encrypted();
    let mut save = || {
        let position = writer.write();
        archive.save(&cluster).expect_code(0).expect_stdout(&["saved up to position"]);
        archive.without_key("status", "").expect_code(0);
        archive.extract(&format!("--at {position}")).unwrap();
    };
    save();
    let archiver = Archiver::spawn(archive.run_command(&cluster, "--interval 1m"));
    archiver.wait_for_line("saving cluster");
    save();
    assert_eq!(archive.objects("base").len(), 1);
    archive.read("verify", "").expect_code(0);
    writer.expect_all(&archive.extract("").unwrap());
}

#[test]
fn save_reports_a_gap_once_it_has_stored_the_present() {
    let cluster = Cluster::start(1);
    let mut writer = Writer::new(&cluster);
    let archive = Archive::unencrypted();
    archive.save(&cluster).expect_code(0);
    let dropped = writer.write();
    crate::gaps::write_until_dropped(&cluster, &writer, dropped, |_| {});
    archive.save(&cluster).expect_code(7);
    writer.expect_all(&archive.extract("").unwrap());
}

#[test]
#[ignore = "full tier"]
fn save_gives_up_if_the_cluster_is_down() {
    let mut cluster = Cluster::start(1);
    cluster.kill(0);
    Archive::unencrypted().save(&cluster).expect_code(3).expect_output(&["cannot read the log"]);
}

#[test]
fn a_signal_stops_an_archiver_that_waits_for_its_target() {
    let cluster = Cluster::start(1);
    let bucket = MockBucket::start();
    let archive = bucket.archive();
    for (kind, code, words) in [(Kind::List, 0, "stopped before"), (Kind::Put, 3, "has not taken")]
    {
        bucket.fail(move |request| (request.kind == kind).then_some(Fault::Silence));
        let archiver = archive.start(&cluster, "");
        wait_until("it waits", WAIT_MAX, || {
            let is_log = |key: &str| kind == Kind::List || key.contains("/log/");
            bucket.content().requests.iter().any(|it| it.kind == kind && is_log(&it.key))
        });
        archiver.signal(Signal::SIGTERM);
        archiver.expect_exit(code, words);
    }
}

#[test]
fn save_ends_with_one_base_even_if_the_nodes_drop_their_log_during_its_upload() {
    let cluster = Cluster::start(1);
    let mut writer = Writer::new(&cluster);
    let bucket = MockBucket::start();
    let archive = bucket.archive();
    let position = writer.write();
    let is_part = |request: &Request| request.kind == Kind::Put && request.key.contains("/base/");
    bucket.fail(move |request| is_part(request).then_some(Fault::Error(503, "SlowDown")));
    let saving = Archiver::spawn(archive.archiver_command("save", &cluster, ""));
    wait_until("it uploads", WAIT_MAX, || bucket.content().requests.iter().any(is_part));
    crate::gaps::write_until_dropped(&cluster, &writer, position + 2, |_| {});
    bucket.heal();
    saving.expect_exit(0, "saved a base");
    assert_eq!(bucket.keys("base").len(), 1);
    writer.expect_all(&archive.extract("").unwrap());
}
