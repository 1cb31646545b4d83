//! Causes every exit code in a realistic situation, and checks the message.
//!
//! Only 70, an internal error, is missing, because no way to cause it is known. That a panic ends
//! with it is tested by `a_panic_exits_with_code_70_and_is_reported_as_a_bug` in kvcli and in
//! kvnode, from inside.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Stdio};

use nix::sys::signal::Signal;
use tests::cli::kvcli_command;
use tests::client::Client;
use tests::cluster::CALM_TICKS;
use tests::lossy::Proxies;
use tests::wait::WAIT_MAX;
use tests::{Cluster, CommandOutput, Status, process, programs, unique, wait_until};

/// A way in which writing to standard output fails.
enum Stdout {
    Full,
    NobodyReads,
}

/// Checks that a run ended with this code, without a result, and with all of these words in its
/// message.
#[track_caller]
fn expect(code: i32, ran: CommandOutput, words: &[&str]) {
    let ran = ran.expect_code(code).expect_output(words);
    assert!(ran.stdout.is_empty(), "a result, too\n{ran}");
}

/// Runs a command with this standard output; returns its code and standard error.
fn run_to(mut command: Command, stdout: &Stdout) -> (Option<i32>, String) {
    match stdout {
        Stdout::Full => {
            command.stdout(OpenOptions::new().write(true).open("/dev/full").expect("/dev/full"))
        }
        Stdout::NobodyReads => command.stdout(std::io::pipe().expect("a pipe").1),
    };
    command.stdin(Stdio::null()).stderr(Stdio::piped());
    let child = process::spawn(command).expect("it starts");
    let output = child.wait_with_output().expect("it ends");
    (
        output.status.code().or(output.status.signal().map(|signal| 128 + signal)),
        String::from_utf8_lossy(&output.stderr).into_owned(),
    )
}

#[test]
fn kvcli_exit_codes_tell_success_from_each_kind_of_refusal_on_a_healthy_cluster() {
    let cluster = Cluster::start_calm(3); // a healthy one, whatever the machine does
    let kvcli = |args: &[&str]| cluster.kvcli(args);
    let long = "k".repeat(65_537);

    // 0: done. A delete of a missing key is done, too.
    expect(0, kvcli(&["put", "k", "v"]), &[]);
    expect(0, kvcli(&["append", "k", "w"]), &[]);
    expect(0, kvcli(&["delete", "nothing"]), &[]);
    assert_eq!(kvcli(&["get", "k"]).expect_code(0).stdout, b"vw");
    kvcli(&["status"]).expect_code(0);
    kvcli(&["--help"]).expect_code(0);

    // 1: a definite no.
    expect(1, kvcli(&["get", "nothing"]), &["no such key", "nothing"]);
    expect(1, kvcli(&["get", "--stale", "nothing"]), &["no such key"]);
    expect(1, kvcli(&["delete", "nothing", "--must-exist"]), &["no such key"]);
    expect(1, kvcli(&["cas", "k", "--expect", "other", "x"]), &["version 2"]);
    expect(1, kvcli(&["cas", "k", "--version", "7", "x"]), &["version 2"]);
    expect(1, kvcli(&["cas", "k", "--absent", "x"]), &["version 2"]);
    assert_eq!(kvcli(&["get", "k"]).expect_code(0).stdout, b"vw", "a no changes nothing");

    // 2: wrong command line; nothing was sent.
    expect(2, kvcli(&["frobnicate"]), &["frobnicate"]);
    expect(2, kvcli(&["put", "k", "x", "--no-such-flag"]), &["--no-such-flag"]);
    expect(2, kvcli(&["put", "k", "x", "-o", "raw"]), &["raw"]);
    expect(2, kvcli(&["get", "k", "--timeout", "soon"]), &["soon"]);
    expect(2, kvcli(&["put", "k", "x", "--resume", "kvnonsense"]), &["not a resume token"]);
    expect(
        2,
        cluster.kvcli_reading(b"a line without a tab\n", ["load"]),
        &["line 1", "tab", "--from-line 1"],
    );

    // 6: rejected for ever.
    expect(6, kvcli(&["put", "", "x"]), &["key", "empty"]);
    expect(6, kvcli(&["get", &long]), &["key", "65536"]);
    expect(
        6,
        cluster.kvcli_reading(&vec![b'v'; wire::limits::VALUE_LEN_MAX + 1], ["put", "k", "-"]),
        &["value", "1572864"],
    );
    cluster
        .kvcli_reading(&vec![b'v'; wire::limits::VALUE_LEN_MAX], ["put", "full", "-"])
        .expect_code(0);
    expect(6, kvcli(&["append", "full", "x"]), &["value", "1572864"]);
}

