//! Tests of `kvcli demo` with real nodes, with and without a terminal, and for every way in which
//! it can exit.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;
use tests::browser::Browser;
use tests::{host, programs, unique};

/// The timeout of every wait in these tests. Waits usually take a small fraction of it.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The directories of one test's demos, to find files and processes that they leave behind.
struct DemoDirs {
    dir: TempDir,
    /// The demo's `XDG_STATE_HOME`, where its shell saves the typed lines.
    state: TempDir,
}

impl DemoDirs {
    fn new() -> DemoDirs {
        DemoDirs { dir: unique::directory(), state: unique::directory() }
    }

    fn demo(&self) -> Command {
        // If the tests run under `nohup`, the demo would inherit that SIGHUP is ignored.
        let mut command = Command::new("env");
        command.arg("--default-signal=HUP").arg(programs::kvcli());
        command.arg("demo").env("TMPDIR", self.dir.path()).stdin(Stdio::null());
        command
    }

    /// Runs a demo without a terminal to its end.
    fn run(&self) -> Output {
        self.demo().output().unwrap()
    }

    /// Starts a demo and waits for a line with this beginning.
    fn start_until(&self, beginning: &str) -> Running {
        let mut child = self.demo().stdout(Stdio::piped()).spawn().unwrap();
        let mut stdout = BufReader::new(child.stdout.take().unwrap());
        let mut said = String::new();
        while !said.lines().any(|line| line.starts_with(beginning)) {
            assert!(
                stdout.read_line(&mut said).unwrap() > 0,
                "the demo ended before {beginning:?}: {said}"
            );
        }
        Running { child, stdout, said }
    }

    /// Returns the command lines of the `kvnode` processes that use this test's directory.
    fn nodes(&self) -> Vec<String> {
        let dirs = self.dir.path().to_str().unwrap();
        let commands = tests::process::command_lines().map(|line| line.join(" "));
        commands.filter(|command| command.contains("kvnode") && command.contains(dirs)).collect()
    }

    fn files(&self) -> Vec<PathBuf> {
        std::fs::read_dir(self.dir.path()).unwrap().map(|entry| entry.unwrap().path()).collect()
    }

    fn assert_nothing_left(&self) {
        assert_eq!(self.nodes(), Vec::<String>::new(), "processes are left");
        assert_eq!(self.files(), Vec::<PathBuf>::new(), "files are left");
    }
}

/// A running demo process, with its output so far.
struct Running {
    child: Child,
    stdout: BufReader<std::process::ChildStdout>,
    said: String,
}

impl Running {
    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(i32::try_from(self.child.id()).unwrap()), signal).unwrap();
    }

    fn wait(mut self) -> (ExitStatus, String) {
        self.stdout.read_to_string(&mut self.said).unwrap();
        (self.child.wait().unwrap(), self.said)
    }
}

/// Copies the `kvcli` program to `to`. It uses `cp`, because children of other tests would inherit
/// our open file, and a file that is open for writing cannot be run.
fn copy_kvcli(to: &Path) {
    assert!(Command::new("cp").arg(programs::kvcli()).arg(to).status().unwrap().success());
}

fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + WAIT_MAX;
    while !holds() {
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        // sleeps because the state of another process can only be polled
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Returns the numbers in a line, in order.
fn numbers(line: &str) -> Vec<u64> {
    line.split(|c: char| !c.is_ascii_digit()).filter_map(|digits| digits.parse().ok()).collect()
}

#[test]
fn without_a_terminal_the_demo_prints_every_step_and_leaves_no_files_or_processes() {
    let dirs = DemoDirs::new();
    let output = dirs.run();
    let stdout = String::from_utf8(output.stdout).unwrap();
    assert!(
        output.status.success(),
        "{:?}: {stdout}{}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    let warning = match env!("KVRAFT_OPT_LEVEL") {
        "0" => {
            "kvcli: this build is not optimised; to measure speed, use `cargo build --release`\n"
        }
        _ => "",
    };
    assert_eq!(String::from_utf8_lossy(&output.stderr), warning);

    let lines: Vec<&str> = stdout.lines().filter(|line| !line.is_empty()).collect();
    assert_eq!(
        lines[0].split_whitespace().collect::<Vec<_>>(),
        ["node", "client", "address", "pid", "role"]
    );
    let mut roles = Vec::new();
    for (line, name) in lines[1..4].iter().zip(["n1", "n2", "n3"]) {
        let cells: Vec<&str> = line.split_whitespace().collect();
        assert_eq!((cells[0], cells.len()), (name, 4), "{line}");
        assert!(cells[1].parse::<std::net::SocketAddr>().unwrap().ip().is_loopback(), "{line}");
        assert!(cells[2].parse::<u32>().unwrap() > 1, "{line}");
        roles.push(cells[3]);
    }
    let leader = 1 + roles.iter().position(|role| *role == "leader").unwrap();
    roles.sort_unstable();
    assert_eq!(roles, ["follower", "follower", "leader"]);

    let tour = [
        "$ kvcli put greeting hello",
        "OK",
        "$ kvcli append greeting ', world'",
        "OK",
        "$ kvcli get greeting",
        "hello, world",
    ];
    assert_eq!(lines[4..10], tour);

    // killed n2: n3 leads after 38 ms; 412 acknowledged appends: 0 lost, 0 doubled
    let killed = numbers(lines[10]);
    let dead = killed[0];
    let successor = killed[1];
    let appends = killed[3];
    let expected = format!(
        "killed n{dead}: n{successor} leads after {} ms; {appends} acknowledged appends: 0 lost, \
         0 doubled",
        killed[2]
    );
    assert!(lines[10].starts_with(&expected), "{}", lines[10]);
    assert!(dead != successor && appends >= 100, "{}", lines[10]);
    assert!((1..=3).contains(&dead) && leader <= 3);
    assert!(
        lines[11].starts_with(&format!("restarted n{dead}: it has caught up after ")),
        "{}",
        lines[11]
    );
    assert_eq!(lines[12..], ["stopped; nothing left"]);
    dirs.assert_nothing_left();
}

#[test]
fn killing_the_demo_ends_its_nodes_and_the_next_demo_removes_its_directory() {
    let dirs = DemoDirs::new();
    let demo = dirs.start_until("n3 ");
    assert_eq!(dirs.nodes().len(), 3);
    demo.signal(Signal::SIGKILL);
    assert_eq!(demo.wait().0.signal(), Some(Signal::SIGKILL as i32));
    wait_until("no node is left", || dirs.nodes().is_empty());
    assert_eq!(dirs.files().len(), 1, "nobody was left to remove it");
    // A child that the demo has just forked shares the lock until it calls exec or dies.
    wait_until("the directory is unlocked", || {
        std::fs::File::open(&dirs.files()[0]).unwrap().try_lock().is_ok()
    });

    assert!(dirs.run().status.success());
    dirs.assert_nothing_left();
}

#[test]
fn sigint_and_sigterm_make_the_demo_clean_up_and_exit_130_and_143() {
    for (signal, code) in [(Signal::SIGINT, 130), (Signal::SIGTERM, 143)] {
        let dirs = DemoDirs::new();
        let demo = dirs.start_until("node ");
        demo.signal(signal);
        let (status, said) = demo.wait();
        assert_eq!(status.code(), Some(code), "{signal}: {said}");
        assert_eq!(said.lines().last(), Some("stopped; nothing left"), "{signal}");
        dirs.assert_nothing_left();
    }
}

#[test]
fn a_closed_stdout_ends_the_demo_silently_with_141() {
    let dirs = DemoDirs::new();
    let mut child = dirs.demo().stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    let output = child.wait_with_output().unwrap();
    assert_eq!(
        (output.status.code(), String::from_utf8_lossy(&output.stderr).as_ref()),
        (Some(141), "")
    );
    dirs.assert_nothing_left();
}

#[test]
fn the_printed_commands_restart_a_kept_demo_cluster_with_its_data() {
    let dirs = DemoDirs::new();
    let kept = dirs.dir.path().join("it's kept"); // a name that the printed commands must quote
    let output = dirs.demo().arg("--keep").arg(&kept).output().unwrap();
    let stdout = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{stdout}{}", String::from_utf8_lossy(&output.stderr));
    assert!(!stdout.contains("nothing left"), "{stdout}");
    assert_eq!(dirs.nodes(), Vec::<String>::new());

    let commands: Vec<&str> =
        stdout.lines().filter(|line| line.contains(" run --data-dir ")).collect();
    assert_eq!(commands.len(), 3, "{stdout}");
    let endpoint = stdout
        .lines()
        .find(|line| line.starts_with("n2 "))
        .unwrap()
        .split_whitespace()
        .nth(1)
        .unwrap();
    let mut nodes: Vec<Child> = commands
        .iter()
        .map(|command| {
            Command::new("sh")
                .arg("-c")
                .arg(format!("exec {command}"))
                .stderr(Stdio::null())
                .spawn()
                .unwrap()
        })
        .collect();
    let got = programs::command(programs::kvcli())
        .args(["--endpoints", endpoint, "--timeout", "30s", "get", "greeting"])
        .output()
        .unwrap();
    for node in &mut nodes {
        node.kill().unwrap();
        node.wait().unwrap();
    }
    assert_eq!(
        String::from_utf8_lossy(&got.stdout),
        "hello, world",
        "{}",
        String::from_utf8_lossy(&got.stderr)
    );
}

#[test]
fn demo_keep_refuses_a_directory_that_is_not_empty() {
    let dirs = DemoDirs::new();
    std::fs::write(dirs.dir.path().join("mine"), "precious").unwrap();
    let output = dirs.demo().arg("--keep").arg(dirs.dir.path()).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("not empty"));
    assert_eq!(dirs.files().len(), 1);
}

