//! Tests reads of the key history, and `kvcli revert`.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::Path;
use std::process::Stdio;

use clerk::{Clerk, Index, Options, Range, Step, Txn, Update, Watch, WatchOptions, Write};
use serde_json::Value;
use tests::cli::LONG_TIMEOUT;
use tests::wait::WAIT_MAX;
use tests::{Cluster, CommandOutput, host, process, programs, wait_until};
use wire::limits::{KEY_LEN_MAX, VALUE_LEN_MAX};

/// Runs `kvcli` with the words of this line, and expects the exit code.
#[track_caller]
pub(crate) fn run(cluster: &Cluster, code: i32, line: &str) -> CommandOutput {
    let mut command = cluster.kvcli_command(&cluster.endpoints(), line.split(' '));
    command.env("XDG_STATE_HOME", cluster.path());
    CommandOutput::run(command, b"").expect_code(code)
}

#[track_caller]
pub(crate) fn text(cluster: &Cluster, line: &str) -> String {
    String::from_utf8(run(cluster, 0, line).stdout).expect("text")
}

#[track_caller]
pub(crate) fn document(cluster: &Cluster, line: &str) -> Value {
    serde_json::from_str(&text(cluster, &format!("-ojson {line}"))).expect("JSON")
}

/// Runs each of `lines` as a `kvcli` command, and returns the cluster's log position afterwards.
pub(crate) fn after(cluster: &Cluster, lines: &[&str]) -> u64 {
    for line in lines {
        text(cluster, line);
    }
    document(cluster, "scan --count")["position"].as_u64().expect("a position")
}

/// Writes `count` keys named `PREFIX000000` and so on, and returns the cluster's log position
/// afterwards.
pub(crate) fn fill(cluster: &Cluster, prefix: &str, count: usize, value_len: usize) -> u64 {
    let clerk = cluster.clerk();
    let pairs: Vec<_> = (0..count)
        .map(|n| [format!("{prefix}{n:06}"), format!("{n:value_len$}")].map(String::into_bytes))
        .collect();
    for some in pairs.chunks(1000) {
        let then =
            some.iter().map(|[key, value]| Step::Write { key, write: Write::put(value) }).collect();
        clerk.txn(&Txn { then, ..Txn::default() }).expect("a transaction");
    }
    after(cluster, &[])
}

/// Adds the users `admin` and `app`, and runs later commands as `admin`. Returns the token file of
/// `app`.
pub(crate) fn add_users(cluster: &mut Cluster) -> String {
    let [admin, app] = ["admin", "app"].map(|name| {
        let file = cluster.path().join(name).display().to_string();
        after(cluster, &[&format!("user add {name}"), &format!("user token {name} {file}")]);
        file
    });
    text(cluster, "user grant admin admin --all");
    cluster.kvcli_args = vec![format!("--token-file={admin}")];
    app
}

#[test]
#[ignore = "full tier"]
fn a_large_delete_is_reverted_after_all_nodes_were_killed() {
    let mut cluster = Cluster::start_with_log(3, 16 << 20);
    let before = fill(&cluster, "app/", 100_000, 100);
    let dump = text(&cluster, "dump");
    assert_eq!(document(&cluster, "delete --prefix app/")["revertible"], true);
    cluster.kill_all();
    cluster.start_all();
    assert_eq!(text(&cluster, "dump"), "");
    let ran = run(&cluster, 0, &format!("revert --prefix app/ --to {before} --yes"));
    println!("{ran}");
    assert_eq!(ran.expect_output(&["not atomic", "100000 to add"]).stdout, b"100000\n");
    assert!(text(&cluster, "dump") == dump);
    cluster.wait_equal();
}

