//! Locks: one holder at a time, whatever happens to it and to the nodes.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Stdio};
use std::time::Duration;

use clerk::{Clerk, ClerkError, LeaseId};
use nix::sys::signal::Signal;
use tests::wait::WAIT_MAX;
use tests::{Cluster, CommandOutput, host, process, programs, wait_until};

/// Starts `kvcli lock`. Its first line of output comes when it has the lock.
fn start(cluster: &Cluster, args: &[&str]) -> (Child, String) {
    let mut command = cluster.kvcli_command(&cluster.endpoints(), [&["lock"], args].concat());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = process::spawn(command).expect("it starts");
    let mut line = String::new();
    BufReader::new(child.stdout.take().expect("a pipe")).read_line(&mut line).expect("text");
    (child, line.trim_end().to_owned())
}

fn code(mut child: Child) -> Option<i32> {
    child.wait().expect("it ends").code()
}

#[test]
fn a_command_runs_with_the_lock_and_its_exit_code_is_returned() {
    let cluster = Cluster::start(3);
    let list = || {
        String::from_utf8(cluster.kvcli(["lock", "--list"]).expect_code(0).stdout).expect("text")
    };
    cluster
        .kvcli(["lock", "a b", "--", "sh", "-c", "test $KV_LOCK_TOKEN -gt 0 && exit 9"])
        .expect_code(9);
    assert_eq!(list(), "", "it is given back");
    let (holder, token) = start(&cluster, &["a b"]);
    cluster
        .kvcli(["lock", "a b", "--wait=0s", "--", "false"])
        .expect_code(1)
        .expect_output(&["held by others", &token]);
    cluster
        .kvcli(["lock", "a b", "--shared", "--wait=0s", "--", "false"])
        .expect_code(1)
        .expect_output(&["held by others"]);
    assert!(list().starts_with(&format!("a b\t{token}\theld\texclusive\t")), "{}", list());
    process::signal(&holder, Signal::SIGTERM);
    assert_eq!(code(holder), Some(143));
    let first = start(&cluster, &["a b", "--shared"]);
    let second = start(&cluster, &["a b", "--shared"]);
    assert_eq!(list().matches("\theld\tshared\t").count(), 2, "{}", list());
    for (holder, _) in [first, second] {
        process::signal(&holder, Signal::SIGINT);
        assert_eq!(code(holder), Some(130));
    }
    cluster
        .kvcli(["lock", "x", "--", "/no/such/program"])
        .expect_code(127)
        .expect_output(&["cannot run"]);
    cluster.kvcli(["lock", "x", "--ttl=500ms"]).expect_code(2).expect_output(&["at least 1s"]);
    cluster
        .kvcli(["lock", "x", "--ttl=200000h", "--", "true"])
        .expect_code(2)
        .expect_output(&["ten years"]);
    cluster.kvcli(["lock"]).expect_code(2);
    cluster.kvcli(["lock", "x", "--"]).expect_code(2).expect_output(&["no command"]);
    assert_eq!(list(), "");
}

#[test]
fn a_lock_wait_that_times_out_names_the_holder() {
    let cluster = Cluster::start(1);
    let holders = ["a", "b"].map(|name| start(&cluster, &[name]));
    for (name, (_, token)) in ["a", "b"].into_iter().zip(&holders) {
        cluster
            .kvcli(["lock", name, "--wait=100ms", "--", "true"])
            .expect_code(1)
            .expect_output(&["held by others", token]);
    }
    for (holder, _) in holders {
        process::signal(&holder, Signal::SIGTERM);
        code(holder);
    }
}