#[test]
fn without_kvnode_the_demo_prints_the_searched_places() {
    let dirs = DemoDirs::new();
    // The same program in a directory without kvnode.
    let alone = dirs.dir.path().join("kvcli");
    copy_kvcli(&alone);
    let output = Command::new(&alone).arg("demo").env("PATH", "").output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(74), "{stderr}");
    assert!(
        stderr.contains(dirs.dir.path().join("kvnode").to_str().unwrap())
            && stderr.contains("PATH"),
        "{stderr}"
    );
}

#[test]
fn the_demo_takes_other_ports_if_one_is_in_use() {
    let dirs = DemoDirs::new();
    // The demo runs the kvnode beside it. This one lets the first start of n3 fail, once the demo
    // has talked to the others. It sleeps because nothing shows when that has happened. If a second
    // is too short, the test still passes.
    let kvcli = dirs.state.path().join("kvcli");
    let kvnode = dirs.state.path().join("kvnode");
    copy_kvcli(&kvcli);
    let script = r#"#!/bin/sh
case "$*" in run*/n3*) mkdir "$0.failed" 2>/dev/null && { sleep 1; echo Address already in use >&2; exit 69; };; esac
exec "$REAL" "$@"
"#;
    // Another process writes it: a file that this one has open while a thread forks cannot be
    // executed.
    assert!(
        Command::new("sh")
            .args(["-c", r#"echo "$1" > "$0" && chmod +x "$0""#])
            .arg(&kvnode)
            .arg(script)
            .status()
            .unwrap()
            .success()
    );
    let mut demo = Command::new(kvcli);
    demo.arg("demo").env("TMPDIR", dirs.dir.path()).env("REAL", programs::kvnode());
    let output = demo.stdin(Stdio::null()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(kvnode.with_extension("failed").exists());
    dirs.assert_nothing_left();
}

/// A demo on a pseudo-terminal.
struct TerminalSession {
    child: Child,
    keyboard: std::fs::File,
    screen: Receiver<Vec<u8>>,
    /// The output that was not read by the test yet.
    unseen: String,
}

impl TerminalSession {
    fn start(dirs: &DemoDirs) -> TerminalSession {
        let pty = nix::pty::openpty(None, None).unwrap();
        let terminal = || Stdio::from(pty.slave.try_clone().unwrap());
        let mut demo = dirs.demo();
        demo.env("TERM", "xterm").env("XDG_STATE_HOME", dirs.state.path());
        let child = demo.stdin(terminal()).stdout(terminal()).stderr(terminal()).spawn().unwrap();
        let keyboard = std::fs::File::from(pty.master);
        let mut master = keyboard.try_clone().unwrap();
        let (sender, screen) = channel();
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            // Reading fails when the other side is closed.
            while let Ok(count @ 1..) = master.read(&mut bytes) {
                if sender.send(bytes[..count].to_vec()).is_err() {
                    break;
                }
            }
        });
        TerminalSession { child, keyboard, screen, unseen: String::new() }
    }

    fn send_keys(&mut self, keys: &str) {
        self.keyboard.write_all(keys.as_bytes()).unwrap();
    }

    /// Starts a demo, and waits for its prompt. Returns the session and the address of the demo's
    /// HTTP server.
    fn at_prompt(dirs: &DemoDirs) -> (TerminalSession, String) {
        let mut session = TerminalSession::start(dirs);
        session.wait_for("http://");
        let page = session.wait_for("/").replace('/', "");
        session.wait_for("kvcli> ");
        (session, page)
    }

    /// Types a command, and returns the output up to the next prompt.
    fn ask(&mut self, command: &str) -> String {
        self.send_keys(&format!("{command}\n"));
        self.wait_for("\n"); // the echo
        self.wait_for("kvcli> ")
    }

    /// Types a fault command such as `\kill leader`, retrying while there is no leader. Returns the
    /// name of the affected node, which follows the text `report` in the output.
    fn hit_leader(&mut self, verb: &str, report: &str) -> String {
        // A busy machine can cause an election at any time.
        tests::wait_for("there is a leader", WAIT_MAX, || {
            let said = self.ask(&format!("{verb} leader"));
            let name = said.split_once(report).map(|(_, rest)| rest[..2].to_owned());
            name.ok_or(said)
        })
    }

    /// Ends the demo with Ctrl-D.
    fn end(mut self) {
        self.send_keys("\x04");
        self.wait_for("stopped; nothing left\n");
        assert_eq!(self.child.wait().unwrap().code(), Some(0));
    }

    /// Waits for this text, and returns all output up to its end.
    fn wait_for(&mut self, what: &str) -> String {
        loop {
            if let Some(at) = self.unseen.find(what) {
                return self.unseen.drain(..at + what.len()).collect();
            }
            let bytes = self
                .screen
                .recv_timeout(WAIT_MAX)
                .unwrap_or_else(|_| panic!("{what:?} did not appear: {}", self.unseen));
            self.unseen.push_str(&String::from_utf8_lossy(&bytes).replace('\r', ""));
        }
    }
}