#[test]
fn get_scan_diff_and_revert_work_at_a_past_position_in_a_namespace() {
    let cluster = Cluster::start(1);
    let then = after(&cluster, &["put n/a 0", "put n/a 1", "put n/b 2", "put n/same 3", "put o 4"]);
    after(&cluster, &["append n/a +", "delete n/b", "put n/c \t", "put n/same 3", "put o 5"]);
    for (line, expected) in [
        ("get a", "1"),
        ("get a --stale -oplain", "1\n"),
        ("get b a", "b\t2\na\t1\n"),
        ("dump", "a\t1\nb\t2\nsame\t3\n"),
        ("ls --reverse --limit 2 --keys-only", "same\nb\n"),
        ("scan --count --from b", "2\n"),
        ("scan a -otable", "KEY  VERSION  VALUE\na          2  1\n"),
        ("diff", "changed\ta\t1\t1+\nremoved\tb\t2\t\nadded\tc\t\t\\t\n"),
        ("diff a -otable", "- a  1\n+ a  1+\n"),
        ("diff b -ojson", "{\"change\":\"removed\",\"key\":\"b\",\"previous\":\"2\"}\n"),
    ] {
        assert_eq!(
            text(&cluster, &format!("--namespace n {line} --at {then}")),
            expected,
            "{line}"
        );
    }
    let old = document(&cluster, &format!("get n/a --at {then}"));
    assert!(old["writes"] == 2 && old["created"].as_u64() < old["modified"].as_u64(), "{old}");
    assert_eq!(text(&cluster, "get o --at 0s"), "5");
    run(&cluster, 1, &format!("get n/c --at {then}"));
    run(&cluster, 1, "history never");
    run(&cluster, 2, &format!("revert o --to {then}")).expect_output(&["--yes"]);
    run(&cluster, 2, &format!("revert --prefix= --to {then} --yes")).expect_output(&["--all"]);
    let script = format!("revert --all --to {then} --dry-run\nrevert --all --to {then} --yes\n");
    let ran = cluster.kvcli_reading(script.as_bytes(), ["--namespace=n", "shell"]).expect_code(0);
    assert_eq!(ran.stdout, b"changed\ta\t1+\t1\nadded\tb\t\t2\nremoved\tc\t\\t\t\n3\n");
    assert_eq!(text(&cluster, "dump"), "n/a\t1\nn/b\t2\nn/same\t3\no\t5\n");
}

#[test]
fn history_commands_refuse_a_compacted_or_future_log_position() {
    let cluster = Cluster::start(1);
    let oldest = after(&cluster, &["put k secret", "put k public"]);
    after(&cluster, &[&*format!("compact {oldest}"); 2]);
    let named = format!("position {oldest}");
    for line in ["get k --at", "scan --at", "dump --at", "diff --at", "revert k -y --to", "compact"]
    {
        run(&cluster, 7, &format!("{line} {}", oldest - 1)).expect_output(&[&named]);
        run(&cluster, 7, &format!("{line} 1d")).expect_output(&[&named]);
        run(&cluster, 6, &format!("{line} {}", u64::MAX));
        run(&cluster, 2, &format!("{line} yesterday"));
    }
    assert_eq!(text(&cluster, "history k"), format!("{oldest}\t-\texists\t2\tpublic\t-\n"));
    assert_eq!(document(&cluster, "status")["history"]["oldest"], oldest);
    assert!(["status", "status -otable"].iter().all(|line| text(&cluster, line).contains(&named)));
}

#[test]
fn timestamps_printed_by_history_can_be_used_to_read_the_past() {
    let mut cluster = Cluster::start(1);
    after(&cluster, &["put n/app/a 1", "put n/other 1"]);
    cluster.kill_all();
    cluster.start_all();
    after(&cluster, &["put n/app/b 2"]);
    let lines = text(&cluster, "--namespace n history --prefix app/");
    let rows: Vec<Vec<_>> = lines.lines().map(|line| line.split('\t').collect()).collect();
    assert_eq!(rows.iter().map(|row| row[6]).collect::<Vec<_>>(), ["app/a", "app/b"]);
    for (time, count) in [("1y", 0), ("2020-01-01", 0), (rows[0][5], 1), (rows[1][5], 2)] {
        assert_eq!(text(&cluster, &format!("scan n/app/ --at {time}")).lines().count(), count);
    }
    run(&cluster, 6, "scan --at 2999-01-01");
    run(&cluster, 1, "history --prefix none/");
}

