//! Tests `kvarchive prune`.

use tests::Cluster;
use tests::wait::WAIT_MAX;

use crate::archive::Archive;
use crate::mock_bucket::{Fault, Kind, MockBucket};
use crate::writer::Writer;

#[test]
fn prune_deletes_what_its_dry_run_has_counted_while_the_archiver_deletes_nothing() {
    let cluster = Cluster::start(1);
    let mut writer = Writer::new(&cluster);
    let bucket = MockBucket::start();
    let archive = bucket.archive();
    let archiver = archive.start(&cluster, "--base-interval 1s");
    let first = writer.write();
    tests::wait_until("there are old bases", WAIT_MAX, || bucket.keys("base").len() > 4);
    archive.wait_for_position(writer.write());
    archiver.stop();
    let count = bucket.content().objects.len();

    archive.without_key("prune", "--keep 1h").expect_code(0).expect_stdout(&["nothing to delete"]);
    let planned = archive.without_key("prune", "--keep 1s --dry-run").expect_code(0);
    assert!(bucket.content().requests.iter().all(|request| request.kind != Kind::Delete));
    bucket.fail(|it| (it.kind == Kind::Delete).then_some(Fault::Error(403, "AccessDenied")));
    archive.without_key("prune", "--keep 1s").expect_code(3).expect_output(&["s3:DeleteObject"]);
    bucket.heal();
    let pruned = archive.without_key("prune", "--keep 1s").expect_code(0);

    let deleted = count - bucket.content().objects.len();
    planned.expect_stdout(&[&format!("would delete {deleted} objects")]);
    pruned.expect_stdout(&[&format!("deleted {deleted} objects")]);
    archive.read("verify", "").expect_code(0);
    archive.expect_refusal(&format!("--at {}", first - 1), 1, &["the archive begins at"]);
    writer.expect_all(&archive.extract("").unwrap());
}

#[test]
fn prune_asks_for_the_cluster_if_the_target_has_several_living_ones() {
    let archive = Archive::unencrypted();
    for cluster in [(); 2].map(|()| Cluster::start(1)) {
        archive.save(&cluster).expect_code(0);
    }
    archive.without_key("prune", "--keep 1s").expect_code(2).expect_output(&["--cluster"]);
}
