//! Tests that `status`, `verify` and the metrics call only that restorable which is.

use tests::wait::WAIT_MAX;
use tests::{Cluster, wait_until};

use crate::archive::{Archive, Metrics, position_in_name};
use crate::mock_bucket::{Fault, Kind, MockBucket};
use crate::services::fill;
use crate::writer::Writer;

#[test]
fn a_lost_log_object_is_counted_and_followed_by_a_new_base() {
    let cluster = Cluster::start(1);
    let mut writer = Writer::new(&cluster);
    let archive = Archive::unencrypted();
    let metrics = Metrics::new();
    let _archiver = archive.start(&cluster, &metrics.option());
    wait_until("it has a base", WAIT_MAX, || metrics.get("restorable_timestamp_seconds") > 0.0);
    let lost = writer.write();
    archive.wait_for_position(lost);
    archive.wait_for_position(writer.write());
    assert_eq!(metrics.get("losses_total"), 0.0);

    let log = archive.objects("log");
    std::fs::remove_file(log.iter().find(|it| lost <= position_in_name(it, 1)).unwrap()).unwrap();
    archive.wait_for_position(writer.write());
    assert_eq!(metrics.get("losses_total"), 1.0);
    writer.expect_all(&archive.extract("").unwrap());
}

#[test]
fn a_target_that_drops_what_it_accepts_never_counts_as_restorable() {
    let cluster = Cluster::start(1);
    let bucket = MockBucket::start();
    let archive = bucket.archive();
    bucket.fail(|request| (request.kind == Kind::Put).then_some(Fault::Lie));
    archive.save(&cluster).expect_code(3).expect_output(&["does not list"]);

    let metrics = Metrics::new();
    let archiver = archive.start(&cluster, &metrics.option());
    archiver.wait_for_line("does not list");
    assert_eq!(metrics.get("restorable_timestamp_seconds"), 0.0);
    assert_eq!(metrics.get("failing"), 1.0);
    bucket.heal();
    wait_until("it has recovered", WAIT_MAX, || metrics.get("failing") == 0.0);
    archive.wait_until_current();
}

#[test]
fn a_cluster_that_cannot_be_read_counts_as_a_failure() {
    let archive = Archive::unencrypted();
    let metrics = Metrics::new();
    let mut cluster = Cluster::start(1);
    let _archiver = archive.start(&cluster, &metrics.option());
    archive.wait_until_current();
    cluster.kill(0);
    wait_until("it is counted", WAIT_MAX, || metrics.get("failures_total") > 0.0);
}

#[test]
fn objects_in_an_offline_storage_class_are_not_restorable_and_the_archiver_replaces_them() {
    let cluster = Cluster::start(1);
    let bucket = MockBucket::start();
    let archive = bucket.archive();
    let writer = fill(&archive, &cluster);
    let bases = bucket.keys("base");
    bucket.content().cold.extend(bases);
    let status = archive.without_key("status", "--json").expect_code(1);
    status.expect_stdout(&[r#""restorable":[]"#, r#""cold_objects":1"#]);
    archive.expect_refusal("", 1, &["restore it in the bucket first"]);

    archive.save(&cluster).expect_code(0);
    archive.read("verify", "").expect_code(0);
    writer.expect_all(&archive.extract("").unwrap());
}

#[test]
fn status_fails_if_the_listed_objects_cannot_be_read() {
    let bucket = MockBucket::start();
    let archive = bucket.archive();
    archive.save(&Cluster::start(1)).expect_code(0);
    archive.without_key("status", "").expect_code(0);
    for (fault, code, words) in [
        (Fault::Error(403, "AccessDenied"), 3, "s3:GetObject"),
        (Fault::Error(403, "InvalidObjectState"), 1, "offline storage class"),
        (Fault::Error(404, "NoSuchKey"), 1, "has disappeared"),
    ] {
        bucket.fail(move |request| (request.kind == Kind::Get).then_some(fault));
        for verb in ["status", "verify"] {
            let ran = archive.without_key(verb, "").expect_code(code);
            assert!(ran.to_string().contains(words), "{ran}");
        }
    }
}

#[test]
fn a_cluster_that_is_still_saved_does_not_hide_another_that_is_not() {
    let archive = Archive::unencrypted();
    let [first, second] = [(); 2].map(|()| Cluster::start(1));
    let name = archive.catch_up(&first, "")["cluster"].as_str().unwrap().to_owned();
    let _archiver = archive.start(&second, "");
    let complaint = format!("cluster {name}: the archive has ended");
    wait_until("the first is too old", WAIT_MAX, || {
        let ran = archive.without_key("status", "--max-age 3s");
        ran.code == 1 && ran.stderr.contains(&complaint)
    });
    let living = archive.wait_until_current()["cluster"].as_str().unwrap().to_owned();
    let chosen = archive.shell(&format!("KVARCHIVE_CLUSTER={living} kvarchive status $target"));
    assert!(!chosen.expect_code(0).to_string().contains(&name));
}

#[test]
fn verify_writes_its_exit_code_as_a_metric() {
    let archive = Archive::unencrypted();
    archive.save(&Cluster::start(1)).expect_code(0);
    for code in [0, 1] {
        archive.read("verify", "--metrics-file verify.prom").expect_code(code);
        let text = std::fs::read_to_string(archive.path("verify.prom")).unwrap();
        assert!(text.contains(&format!("\nkvarchive_verify_exit_code {code}\n")), "{text}");
        std::fs::write(&archive.objects("base")[0], "damaged").unwrap();
    }
}
