//! Other systems than kvraft: the shipped ones, and files and clients that are wrong.

use std::cell::Cell;
use std::path::Path;
use std::{fs, thread};

use tests::wait::{WAIT_MAX, wait_until};
use tests::{CommandOutput, host, unique};

use crate::run::{lines, result, with_evidence};
use crate::up::{Up, chaos, lacks, with_us};

/// Nodes that do nothing, with two processes each. One has left its session, as daemons do.
const IDLE: &str = r#"name = "idle"
port = 1
start = ['exec sleep 1000', 'setsid -w sleep 1000']
probe = 'true'
client = 'eval "$CLIENT"'
env.CLIENT = 'true'
"#;

fn run(out: &Path, system: &Path, flags: &[&str]) -> CommandOutput {
    let mut command = chaos(&["run"]);
    command.args(flags).arg("--out").arg(out).arg("--system").arg(system);
    CommandOutput::run(command, b"")
}

/// Runs a shipped system, and returns its page. A violation is certain once a second leader has
/// served beside the first. Only a stalled machine prevents that; then the run is repeated.
fn page_of(system: &str, flags: &[&str], code: i32) -> String {
    let (dir, system) =
        (unique::directory(), Path::new(env!("CARGO_MANIFEST_DIR")).join("systems").join(system));
    with_evidence(|| {
        let ran = run(dir.path(), &system, flags).expect_one_of(&[code, 0, 3, 4]);
        if ran.code == code { Ok(()) } else { Err(format!("too little evidence\n{ran}")) }
    });
    fs::read_to_string(dir.path().join("latest/report.html")).expect("a page")
}

/// The states of the processes that were started for nodes and clients with data under `dir`.
fn processes(dir: &Path) -> Vec<char> {
    let mark = format!("CHAOS_DATA={}", dir.display());
    let state = |entry: fs::DirEntry| {
        fs::read_to_string(entry.path().join("environ")).ok().filter(|it| it.contains(&mark))?;
        fs::read_to_string(entry.path().join("stat")).ok()?.rsplit_once(") ")?.1.chars().next()
    };
    fs::read_dir("/proc").expect("/proc").flatten().filter_map(state).collect()
}

#[test]
fn etcd_passes_with_linearizable_reads() {
    let name = "etcd_passes_with_linearizable_reads";
    if lacks(name) || host::lacks("etcd", name) {
        return;
    }
    assert!(page_of("etcd.toml", &["stale-reads", "--rate=100"], 0).contains(">Passed<"));
}

#[test]
fn etcd_is_caught_with_serializable_reads() {
    let name = "etcd_is_caught_with_serializable_reads";
    if lacks(name) || host::lacks("etcd", name) {
        return;
    }
    let page = page_of("etcd.toml", &["stale-reads", "--rate=100", "--set=READS=serializable"], 1);
    assert!(page.contains("id=\"wrong\">get "));
}

#[test]
fn the_gateway_keeps_the_guarantees_of_watches() {
    let name = "the_gateway_keeps_the_guarantees_of_watches";
    if lacks(name) || host::lacks("etcd", name) {
        return;
    }
    let dir = unique::directory();
    let file = dir.path().join("short.toml");
    let scenario = r#"workload = "kubernetes"
        nodes = 3
        clients = 12
        rate = 300
        fault = [{ at = "3s", for = "500ms", inject = "kill n1" }]"#;
    fs::write(&file, scenario).expect("a file");
    let system = Path::new(env!("CARGO_MANIFEST_DIR")).join("systems/kvetcd.toml");
    let seconds = Cell::new(5);
    with_evidence(|| {
        // A loaded machine needs longer to check enough.
        let time = format!("--time={}s", seconds.replace(seconds.get() * 3));
        let flags = [&file.to_string_lossy(), time.as_str(), "--set=GATEWAY_SECONDS=600-600"];
        let ran = run(dir.path(), &system, &flags).expect_one_of(&[0, 4]);
        if ran.code == 0 { Ok(()) } else { Err(format!("too little evidence\n{ran}")) }
    });
}

#[test]
fn redis_is_caught_losing_an_acknowledged_write() {
    let name = "redis_is_caught_losing_an_acknowledged_write";
    if lacks(name) || host::lacks("redis", name) {
        return;
    }
    let page = page_of("redis.toml", &["lost-writes", "--rate=20", "--clients=3"], 1);
    assert!(page.contains("Lost write:") && page.contains("no such key</span></h2>"));
}

