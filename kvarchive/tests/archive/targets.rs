//! Tests an archive's bucket or directory when it refuses access, stalls or is full, and an
//! archiver that is killed while it prunes.

use std::num::NonZeroI32;
use std::path::Path;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tests::disk::SmallDisk;
use tests::wait::WAIT_MAX;
use tests::{Cluster, host, process, wait_until};

use crate::archive::{Archive, Archiver, Metrics, now_ms, position_in_name, shown, time_ms};
use crate::bucket::Bucket;
use crate::writer::Writer;

const MIB: f64 = (1 << 20) as f64;

#[test]
fn a_mistyped_url_is_not_taken_for_a_directory() {
    let mut archive = Archive::unencrypted();
    for url in ["s3:/backups/prod", "ftp://backups/prod"] {
        archive.target = url.to_owned();
        let archiver = Archiver::spawn(archive.command("run", "--unencrypted"));
        archiver.expect_exit(2, "expected s3://BUCKET/FOLDER");
    }
}

#[test]
fn an_archiver_refuses_to_start_with_less_memory_than_it_needs() {
    let archive = Archive::unencrypted();
    let run = archive.shell("ulimit -d 130048; kvarchive run --unencrypted $target");
    run.expect_code(78).expect_output(&["needs 128.0 MiB of memory"]);
}

#[test]
fn a_bucket_is_written_pruned_and_read_but_only_with_the_right_credentials() {
    if host::lacks("s3", "a_bucket_is_written_pruned_and_read") {
        return;
    }
    let cluster = Cluster::start(1);
    let mut writer = Writer::new(&cluster);
    let bucket = Bucket::start();
    let mut archive = Archive::in_bucket(&bucket);
    let archiver = archive.start(&cluster, "--keep 1s");
    archive.wait_until_current();
    let first = writer.write();
    writer.write();
    archive.wait_for_status("the first write is pruned", |status| {
        status["restorable"][0]["from"]["position"].as_u64() > Some(first)
    });
    writer.write();
    archiver.stop();
    writer.expect_all(&archive.extract("").unwrap());

    let missing = archive.shell("kvarchive status s3://missing/prod");
    missing.expect_code(3).expect_output(&["create the bucket first"]);

    let secret = "not-the-secret";
    archive.variables.push(("AWS_SECRET_ACCESS_KEY", secret.to_owned()));
    let ran = archive.without_key("status", "").expect_code(3).expect_output(&["Signature"]);
    assert!(!ran.stderr.contains(secret), "{ran}");
    archive.expect_refusal("", 3, &["AWS_SECRET_ACCESS_KEY"]);
    archive.start(&cluster, "").expect_exit(3, "AWS_SECRET_ACCESS_KEY");
}

#[test]
#[ignore = "full tier"]
fn a_stalled_bucket_holds_up_no_write_and_the_memory_of_the_archiver_stays_bounded() {
    if host::lacks("s3", "a_stalled_bucket_holds_up_no_write") {
        return;
    }
    let cluster = Cluster::start_with_log(1, 32 << 20);
    let mut writer = Writer::new(&cluster);
    let bucket = Bucket::start();
    let mut archive = Archive::in_bucket(&bucket);
    archive.recipient = None;
    let metrics = Metrics::new();
    let archiver = archive.start(&cluster, &metrics.option());
    archive.wait_until_current();

    bucket.stall();
    let queued_mib = || metrics.get("queued_bytes") / MIB;
    let is_full = || archiver.log().contains("the target is too slow");
    let mut early = None;
    while !is_full() {
        let before_mib = queued_mib();
        assert!(before_mib < 80.0, "the queue grows without a limit");
        early.get_or_insert_with(|| writer.write());
        // The node must not drop these before the archiver has read them.
        for _ in 0..4 {
            writer.fill(1_000_000);
        }
        wait_until("they are queued", WAIT_MAX, || before_mib + 3.0 < queued_mib() || is_full());
    }
    for _ in 0..160 {
        writer.fill(1_000_000);
    }
    assert!(queued_mib() < 80.0);
    let peak_mib = process::memory_kib(archiver.process.id(), "VmHWM:") >> 10;
    assert!(peak_mib < 200, "{peak_mib} MiB");

    bucket.resume();
    writer.write();
    wait_until("the queue is empty", WAIT_MAX, || queued_mib() == 0.0);
    archive.wait_until_current();
    writer.expect_all(&archive.extract("").unwrap());
    writer.expect_first(1, &archive.extract(&format!("--at {}", early.unwrap())).unwrap());
}