#[test]
#[ignore = "full tier"]
fn lowering_the_history_limit_releases_memory() {
    let cluster = Cluster::start_with_log(1, 1 << 30);
    for _ in 0..100 {
        fill(&cluster, "k/", 1000, 1500);
    }
    let resident = || process::memory_kib(cluster.pid(0), "VmRSS:") << 10;
    let history = document(&cluster, "cluster history")["bytes"].as_u64().expect("a size");
    let expected = resident() - history.saturating_sub(64 << 20) + (8 << 20);
    text(&cluster, "cluster history 4MiB");
    wait_until("memory is given back", WAIT_MAX, || resident() < expected);
}

#[test]
fn doctor_warns_when_the_history_covers_less_than_its_configured_age() {
    let cluster = Cluster::start(1);
    let is_short = || cluster.kvcli_reading(b"", ["doctor"]).to_string().contains("busiest keys");
    assert_eq!(document(&cluster, "cluster history 4MiB --age 1h")["wanted_age_ms"], 3_600_000);
    assert!(!is_short());
    fill(&cluster, "k/", 20_000, 0);
    assert!(is_short());
    text(&cluster, "cluster history --age 0s");
    assert!(!is_short());
}

#[test]
fn a_delete_says_whether_it_can_be_undone() {
    let cluster = Cluster::start(1);
    run(&cluster, 2, "cluster history 1MiB");
    assert_eq!(document(&cluster, "cluster history 4MiB")["budget_bytes"], 4 << 20);
    // Each key takes 1 KiB of the 3 MiB that a delete may have.
    let before = fill(&cluster, "k/", 3072, 752);
    assert_eq!(run(&cluster, 0, "delete --prefix k/ --dry-run").stderr, "");
    let offer = run(&cluster, 0, "delete --prefix k/ -otable").stderr;
    // The revert pushes its own target out of the history.
    let revert = offer[offer.find("revert").expect("a command")..].trim_end();
    assert_eq!(text(&cluster, &format!("{revert} --yes")), "3072\n");
    run(&cluster, 7, &format!("scan k/ --at {before}"));
    text(&cluster, "append k/000000 +");
    run(&cluster, 0, "delete --prefix k/ --dry-run").expect_output(&["too large to be undone"]);
    fill(&cluster, "k/", 4100, 752);
    run(&cluster, 0, "delete --prefix k/").expect_output(&["too large to be undone"]);
}

#[test]
fn a_delete_that_could_not_be_undone_asks_first_on_a_terminal() {
    let cluster = Cluster::start(1);
    text(&cluster, "cluster history 4MiB");
    let on_terminal = |arguments: &str, answer: &str, code| {
        let kvcli = programs::kvcli();
        let line = format!("'{}' --endpoints {} {arguments}", kvcli.display(), cluster.endpoints());
        let mut script = programs::command("script");
        script.args(["-qec", &line, "/dev/null"]).env("KVCLI_TIMEOUT", LONG_TIMEOUT);
        let screen = CommandOutput::run(script, answer.as_bytes()).expect_code(code).stdout;
        String::from_utf8_lossy(&screen).contains("[y/N]")
    };
    fill(&cluster, "small/", 3, 1);
    assert!(!on_terminal("delete --prefix small/", "", 0));
    let fill_large = || {
        for part in ["large/a", "large/b", "large/c"] {
            fill(&cluster, part, 20, 60_000);
        }
    };
    fill_large();
    assert!(on_terminal("delete --all", "\n", 1));
    assert_eq!(text(&cluster, "scan --count"), "60\n");
    assert!(on_terminal("delete --prefix large/", "y\n", 0));
    assert_eq!(text(&cluster, "scan --count"), "0\n");
    fill_large();
    assert!(!on_terminal("delete --prefix large/ --yes", "", 0));
    assert_eq!(text(&cluster, "scan --count"), "0\n");
}

