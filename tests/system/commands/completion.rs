//! Completion of keys with the Tab key, in real shells on a terminal.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::process::Child;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::pty::{OpenptyResult, openpty};
use tests::wait::WAIT_MAX;
use tests::{Cluster, CommandOutput, host, process, programs, wait_for};

/// An interactive shell with the completions of `kvcli`, in an empty home directory.
struct Shell {
    name: &'static str,
    child: Child,
    terminal: File,
    home: PathBuf,
}

impl Shell {
    /// Starts bash and, if it is installed, zsh. Their `KVCLI_ENDPOINTS` names `cluster`.
    fn all(cluster: &Cluster, test: &str) -> Vec<Shell> {
        let bash = "source share/bash-completion/completions/kvcli.bash";
        let zsh = "fpath+=(~/share/zsh/site-functions); autoload compinit; compinit -u -D; \
                   bindkey -e; unsetopt auto_list";
        let mut shells = vec![Shell::start(cluster, "bash", "--norc", bash)];
        if !host::lacks("zsh", test) {
            shells.push(Shell::start(cluster, "zsh", "-f", zsh));
        }
        shells
    }

    fn start(cluster: &Cluster, name: &'static str, option: &str, setup: &str) -> Shell {
        let home = cluster.path().join(name);
        CommandOutput::kvcli([PathBuf::from("--write-pages"), home.join("share")]).expect_code(0);
        let OpenptyResult { master, slave } = openpty(None, None).expect("a terminal");
        let duplicate = || slave.try_clone().expect("a free descriptor");
        let mut command = programs::bash(&format!("exec setsid --ctty {name} {option} -i"));
        command.stdin(duplicate()).stdout(duplicate()).stderr(duplicate()).current_dir(&home);
        command.env("HOME", &home).env("INPUTRC", "/dev/null").env("HISTFILE", "/dev/null");
        command.env("TERM", "xterm").env("LC_ALL", "C.UTF-8").env("KVCLI_TIMEOUT", "1h");
        command.env("KVCLI_ENDPOINTS", cluster.endpoints());
        let child = process::spawn(command).expect("the shell starts");
        let mut shell = Shell { name, child, terminal: File::from(master), home };
        let record = r#"record() { printf '%s\0' "$@" > ~/words; }"#;
        shell.enter(&format!("{setup}; {record}; PS1='rea''dy> ' PS2='mo''re> '"));
        shell
    }

    /// Types `keys` and Enter, and waits for the next prompt. If a quote is left open, it cancels
    /// the command.
    fn enter(&mut self, keys: &str) {
        // A prompt may also be drawn again while the line is edited.
        let is_done = |shown: &str| {
            shown.split_once("done\r\n").is_some_and(|(_, rest)| rest.contains("ready> "))
        };
        let typed = format!("{keys}; echo do''ne\r");
        let shown = self.type_until(&typed, |shown| is_done(shown) || shown.contains("more> "));
        if !is_done(&shown) {
            self.type_until("\x03", |shown| shown.contains("ready> "));
        }
    }

    /// Types `keys`, and returns the output as soon as `is_complete` accepts it.
    fn type_until(&mut self, keys: &str, is_complete: impl Fn(&str) -> bool) -> String {
        self.terminal.write_all(keys.as_bytes()).expect("the terminal is open");
        let mut shown = String::new();
        while !is_complete(&shown) {
            let timeout = PollTimeout::try_from(WAIT_MAX).expect("it is short");
            let output = PollFd::new(self.terminal.as_fd(), PollFlags::POLLIN);
            assert_eq!(poll(&mut [output], timeout), Ok(1), "{} hangs: {shown:?}", self.name);
            let mut bytes = [0; 4096];
            let len = self.terminal.read(&mut bytes).expect("the shell runs");
            shown += &String::from_utf8_lossy(&bytes[..len]);
        }
        shown
    }

    /// Types `kvcli` and `keys`, and returns the words that the shell makes of the line.
    fn words(&mut self, keys: &str) -> Vec<Vec<u8>> {
        let file = self.home.join("words");
        std::fs::write(&file, "\0").expect("a file");
        // Ctrl-A moves to the beginning of the line, and Ctrl-E to its end.
        self.enter(&format!("kvcli {keys}\x01record \x05"));
        let words = std::fs::read(file).expect("they are recorded");
        words[..words.len() - 1].split(|byte| *byte == 0).map(Vec::from).collect()
    }

    /// Types `keys` until the line ends with the words `expected`. On a busy machine, completion
    /// may give up before the node answers.
    #[track_caller]
    fn expect(&mut self, keys: &str, expected: &[impl AsRef<[u8]>]) {
        let expected = Vec::from_iter(expected.iter().map(|word| word.as_ref().to_vec()));
        wait_for(&format!("{} completes {keys:?}", self.name), WAIT_MAX, || {
            let words = self.words(keys);
            let shown = Vec::from_iter(words.iter().map(|word| word.escape_ascii().to_string()));
            words.ends_with(&expected).then_some(()).ok_or(format!("{shown:?}"))
        });
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        let _ = self.child.kill(); // it may have ended
        let _ = self.child.wait();
    }
}

