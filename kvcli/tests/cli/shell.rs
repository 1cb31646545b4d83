//! Tests of `kvcli shell`.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;

use nix::pty::{OpenptyResult, openpty};
use wire::Reply;

use crate::fake::{Behaviour, Fake};
use crate::program::{CommandOutput, command, command_at, run_at, run_reading};

fn script(node: &Fake, lines: &str) -> CommandOutput {
    run_reading(&[node], lines.as_bytes(), ["shell"])
}

#[test]
fn the_shell_runs_each_line_as_a_command_with_posix_quoting() {
    let node = Fake::new(Behaviour::Serves);
    let lines = "# a comment\n\n  put 'a key' \"a value\"\nkvcli append 'a key' \\ more\nget 'a \
                 key' -o plain\nget 'a key'";
    let ran = script(&node, lines).expect(0);
    assert_eq!(
        (ran.text().as_str(), ran.stderr.as_str()),
        ("a value more\na value more", ""),
        "the last line needs no end"
    );
}

#[test]
fn a_byte_order_mark_is_not_part_of_the_first_command() {
    let node = Fake::new(Behaviour::Serves);
    let ran = run_reading(&[&node], b"\xef\xbb\xbfput k v\n", ["shell"]).expect(0);
    assert_eq!((ran.stderr.as_str(), node.value(b"k")), ("", Some(b"v".to_vec())));
}

#[test]
fn all_writes_of_a_shell_use_one_session() {
    let node = Fake::new(Behaviour::Serves);
    script(&node, "put a 1\nput b 2\nget a\nappend a 3\n").expect(0);
    let asked = node.asked();
    let writes: Vec<(&str, &str)> =
        asked.iter().filter_map(|asked| asked.strip_prefix("write ")?.split_once(' ')).collect();
    assert_eq!(writes.iter().map(|(_, number)| *number).collect::<Vec<_>>(), ["1", "2", "3"]);
    assert!(writes.iter().all(|(session, _)| *session == writes[0].0), "{asked:?}");
}

#[test]
fn a_shell_script_continues_after_a_command_that_exits_1_and_itself_exits_0() {
    let node = Fake::new(Behaviour::Serves);
    let ran = script(&node, "get nothing\ndelete --must-exist nothing\nput k v\n").expect(0);
    assert_eq!(node.value(b"k"), Some(b"v".to_vec()));
    assert_eq!(ran.stderr.matches("no such key: nothing").count(), 2, "{ran:?}");
}

#[test]
fn a_shell_script_stops_at_the_first_exit_code_above_1_and_exits_with_it() {
    let node = Fake::new(Behaviour::Serves);
    for (bad, code) in [
        ("no-such-command", 2),
        ("put", 2),
        ("put k 'v", 2),
        ("--timeout 300ms --endpoints 127.0.0.1:1 get k", 3),
        ("put '' v", 6),
        ("put k --file /no/such/file", 74),
        ("shell", 2),
        ("demo", 2),
    ] {
        let ran = script(&node, &format!("get nothing\n{bad}\nput after {code}\n")).expect(code);
        assert!(!ran.stderr.is_empty() && node.value(b"after").is_none(), "{bad}: {ran:?}");
    }
    node.set_behaviour(Behaviour::Answers(Reply::LeadershipLost));
    let ran = script(&node, "--timeout 300ms put k v\nput after v\n").expect(4);
    assert!(ran.finish().contains(" put k v"), "{ran:?}");
}

#[test]
fn a_script_on_standard_input_is_not_read_as_a_value() {
    let node = Fake::new(Behaviour::Serves);
    for line in ["put k -", "append k -", "cas k --absent -", "load", "load -"] {
        let ran = script(&node, &format!("{line}\nput after v\n")).expect(2);
        assert!(
            ran.stderr.contains("standard input is the script") && node.asked().is_empty(),
            "{ran:?}"
        );
    }
    script(&node, "put k --literal -\n").expect(0);
    assert_eq!(node.value(b"k"), Some(b"-".to_vec()));
}

#[test]
fn options_of_the_shell_are_defaults_that_a_line_can_override() {
    let node = Fake::new(Behaviour::Serves);
    let ran = run_reading(
        &[&node],
        b"put k v\nget k\nget k -o raw\nget nothing\nno-such-command\n",
        ["shell", "-o", "json"],
    )
    .expect(2);
    assert_eq!(
        ran.text(),
        "{\"version\":1,\"position\":6}\n{\"key\":\"k\",\"value\":\"v\",\"version\":1,\"modified\"\
         :6,\"position\":6}\nv"
    );
    let errors: Vec<serde_json::Value> =
        ran.stderr.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(
        errors.iter().map(|error| error["code"].as_u64().unwrap()).collect::<Vec<_>>(),
        [1, 2]
    );
}

#[test]
fn help_is_printed_and_the_script_continues() {
    let node = Fake::new(Behaviour::Serves);
    let ran =
        script(&node, "help\nhelp append\nget --help\nput k v\nexit\nput after v\n").expect(0);
    assert!(
        ran.text().contains("Exit codes:") && ran.text().contains("Append VALUE to the value"),
        "{ran:?}"
    );
    assert_eq!((node.value(b"k"), node.value(b"after")), (Some(b"v".to_vec()), None));
}

