//! The options that select keys: conditions of a delete, one level of a scan, and prefixes that
//! look like patterns.

use serde_json::{Value, json};
use tests::{Cluster, CommandOutput};

fn run(cluster: &Cluster, line: &str) -> CommandOutput {
    cluster.kvcli(line.split(' '))
}

fn text(cluster: &Cluster, line: &str) -> String {
    String::from_utf8(run(cluster, line).expect_code(0).stdout).expect("text")
}

fn documents(ran: &CommandOutput) -> Vec<Value> {
    let documents = serde_json::Deserializer::from_slice(&ran.stdout).into_iter();
    documents.collect::<Result<_, _>>().expect("JSON")
}

#[test]
fn a_delete_with_a_condition_removes_only_a_key_that_is_as_expected() {
    let cluster = Cluster::start(1);
    text(&cluster, "put k -old");
    for line in ["delete k --expect new", "delete k --version 2"] {
        run(&cluster, line).expect_code(1).expect_output(&["not deleted: k is at version 1"]);
    }
    for (line, code, fields) in [
        ("--version 2", 1, json!({"existed": true, "swapped": false, "version": 1})),
        ("--expect -old", 0, json!({"existed": true, "swapped": true})),
        ("--version 1", 1, json!({"existed": false, "swapped": false, "version": 0})),
    ] {
        let ran = run(&cluster, &format!("-o json delete k {line}")).expect_code(code);
        let mut document = documents(&ran).remove(0);
        assert!(document.as_object_mut().expect("an object").remove("position").is_some());
        assert_eq!(document, fields);
    }
    text(&cluster, "put k new");
    for line in ["--prefix k --expect new", "--all --version 2", "k --expect new --version 2"] {
        run(&cluster, &format!("delete {line}")).expect_code(2);
    }
    text(&cluster, "delete k --version 2");
    run(&cluster, "get k").expect_code(1);
}

#[test]
fn a_shallow_scan_lists_each_key_and_directory_of_one_level_once() {
    let cluster = Cluster::start(1);
    let many = (0..300).map(|number| format!("svc/{}/{number}", ["db", "web"][number % 2]));
    let keys = many.chain(["svc/", "svc/db", "svc/x:1", "svc/x:2", "top"].map(String::from));
    let lines = String::from_iter(keys.map(|key| key + "\tv\n"));
    cluster.kvcli_reading(lines.as_bytes(), ["load"]).expect_code(0);
    let before = documents(&run(&cluster, "-o json scan --count")).remove(0)["position"].take();
    text(&cluster, "delete --prefix svc/web/");
    for (options, names) in [
        ("--stale", "svc/ top"),
        ("svc", "svc/"),
        ("svc/", "svc/ svc/db svc/db/ svc/x:1 svc/x:2"),
        ("svc/ --separators /:", "svc/ svc/db svc/db/ svc/x:"),
        (&format!("svc/ --at {before}"), "svc/ svc/db svc/db/ svc/web/ svc/x:1 svc/x:2"),
        ("svc/ --reverse --limit 4", "svc/x:2 svc/x:1 svc/db/ svc/db"),
        ("svc/ --from svc/db/5 --to svc/x:2", "svc/db/ svc/x:1"),
        ("svc/ --count", "5"),
        ("--namespace svc d", "db db/"),
    ] {
        let listed = text(&cluster, &format!("ls --shallow {options}"));
        assert_eq!(listed, names.replace(' ', "\n") + "\n", "{options}");
    }
    let listed = documents(&cluster.kvcli_reading(b"ls --shallow -o jsonl\n", ["shell"]));
    let position = &listed[1]["position"];
    assert_eq!(listed[0], json!({"key": "svc/", "directory": true, "position": position}));
    assert!(listed[1]["key"] == "top" && listed[1]["version"] == 1, "{listed:?}");
    for line in ["ls --separators :", "ls --shallow --separators=", "ls --shallow --separators é"]
    {
        run(&cluster, line).expect_code(2).expect_output(&["--separators"]);
    }
}

#[test]
fn a_pattern_that_matches_nothing_is_said_to_be_a_prefix() {
    let cluster = Cluster::start(1);
    text(&cluster, "put svc/a 1");
    let dir = cluster.path().join("mirror");
    let mirror = format!("watch --limit 0 --into {}", dir.display());
    let commands = [
        "ls",
        "ls --count",
        "ls --shallow",
        "du",
        "dump",
        "diff --at now",
        "history --prefix",
        "lock --list",
        "delete --dry-run --prefix",
        &mirror,
    ];
    let warning = "svc/* is taken as a prefix, in which * is no wildcard; did you mean svc/?";
    for command in commands {
        run(&cluster, &format!("{command} svc/*")).expect_one_of(&[0, 1]).expect_output(&[warning]);
    }
    cluster.kvcli_reading(b"k\tv\n", ["load", "--prefix", "svc/*"]).expect_output(&[warning]);
    for pattern in ["*.json", "svc/*/port", "svc/?"] {
        let ran = run(&cluster, &format!("delete --prefix {pattern}")).expect_output(&["wildcard"]);
        assert!(!ran.stderr.contains("did you mean"), "that would delete more: {ran}");
    }
    run(&cluster, "-o json ls *").expect_code(0).expect_output(&["{\"warning\":", "empty prefix"]);

    text(&cluster, "put svc/* 1");
    for command in ["ls", "ls --shallow", "diff --at now", "history --prefix"] {
        let ran = run(&cluster, &format!("{command} svc/*")).expect_code(0);
        assert!(!ran.stderr.contains("wildcard"), "{ran}");
    }
}