fn cluster_with(keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Cluster {
    let cluster = Cluster::start(1);
    let clerk = cluster.clerk();
    for key in keys {
        clerk.put(key, "").expect("it serves");
    }
    cluster
}

#[test]
fn tab_completes_one_level_of_keys_and_still_completes_commands_and_options() {
    let cluster = cluster_with(["svc/web/port", "user:1:name", "user:1:note", "-dash"]);
    let many = String::from_iter((0..1500).map(|number| format!("many/{number:04}\tv\n")));
    cluster.kvcli_reading(many.as_bytes(), ["load"]).expect_code(0);
    for mut shell in Shell::all(&cluster, "tab_completes_one_level_of_keys") {
        shell.expect("get s\tX", &["svc/X"]);
        shell.expect("get s\t\tX", &["svc/web/X"]);
        shell.expect("put s\t\t\tX", &["svc/web/port", "X"]);
        shell.expect("ttl user:\tX", &["user:1:nX"]);
        shell.expect("rm --prefix=s\tX", &["--prefix=svc/X"]);
        shell.expect("get -- -\tX", &["-dash", "X"]);
        shell.expect("get m\tX", &["many/X"]);
        shell.expect("get many/\tX", &["many/X"]); // the first 1,000 all go on with 0
        shell.expect("get sh\tX", &["shX"]); // not the directory `share`
        shell.expect("expi\tX", &["expire", "X"]);
        shell.expect("ls --shal\tX", &["--shallow", "X"]);
    }
}

#[test]
fn a_completed_key_reaches_the_command_unchanged_and_is_never_executed() {
    /// The number of `ends` that zsh also offers within an open quote.
    const PRINTABLE_COUNT: usize = 7;
    let ends: [&[u8]; 10] = [
        b" two  spaces ",
        b"$(touch run)`touch run`",
        b";touch run&|<>#",
        b"'single'",
        b"\"double\"",
        b"\\*?[a]{b,c}~!!^=$HOME\\",
        "é漢".as_bytes(),
        b"\ntouch run\n",
        b"\x1b[2J\t\r\x7f",
        b"\xff\xc3",
    ];
    let keys = Vec::from_iter((b'a'..).zip(ends).map(|(start, end)| [&[start], end].concat()));
    let others = ["x y!/it's", "w\n/a", "z1 a", "z1;b", "q/'a;touch run;'", "y\0"].map(Vec::from);
    let cluster = cluster_with(keys.iter().chain(&others));
    for mut shell in Shell::all(&cluster, "a_completed_key_reaches_the_command_unchanged") {
        for quote in ["", "'", "\""] {
            for (place, key) in keys.iter().enumerate() {
                let start = char::from(key[0]);
                if shell.name == "zsh" && !quote.is_empty() && place >= PRINTABLE_COUNT {
                    shell.expect(&format!("get {quote}{start}\t{quote}"), &[[key[0]]]);
                } else {
                    shell.expect(&format!("get {quote}{start}\tX"), &[&key[..], b"X"]);
                }
            }
            shell.expect(&format!("get {quote}x\t\tX"), &["x y!/it's", "X"]);
            shell.expect(&format!("get --namespace q {quote}\tX"), &["'a;touch run;'", "X"]);
        }
        shell.expect("get w\t\tX", &["w\n/a", "X"]);
        shell.expect("get z\tX", &["z1X"]);
        shell.expect("get y\tX", &["yX"]);
        shell.enter("kvcli get --endpoints \"$(touch run)\" `touch run` a\t\x15:"); // Ctrl-U clears
        assert!(!shell.home.join("run").exists(), "{}", shell.name);
    }
}

#[test]
fn completion_uses_the_endpoints_token_and_namespace_of_the_line_the_environment_or_a_file() {
    let cluster = cluster_with(["app/secret"]);
    let other = cluster_with(["elsewhere"]);
    let token = cluster.path().join("ann.token").display().to_string();
    let setup = format!("user add ann\nuser token ann '{token}'\nuser grant ann admin --all\n");
    cluster.kvcli_reading(setup.as_bytes(), ["shell"]).expect_code(0);
    for mut shell in Shell::all(&cluster, "completion_uses_the_endpoints_token_and_namespace") {
        std::fs::copy(&token, shell.home.join("token")).expect("a copy");
        let settings = format!("endpoints = '{}'\ntoken-file = 'token'\n", cluster.endpoints());
        std::fs::write(shell.home.join("kvcli.toml"), settings).expect("a file");
        shell.expect("get a\tX", &["aX"]);
        shell.expect("--token-file ~/token get a\tX", &["app/X"]);
        shell.expect("get --token-file=token --namespace app s\tX", &["secret", "X"]);
        shell.expect(&format!("get --endpoints {} e\tX", other.endpoints()), &["elsewhere", "X"]);
        shell.enter(&format!("other={}", other.endpoints()));
        shell.expect("--endpoints \"$other\" get e\tX", &["elsewhere", "X"]);
        // Ctrl-B moves the cursor back.
        let before_option = format!("get a --token-file token{}\t", "\x02".repeat(19));
        shell.expect(&before_option, &["app/", "--token-file", "token"]);
        shell.enter("export KVCLI_TOKEN_FILE=token");
        shell.expect("get a\tX", &["app/X"]);
        shell.enter("unset KVCLI_TOKEN_FILE KVCLI_ENDPOINTS");
        shell.expect("--config kvcli.toml get a\tX", &["app/X"]);
    }
}

/// The timeout of `kvcli` is an hour here, and nobody ever writes to the pipe.
#[test]
fn completion_gives_up_if_the_cluster_hangs_or_is_down_or_a_file_blocks() {
    let mut cluster = cluster_with(["key"]);
    let mut shells = Shell::all(&cluster, "completion_gives_up");
    let mut finds_nothing = |options: &str| {
        for shell in &mut shells {
            shell.expect(&format!("get {options} k\tX"), &["kX"]);
        }
    };
    let pipe = cluster.path().join("pipe");
    nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
    finds_nothing(&format!("--token-file {}", pipe.display()));
    cluster.pause(0);
    finds_nothing("");
    cluster.kill(0);
    finds_nothing("");
}