#[test]
fn a_full_archive_disk_holds_up_no_write_and_gets_all_entries_once_space_is_freed() {
    if host::lacks("mount", "a_full_archive_disk_holds_up_no_write") {
        return;
    }
    let cluster = Cluster::start(1);
    let mut writer = Writer::new(&cluster);
    let mut archive = Archive::unencrypted();
    let disk = SmallDisk::mount(Path::new(&archive.target), 4 << 20);
    archive.wrapper = disk.wrapper();
    let metrics = Metrics::new();
    let archiver = archive.start(&cluster, &metrics.option());
    archive.wait_until_current();

    disk.fill_except(0);
    let first = writer.write();
    archiver.wait_for_line("No space left");
    writer.write();
    assert!(metrics.get("failures_total") > 0.0 && metrics.get("queued_bytes") > 0.0);
    writer.expect_first(0, &archive.extract("").unwrap());

    disk.free();
    archive.wait_for_position(writer.write());
    archive.read("verify", "").expect_code(0);
    writer.expect_first(1, &archive.extract(&format!("--at {first}")).unwrap());
    writer.expect_all(&archive.extract("").unwrap());
}

#[test]
#[ignore = "full tier"]
fn pruning_needs_no_private_key_and_leaves_the_retention_period_restorable_when_killed_midway() {
    if host::lacks("ptrace", "pruning_needs_no_private_key") {
        return;
    }
    let cluster = Cluster::start(1);
    let mut writer = Writer::new(&cluster);
    let mut archive = Archive::encrypted();
    let archiver = archive.start(&cluster, "--base-interval 1s");
    archive.wait_until_current();
    while archive.objects("base").len() < 5 {
        archive.wait_for_position(writer.write());
    }
    archiver.stop();
    let newest_base = position_in_name(archive.objects("base").last().unwrap(), 0);
    let old_objects = |archive: &Archive| {
        let bases = archive.objects("base").into_iter().map(|it| position_in_name(&it, 0));
        let log = archive.objects("log").into_iter().map(|it| position_in_name(&it, 1));
        bases.chain(log).filter(|position| *position < newest_base).count()
    };

    let mut kill_count = 0;
    while let before @ 1.. = old_objects(&archive) {
        std::fs::rename(archive.path("archive.key"), archive.path("elsewhere")).unwrap();
        // A thread that has deleted a file gets no further.
        let strace =
            "strace -D -f -o /dev/null -e trace=/^unlink -e inject=/^unlink:delay_exit=20s";
        archive.wrapper = strace.split(' ').map(String::from).collect();
        let archiver = archive.start(&cluster, "--keep 2s --base-interval 1h");
        wait_until("pruning has begun", WAIT_MAX, || old_objects(&archive) < before);
        kill_with_its_tracer(archiver);
        kill_count += 1;
        let cutoff_ms = now_ms() - 2000;
        archive.wrapper.clear();
        std::fs::rename(archive.path("elsewhere"), archive.path("archive.key")).unwrap();

        let status = archive.catch_up(&cluster, "");
        assert!(time_ms(&status["restorable"][0]["from"]).unwrap() <= cutoff_ms, "{status:#}");
        archive.read("verify", "").expect_code(0);
        let kept = archive.extract(&format!("--at {}", shown(cutoff_ms))).unwrap();
        writer.expect_first(kept.keys().len(), &kept);
    }
    assert!(kill_count > 1, "pruning was never interrupted");
    writer.expect_all(&archive.extract("").unwrap());
}

/// Kills an archiver and the `strace` that traces it. Otherwise `strace` would hold on to the dead
/// process until the injected delay ends.
fn kill_with_its_tracer(archiver: Archiver) {
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", archiver.process.id())).unwrap();
    let tracer = status.lines().find_map(|line| line.strip_prefix("TracerPid:")).unwrap();
    let tracer: NonZeroI32 = tracer.trim().parse().expect("it is traced");
    archiver.signal(Signal::SIGKILL);
    let _ = kill(Pid::from_raw(tracer.get()), Signal::SIGKILL);
}
