//! Tests every command in every output mode, on a terminal and in a pipe. It must work, or exit
//! with 2 before it sends a request.

use std::fs::File;
use std::io::Read;
use std::process::Stdio;

use nix::pty::{OpenptyResult, openpty};

use crate::fake::{Behaviour, Fake};
use crate::program::{command_at, run_at};

/// Runs `kvcli` on a pseudo-terminal, and returns its exit code and its output without carriage
/// returns.
fn on_terminal(node: &Fake, args: &[&str]) -> (Option<i32>, String) {
    on_terminal_with(node, args, &[])
}

/// Does the same as `on_terminal`, with these variables in the environment.
fn on_terminal_with(node: &Fake, args: &[&str], env: &[(&str, &str)]) -> (Option<i32>, String) {
    let OpenptyResult { master, slave } = openpty(None, None).expect("a terminal");
    let mut child = command_at(&[node])
        .args(args)
        .envs(env.iter().copied())
        .stdout(slave.try_clone().expect("a second name for it"))
        .stderr(slave)
        .spawn()
        .expect("kvcli runs");
    let mut text = Vec::new();
    // a terminal ends with EIO when nobody has it open
    let _ = File::from(master).read_to_end(&mut text);
    let code = child.wait().expect("kvcli ends").code();
    (code, String::from_utf8_lossy(&text).replace('\r', ""))
}

#[test]
fn colours_can_be_switched_off() {
    let node = Fake::new(Behaviour::Serves);
    for (no_color, term, has_colours) in
        [("1", "xterm", false), ("", "xterm", true), ("", "dumb", false)]
    {
        let env = [("NO_COLOR", no_color), ("TERM", term)];
        let (_, text) = on_terminal_with(&node, &["status"], &env);
        assert_eq!(text.contains('\x1b'), has_colours, "{env:?}: {text}");
    }
}

#[test]
fn every_command_works_in_every_output_mode_or_refuses_it_before_it_starts() {
    let headline = "healthy: 1/1 voters, leader n1, term 3, can lose 0\n";
    // The beginning of standard output; `None`: exit 2, and no request was sent.
    let cases: [(&[&str], [Option<&str>; 5]); 10] = [
        (
            &["put", "k", "v\x01"],
            [Some("OK\n"), Some(""), None, Some("{\"version\":"), Some("{\"version\":")],
        ),
        (
            &["append", "k", ""],
            [Some("OK\n"), Some(""), None, Some("{\"version\":"), Some("{\"version\":")],
        ),
        (
            &["get", "k"],
            [
                Some("v\\x01\n"),
                Some("v\\x01\n"),
                Some("v\x01"),
                Some("{\"key\":\"k\","),
                Some("{\"key\":\"k\","),
            ],
        ),
        (
            &["status"],
            [
                Some(headline),
                Some(headline.trim_end()),
                None,
                Some("{\"cluster_id\":"),
                Some("{\"cluster_id\":"),
            ],
        ),
        (&["wait"], [Some(headline), Some(""), None, Some("{\"verdict\":"), Some("{\"verdict\":")]),
        (
            &["scan"],
            [
                Some("KEY  VERSION  VALUE\nk "),
                Some("k\tv\\x01\n"),
                None,
                Some("{\"key\":\"k\","),
                Some("{\"key\":\"k\","),
            ],
        ),
        (
            &["dump"],
            [
                Some("KEY  VERSION  VALUE\nk "),
                Some("{\"key\":\"k\",\"value\":\"v\\u0001\"}\n"),
                None,
                Some("{\"key\":\"k\","),
                Some("{\"key\":\"k\","),
            ],
        ),
        (
            &["load", "/dev/null"],
            [Some(""), Some(""), None, Some("{\"lines\":0,"), Some("{\"lines\":0,")],
        ),
        (
            &["cas", "k", "--expect", "v\x01", "v\x01"],
            [Some("OK\n"), Some(""), None, Some("{\"swapped\":"), Some("{\"swapped\":")],
        ),
        (
            &["delete", "k"],
            [Some("OK\n"), Some(""), None, Some("{\"existed\":"), Some("{\"existed\":")],
        ),
    ];
    for (command, expected) in cases {
        for (mode, begins) in ["table", "plain", "raw", "json", "jsonl"].into_iter().zip(expected) {
            let node = Fake::new(Behaviour::Serves);
            run_at(&[&node], ["put", "k", "v\x01"]).expect(0);
            let before = node.asked().len();
            let args = [command, &["-o", mode]].concat();
            let ran = run_at(&[&node], &args);
            let (terminal_code, terminal) = on_terminal(&node, &args);
            assert_eq!(
                ran.code, terminal_code,
                "{args:?}: a mode that is asked for does not depend on the terminal"
            );
            match begins {
                None => assert!(
                    ran.code == Some(2) && ran.stdout.is_empty() && node.asked().len() == before,
                    "{args:?}: {ran:?}"
                ),
                Some(begins) => {
                    assert!(
                        ran.code == Some(0) && ran.text().starts_with(begins),
                        "{args:?}: {ran:?}"
                    );
                    assert_eq!(
                        ran.stderr.is_empty(),
                        command[0] != "dump" && command[0] != "load",
                        "{args:?}: {ran:?}"
                    );
                    assert!(
                        terminal.starts_with(begins)
                            || command[0] == "load" && terminal.contains(begins),
                        "{args:?}: {terminal:?}"
                    );
                    assert_eq!(begins.is_empty(), ran.stdout.is_empty(), "{args:?}: {ran:?}");
                }
            }
        }
    }
}

#[test]
fn terminals_get_tables_and_pipes_get_raw_bytes() {
    let node = Fake::new(Behaviour::Serves);
    let cases: [(&[&str], &str, &str); 5] = [
        (&["put", "k", "a\x1b\n"], "OK\n", ""),
        (&["append", "k", "b"], "OK\n", ""),
        // The append has run twice: on the terminal and in the pipe.
        (&["get", "k"], "a\\x1b\nbb\n", "a\x1b\nbb"),
        (&["wait"], "healthy: 1/1 voters, leader n1, term 3, can lose 0\n", ""),
        (&["delete", "k"], "OK\n", ""),
    ];
    for (args, on_a_terminal, in_a_pipe) in cases {
        let (code, text) = on_terminal(&node, args);
        assert_eq!((code, text.as_str()), (Some(0), on_a_terminal), "{args:?}");
        assert_eq!(run_at(&[&node], args).expect(0).text(), in_a_pipe, "{args:?}");
    }
}

#[test]
fn the_reason_for_waiting_is_printed_only_on_a_terminal() {
    let node = Fake::new(Behaviour::Follows(None));
    let args = ["--timeout", "1200ms", "get", "k"];
    let (code, text) = on_terminal(&node, &args);
    assert_eq!(code, Some(3));
    let line = format!("\n  {}: not the leader, knows of none\n", node.address);
    assert!(
        text.starts_with(&format!("waiting up to 1s 200ms (Ctrl-C ends it){line}kvcli: not done")),
        "{text:?}"
    );
    let child = command_at(&[&node]).args(args).stderr(Stdio::piped()).spawn().unwrap();
    let piped = String::from_utf8(child.wait_with_output().unwrap().stderr).unwrap();
    assert!(piped.starts_with("kvcli: not done"), "{piped:?}");
}
