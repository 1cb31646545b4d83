//! Tests the output and the exit codes of `chaos sim`.

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Output, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use test_support::effort;

fn chaos(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_chaos"));
    command.arg("sim").args(args);
    command
}

/// The exit code, standard output and standard error of `chaos sim`.
struct Finished {
    code: Option<i32>,
    out: String,
    err: String,
}

fn run(args: &[&str]) -> Finished {
    let Output { status, stdout, stderr } = chaos(args).output().expect("chaos starts");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    Finished { code: status.code(), out: text(stdout), err: text(stderr) }
}

fn start(args: &[&str]) -> (Child, BufReader<impl Read>) {
    let mut child =
        chaos(args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("chaos starts");
    let out = BufReader::new(child.stdout.take().expect("a pipe"));
    (child, out)
}

/// Removes numbers that depend on real time.
fn timeless(text: &str) -> String {
    text.lines().filter(|line| !line.starts_with("simulated ")).collect::<Vec<_>>().join("\n")
}

#[test]
#[ignore = "full tier"]
fn simulating_a_seed_range_prints_its_settings_first_and_a_summary_last() {
    let Finished { code, out, err } = run(&["--seeds", "1..25", "--jobs", "2"]);
    assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
    let lines: Vec<&str> = out.lines().collect();
    assert_eq!(lines[0], "seeds=1..25 nodes=3 profile=default jobs=2");
    let counts: Vec<(&str, u64)> = lines[1]
        .split(", ")
        .map(|count| count.rsplit_once(' ').expect("name and number"))
        .map(|(name, number)| (name, number.parse().expect("a number")))
        .collect();
    assert_eq!(
        counts.iter().map(|(name, _)| *name).collect::<Vec<_>>(),
        [
            "requests",
            "crashes",
            "lost writes",
            "leader changes",
            "installs",
            "leader transfers",
            "member changes"
        ]
    );
    assert!(counts.iter().all(|(_, count)| *count > 0), "{out}");
    assert!(lines[2].starts_with("faults: "), "{out}");
    let words: Vec<&str> = lines[3].split_whitespace().collect();
    let [requests, "requests", "and", faults, "faults", ..] = words[..] else { panic!("{out}") };
    assert!(lines[4].starts_with("longest key "), "{out}");
    let words: Vec<&str> = lines[5].split_whitespace().collect();
    let ["keys", "checked", "again", "without", "log", "positions:", checked, ..] = words[..]
    else {
        panic!("{out}")
    };
    assert_ne!(checked, "0,");
    let words: Vec<&str> = lines[6].split_whitespace().collect();
    let ["simulated", seconds, "s", "in", wall, "s:", ratio, "x", ..] = words[..] else {
        panic!("{out}")
    };
    let number = |text: &str| text.parse::<f64>().expect("a number");
    assert!(number(seconds) >= 25.0 * 8.0 && number(wall) > 0.0 && number(ratio) > 0.0, "{out}");
    assert!(number(requests) >= 15.0 && number(faults) >= 1.0, "{out}");
    assert!(lines[6].ends_with(" committed writes per core-second"), "{out}");
    assert_eq!(lines[7..], ["seeds=1..25 passed"]);
}

#[test]
#[ignore = "full tier"]
fn the_same_seeds_print_the_same_on_any_number_of_cores() {
    let on = |jobs: &str| {
        let Finished { out, .. } = run(&[
            "--seeds",
            &format!("31..{}", 30 + effort::share(30)),
            "--nodes",
            "5",
            "--jobs",
            jobs,
        ]);
        timeless(&out).replace(&format!(" jobs={jobs}\n"), "\n")
    };
    assert_eq!(on("1"), on("3"));
}

#[test]
fn the_example_seed_in_the_docs_has_a_leader_most_of_the_time_and_a_leader_change() {
    let docs = include_str!("../../docs/testing/simulation.md");
    let example = docs.lines().find(|line| line.ends_with("# one seed, second by second")).unwrap();
    let args = Vec::from_iter(example.split_whitespace().skip(2).take_while(|word| *word != "#"));
    let Finished { out, .. } = run(&args);
    let seconds_with_leader = out.lines().filter(|row| row.contains(" L t")).count();
    let is_lively = seconds_with_leader >= 7 && !out.contains("leader changes 0");
    assert!(is_lively, "choose another seed for the page and for --help:\n{out}");
}

#[test]
fn the_leaders_file_of_a_simulated_run_covers_the_time_up_to_the_last_answer() {
    let dir = tests::unique::directory();
    let args = ["--seed", "2", "--faults", "none", "--out", dir.path().to_str().unwrap()];
    assert_eq!(run(&args).code, Some(0));
    let latest = |file: &str, field: &str| {
        let lines = std::fs::read_to_string(dir.path().join(file)).unwrap();
        let values = lines.lines().map(|line| line.parse::<serde_json::Value>().unwrap());
        values.filter_map(|value| value[field].as_u64()).max().unwrap()
    };
    let last_answer_ms = latest("history.jsonl", "return_ns") / 1_000_000;
    assert!(last_answer_ms <= latest("leaders.jsonl", "until_ms"));
}

#[test]
fn one_seed_shows_a_line_per_second_with_a_column_per_node() {
    let Finished { code, out, err } = run(&["--seed", "7", "--nodes", "5"]);
    assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
    let lines: Vec<&str> = out.lines().collect();
    assert_eq!(lines[0], "seed=7 nodes=5 profile=default");
    assert_eq!(
        lines[2].split_whitespace().collect::<Vec<_>>(),
        ["s", "n1", "n2", "n3", "n4", "n5", "faults"]
    );
    let rows: Vec<&str> =
        lines[3..].iter().copied().take_while(|line| !line.starts_with("requests ")).collect();
    assert!(rows.len() >= 8, "{out}");
    for (second, row) in rows[..rows.len() - 1].iter().enumerate() {
        assert!(row.trim_start().starts_with(&format!("{}.0  ", second + 1)), "{row}");
    }
    let last = rows[rows.len() - 1];
    let nodes = last.split("  ").filter(|cell| cell.contains(" t")).count();
    assert_eq!((nodes, last.matches("L t").count()), (5, 1), "all are up and one leads: {last}");
    assert_eq!(lines[lines.len() - 1], "seed=7 passed, and a second run was identical");
    let again = run(&["--seed", "7", "--nodes", "5"]).out;
    assert_eq!(timeless(&out), timeless(&again));
}

#[test]
fn a_trace_shows_every_event_and_is_the_same_every_time() {
    let Finished { code, out, .. } = run(&["--seed", "3", "--trace"]);
    assert_eq!(code, Some(0));
    for words in ["n1 starts, incarnation 1", " -> n", " append t", " leader i", "put "] {
        assert!(out.contains(words), "nothing says {words:?}");
    }
    assert_eq!(timeless(&out), timeless(&run(&["--seed", "3", "--trace"]).out));
}

#[test]
fn tracing_a_seed_exits_141_silently_when_stdout_is_closed() {
    let (mut child, mut out) = start(&["--seed", "3", "--trace"]);
    let mut line = String::new();
    out.read_line(&mut line).expect("a line");
    assert_eq!(line, "seed=3 nodes=3 profile=default\n");
    drop(out);
    let output = child.wait().and_then(|status| {
        let mut err = String::new();
        child.stderr.take().expect("a pipe").read_to_string(&mut err).map(|_| (status.code(), err))
    });
    assert_eq!(output.expect("it ends"), (Some(141), String::new()));
}

#[test]
fn simulating_a_seed_range_exits_141_when_stdout_is_closed() {
    let (mut child, out) = start(&["--seeds", "1..1000000", "--profile", "calm"]);
    drop(out);
    assert_eq!(child.wait().expect("it ends").code(), Some(141));
}

#[test]
#[ignore = "full tier"]
fn ctrl_c_during_a_seed_range_prints_the_summary_so_far_and_exits_130() {
    let (mut child, mut out) = start(&["--seeds", "1..1000000", "--profile", "calm"]);
    let mut text = String::new();
    while !text.contains("to seed 100: requests ") {
        assert!(out.read_line(&mut text).expect("text") > 0, "it ended: {text}");
    }
    kill(Pid::from_raw(child.id().try_into().expect("a pid")), Signal::SIGINT).expect("it runs");
    out.read_to_string(&mut text).expect("text");
    assert_eq!(child.wait().expect("it ends").code(), Some(130));
    let last = text.lines().last().expect("text");
    assert!(last.starts_with("interrupted: seeds=1..") && last.ends_with(" had passed"), "{text}");
    assert!(text.contains("\nsimulated "), "{text}");
}

#[test]
fn ctrl_c_during_the_first_seed_does_not_report_the_range_as_passed() {
    let (mut child, mut out) =
        start(&["--seeds", "1..1000000", "--profile", "storm", "--nodes", "7"]);
    let mut text = String::new();
    out.read_line(&mut text).expect("the seeds");
    kill(Pid::from_raw(child.id().try_into().expect("a pid")), Signal::SIGINT).expect("it runs");
    out.read_to_string(&mut text).expect("text");
    assert_eq!(child.wait().expect("it ends").code(), Some(130));
    // On a fast machine some seeds have finished, but never all.
    assert!(text.contains("\ninterrupted") && !text.contains("1..1000000 had passed"), "{text}");
}

#[test]
fn a_seed_range_in_which_no_operation_or_fault_occurred_is_inconclusive() {
    let Finished { code, out, .. } = run(&["--seeds", "8..9", "--for", "0s"]);
    assert_eq!(code, Some(4), "{out}");
    let never = "inconclusive: seeds=8..9 never had requests, crashes, lost writes, leader \
                 changes, installs, leader transfers, member changes";
    assert_eq!(out.lines().last(), Some(never), "no time, no seed");
}

#[test]
fn sim_defaults_to_fresh_seeds_and_a_time_limit_of_30_seconds() {
    let first_line = || {
        let (mut child, mut out) = start(&[]);
        let mut line = String::new();
        out.read_line(&mut line).expect("a line");
        child.kill().and_then(|()| child.wait()).expect("it has begun");
        line
    };
    let one = first_line();
    let other = first_line();
    assert!(one.contains(".. for=30s nodes=3 profile=default "), "{one}");
    assert_ne!(one, other, "the same seeds would find nothing new");
}

#[test]
fn an_open_ended_seed_range_stops_at_the_time_limit() {
    let Finished { code, out, .. } = run(&["--seeds", "1..", "--for", "2s"]);
    assert_eq!(
        out.lines().next(),
        Some(&*format!(
            "seeds=1.. for=2s nodes=3 profile=default jobs={}",
            std::thread::available_parallelism().expect("cores")
        ))
    );
    // On a slow machine the range may be too short to be conclusive.
    assert!(matches!(code, Some(0 | 4)), "{out}");
    let last = out.lines().last().expect("text");
    assert!(last.contains("seeds=1.."), "{out}");
}

#[test]
fn sim_explains_an_invalid_option_and_exits_64() {
    for (args, said) in [
        (&["--seeds", "5..3"][..], "5..3 is empty: the smaller seed comes first"),
        (&["--seeds", ""], "such as 1..1000"),
        (&["--seeds", "17"], "such as 1..1000"),
        (&["--seeds", "a..b"], "\"a\" is not a seed"),
        (&["--seeds", "1..2", "--seed", "1"], "cannot be used with"),
        (&["--seed", "one"], "invalid value 'one' for '--seed <N>'"),
        (&["--seed", "-1"], "unexpected argument '-1'"),
        (&["--nodes", "4"], "a simulated cluster has 3, 5 or 7 nodes"),
        (&["--nodes", "many"], "a simulated cluster has 3, 5 or 7 nodes"),
        (&["--trace"], "--seed <N>"),
        (&["--seeds", "1..2", "--trace"], "cannot be used with"),
        (&["--seeds", "1..2", "--end", "4s"], "cannot be used with"),
        (
            &["--profile", "stormy"],
            "unknown profile stormy: choose from default, calm, network, disk, crash, \
             snapshots, clients, sizes, bank, registry, caches, storm, damage, large",
        ),
        (&["--seed", "1", "--without", "rain"], "choose from kill, power-cut, "),
        (&["--seed", "1", "--faults", "1,two"], "\"two\" is not the number of a fault"),
        (&["--clerks", "1"], "--seed <N>"),
        (&["--jobs", "0"], "invalid value '0' for '--jobs <COUNT>'"),
        (&["--seeds", "1..", "--for", "soon"], "invalid value 'soon' for '--for <TIME>'"),
        (&["--no-such-flag"], "unexpected argument '--no-such-flag'"),
        (&["extra"], "unexpected argument 'extra'"),
    ] {
        let Finished { code, out, err } = run(args);
        assert_eq!((code, out.as_str()), (Some(64), ""), "{args:?}: {err}");
        assert!(err.contains(said), "{args:?}: {err}");
    }
}

#[test]
fn help_shows_examples_that_are_accepted() {
    let Finished { code, out, .. } = run(&["--help"]);
    assert_eq!(code, Some(0));
    let examples: Vec<&str> =
        out.lines().filter_map(|line| line.trim().strip_prefix("chaos sim")).collect();
    assert!(examples.len() >= 4, "{out}");
    for example in examples {
        let args: Vec<&str> =
            example.split(" | ").next().expect("a command").split_whitespace().collect();
        let (mut child, mut out) = start(&args);
        let mut line = String::new();
        out.read_line(&mut line).expect("text");
        assert!(line.starts_with("seed"), "{example}: {line}");
        child.kill().and_then(|()| child.wait()).expect("it has begun");
    }
}

/// Runs `chaos sim` on seeds 1 to 40 with `--sabotage`, which causes a violation on purpose.
/// Returns the exit code and the lines of output.
fn sabotaged(more: &[&str]) -> (Option<i32>, Vec<String>) {
    let Finished { code, out, err } =
        run(&[&["--seeds", "1..40", "--jobs", "2", "--sabotage"], more].concat());
    assert_eq!(err, "");
    (code, out.lines().map(str::to_owned).collect())
}

fn replay(line: &str) -> (Option<i32>, String) {
    let args: Vec<&str> = line
        .strip_prefix("replay: chaos sim ")
        .unwrap_or_else(|| panic!("{line}"))
        .split(' ')
        .collect();
    let Finished { code, out, .. } = run(&args);
    (code, out)
}

#[test]
#[ignore = "full tier"]
fn a_failure_prints_the_last_events_the_rule_and_a_command_that_repeats_it() {
    let (code, lines) = sabotaged(&["--nodes", "5", "--profile", "crash"]);
    let out = lines.join("\n");
    assert_eq!(code, Some(1), "{out}");
    assert!(lines.iter().any(|line| line.starts_with("the last 60 events of seed ")), "{out}");
    assert!(
        lines.iter().any(|line| line.contains("n1 starts, incarnation ") || line.contains(" -> n")),
        "{out}"
    );
    let broken = lines
        .iter()
        .find(|line| line.starts_with("VIOLATION in seed "))
        .unwrap_or_else(|| panic!("{out}"));
    let last = lines.last().expect("lines");
    assert!(last.ends_with(" --nodes 5 --profile crash --sabotage"), "{last}");
    let (code, again) = replay(last);
    assert_eq!(code, Some(1), "{again}");
    assert!(again.contains(broken.as_str()), "{broken}\n{again}");
}

#[test]
fn shrinking_leaves_a_handful_of_faults_and_a_command_that_fails_in_the_same_way() {
    let (code, lines) = sabotaged(&["--shrink"]);
    let out = lines.join("\n");
    assert_eq!(code, Some(1), "{out}");
    let rule = |text: &str| {
        let line =
            text.lines().find(|line| line.starts_with("VIOLATION in seed ")).map(str::to_owned);
        line.and_then(|line| line.rsplit_once(": ").map(|(_, rule)| rule.to_owned()))
            .unwrap_or_else(|| panic!("{text}"))
    };
    let faults = lines.iter().filter(|line| line.contains(" s, fault ")).count();
    assert!((1..=5).contains(&faults), "{out}");
    let replays: Vec<&String> = lines.iter().filter(|line| line.starts_with("replay: ")).collect();
    assert_eq!(replays.len(), 2, "{out}");
    let (code, again) = replay(replays[1]);
    assert_eq!((code, rule(&again)), (Some(1), rule(&out)), "{again}");
}

#[test]
fn a_simulation_passes_with_its_faults_and_clients_turned_off_by_options() {
    let Finished { code, out, .. } = run(&[
        "--seed",
        "5",
        "--faults",
        "none",
        "--without",
        "loss,delay,clock-skew",
        "--clerks",
        "0",
        "--end",
        "2s",
    ]);
    assert_eq!(code, Some(0), "{out}");
    assert!(out.contains("\nrequests "), "{out}");
    assert!(!out.contains("killed ") && !out.contains("power-lost "), "{out}");
}

#[test]
fn the_without_option_omits_the_named_kinds_of_faults() {
    let Finished { out, .. } = run(&["--seed", "7", "--without", "partition,kill"]);
    let out = timeless(&out);
    assert!(out.ends_with("and a second run was identical") && !out.contains("partition"), "{out}");
}

#[test]
fn the_html_report_of_a_simulation_shows_its_verdict_faults_and_leaders() {
    let dir = tempfile::tempdir().expect("a directory");
    let out = format!("--out={}", dir.path().display());
    for (args, code, words) in [
        (&["--seed=7", &out][..], 0, ">Passed<"),
        (&["--seed=2", "--sabotage", &out], 1, ">Violation<"),
    ] {
        let Finished { code: ended, out: printed, .. } = run(args);
        assert!(ended == Some(code) && !printed.contains("HardState"), "{printed}");
        let page = std::fs::read_to_string(dir.path().join("report.html")).expect("a page");
        assert!([words, "id=\"fault-1\"", " leads in term "].iter().all(|it| page.contains(it)));
    }
}
