//! Tests `--system` with the shipped system files, and with invalid files and clients.

use std::path::Path;
use std::{fs, thread};

use tests::wait::{WAIT_MAX, wait_until};
use tests::{CommandOutput, host, unique};

use crate::run::{lines, result, with_evidence};
use crate::up::{Up, chaos, lacks, with_us};

/// A file for `--system` that describes dummy nodes with two idle processes each. One of the two
/// detaches from its Unix session, as daemons do.
const IDLE: &str = r#"name = "idle"
port = 1
start = ['exec sleep 1000', 'setsid -w sleep 1000']
probe = 'true'
client = 'eval "$CLIENT"'
env.CLIENT = 'true'
"#;

/// A file for `--system` that describes a toy store without a leader: each key is a file of n1,
/// which clients access directly. It works only after its `setup` command. Tests can set the shell
/// hooks `START`, run at each start of a node, and `GUARD`, run before each request.
const FILES: &str = r#"name = "files"
port = 1
start = 'cd "$CHAOS_DATA"; eval "$START"; echo $$ > pid; exec sleep 1000'
probe = 'kill -0 $(cat "$CHAOS_DATA/pid")'
setup = 'cd "$CHAOS_DATA"; test -e ../n3/pid; eval "$SETUP"; mkdir keys'
leader = 'false'
client = '''
cd "$CHAOS_DATA/../n1/keys"
field() { rest=${line#*\"$1\":}; eval "$1=\${rest%%[,\}]*}"; }
while read -r line; do
  field id; field op; field key; field value; outcome=ok result=null
  if ! eval "$GUARD"; then outcome=fail
  elif [ $op = '"put"' ]; then echo "$value" > "$key"
  elif [ -e "$key" ]; then read -r result < "$key"; fi
  printf '{"id":%s,"outcome":"%s","result":%s}\n' $id $outcome "$result"
done
'''
env = { START = "", SETUP = "", GUARD = "" }
"#;

fn run(out: &Path, system: &Path, flags: &[&str]) -> CommandOutput {
    let mut command = chaos(&["run"]);
    command.args(flags).arg("--out").arg(out).arg("--system").arg(system);
    CommandOutput::run(command, b"")
}

/// Runs chaos against `system`, a file in `chaos/systems`, expects the exit code `code`, and
/// returns the HTML report. The run is tried up to three times, because on a stalled machine the
/// expected outcome may not occur.
fn page_of(system: &str, flags: &[&str], code: i32) -> String {
    let dir = unique::directory();
    let system = Path::new(env!("CARGO_MANIFEST_DIR")).join("systems").join(system);
    with_evidence(|| {
        let ran = run(dir.path(), &system, flags).expect_one_of(&[code, 0, 3, 4]);
        if ran.code == code { Ok(()) } else { Err(format!("too little evidence\n{ran}")) }
    });
    fs::read_to_string(dir.path().join("latest/report.html")).expect("a page")
}