#[test]
fn kvcli_exits_1_for_a_degraded_status_and_3_for_requests_without_a_majority() {
    let mut cluster = Cluster::start(3);
    cluster.kvcli(["put", "k", "v"]).expect_code(0);

    // 1: status is not healthy.
    let (leader, down) = cluster.leader_and_follower();
    cluster.kill(down);
    wait_until("status says that one is missing", WAIT_MAX, || {
        cluster.kvcli(["status"]).expect_code(1).stdout.starts_with(b"degraded: 2/3 voters")
    });

    // 3: no majority, and the leader knows it: reads and writes are not done, and will not be.
    let alone = 3 - leader - down;
    cluster.kill(leader);
    wait_until("the last one knows that nobody leads", WAIT_MAX, || {
        let is_alone = |status: Status| {
            status.verdict() == "no-quorum"
                && status.node(&cluster.nodes[alone].name)["leader"].is_null()
        };
        cluster.try_status().is_ok_and(is_alone)
    });
    cluster.kvcli(["status"]).expect_code(1);
    for command in [&["get", "k"][..], &["put", "k", "w"], &["scan"], &["dump"]] {
        let contains = ["not done, safe to retry", &cluster.nodes[alone].client_addr];
        let ran = CommandOutput::until(3, &contains, &[4], || {
            cluster.kvcli([&["--timeout", "1s"], command].concat())
        });
        let is_broken_off_dump = command == ["dump"] && ran.stdout.starts_with(b"{\"error\":");
        assert!(ran.stdout.is_empty() || is_broken_off_dump, "a result, too\n{ran}");
    }

    // 3: no node runs.
    cluster.kill(alone);
    for command in [&["get", "k"][..], &["put", "k", "w"], &["status"], &["wait"]] {
        let addresses = [0, 1, 2].map(|number: usize| cluster.nodes[number].client_addr.as_str());
        let contains = [&addresses[..], &["refused"]].concat();
        CommandOutput::until(3, &contains, &[], || {
            cluster.kvcli([&["--timeout", "1s"], command].concat())
        });
    }

    cluster.start_all();
    cluster.wait_healthy();
}

