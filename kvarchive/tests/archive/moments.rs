//! Tests finding a past time or position in an archive, and extracting a backup of it.

use tests::page::blocks_under;
use tests::wait::WAIT_MAX;
use tests::{Cluster, host, wait_until};

use crate::archive::{Archive, Archiver, PAGE, now_ms, parse_time, shown, time_ms};
use crate::facts::{Backup, text};
use crate::writer::Writer;

#[test]
fn extract_at_a_time_includes_exactly_the_writes_up_to_it_and_refuses_moments_not_archived() {
    let cluster = Cluster::start(1);
    let mut writer = Writer::new(&cluster);
    let archive = Archive::unencrypted();
    writer.write();
    // All later writes are in one object, so only their own times tell them apart.
    archive.catch_up(&cluster, "");
    for _ in 0..3 {
        cluster.kvcli(["status"]).expect_code(0);
        writer.write();
    }
    let status = archive.catch_up(&cluster, "");

    let changes = text(&archive.read("changes", "--prefix key2").expect_code(0).stdout);
    let fields = Vec::from_iter(changes.trim_end().split('\t'));
    assert_eq!(fields, [&writer.positions[2].to_string(), fields[1], "put", "key2", "value 2."]);
    let at = |time_ms| format!("--at {}", shown(time_ms));
    writer.expect_first(3, &archive.extract(&at(parse_time(fields[1]))).unwrap());
    writer.expect_first(2, &archive.extract(&at(parse_time(fields[1]) - 1)).unwrap());

    let first_ms = time_ms(&status["restorable"][0]["from"]).unwrap();
    writer.expect_first(1, &archive.extract(&at(first_ms)).unwrap());
    archive.expect_refusal(&at(first_ms - 1), 1, &["the archive begins at"]);
    archive.expect_refusal(&at(now_ms() + 1), 1, &["the archive's times end at"]);
    archive.expect_refusal("--at 1", 1, &["the archive begins at position"]);
    archive.expect_refusal(&format!("--at {}", writer.write() + 100), 1, &["ends there"]);
}

#[test]
fn a_time_option_without_a_zone_is_read_as_local_time_and_echoed_in_utc() {
    let mut archive = Archive::unencrypted();
    archive.variables.push(("TZ", "CET-1".to_owned()));
    archive.expect_refusal("--at 2026-01-31T14:30:00", 1, &["--at is 2026-01-31T13:30:00.000Z"]);
    let changes = archive.read("changes", "--since 2026-01-31T14:30:00");
    changes.expect_output(&["--since is 2026-01-31T13:30:00.000Z"]);
}

#[test]
fn the_documented_commands_find_a_mistaken_write_and_restore_only_its_key() {
    let cluster = Cluster::start(1);
    let mut archive = Archive::encrypted();
    archive.variables.push(("KVCLI_ENDPOINTS", cluster.endpoints()));
    archive.variables.push(("KVCLI_TIMEOUT", tests::cli::LONG_TIMEOUT.to_owned()));
    let _archiver = archive.start(&cluster, "");
    archive.wait_until_current();
    cluster.kvcli(["put", "greeting", "hello"]).expect_code(0);
    cluster.kvcli(["put", "other", "old"]).expect_code(0);

    let blocks = blocks_under(PAGE, "Go back to before a mistake");
    archive.shell(blocks[0]).expect_code(0);
    assert_eq!(cluster.kvcli(["get", "greeting"]).stdout, b"oops");
    cluster.kvcli(["put", "other", "new"]).expect_code(0);
    archive.wait_until_current();
    archive.shell(&blocks[1..].concat()).expect_code(0);
    assert_eq!(cluster.kvcli(["get", "greeting"]).stdout, b"hello");
    assert_eq!(cluster.kvcli(["get", "other"]).stdout, b"new");
}

#[test]
fn extract_writes_to_a_pipe_and_replaces_a_file_only_with_force() {
    let cluster = Cluster::start(1);
    let mut writer = Writer::new(&cluster);
    let archive = Archive::unencrypted();
    writer.write();
    archive.catch_up(&cluster, "");
    let ran = archive.read("extract", "-").expect_code(0).expect_output(&["1 keys as of position"]);
    writer.expect_all(&Backup::read(&ran.stdout));
    archive.shell("kvarchive extract $target - | kvcli backup verify -").expect_code(0);

    std::fs::write(archive.path("old"), "precious").unwrap();
    archive.read("extract", "old").expect_code(2);
    archive.read("extract", "old --force --at 1").expect_code(1);
    assert_eq!(std::fs::read(archive.path("old")).unwrap(), b"precious");
    archive.read("extract", "old --force").expect_code(0);
    writer.expect_all(&Backup::read(&std::fs::read(archive.path("old")).unwrap()));
}