/// Returns the states of the processes that were started for nodes and clients with data under
/// `dir`.
fn processes(dir: &Path) -> Vec<char> {
    let started = tests::process::all().filter(|process| {
        let environment = process.environ().unwrap_or_default();
        let data = environment.get(std::ffi::OsStr::new("CHAOS_DATA"));
        data.is_some_and(|data| Path::new(data).starts_with(dir))
    });
    started.filter_map(|process| Some(process.stat().ok()?.state)).collect()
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
fn etcd_with_serializable_reads_is_reported_as_a_violation() {
    let name = "etcd_with_serializable_reads_is_reported_as_a_violation";
    if lacks(name) || host::lacks("etcd", name) {
        return;
    }
    let page = page_of("etcd.toml", &["stale-reads", "--rate=100", "--set=READS=serializable"], 1);
    assert!(page.contains("id=\"wrong\">get "));
}

#[test]
#[cfg(feature = "kubernetes")]
fn the_etcd_gateway_keeps_the_watch_guarantees_while_a_node_is_killed() {
    let name = "the_etcd_gateway_keeps_the_watch_guarantees_while_a_node_is_killed";
    if lacks(name) || host::lacks("etcd", name) {
        return;
    }
    let dir = unique::directory();
    let file = dir.path().join("short.toml");
    let scenario = r#"workload = "kubernetes"
        nodes = 3
        clients = 12
        rate = 300
        fault = [{ at = "2s", for = "2s", inject = "kill n1" }]"#;
    fs::write(&file, scenario).expect("a file");
    let system = Path::new(env!("CARGO_MANIFEST_DIR")).join("systems/kvetcd.toml");
    let seconds = std::cell::Cell::new(5);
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
fn nats_with_direct_reads_is_reported_as_a_violation() {
    let name = "nats_with_direct_reads_is_reported_as_a_violation";
    if lacks(name) || host::lacks("nats", name) {
        return;
    }
    let dir = unique::directory();
    let file = scenario(dir.path(), "partition follower");
    let flags = [&file, "--workload=register", "--set=READS=direct"];
    assert!(page_of("nats.toml", &flags, 1).contains("id=\"wrong\">get "));
}

/// Writes a short scenario with one fault, and returns its path.
fn scenario(dir: &Path, fault: &str) -> String {
    let file = dir.join("scenario.toml");
    let settings = "nodes = 3\nclients = 3\nrate = 60\ntime = '9s'\ntimeout = '250ms'";
    let fault = format!("fault = [{{ at = '4s', for = '4s', inject = '{fault}' }}]");
    fs::write(&file, format!("{settings}\n{fault}")).expect("a file");
    file.display().to_string()
}

#[test]
fn a_system_passes_only_if_it_serves_during_faults_and_survives_a_restart() {
    if lacks("a_system_passes_only_if_it_serves_during_faults_and_survives_a_restart") {
        return;
    }
    let attempt = |(setting, code, message): (&str, i32, &str)| {
        let dir = unique::directory();
        let out = dir.path();
        let file = dir.path().join("files.toml");
        fs::write(&file, FILES).expect("a file");
        let flags = [&scenario(out, "kill n2"), "--workload=insert", "--set", setting];
        let ran = run(out, &file, &flags).expect_one_of(&[code, 4]);
        let summary = String::from_utf8_lossy(&ran.stdout);
        if ran.code != code || !summary.contains(message) {
            return Err(format!("too little evidence\n{ran}"));
        }
        // The summary, the page and the record agree, and invent no figure.
        let page = fs::read_to_string(out.join("latest/report.html")).expect("a page");
        let page = page.replace("&#x27;", "'");
        let result = result(out);
        for list in ["checked", "not_checked"] {
            for line in result[list].as_array().expect(list).iter().filter_map(|it| it.as_str()) {
                assert!(summary.contains(line) && page.contains(line), "{line}");
            }
        }
        let gap = page.split("without a write<dd>").nth(1).and_then(|it| it.split('<').next());
        assert!(summary.contains(&format!("a write was {}.", gap.expect("a figure"))), "{ran}");
        assert!(result["checked"].to_string().contains("restart of all nodes"));
        assert!(result["unknown_applied"].is_null() && result["leaders"].is_null());
        Ok(())
    };
    thread::scope(|scope| {
        for case in [
            ("START=", 0, "requests during the one fault"),
            ("START=rm -f keys/*", 1, "lost write"),
            (
                "GUARD=test -e ../../n2.pid",
                4,
                "no request succeeded in the second half of `kill n2`",
            ),
        ] {
            scope.spawn(move || with_evidence(|| attempt(case)));
        }
    });
}

#[test]
fn setup_runs_at_each_start_until_it_has_succeeded_once() {
    if lacks("setup_runs_at_each_start_until_it_has_succeeded_once") {
        return;
    }
    let up = Up::not_started();
    fs::write(up.file("files.toml"), FILES).expect("a file");
    let system = format!("--system={}", up.file("files.toml").display());
    let start = |setting| up.chaos(&["up", &system, &with_us(), "--set", setting]);
    let fails = "SETUP=echo no bucket >&2; false";
    start(fails).expect_code(74).expect_output(&["the command `setup`", "no bucket"]);
    start("SETUP=").expect_code(0);
    assert!(up.file("n1/keys").exists());
    up.chaos(&["down"]).expect_code(0);
    start(fails).expect_code(0);
}

#[test]
fn replaying_a_run_targets_the_current_leader_and_warns_if_a_named_node_changed_role() {
    if lacks("replaying_a_run_targets_the_current_leader_and_warns_if_a_named_node_changed_role") {
        return;
    }
    let dir = unique::directory();
    let out = dir.path();
    let file = dir.path().join("idle.toml");
    let plan = dir.path().join("plan");
    let faults = "fault = [{ at = '0s', for = '1s', inject = 'pause leader' },
        { at = '3s', for = '1s', inject = 'pause n1' }]";
    fs::write(&plan, faults).expect("a file");
    let elect = |node: &str| {
        fs::write(&file, format!("{IDLE}leader = 'test $CHAOS_NODE = {node}'")).expect("a file");
    };
    with_evidence(|| {
        elect("n1");
        run(out, &file, &[&plan.to_string_lossy(), "--nodes=2", "--clients=1", "--time=5s"])
            .expect_code(4);
        elect("n2");
        let mut replay = chaos(&["replay", "latest", "--out=."]);
        replay.current_dir(out);
        let ran = CommandOutput::run(replay, b"").expect_code(4);
        let text = String::from_utf8_lossy(&ran.stdout);
        let has_both = text.contains("pause leader (n2)") && text.contains("warning: `pause n1`");
        if has_both { Ok(()) } else { Err(format!("too little evidence\n{ran}")) }
    });
}

#[test]
fn a_client_program_that_breaks_the_protocol_makes_the_run_inconclusive() {
    let name = "a_client_program_that_breaks_the_protocol_makes_the_run_inconclusive";
    if lacks(name) {
        return;
    }
    let attempt = |(client, message): (&str, &str)| {
        let dir = unique::directory();
        let out = dir.path();
        let file = dir.path().join("idle.toml");
        let client = format!("--set=CLIENT={client}");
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
fn replaying_a_run_injects_faults_into_the_same_nodes_in_the_same_order() {
    let name = "replaying_a_run_injects_faults_into_the_same_nodes_in_the_same_order";
    if lacks(name) {
        return;
    }
    let dir = unique::directory();
    let out = dir.path();
    let file = dir.path().join("idle.toml");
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
        if first.0.len() < 3 || faults("targets").len() < first.0.len() {
            return Err("there was no time for all faults".into());
        }
        assert_eq!((faults("targets"), faults("cut")), first);
        assert!(
            faults("fault")
                .iter()
                .all(|fault| fault.contains(" n") || fault.contains("restart all")),
            "random choices have become names"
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
    let up = Up::not_started();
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
    let out = dir.path().join("runs");
    let file = dir.path().join("wrong.toml");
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
