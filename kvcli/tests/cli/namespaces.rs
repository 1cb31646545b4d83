//! Tests that with `--namespace` every command uses only that namespace's keys, and prints them
//! without its name.

use crate::fake::{Behaviour, Fake};
use crate::program::{run_at, run_reading, run_resume};

#[test]
fn t73_a_key_in_two_namespaces_stays_two_keys() {
    let node = Fake::new(Behaviour::Serves);
    for (namespace, value) in [("default", "1"), ("write", "2"), ("", "3")] {
        run_at(&[&node], ["--namespace", namespace, "put", "k", value]).expect(0);
    }
    run_at(&[&node], ["--namespace", "write", "delete", "--must-exist", "k"]).expect(0);
    assert_eq!(run_at(&[&node], ["--namespace", "default", "get", "k"]).expect(0).text(), "1");
    assert_eq!(run_at(&[&node], ["get", "k"]).expect(0).text(), "3");
    run_at(&[&node], ["--namespace", "write", "get", "k"]).expect(1);
    assert_eq!(node.keys(), [b"default/k".to_vec(), b"k".to_vec()]);
}

/// Scans and dumps stay within their namespace, even if the names of other namespaces begin alike.
#[test]
fn a_scan_shows_no_keys_of_other_namespaces() {
    let node = Fake::new(Behaviour::Serves);
    let names = ["a", "a-", "a0", "ab", "b"];
    for name in names {
        for key in ["b", "z", "/b"] {
            run_at(&[&node], ["--namespace", name, "put", key, name]).expect(0);
        }
    }
    run_at(&[&node], ["put", "a", "none"]).expect(0);
    for name in names {
        let scan = |args: &[&str]| {
            run_at(&[&node], [&["--namespace", name, "scan"], args].concat())
                .expect(0)
                .text()
                .to_owned()
        };
        assert_eq!(scan(&[]), format!("/b\t{name}\nb\t{name}\nz\t{name}\n"));
        assert_eq!(scan(&["--keys-only", "b"]), "b\n");
        assert_eq!(scan(&["--keys-only", "--from", "b"]), "b\nz\n");
        assert_eq!(scan(&["--keys-only", "--to", "b"]), "/b\n");
        let found = scan(&["-o", "json", "--limit", "1"]);
        assert!(found.starts_with(&format!("{{\"key\":\"/b\",\"value\":\"{name}\",")), "{found}");
        assert_eq!(run_at(&[&node], ["--namespace", name, "dump"]).expect(0).text(), scan(&[]));
    }
}

#[test]
fn namespaces_can_be_nested_like_directories() {
    let node = Fake::new(Behaviour::Serves);
    run_at(&[&node], ["--namespace", "users/old", "put", "ann", "1"]).expect(0);
    assert_eq!(
        run_at(&[&node], ["--namespace", "users/", "scan"]).expect(0).text(),
        "old/ann\t1\n"
    );
    assert_eq!(run_at(&[&node], ["get", "users/old/ann"]).expect(0).text(), "1");
}

#[test]
fn a_dump_of_one_namespace_is_loaded_into_another() {
    let node = Fake::new(Behaviour::Serves);
    run_reading(
        &[&node],
        b"k\tv\n{\"key\":\"a\\tb\",\"value\":\"w\"}\n",
        ["--namespace", "old", "load"],
    )
    .expect(0);
    let dump = run_at(&[&node], ["--namespace", "old", "dump"]).expect(0).stdout;
    run_reading(&[&node], &dump, ["--namespace", "new", "load"]).expect(0);
    assert_eq!(
        node.keys(),
        [&b"new/a\tb"[..], b"new/k", b"old/a\tb", b"old/k"].map(<[u8]>::to_vec)
    );
}

#[test]
fn the_shell_and_bench_commands_write_their_keys_under_the_given_namespace() {
    let node = Fake::new(Behaviour::Serves);
    let script = b"put k 1\n--namespace other put k 2\n--namespace '' put k 3\nget k\n";
    let mut command = crate::program::command_at(&[&node]);
    command.env("KVCLI_NAMESPACE", "mine").args(["shell"]);
    let ran = crate::program::feed(command, script).expect(0);
    assert_eq!(ran.text(), "1");
    assert_eq!(node.keys(), [&b"k"[..], b"mine/k", b"other/k"].map(<[u8]>::to_vec));
    let bench = [
        "--namespace",
        "load",
        "bench",
        "--clients",
        "1",
        "--keys",
        "1",
        "--warmup",
        "0",
        "--seconds",
        "1",
    ];
    run_at(&[&node], bench).expect(0);
    assert_eq!(node.value(b"load/bench/0000000000").map(|value| value.len()), Some(256));
}

#[test]
fn a_write_is_resumed_in_its_original_namespace() {
    let node = Fake::new(Behaviour::Mute);
    let mut command = crate::program::command_at(&[&node]);
    command.env("KVCLI_NAMESPACE", "it's mine").args(["--timeout", "300ms", "append", "k", "v"]);
    let finish = crate::program::feed(command, b"").expect(4).finish();
    node.set_behaviour(Behaviour::Serves);
    run_resume(&node, &finish).expect(0);
    assert_eq!(node.keys(), [b"it's mine/k".to_vec()], "{finish}");
}

#[test]
fn an_empty_key_is_refused_in_a_namespace_too() {
    let node = Fake::new(Behaviour::Serves);
    for args in
        [&["put", "", "v"][..], &["get", ""], &["delete", ""], &["cas", "--absent", "", "v"]]
    {
        run_at(&[&node], [&["--namespace", "n"], args].concat()).expect(6);
    }
    assert!(node.keys().is_empty());
}