#[test]
fn a_client_that_breaks_the_protocol_gives_unknown_calls_and_no_verdict() {
    let name = "a_client_that_breaks_the_protocol_gives_unknown_calls_and_no_verdict";
    if lacks(name) {
        return;
    }
    let attempt = |(client, message): (&str, &str)| {
        let dir = unique::directory();
        let (out, file, client) =
            (dir.path(), dir.path().join("idle.toml"), format!("--set=CLIENT={client}"));
        fs::write(&file, IDLE).expect("a file");
        run(out, &file, &["--nodes=1", "--clients=1", "--time=5s", "--faults=kill", &client])
            .expect_code(4);
        let result = result(out);
        let reasons = result["reasons"].to_string();
        assert!(reasons.contains(message) && reasons.contains("a verdict needs"), "{reasons}");
        assert_eq!(result["unknown"], result["operations"]);
        wait_until("nothing is left", WAIT_MAX, || processes(out).is_empty());
    };
    thread::scope(|scope| {
        for case in [
            ("setsid sleep 1000 & sleep 1000", "did not answer"),
            ("exit 3", "ended before it answered"),
            ("echo hello; cat", "`hello`: that is not JSON"),
        ] {
            scope.spawn(move || attempt(case));
        }
    });
}

#[test]
fn a_replay_hits_the_same_nodes_in_the_same_order() {
    let name = "a_replay_hits_the_same_nodes_in_the_same_order";
    if lacks(name) {
        return;
    }
    let dir = unique::directory();
    let (out, file) = (dir.path(), dir.path().join("idle.toml"));
    fs::write(&file, IDLE).expect("a file");
    let faults = |field: &str| {
        let begun = lines(out, "faults.jsonl").into_iter().filter(|line| line["event"] == "begin");
        Vec::from_iter(begun.map(|line| line[field].to_string()))
    };
    with_evidence(|| {
        run(out, &file, &["--clients=1", "--time=5s", "--faults=kill,partition", "--seed=3"])
            .expect_code(4);
        let first = (faults("targets"), faults("cut"));
        let mut replay = chaos(&["replay", "latest", "--out=."]);
        replay.current_dir(out);
        CommandOutput::run(replay, b"").expect_code(4);
        if first.0.len() < 2 || faults("targets").len() < first.0.len() {
            return Err("there was no time for all faults".into());
        }
        assert_eq!((faults("targets"), faults("cut")), first);
        assert!(
            faults("fault").iter().all(|fault| fault.contains(" n")),
            "roles have become names"
        );
        Ok(())
    });
}

#[test]
fn a_fault_hits_every_process_of_a_node() {
    let name = "a_fault_hits_every_process_of_a_node";
    if lacks(name) {
        return;
    }
    let up = Up::nowhere();
    fs::write(up.file("idle.toml"), IDLE).expect("a file");
    up.chaos(&["up", &format!("--system={}", up.file("idle.toml").display()), &with_us()])
        .expect_code(0);
    let all_are = |state| {
        wait_until("all processes are in one state", WAIT_MAX, || {
            let states = processes(&up.file("n1"));
            states.len() >= 5 && states.iter().all(|it| *it == state)
        })
    };
    all_are('S');
    up.inject("pause n1");
    all_are('T');
    up.heal();
    all_are('S');
    up.inject("kill n1");
    assert_eq!(processes(&up.file("n1")), []);
    assert_eq!(up.heal()["killed"], 1);
    all_are('S');
    up.chaos(&["inject", "kill", "leader"]).expect_code(64).expect_output(&["no command `leader`"]);
    up.chaos(&["inject", "flip", "n1"]).expect_code(64).expect_output(&["only with kvraft"]);
}

#[test]
fn a_wrong_system_file_is_refused_with_its_line() {
    let dir = unique::directory();
    let (out, file) = (dir.path().join("runs"), dir.path().join("wrong.toml"));
    for (old, new, line, why) in [
        ("port = 1", "port = 70000", "line 2", "70000"),
        ("start = [", "start = [] #", "line 3", "at least one command"),
        ("probe", "prove", "line 4", "unknown field `prove`"),
        ("probe = 'true'", "probe = ' '", "line 4", "is empty"),
        ("'eval", "'if eval", "line 5", "yntax error"),
        ("client =", "#", "line 1", "missing field `client`"),
    ] {
        fs::write(&file, IDLE.replace(old, new)).expect("a file");
        run(&out, &file, &[]).expect_code(64).expect_output(&["wrong.toml", line, why]);
    }
    fs::write(&file, IDLE).expect("a file");
    run(&out, &file, &["--set=CLINT=x"]).expect_code(64).expect_output(&["CLIENT"]);
    run(&out, &file, &["--workload=bank"]).expect_code(64).expect_output(&["use register"]);
    assert!(!out.exists());
}