#[test]
fn a_slow_extract_shows_its_progress_only_on_a_terminal() {
    if host::lacks("terminal", "a_slow_extract_shows_its_progress_only_on_a_terminal") {
        return;
    }
    let cluster = Cluster::start(1);
    Writer::new(&cluster).fill(300_000);
    let archive = Archive::unencrypted();
    archive.catch_up(&cluster, "");
    // The backup does not fit into the pipe, so its writing lasts as long as the reader pauses.
    let slow = "kvarchive extract $target - | { head -c 1; sleep 0.5; cat; } > /dev/null";
    let on_terminal = archive.shell(&format!("SHELL=/bin/sh script -qec '{slow}' /dev/null"));
    on_terminal.expect_code(0).expect_stdout(&["writing the backup", "\r\x1b[2Kstandard output: "]);
    let elsewhere = archive.shell(slow).expect_code(0);
    assert!(elsewhere.stderr.starts_with("standard output: "), "{elsewhere}");
}

/// The node and the archiver share a clock that is an hour behind, and is corrected while both are
/// stopped. So they always agree, and the log alone would show an outage of an hour.
#[test]
fn a_time_from_before_a_jump_of_the_shared_clock_is_refused() {
    if host::lacks("faketime", "a_time_from_before_a_jump_of_the_shared_clock") {
        return;
    }
    let mut archive = Archive::unencrypted();
    let mut behind = archive.program("env");
    archive.fake_clock(&mut behind, "-1h");
    let preload = behind.get_envs().find(|(name, _)| *name == "LD_PRELOAD").unwrap().1.unwrap();
    let preload = format!("LD_PRELOAD={}", preload.display());
    let wrapper = ["env", &preload, "FAKETIME=-1h", "FAKETIME_DONT_FAKE_MONOTONIC=1"];
    let mut cluster = Cluster::start(1);
    cluster.terminate(0);
    archive.wrapper = wrapper.map(String::from).into();
    cluster.nodes[0].wrapper.clone_from(&archive.wrapper);
    cluster.start_all();
    let mut writer = Writer::new(&cluster);
    let archiver = archive.start(&cluster, "");
    archive.wait_for_position(writer.write());
    let position = writer.write();
    let status = archive.wait_for_position(position);
    let then = shown(time_ms(&status["restorable"][0]["to"]).unwrap());
    archiver.stop();
    cluster.terminate(0);

    archive.wrapper.clear();
    cluster.nodes[0].wrapper.clear();
    cluster.start_all();
    archive.catch_up(&cluster, "");
    archive.expect_refusal(&format!("--at {then}"), 1, &["have jumped by 3", "a position"]);
    archive.read("changes", &format!("--since {then}")).expect_code(1).expect_output(&["jumped"]);
    writer.expect_all(&archive.extract(&format!("--at {position}")).unwrap());
}

#[test]
fn an_archiver_whose_clock_is_wrong_prunes_nothing_and_its_log_restores_by_position_not_by_time() {
    if host::lacks("faketime", "an_archiver_whose_clock_is_wrong") {
        return;
    }
    let cluster = Cluster::start(1);
    let mut writer = Writer::new(&cluster);
    let archive = Archive::unencrypted();
    archive.catch_up(&cluster, "");
    let objects = archive.all_objects();

    let mut command =
        archive.run_command(&cluster, "--interval 100ms --keep 1h --base-interval 1s");
    archive.fake_clock(&mut command, "+2d");
    command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    let archiver = Archiver::spawn(command);
    archiver.wait_for_line("this machine's clock shows");
    let position = writer.write();
    let written_ms = now_ms();
    archive.wait_for_position(writer.write());
    // Pruning precedes each base.
    wait_until("it has taken three bases", WAIT_MAX, || archive.objects("base").len() > 3);
    archiver.stop();
    assert!(objects.iter().all(|object| object.exists()));

    let status = archive.catch_up(&cluster, "");
    assert_eq!(status["untimed"].as_array().unwrap().len(), 1, "{status:#}");
    archive.expect_refusal(&format!("--at {}", shown(written_ms)), 1, &["clocks", "a position"]);
    writer.expect_first(1, &archive.extract(&format!("--at {position}")).unwrap());
    writer.expect_all(&archive.extract("").unwrap());
}