fn get_page(address: &str) -> String {
    let mut stream = std::net::TcpStream::connect(address).unwrap();
    write!(stream, "GET / HTTP/1.0\r\nHost: {address}\r\n\r\n").unwrap();
    std::io::read_to_string(stream).unwrap()
}

#[test]
fn the_demo_shell_runs_commands_and_kills_restarts_and_pauses_nodes() {
    let dirs = DemoDirs::new();
    let mut session = TerminalSession::start(&dirs);
    session.wait_for("0 lost, 0 doubled");
    session.wait_for("http://");
    let page = session.wait_for("/").replace('/', "");
    session.wait_for("In a second terminal:\n  export KVCLI_ENDPOINTS=127.0.0.1:");
    session.wait_for("kvcli> ");

    session.send_keys("\\status\n");
    let table = session.wait_for("kvcli> ");
    assert_eq!(table.matches("follower").count(), 2, "{table}");
    assert_eq!(table.matches("leader").count(), 1, "{table}");

    session.send_keys("put 'a key' \"its value\"\n");
    session.wait_for("OK\n");
    session.send_keys("get 'a key'\n");
    session.wait_for("its value\n"); // not the echo: that has quotes
    session.send_keys("get nothing\n");
    session.wait_for("[exit 1]");

    session.send_keys("\\kill leader\n");
    session.wait_for("killed n");
    session.wait_for(" leads after ");
    session.wait_for("kvcli> ");
    session.send_keys("\\status\n");
    let table = session.wait_for("kvcli> ");
    let dead =
        table.lines().find(|line| line.contains("down")).unwrap_or_else(|| panic!("{table}"))[..2]
            .to_owned();
    session.send_keys("get 'a key'\n");
    session.wait_for("its value\n");

    session.send_keys("\\kill leader\n");
    session.wait_for("without a majority");
    tests::wait::wait_until("the page's address leads to the last node", WAIT_MAX, || {
        let response = get_page(&page);
        let node = response.split("http://").nth(1).and_then(|url| url.split('/').next());
        node.is_some_and(|node| get_page(node).contains("<title>kvraft"))
    });
    session.send_keys(&format!("\\restart {dead}\n"));
    session.wait_for(&format!("restarted {dead}: it has caught up"));
    session.send_keys(&format!("\\pause {dead}\n"));
    session.wait_for(&format!("paused {dead}"));
    session.send_keys(&format!("\\resume {dead}\n"));
    session.wait_for(&format!("resumed {dead}"));
    session.send_keys(&format!("\\resume {dead}\n"));
    session.wait_for("is not paused");
    session.send_keys("\\explode\n");
    session.wait_for("not a command here");
    session.send_keys("help\n");
    session.wait_for("Ctrl-D");
    session.wait_for("\\kill NAME");
    session.wait_for("kvcli> "); // before it reads keys, Ctrl-D would go to the terminal

    session.end();
    dirs.assert_nothing_left();
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}