/// Reverts all keys like [`during_prompt`].
fn revert_during(cluster: &Cluster, to: u64, lines: &[&str], answer: &str) -> String {
    during_prompt(cluster, &format!("revert --all --to {to}"), lines, answer)
}

/// Runs `command` on a terminal, and other commands while its confirmation prompt waits. It must
/// exit with 1. Returns what it prints after the prompt.
pub(crate) fn during_prompt(
    cluster: &Cluster,
    command: &str,
    lines: &[&str],
    answer: &str,
) -> String {
    let kvcli = programs::kvcli();
    let line = format!("'{}' --endpoints {} {command}", kvcli.display(), cluster.endpoints());
    let mut script = programs::command("script");
    script.args(["-qec", &line, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    script.env("KVCLI_TIMEOUT", LONG_TIMEOUT).env("XDG_STATE_HOME", cluster.path());
    let mut script = process::spawn(script).expect("it starts");
    let mut screen = BufReader::new(script.stdout.take().expect("a pipe"));
    let mut rest = String::new();
    screen.skip_until(b'?').expect("the question");
    after(cluster, lines);
    writeln!(script.stdin.as_ref().expect("a pipe"), "{answer}").expect("it reads");
    screen.read_to_string(&mut rest).expect("text");
    assert_eq!(script.wait().expect("it ends").code(), Some(1), "{rest}");
    rest
}

#[test]
fn a_revert_does_not_overwrite_keys_changed_during_its_prompt() {
    if host::lacks("terminal", "a_revert_does_not_overwrite_keys_changed_during_its_prompt") {
        return;
    }
    let cluster = Cluster::start(1);
    let then = after(&cluster, &["put a old", "put b old"]);
    after(&cluster, &["put a bad", "delete b", "put c bad"]);
    assert!(revert_during(&cluster, then, &[], "").contains("not confirmed"));
    for key in ["a", "b", "c"] {
        let screen = revert_during(&cluster, then, &[&format!("put {key} new")], "y");
        assert!(screen.contains(&format!("nothing was reverted: {key} has changed")), "{screen}");
    }
    assert_eq!(text(&cluster, "dump"), "a\tnew\nb\tnew\nc\tnew\n");

    let lease = document(&cluster, "lease grant 1h")["lease"].take();
    text(&cluster, &format!("put --lease {lease} leased old"));
    let then = fill(&cluster, "k/", 1100, 0);
    text(&cluster, "delete --all");
    let others = ["put a newer", "put b newer", "put c new", &format!("lease revoke {lease}")];
    let screen = revert_during(&cluster, then, &others, "y");
    for part in ["skipped: a has", "skipped: b has", "lease of leased", "1101 keys reverted"] {
        assert!(screen.contains(part), "{screen}");
    }
    assert_eq!(text(&cluster, "get a b k/001099"), "a\tnewer\nb\tnewer\nk/001099\t1099\n");
}

/// While a revert waits for confirmation, another client creates and deletes a key that the revert
/// would restore. The key is missing again, as it was when the revert was prepared, but that newer
/// delete must stand.
#[test]
fn a_revert_does_not_restore_a_key_that_was_recreated_and_deleted_meanwhile() {
    let name = "a_revert_does_not_restore_a_key_that_was_recreated_and_deleted_meanwhile";
    if host::lacks("terminal", name) {
        return;
    }
    let cluster = Cluster::start(1);
    let then = after(&cluster, &["put k old"]);
    text(&cluster, "delete k");
    let screen = revert_during(&cluster, then, &["put k new", "delete k"], "y");
    assert!(screen.contains("nothing was reverted: k has changed"), "{screen}");
    assert_eq!(text(&cluster, "dump"), "");
}

#[test]
fn an_interrupted_revert_can_be_continued_after_compaction() {
    let mut cluster = Cluster::start(1);
    fill(&cluster, "a/", 1024, 0);
    let then = fill(&cluster, "b/", 10, 0);
    let app = add_users(&mut cluster);
    after(&cluster, &["user grant app read --all", "user grant app write a/", "delete --all"]);
    let ran = run(&cluster, 5, &format!("revert --all --to {then} --yes --token-file {app}"));
    let said = ran.expect_output(&["1024 of 1034 keys reverted"]).stderr;
    let finish = said[said.rfind("revert --continue").expect("a command")..].trim_end();
    after(&cluster, &["delete a/000007", "compact now"]);
    run(&Cluster::start(1), 5, finish).expect_output(&["another cluster"]);
    assert_eq!(text(&cluster, finish), "10\n");
    assert_eq!(text(&cluster, "scan --count"), "1033\n", "the later delete stays");
    run(&cluster, 74, finish).expect_output(&["no such file"]);
}

#[test]
fn a_revert_restores_a_deleted_key_and_value_of_maximum_length() {
    let cluster = Cluster::start(1);
    let key = "k".repeat(KEY_LEN_MAX);
    let Index(then) = cluster.clerk().put(&key, vec![b'v'; VALUE_LEN_MAX]).expect("a put").position;
    after(&cluster, &["delete --all", &format!("revert {key} --to {then} --yes")]);
    assert_eq!(text(&cluster, &format!("get {key}")).len(), VALUE_LEN_MAX);
}

#[test]
fn a_user_reads_past_values_only_with_a_role_that_it_has_had_since_then() {
    let mut cluster = Cluster::start(1);
    let app = add_users(&mut cluster);
    after(&cluster, &["user grant app write lost", "user grant app read kept"]);
    let then = after(&cluster, &["put lost old", "put kept old", "put won old"]);
    after(&cluster, &["delete --all", "user revoke app write lost", "user grant app read won"]);
    let as_app =
        |code, line: &str| run(&cluster, code, &format!("{line} --token-file {app}")).stdout;
    for line in ["get --at @", "scan --at @", "diff --at @", "revert --dry-run --to @", "history"] {
        let line = line.replace('@', &then.to_string());
        assert!(String::from_utf8_lossy(&as_app(0, &format!("{line} kept"))).contains("old"));
        let too_old = if line == "history" { 1 } else { 7 };
        assert_eq!(as_app(too_old, &format!("{line} won")), b"");
        assert_eq!(as_app(5, &format!("{line} lost")), b"");
    }
    for line in
        [&format!("revert kept -y --to {then}"), &format!("compact {then}"), "cluster history 4MiB"]
    {
        as_app(5, line);
    }
}

fn disk_bytes(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| disk_bytes(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

#[test]
#[ignore = "full tier"]
fn memory_and_disk_stay_bounded_under_overwrites_and_appends() {
    let cluster = Cluster::start(1);
    text(&cluster, "cluster history 4MiB");
    let clerk = cluster.clerk();
    let value = vec![b'v'; 256 << 10];
    let memory = || process::memory_kib(cluster.pid(0), "VmRSS:") << 10;
    let before = memory();
    // 256 MiB in all.
    for _ in 0..256 {
        clerk.put("k", &value).expect("a put");
        for _ in 0..3 {
            clerk.append("k", &value).expect("an append");
        }
    }
    assert!(memory() < before + (128 << 20), "from {before} to {} bytes", memory());
    wait_until("old files are freed", WAIT_MAX, || {
        disk_bytes(&cluster.nodes[0].data_dir) < 64 << 20
    });
    // With a copy of the value for each append, this position would be gone.
    let then = after(&cluster, &[]);
    for _ in 0..100 {
        clerk.append("k", "+").expect("an append");
    }
    assert_eq!(text(&cluster, &format!("get k --at {then}")).len(), 1 << 20);
    assert!(document(&cluster, "cluster history")["bytes"].as_u64().expect("a size") <= 4 << 20);
}

/// Starts a watch of the prefix `n` after the log position `since`, with `node` as its only
/// endpoint.
fn watch_at(cluster: &Cluster, node: usize, since: Index) -> Watch {
    let options = Options::default().with_timeout(WAIT_MAX);
    let clerk = Clerk::new([cluster.endpoints_of([node])], options).expect("an endpoint");
    clerk.watch(WatchOptions::new(Range::prefix("n")).with_since(since).with_state(false))
}

fn expect_sums(watch: &mut Watch, sums: std::ops::RangeInclusive<i64>) {
    let expected = Vec::from_iter(sums.map(|sum| sum.to_string().into_bytes()));
    let mut seen = Vec::new();
    while seen.len() < expected.len() {
        match watch.next_within(WAIT_MAX) {
            Ok(Some(Update::Changes { changes, .. })) => {
                seen.extend(changes.into_iter().map(|change| change.value))
            }
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(seen, expected);
}

#[test]
fn a_watch_resumes_at_a_node_that_has_the_changes_only_from_a_snapshot() {
    let mut cluster = Cluster::prepare(3);
    cluster.run_args = vec!["--max-log-bytes=1000".into()];
    cluster.start_all();
    after(&cluster, &["incr n"]);
    cluster.kill(2);
    let clerk = cluster.clerk();
    let incr = || clerk.incr("n", 1).expect("an incr").position;
    let mut watch = watch_at(&cluster, 0, incr());
    incr();
    expect_sums(&mut watch, 3..=3);
    let since = watch.position().expect("it has begun");
    wait_until("no log has the next changes", WAIT_MAX, || {
        for _ in 0..20 {
            incr();
        }
        let status = cluster.status();
        ["n1", "n2"].iter().all(|name| status.number(name, "first_log_index") > Some(since.0 + 10))
    });
    let sum = clerk.incr("n", 1).expect("an incr").value;
    cluster.start_node(2);
    cluster.wait_equal();
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_healthy();
    cluster.wait_equal();
    cluster.kill(0);
    cluster.kill(1);
    expect_sums(&mut watch_at(&cluster, 2, since), 4..=sum);
}

#[test]
fn an_http_watch_sends_the_event_id_only_after_all_changes_of_a_large_delete() {
    let cluster = crate::web::http::start(1);
    let since = fill(&cluster, &"k".repeat(1000), 3000, 0);
    let deleted = document(&cluster, "delete --all")["position"].as_u64().expect("a position");
    let mut socket = std::net::TcpStream::connect(cluster.http_addr(0)).expect("it listens");
    write!(socket, "GET /watch?since={since} HTTP/1.0\r\n\r\n").expect("it reads");
    let mut lines = BufReader::new(socket).lines().map(|line| line.expect("text"));
    let id = |line: &String| line.strip_prefix("id: ")?.parse().ok();
    let is_event = |line: &String| line.starts_with("data: ");
    assert_eq!(
        lines.by_ref().take_while(|line| id(line) < Some(deleted)).filter(is_event).count(),
        3000
    );
    text(&cluster, "put later 1");
    assert!(lines.find(is_event).expect("it continues").contains("later"));
}

#[test]
fn the_examples_of_the_history_guide_print_the_documented_output() {
    let cluster = Cluster::start(1);
    // A script, and the block after it with its output.
    let guide = include_str!("../../../docs/guide/history.md");
    let script = tests::page::shell_blocks(guide).concat();
    let expected = tests::page::blocks_marked(guide, "").concat();
    let mut bash = programs::bash(&format!("set -eu; exec 2>&1\n{script}"));
    bash.env("KVCLI_ENDPOINTS", cluster.endpoints()).env("KVCLI_OUTPUT", "table");
    let printed =
        String::from_utf8(CommandOutput::run(bash, b"").expect_code(0).stdout).expect("text");
    // Positions and ages vary.
    let letters = |text: &str| text.replace(|c: char| c.is_ascii_digit() || c == ' ', "");
    assert_eq!(letters(&printed), letters(&expected), "{printed}");
}

#[test]
fn likely_mistakes_in_a_command_get_a_hint() {
    let cluster = Cluster::start(1);
    let position = after(&cluster, &["put app/a 1", "put dir/ 1", "user add app"]);
    for (line, hint) in [
        ("delete app/", "did you mean --prefix=app/?"),
        (&format!("revert app/* --to {position} --yes"), "did you mean --prefix=app/?"),
        ("delete --prefix app/*", "did you mean app/?"),
        ("user grant app write web/*", "did you mean web/?"),
        ("user grant app write web/", "there is no admin yet"),
    ] {
        run(&cluster, 0, line).expect_output(&[hint]);
    }
    assert_eq!(run(&cluster, 0, "delete dir/").stderr, "");
    let mut get = cluster.kvcli_command(&cluster.endpoints(), ["get", "app/a"]);
    get.env("KVCLI_NAME_SPACE", "app");
    CommandOutput::run(get, b"").expect_code(0).expect_output(&["did you mean KVCLI_NAMESPACE?"]);
    CommandOutput::kvnode(["recover", "--data-dir=d", "--new-cluster=a=h:1,b=h:2"])
        .expect_code(64)
        .expect_output(&["one member"]);
}

#[test]
fn a_load_shows_its_changes_in_a_dry_run_and_prints_an_undo_that_works() {
    let cluster = Cluster::start(1);
    let file = cluster.path().join("backup").display().to_string();
    after(&cluster, &["put app/a 1", "put app/b 2", "put app/c 3", "put other 4"]);
    after(&cluster, &[&format!("backup {file}"), "delete app/a", "put app/b new", "put other 5"]);
    let before = text(&cluster, "dump");
    let load = format!("load {file} --prefix app/");
    let ran = run(&cluster, 0, &format!("{load} --dry-run"));
    assert_eq!(ran.stdout, b"added\tapp/a\t\t1\nchanged\tapp/b\tnew\t2\n");
    ran.expect_output(&["1 to add, 1 to change, 1 equal"]);
    assert_eq!(text(&cluster, "dump"), before);

    let said = run(&cluster, 0, &load).expect_output(&["to undo it: ", "--prefix=app/\n"]).stderr;
    assert_eq!(text(&cluster, "get app/b"), "2");
    let (_, undo) = said.trim_end().rsplit_once(" revert ").expect("a command");
    text(&cluster, "put app/later 1");
    text(&cluster, &format!("revert {undo} --yes"));
    text(&cluster, "delete app/later"); // the undo has left it alone
    assert_eq!(text(&cluster, "dump"), before);
}

#[test]
fn the_undo_of_a_load_leaves_alone_what_others_wrote_between_its_transactions() {
    let cluster = Cluster::start(1);
    after(&cluster, &["put p/a old", "put p/b old", "put p/c old"]);
    let script = r#"
        line() { printf '%s\tnew\n' $1; until [ "$(kvcli get $1)" = new ]; do :; done; }
        {
            line p/a
            kvcli put elsewhere theirs >&2
            line p/b
            kvcli put p/b theirs >&2
            kvcli put p/c theirs >&2
            kvcli put p/other theirs >&2
            line p/c
        } | kvcli load"#;
    let mut load = programs::bash(script);
    load.env("KVCLI_ENDPOINTS", cluster.endpoints());
    let loaded = CommandOutput::run(load, b"").expect_code(0).expect_output(&["--except"]);
    let (_, undo) = loaded.stderr.trim_end().rsplit_once(" revert ").expect("a command");
    assert!(!undo.contains(','), "the write of another prefix needs no exception: {undo}");
    run(&cluster, 2, &format!("revert {undo} --except 9-99999 --yes")).expect_output(&["outside"]);
    run(&cluster, 0, &format!("revert {undo} --yes")).expect_output(&["left alone: p/b"]);
    assert_eq!(text(&cluster, "dump p/"), "p/a\told\np/b\ttheirs\np/c\ttheirs\np/other\ttheirs\n");
}

#[test]
fn a_dry_run_compares_more_values_than_fit_into_one_reply() {
    let cluster = Cluster::start(1);
    for key in ["a", "b", "c"] {
        cluster.kvcli_reading(&vec![b'x'; 1 << 20], ["put", key, "-"]).expect_code(0);
    }
    let ran = cluster.kvcli_reading(b"a\t1\nb\t2\nc\t3\n", ["load", "--dry-run"]);
    ran.expect_code(0).expect_output(&["3 to change"]);
}