#[test]
fn a_shell_without_commands_sends_no_request() {
    let node = Fake::new(Behaviour::Serves);
    run_at(&[&node], ["shell"]).expect(0);
    assert!(node.asked().is_empty());
}

/// A `kvcli shell` on a pseudo-terminal.
struct InteractiveShell {
    child: std::process::Child,
    terminal: File,
    /// The output that has been read, but not yet been expected.
    unseen: String,
}

impl InteractiveShell {
    /// Starts a shell that talks to `node`, and keeps its history below `home`.
    fn start(node: &Fake, home: &std::path::Path) -> InteractiveShell {
        let OpenptyResult { master, slave } = openpty(None, None).expect("a terminal");
        let mut shell = command_at(&[node]);
        shell.arg("shell").env("XDG_STATE_HOME", home).env("TERM", "xterm");
        let duplicate = || slave.try_clone().expect("a free descriptor");
        shell.stdin(duplicate()).stdout(duplicate()).stderr(duplicate());
        let child = shell.spawn().expect("kvcli runs");
        InteractiveShell { child, terminal: File::from(master), unseen: String::new() }
    }

    /// Reads the shell's output up to the end of the next `text`.
    fn read_until(&mut self, text: &str) {
        loop {
            if let Some((_, rest)) = self.unseen.split_once(text) {
                self.unseen = rest.to_owned();
                return;
            }
            let mut bytes = [0; 1024];
            let count = self.terminal.read(&mut bytes).expect("the shell still runs");
            self.unseen += &String::from_utf8_lossy(&bytes[..count]);
        }
    }

    fn type_in(&mut self, keys: &str) {
        self.terminal.write_all(keys.as_bytes()).expect("the terminal is open");
    }

    /// Waits until the shell has ended, and returns its exit code.
    fn exit_code(mut self) -> Option<i32> {
        self.child.wait().expect("it ends").code()
    }
}

#[test]
fn an_interactive_shell_completes_words_shows_exit_codes_and_saves_typed_lines() {
    let node = Fake::new(Behaviour::Serves);
    let home = tempfile::tempdir().unwrap();
    let mut shell = InteractiveShell::start(&node, home.path());
    shell.read_until("kvcli> ");
    shell.type_in("appe\t\t'a long key' 'typed value'\r"); // the second Tab changes nothing
    shell.read_until("OK");
    shell.read_until("kvcli> ");
    shell.type_in("get 'a lo\t\r");
    shell.read_until("'a long key'");
    shell.read_until("typed value");
    shell.read_until("kvcli> ");
    shell.type_in("help\r");
    shell.read_until("exit, quit");
    shell.read_until("kvcli> ");
    shell.type_in("get nothing\r");
    shell.read_until("[exit 1]");
    shell.read_until("kvcli> ");
    shell.type_in(" put secret s\r");
    shell.read_until("OK");
    shell.read_until("kvcli> ");
    shell.type_in("half a line\x03");
    shell.read_until("kvcli> ");
    shell.type_in("\x04");
    assert_eq!(shell.exit_code(), Some(0));
    assert_eq!(node.value(b"a long key"), Some(b"typed value".to_vec()));
    let file = home.path().join("kvcli/history");
    let history = std::fs::read_to_string(&file).unwrap();
    assert!(
        history.contains("append 'a long key' 'typed value'\n")
            && history.contains("get nothing\n"),
        "{history}"
    );
    assert!(!history.contains("secret"), "a blank in front keeps a line out: {history}");
    assert_eq!(
        std::fs::metadata(&file).unwrap().permissions().mode() & 0o077,
        0,
        "for the user alone"
    );
}

#[test]
fn an_interactive_shell_runs_all_lines_that_are_pasted_at_once() {
    let node = Fake::new(Behaviour::Serves);
    let home = tempfile::tempdir().unwrap();
    let mut shell = InteractiveShell::start(&node, home.path());
    shell.read_until("kvcli> ");
    shell.type_in("put first 1\rput second 2\r");
    shell.read_until("OK");
    shell.read_until("kvcli> ");
    shell.type_in("exit\r");
    assert_eq!(shell.exit_code(), Some(0));
    assert_eq!(node.value(b"second"), Some(b"2".to_vec()));
}

#[test]
fn a_closed_pipe_ends_a_shell_silently() {
    let node = Fake::new(Behaviour::Serves);
    script(&node, "put k v\n").expect(0);
    let (reader, writer) = nix::unistd::pipe().unwrap();
    drop(reader);
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("script");
    std::fs::write(&path, "get k\nput after v\n").unwrap();
    let mut shell = command();
    shell
        .args(["--endpoints", &node.address, "shell"])
        .stdin(File::open(&path).unwrap())
        .stdout(writer);
    let ran = CommandOutput::from(shell.output().unwrap()).expect(141);
    assert!(ran.stderr.is_empty() && node.value(b"after").is_none(), "{ran:?}");
}