#[test]
fn a_leader_that_is_cut_off_is_replaced_and_gets_no_entries_until_it_is_healed() {
    let dirs = DemoDirs::new();
    let (mut session, _) = TerminalSession::at_prompt(&dirs);
    let old = session.hit_leader(r"\partition", "cut off ");
    assert_has(&session.ask("put color green"), "OK");

    // It still runs and answers clients, and finds out for itself that it is alone.
    tests::wait_for("the old leader stands for election", WAIT_MAX, || {
        let table = session.ask(r"\status");
        let is_alone = |row: &str| row.starts_with(&old) && row.ends_with("pre-candidate, cut off");
        table.lines().any(is_alone).then_some(()).ok_or(table)
    });
    assert_eq!(session.ask(r"\log").matches("put color").count(), 2);
    let findings = session.ask("doctor");
    assert_has(&findings, &format!(": {old} cannot reach")); // the cut holds in both directions
    assert_has(&findings, &format!("shell: \\heal {old}\n"));
    assert_eq!(findings.matches(r"\heal").count(), 1, "{findings}");

    assert_has(&session.ask(r"\heal"), &format!("reconnected {old}: it has caught up"));
    assert_eq!(session.ask(r"\log").matches("put color").count(), 3);
    assert!(!session.ask(r"\status").contains("cut off"));
    session.end();
}

#[test]
fn heal_follower_reconnects_the_node_that_partition_follower_has_cut_off() {
    let dirs = DemoDirs::new();
    let (mut session, _) = TerminalSession::at_prompt(&dirs);
    let said = session.ask(r"\partition follower");
    let name = &said.split_once("cut off ").expect(&said).1[..2];
    assert!(!said.contains("leads after"), "{said}");
    assert_has(&session.ask(r"\heal follower"), &format!("reconnected {name}: it has caught up"));
    session.end();
}

#[test]
fn resume_leader_and_restart_leader_act_on_the_former_leader_and_doctor_advises_these_commands() {
    let dirs = DemoDirs::new();
    let (mut session, _) = TerminalSession::at_prompt(&dirs);
    for (verb, done, cure, cured) in [
        (r"\pause", "paused ", r"\resume", "resumed"),
        (r"\kill", "killed ", r"\restart", "restarted"),
    ] {
        let old = session.hit_leader(verb, done);
        let advice = session.ask("doctor");
        assert_has(&advice, &format!("shell: {cure} {old}\n"));
        assert!(!advice.contains("kvnode run --data-dir"), "{advice}");
        assert_has(
            &session.ask(&format!("{cure} leader")),
            &format!("{cured} {old}: it has caught"),
        );
    }
    assert_has(&session.ask(r"\kill all"), "killed n1, n2, n3: without a majority");
    assert_has(&session.ask("doctor"), r"shell: \restart n3");
    assert_has(&session.ask(r"\restart all"), "restarted n1, n2, n3: they have caught up");
    assert_has(&session.ask("get greeting"), "hello, world");
    assert_has(&session.ask(r"\help"), r"\partition NAME");
    session.end();
}

#[test]
fn the_status_page_of_the_demo_shows_the_logs_and_advises_the_commands_of_its_shell() {
    const NAME: &str =
        "the_status_page_of_the_demo_shows_the_logs_and_advises_the_commands_of_its_shell";
    if host::lacks("browser", NAME) {
        return;
    }
    let dirs = DemoDirs::new();
    let (mut session, page) = TerminalSession::at_prompt(&dirs);
    let mut browser = Browser::open(&format!("http://{page}/"), dirs.state.path());
    session.ask("put color green");
    browser.shows(&["put color"]);
    session.ask(r"\pause n2");
    session.ask(r"\kill n3");
    let text = browser.shows(&["n2 is paused", r"\resume n2", "n3 is down", r"\restart n3"]);
    assert!(!text.contains("kvnode run"), "{text}");
    session.end();
}

#[test]
fn closing_the_terminal_ends_the_demo_and_restores_the_terminal() {
    let dirs = DemoDirs::new();
    let mut session = TerminalSession::start(&dirs);
    session.wait_for("kvcli> ");
    session.send_keys("half a line");
    session.wait_for("half a line");
    kill(Pid::from_raw(i32::try_from(session.child.id()).unwrap()), Signal::SIGHUP).unwrap();
    session.wait_for("stopped; nothing left\n");
    assert_eq!(session.child.wait().unwrap().code(), Some(129));
    let modes = nix::sys::termios::tcgetattr(&session.keyboard).unwrap();
    assert!(modes.local_flags.contains(nix::sys::termios::LocalFlags::ICANON), "{modes:?}");
    dirs.assert_nothing_left();
}