#[test]
fn kvcli_exit_codes_report_unknown_outcomes_and_interrupts_when_replies_are_lost() {
    let mut cluster = Cluster::prepare(3);
    let proxies = Proxies::to(&mut cluster);
    cluster.start_all();
    let kvcli =
        |args: &[&str]| CommandOutput::kvcli([&["--endpoints", &proxies.endpoints], args].concat());
    kvcli(&["wait", "--all"]).expect_code(0);

    // 4: it may have happened.
    let unknown = proxies
        .with_lost_reply(|| kvcli(&["append", "k", "v", "--timeout", "1s"]))
        .expect_output(&["unknown", "finish safely with: kvcli"]);
    proxies.lose_replies(true);
    // 3: a read is never unknown.
    expect(3, kvcli(&["get", "k", "--timeout", "1s"]), &["not done, safe to retry"]);

    // 130: Ctrl-C. A pending write is unknown then, a read just ends.
    let interrupted = |args: &[&str]| {
        let before = proxies.lost();
        let mut command = kvcli_command(
            [&["--endpoints", &proxies.endpoints, "--timeout", "60s"], args].concat(),
        );
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let child = process::spawn(command).expect("kvcli starts");
        wait_until("it is asked and its answer is lost", WAIT_MAX, || proxies.lost() > before);
        process::signal(&child, Signal::SIGINT);
        let output = child.wait_with_output().expect("it ends");
        assert_eq!(output.status.code(), Some(130), "{args:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let said = interrupted(&["append", "k", "w"]);
    assert!(said.contains("finish safely with: kvcli"), "{said}");
    let said = interrupted(&["get", "k"]);
    assert!(!said.contains("finish safely"), "{said}");
    proxies.lose_replies(false);

    // 5: the write is not sent to another cluster, and the token stays valid.
    let token = unknown
        .stderr
        .split_whitespace()
        .skip_while(|word| *word != "--resume")
        .nth(1)
        .expect("a token");
    let settle = ["--resume", token, "append", "k", "v"];
    let other = Cluster::start(1);
    expect(
        5,
        other.kvcli(settle),
        &["refused", "cluster", "the token is still valid", "finish safely with"],
    );
    expect(1, other.kvcli(["get", "k"]), &[]);
    // 2: a token is valid for one write only.
    expect(2, kvcli(&["--resume", token, "append", "k", "other"]), &["--resume"]);
    expect(0, kvcli(&settle), &[]);
    let found = kvcli(&["get", "k"]).expect_code(0).stdout;
    assert!(
        found == b"vw" || found == b"wv",
        "each once, in any order: {}",
        String::from_utf8_lossy(&found)
    );
}

#[test]
fn kvcli_exits_74_on_a_full_disk_and_141_on_a_closed_pipe() {
    let cluster = Cluster::start(1);
    let lines: String =
        (0..5_000).map(|number| format!("key {number:04}\tvalue {number}\n")).collect();
    cluster.kvcli_reading(lines.as_bytes(), ["load"]).expect_code(0);
    for command in [
        &["get", "key 0001"][..],
        &["dump"],
        &["dump", "-o", "jsonl"],
        &["scan"],
        &["status"],
        &["--help"],
    ] {
        let run = |stdout| run_to(cluster.kvcli_command(&cluster.endpoints(), command), &stdout);
        // 74: a full disk. The output is incomplete, and no message claims the opposite.
        let (code, said) = run(Stdout::Full);
        assert_eq!(code, Some(74), "{command:?}: {said}");
        assert!(
            said.contains("standard output") && !said.contains("as of position"),
            "{command:?}: {said}"
        );
        // 141: the reader of its output has closed it.
        assert_eq!(run(Stdout::NobodyReads), (Some(141), String::new()), "{command:?}");
    }
    // 74, too: a file that cannot be read.
    expect(74, cluster.kvcli(["load", "/no/such/file"]), &["/no/such/file"]);
    expect(74, cluster.kvcli(["put", "k", "--file", "/no/such/file"]), &["/no/such/file"]);
    expect(1, cluster.kvcli(["get", "k"]), &[]);
}

#[test]
fn kvnode_has_distinct_exit_codes_for_usage_data_io_and_configuration_errors() {
    let mut cluster = Cluster::start(1);
    cluster.kvcli(["put", "k", "value-to-be-damaged"]).expect_code(0);
    let free = format!("{}:{}", unique::loopback(), unique::CLIENT_PORT);
    let data_dir = cluster.nodes[0].data_dir.clone();
    let run = |data_dir: &Path, listen: &str| {
        CommandOutput::kvnode([
            "run".as_ref(),
            "--data-dir".as_ref(),
            data_dir.as_os_str(),
            "--listen-client".as_ref(),
            listen.as_ref(),
        ])
    };
    let dump = || {
        let mut command = programs::command(programs::kvnode());
        command.arg("dump").arg(&data_dir);
        command
    };

    // 64: a wrong command line.
    expect(64, CommandOutput::kvnode(["run", "--no-such-flag"]), &["--no-such-flag"]);
    expect(
        64,
        CommandOutput::kvnode(["run", "--data-dir", "d", "--listen-client", "nowhere"]),
        &["nowhere"],
    );
    expect(64, CommandOutput::kvnode::<&str>([]), &["kvnode init"]);

    // 78: the command line is correct, but does not match the directory.
    expect(78, run(&cluster.path().join("nowhere"), &free), &["kvnode init", "nowhere"]);
    expect(75, run(&data_dir, &free), &[&cluster.pid(0).to_string()]); // in use
    let init = [
        "init",
        "--name",
        "n2",
        "--cluster",
        "n2=127.0.0.1:4242",
        "--data-dir",
        data_dir.to_str().expect("text"),
    ];
    expect(78, CommandOutput::kvnode(init), &["127.0.0.1:4242", "nothing was changed"]);

    // 0: SIGTERM.
    assert_eq!(cluster.terminate(0).code(), Some(0));
    expect(78, run(&data_dir, "0.0.0.0:7117"), &["--advertise-client"]);

    // 74: the disk, here a limit on the size of files, or the output.
    let mut limited = programs::command("sh");
    let script = r#"trap '' XFSZ; ulimit -f 8; exec "$0" init --data-dir "$1" --name n1 --cluster n1=127.0.0.1:4242"#;
    limited.args(["-c", script]).arg(programs::kvnode()).arg(cluster.path().join("small"));
    expect(74, CommandOutput::run(limited, b""), &["small", "too large"]);
    let (code, said) = run_to(dump(), &Stdout::Full);
    assert!(code == Some(74) && said.contains("standard output"), "{code:?} {said}");
    assert_eq!(
        run_to(dump(), &Stdout::NobodyReads),
        (Some(0), String::new()),
        "it has looked at all of it, and all is well"
    );

    // 65: damage before good batches. A dump finds it too, even if its output is not read.
    let log = std::fs::read_dir(data_dir.join("log"))
        .expect("a log")
        .map(|entry| entry.expect("an entry").path());
    for segment in log {
        let mut bytes = std::fs::read(&segment).expect("a segment");
        if let Some(at) = bytes.windows(19).position(|window| window == b"value-to-be-damaged") {
            bytes[at] ^= 1;
            bytes[at + 4096] ^= 1; // the parity, which would rebuild one block
            std::fs::write(&segment, bytes).expect("damaged");
        }
    }
    expect(65, run(&data_dir, &free), &["offset"]);
    assert_eq!(run_to(dump(), &Stdout::NobodyReads).0, Some(65));
}

#[test]
fn kvnode_does_not_exit_when_it_can_repair_damage() {
    let mut cluster = Cluster::prepare(3);
    cluster.run_args = ["--max-log-bytes=-1"].map(String::from).into();
    cluster.start_all_calm(CALM_TICKS); // or another might lead, whose disk is intact
    let (leader, behind) = cluster.leader_and_follower();
    cluster.kill(behind);
    // More than a node keeps in memory for followers, so the first entries are only on the disk.
    let mut client = Client::new(&cluster.endpoints_of([leader]), WAIT_MAX);
    for number in 0..24 {
        client
            .put("k", format!("{number:08}").into_bytes().repeat(1 << 17))
            .expect("two of three are up");
    }
    let log = std::fs::read_dir(cluster.nodes[leader].data_dir.join("log"))
        .expect("a log")
        .map(|entry| entry.expect("an entry").path());
    let damaged = log.filter(|segment| {
        let bytes = std::fs::read(segment).expect("a segment");
        let Some(at) = bytes.windows(16).position(|window| window == b"0000000300000003") else {
            return false;
        };
        let file = OpenOptions::new().write(true).open(segment).expect("a segment");
        file.write_at(b"x", at as u64).expect("damaged");
        true
    });
    assert_eq!(damaged.count(), 1);
    cluster.start_node(behind);
    wait_until("the leader has healed", WAIT_MAX, || {
        cluster.log(leader).contains("the damage is repaired")
    });
    cluster.wait_equal();
    assert!(
        cluster.log(leader).contains("damage found, repairing it: log/"),
        "{}",
        cluster.log(leader)
    );
    cluster.kvcli(["doctor"]).expect_output(&["within a day: 1"]);
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    assert!(client.get("k") == Ok(Some(b"00000023".repeat(1 << 17))));
}