#[test]
fn kvcli_lock_admits_as_many_holders_as_slots_and_lists_their_values() {
    let cluster = Cluster::start(1);
    let first = start(&cluster, &["pool", "--slots=2", "--value=a\tb"]);
    let second = start(&cluster, &["pool", "--slots=2"]);
    let try_lock = |options: &[&str]| {
        cluster.kvcli([&["lock", "pool", "--wait=0s"], options, &["--", "true"]].concat())
    };
    try_lock(&["--slots=2"]).expect_code(1).expect_output(&["held by others", &first.1, &second.1]);
    try_lock(&["--slots=3", "-E75"]).expect_code(1).expect_output(&["number of slots: 2"]);
    let list = cluster.kvcli(["lock", "--list"]).expect_code(0).stdout;
    let list = String::from_utf8(list).expect("text");
    let cells = list.lines().map(|line| Vec::from_iter(line.split('\t')));
    let cells = Vec::from_iter(cells.map(|cells| [cells[2], cells[3], cells[9]]));
    assert_eq!(cells, [["held", "slots=2", "a\\tb"], ["held", "slots=2", ""]]);
    cluster
        .kvcli(["lock", "--list", "-o", "jsonl"])
        .expect_stdout(&[r#""slots":2"#, r#""value":"a\tb""#]);

    process::signal(&first.0, Signal::SIGTERM);
    code(first.0);
    try_lock(&["--slots=2"]).expect_code(0);
    try_lock(&[]).expect_code(1);
    try_lock(&["--shared"]).expect_code(1);
    try_lock(&["--slots=0"]).expect_code(2);
    try_lock(&["--slots=2", "--shared"]).expect_code(2);
    try_lock(&["--value", &"v".repeat(1025)]).expect_code(6).expect_output(&["1024 bytes"]);
    process::signal(&second.0, Signal::SIGTERM);
    code(second.0);
    try_lock(&["--slots=3"]).expect_code(0);
}

#[test]
fn the_conflict_exit_code_tells_a_busy_lock_from_a_failed_command() {
    let cluster = Cluster::start(1);
    let clerk = cluster.clerk();
    let _held = clerk.lock("busy").acquire(WAIT_MAX).expect("it is free");
    let lock = |name, wait, code| cluster.kvcli(["lock", name, wait, "-E", code, "--", "false"]);
    lock("busy", "--wait=0s", "75").expect_code(75).expect_output(&["held by others"]);
    lock("busy", "--wait=50ms", "0").expect_code(0);
    lock("free", "--wait=0s", "75").expect_code(1);
    lock("free", "--wait=0s", "256").expect_code(2);
    lock("free", "--ttl=15s", "75").expect_code(2).expect_output(&["--wait"]);
}

#[test]
fn a_semaphore_keeps_its_holders_values_and_queue_when_all_nodes_restart() {
    let mut cluster = Cluster::start(1);
    let clerk = cluster.clerk();
    let request = |slots| clerk.lock("pool").ttl(Duration::from_secs(3600)).slots(slots);
    let first = request(2).value("first").acquire(Duration::ZERO).expect("a slot is free");
    let _second = request(2).acquire(Duration::ZERO).expect("a slot is free");
    assert!(matches!(request(2).acquire(Duration::ZERO), Err(ClerkError::LockHeld)));
    assert!(matches!(request(3).acquire(WAIT_MAX), Err(ClerkError::SlotsDiffer { slots: 2, .. })));
    assert!(matches!(request(0).acquire(WAIT_MAX), Err(ClerkError::Rejected { .. })));
    let claims = || {
        let claims = clerk.locks("pool").expect("it serves").into_iter();
        Vec::from_iter(claims.map(|claim| (claim.held, claim.slots, claim.item.value)))
    };
    std::thread::scope(|scope| {
        let third = request(2).value("third");
        let third = scope.spawn(|| third.acquire(WAIT_MAX));
        wait_until("it waits", WAIT_MAX, || claims().len() == 3);
        cluster.kill(0);
        cluster.start_node(0);
        let expected = [(true, "first"), (true, ""), (false, "third")];
        assert_eq!(claims(), expected.map(|(held, value)| (held, Some(2), Vec::from(value))));
        first.release().expect("it was held");
        assert!(third.join().expect("no panic").expect("a slot is free").is_held());
    });
}

#[test]
fn releasing_a_revoked_lock_does_not_affect_the_next_holder() {
    let cluster = Cluster::start(1);
    let clerk = cluster.clerk();
    let other = cluster.clerk();
    let lock =
        || clerk.lock("l").ttl(Duration::from_secs(60)).acquire(WAIT_MAX).expect("it is free");
    let first = lock();
    other.revoke_lease(LeaseId::granted_at(first.token())).expect("it serves");
    let second = lock();
    assert!(matches!(first.release(), Err(ClerkError::LockLost)), "it had ended");
    let holders = other.locks("").expect("it serves");
    assert_eq!(holders.iter().map(|claim| claim.token).collect::<Vec<_>>(), [second.token()]);
}

#[test]
fn a_paused_holder_loses_the_lock_and_can_write_nothing_under_it() {
    let cluster = Cluster::start(1);
    let (paused, token) = start(
        &cluster,
        &["l", "--ttl=8s", "--", "sh", "-c", "echo $KV_LOCK_TOKEN; exec sleep 1000"],
    );
    let write = |value: &str| {
        cluster.kvcli_reading(format!("check-lock l {token}\nput k {value}\n").as_bytes(), ["txn"])
    };
    write("1").expect_code(0);
    process::signal(&paused, Signal::SIGSTOP);
    let (next, later) = start(&cluster, &["l"]);
    assert!(token.parse::<u64>().expect("a number") < later.parse().expect("a number"));
    write("2").expect_code(1).expect_output(&["check-lock l", "does not hold"]);
    process::signal(&paused, Signal::SIGCONT);
    assert_eq!(code(paused), Some(143), "its command was stopped meanwhile");
    process::signal(&next, Signal::SIGTERM);
    code(next);
}

#[test]
fn a_command_gets_sigterm_when_its_lock_cannot_be_renewed() {
    let mut cluster = Cluster::start(1);
    let (holder, _) = start(
        &cluster,
        &[
            "l",
            "--ttl=12s",
            "--",
            "sh",
            "-c",
            "trap 'exit 7' TERM; echo; while :; do sleep 0.05; done",
        ],
    );
    cluster.pause(0);
    assert_eq!(code(holder), Some(7), "it has got SIGTERM");
    cluster.resume(0);
}

#[test]
fn a_command_is_stopped_also_where_proc_belongs_to_an_outer_pid_namespace() {
    if host::lacks(
        "netns",
        "a_command_is_stopped_also_where_proc_belongs_to_an_outer_pid_namespace",
    ) {
        return;
    }
    let cluster = Cluster::start(1);
    let script = "trap 'exit 7' TERM; kill $PPID; for _ in $(seq 400); do sleep 0.05; done";
    let mut unshare = programs::command("unshare");
    unshare.args(["--pid", "--fork", "sh", "-c", r#""$@"; echo "code $?" >&2"#, "sh"]);
    unshare.arg(programs::kvcli()).args(["--endpoints", &cluster.endpoints(), "--timeout=1m"]);
    unshare.args(["lock", "l", "--", "sh", "-c", script]);
    CommandOutput::run(unshare, b"").expect_code(0).expect_output(&["code 7"]);
}

#[test]
fn kvcli_lock_exits_1_after_stopping_its_command_even_if_that_exits_0() {
    let mut cluster = Cluster::start(1);
    let (holder, _) = start(
        &cluster,
        &[
            "l",
            "--ttl=12s",
            "--",
            "sh",
            "-c",
            "trap 'exit 0' TERM; echo; while :; do sleep 0.05; done",
        ],
    );
    cluster.pause(0);
    assert_eq!(code(holder), Some(1));
    cluster.resume(0);
}

#[test]
fn kvcli_lock_exits_1_if_the_lock_was_revoked_while_its_command_ran() {
    let cluster = Cluster::start(1);
    let (holder, token) = start(
        &cluster,
        &[
            "l",
            "--ttl=1h",
            "--",
            "sh",
            "-c",
            "trap 'exit 0' USR1; echo $KV_LOCK_TOKEN; while :; do sleep 0.05; done",
        ],
    );
    cluster.kvcli(["lease", "revoke", &token]).expect_code(0);
    process::signal(&holder, Signal::SIGUSR1);
    assert_eq!(code(holder), Some(1));
}

#[test]
fn a_lock_wait_exits_3_instead_of_1_if_the_cluster_is_down() {
    let mut cluster = Cluster::start(1);
    let clerk = cluster.clerk();
    let _held = clerk.lock("l").ttl(Duration::from_secs(60)).acquire(WAIT_MAX).expect("it is free");
    let waiter = cluster.kvcli_command(
        &cluster.endpoints(),
        ["lock", "l", "--timeout=5s", "--ttl=3s", "--wait=8s", "--", "true"],
    );
    let waiter = process::spawn(waiter).expect("it starts");
    wait_until("it waits", WAIT_MAX, || clerk.locks("l").expect("it serves").len() >= 2);
    cluster.kill(0);
    assert_eq!(code(waiter), Some(3));
    cluster.start_node(0); // for the release
}

#[test]
fn a_lock_stays_mutually_exclusive_while_leaders_are_killed() {
    const ROUNDS: usize = 20;
    let mut cluster = Cluster::start(3);
    let clerks: Vec<Clerk> = (0..4).map(|_| cluster.clerk()).collect();
    let reader = cluster.clerk();
    std::thread::scope(|scope| {
        for clerk in clerks {
            scope.spawn(move || {
                for _ in 0..ROUNDS {
                    let lock = clerk
                        .lock("l")
                        .ttl(Duration::from_secs(60))
                        .acquire(WAIT_MAX)
                        .expect("others give it back");
                    // Not atomic without the lock.
                    let value = clerk
                        .get("k")
                        .expect("a majority is up")
                        .record
                        .map_or(Vec::new(), |value| value.value);
                    clerk.put("k", [value, vec![b'.']].concat()).expect("a majority is up");
                    lock.release().expect("it was held");
                }
            });
        }
        for _ in 0..2 {
            let leader = cluster.leader();
            cluster.kill(leader);
            cluster.start_node(leader);
            cluster.wait_healthy();
        }
    });
    assert_eq!(
        reader.get("k").expect("it serves").record.map(|value| value.value.len()),
        Some(4 * ROUNDS)
    );
    assert_eq!(reader.locks("").expect("it serves"), []);
    cluster.wait_equal();
}

#[test]
fn kvcli_lock_passes_its_config_path_to_the_command_in_the_environment() {
    let cluster = Cluster::start(1);
    let file = cluster.path().join("staging.toml").display().to_string();
    std::fs::write(&file, "").expect("a file");
    cluster
        .kvcli(["--config", &file, "lock", "l", "--", "printenv", "KVCLI_CONFIG"])
        .expect_code(0)
        .expect_stdout(&[&file]);
}
