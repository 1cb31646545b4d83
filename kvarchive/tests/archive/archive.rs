//! A target with its key, the commands that read it, and the processes of its archivers.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::UNIX_EPOCH;

use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::{NamedTempFile, TempDir};
use tests::wait::WAIT_MAX;
use tests::{Cluster, CommandOutput, process, programs, unique, wait_for, wait_until};

use crate::bucket::Bucket;
use crate::facts::{Backup, text};

pub(crate) const PAGE: &str = include_str!("../../../docs/operate/backup.md");

/// A target, and the directory in which its commands run. Arguments are separated by spaces.
pub(crate) struct Archive {
    dir: TempDir,
    pub(crate) target: String,
    pub(crate) variables: Vec<(&'static str, String)>,
    /// The public key of `archive.key`, or `None` if the archive is not encrypted.
    pub(crate) recipient: Option<String>,
    /// The words before `kvarchive` in each command, such as `strace` with its options.
    pub(crate) wrapper: Vec<String>,
}

impl Archive {
    /// Prepares an archive in a directory.
    pub(crate) fn unencrypted() -> Archive {
        let dir = unique::directory();
        let target = dir.path().join("target").display().to_string();
        std::fs::create_dir(&target).unwrap();
        Archive { dir, target, variables: Vec::new(), recipient: None, wrapper: Vec::new() }
    }

    /// Prepares an archive in a directory, with a new key.
    pub(crate) fn encrypted() -> Archive {
        let mut archive = Archive::unencrypted();
        archive.recipient = Some(archive.keygen("archive.key"));
        archive
    }

    /// Prepares an archive in a bucket, with a new key.
    pub(crate) fn in_bucket(bucket: &Bucket) -> Archive {
        let target = "s3://backups/prod".to_owned();
        Archive { target, variables: bucket.variables(), ..Archive::encrypted() }
    }

    /// Writes a private key to `file`, and returns its public key.
    pub(crate) fn keygen(&self, file: &str) -> String {
        let mut command = self.program(kvarchive());
        command.args(["keygen", file]);
        text(&CommandOutput::run(command, b"").expect_code(0).stdout).trim().to_owned()
    }

    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    /// Returns a command that runs in the archive's directory, with its variables.
    pub(crate) fn program(&self, program: impl AsRef<Path>) -> Command {
        let mut command = programs::command(program.as_ref());
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("AWS_") {
                command.env_remove(name);
            }
        }
        command.current_dir(&self.dir).envs(self.variables.clone());
        command
    }

    /// Returns the command `kvarchive VERB TARGET ARGS`, without any key.
    pub(crate) fn command(&self, verb: &str, args: &str) -> Command {
        let mut words = self.wrapper.iter().map(PathBuf::from).chain([kvarchive()]);
        let mut command = self.program(words.next().unwrap());
        command.args(words).args([verb, &self.target]).args(args.split_whitespace());
        command
    }

    pub(crate) fn without_key(&self, verb: &str, args: &str) -> CommandOutput {
        CommandOutput::run(self.command(verb, args), b"")
    }

    /// Runs a command that opens objects, with the private key if there is one.
    pub(crate) fn read(&self, verb: &str, args: &str) -> CommandOutput {
        let key = if self.recipient.is_some() { "--key-file archive.key" } else { "" };
        self.without_key(verb, &format!("{args} {key}"))
    }

    /// Runs a shell script that finds our programs, and the target in `$target`.
    pub(crate) fn shell(&self, script: &str) -> CommandOutput {
        let mut command = self.program("bash");
        let path = format!("{}:/usr/bin:/bin", kvarchive().parent().unwrap().display());
        command.args(["-euo", "pipefail", "-c", script]);
        command.env("PATH", path).env("target", &self.target);
        CommandOutput::run(command, b"")
    }

    /// Gives `command` a wrong clock. `setting` is in the notation of libfaketime, such as `+2d`.
    pub(crate) fn fake_clock(&self, command: &mut Command, setting: &str) {
        // `faketime` itself would stay between the test and the archiver, and keep signals from it.
        let library = self.shell("faketime -f +1 printenv LD_PRELOAD").expect_code(0).stdout;
        command.env("LD_PRELOAD", text(&library).trim()).env("FAKETIME", setting);
    }

    /// Extracts a backup, or returns the output of the failure. That must leave no file behind.
    pub(crate) fn extract(&self, args: &str) -> Result<Backup, CommandOutput> {
        let dir = TempDir::new_in(&self.dir).unwrap();
        let file = dir.path().join("backup");
        let ran = self.read("extract", &format!("{} {args}", file.display()));
        if ran.code == 0 {
            return Ok(Backup::read(&std::fs::read(file).unwrap()));
        }
        assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0, "a file is left by\n{ran}");
        Err(ran)
    }

    /// Checks that `extract` exits with `code`, says all of `words`, and leaves no file.
    #[track_caller]
    pub(crate) fn expect_refusal(&self, args: &str, code: i32, words: &[&str]) {
        self.extract(args).expect_err("it is refused").expect_code(code).expect_output(words);
    }

    /// Waits until `condition` holds for the newest cluster in `status --json`, and returns that.
    pub(crate) fn wait_for_status(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        wait_for(what, WAIT_MAX, || {
            let ran = self.without_key("status", "--json");
            let status: Value = serde_json::from_slice(&ran.stdout).unwrap_or_default();
            let newest = status["clusters"].as_array().and_then(|clusters| clusters.last());
            newest.filter(|newest| condition(newest)).cloned().ok_or(ran)
        })
    }

    /// Waits until the present moment can be restored, and returns the cluster's status.
    pub(crate) fn wait_until_current(&self) -> Value {
        let now_ms = now_ms();
        self.wait_for_status("the archive reaches the present", |status| {
            let newest = status["restorable"].as_array().and_then(|ranges| ranges.last());
            newest.and_then(|range| time_ms(&range["to"])) > Some(now_ms)
        })
    }

    /// Waits until the log in the archive leads to `position`, and returns the cluster's status.
    pub(crate) fn wait_for_position(&self, position: u64) -> Value {
        self.wait_for_status(&format!("the archive reaches {position}"), |status| {
            let newest = status["restorable"].as_array().and_then(|ranges| ranges.last());
            newest.and_then(|range| range["to"]["position"].as_u64()) >= Some(position)
        })
    }

    /// Returns the files of all clusters' bases or logs, sorted by name. `kind` is the folder.
    pub(crate) fn objects(&self, kind: &str) -> Vec<PathBuf> {
        let paths = |dir: PathBuf| {
            std::fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path())
        };
        let files = paths(self.target.clone().into()).flat_map(|folder| paths(folder.join(kind)));
        // The temporary file of an upload has a number after a `#`.
        let mut objects = Vec::from_iter(files.filter(|path| !file_name(path).contains('#')));
        objects.sort();
        objects
    }

    pub(crate) fn all_objects(&self) -> Vec<PathBuf> {
        [self.objects("base"), self.objects("log")].concat()
    }

    /// Starts an archiver, waits until it has saved the present moment, and stops it again.
    pub(crate) fn catch_up(&self, cluster: &Cluster, args: &str) -> Value {
        let archiver = self.start(cluster, args);
        let status = self.wait_until_current();
        archiver.stop();
        status
    }

    /// Returns the command of an archiver of `cluster`.
    pub(crate) fn run_command(&self, cluster: &Cluster, args: &str) -> Command {
        let mut command = self.command("run", args);
        command.args(["--endpoints", &cluster.endpoints()]);
        match &self.recipient {
            Some(recipient) => command.args(["--recipient", recipient]),
            None => command.arg("--unencrypted"),
        };
        command
    }

    /// Starts an archiver with a short interval.
    pub(crate) fn start(&self, cluster: &Cluster, args: &str) -> Archiver {
        Archiver::spawn(self.run_command(cluster, &format!("--interval 100ms {args}")))
    }
}

/// A running `kvarchive run`. Dropping it kills the process with SIGKILL.
pub(crate) struct Archiver {
    pub(crate) process: Child,
    log: NamedTempFile,
}

impl Archiver {
    pub(crate) fn spawn(mut command: Command) -> Archiver {
        let log = NamedTempFile::new().unwrap();
        command.stderr(File::create(&log).unwrap());
        Archiver { process: process::spawn(command).unwrap(), log }
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    pub(crate) fn wait_for_line(&self, words: &str) {
        wait_until(&format!("it logs {words:?}"), WAIT_MAX, || self.log().contains(words));
    }

    pub(crate) fn signal(&self, signal: Signal) {
        process::signal(&self.process, signal);
    }

    /// Stops the archiver with SIGSTOP, and waits until all its threads have stopped.
    pub(crate) fn pause(&self) {
        self.signal(Signal::SIGSTOP);
        let pid = Pid::from_raw(self.process.id().cast_signed());
        let status = waitpid(pid, Some(WaitPidFlag::WUNTRACED));
        assert_eq!(status, Ok(WaitStatus::Stopped(pid, Signal::SIGSTOP)));
    }

    /// Waits until the archiver exits with `code`, and checks that it has logged `words`.
    #[track_caller]
    pub(crate) fn expect_exit(mut self, code: i32, words: &str) {
        let exit = wait_for("it exits", WAIT_MAX, || self.process.try_wait().unwrap().ok_or("no"));
        assert_eq!(exit.code(), Some(code));
        assert!(self.log().contains(words), "no {words:?}");
    }

    /// Stops an archiver that has begun to save, with SIGTERM.
    #[track_caller]
    pub(crate) fn stop(self) {
        self.signal(Signal::SIGTERM);
        self.expect_exit(0, "stopped at position");
    }

    /// Kills the archiver with SIGKILL, and returns its log. It must not have ended by itself.
    pub(crate) fn kill(mut self) -> String {
        assert_eq!(self.process.try_wait().unwrap(), None);
        self.process.kill().unwrap();
        self.log()
    }
}

impl Drop for Archiver {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
        if std::thread::panicking() {
            eprintln!("the log of an archiver:\n{}", self.log());
        }
    }
}

/// Returns the path of the program under test. Cargo has built it beside the others.
pub(crate) fn kvarchive() -> PathBuf {
    programs::kvnode().with_file_name("kvarchive")
}

/// The address at which an archiver serves its metrics.
pub(crate) struct Metrics(String);

impl Metrics {
    pub(crate) fn new() -> Metrics {
        Metrics(format!("{}:{}", unique::loopback(), unique::HTTP_PORT))
    }

    pub(crate) fn option(&self) -> String {
        format!("--listen-metrics {}", self.0)
    }

    /// Returns the value of the metric `kvarchive_NAME`.
    pub(crate) fn get(&self, name: &str) -> f64 {
        let response = wait_for("it serves metrics", WAIT_MAX, || {
            let mut socket = TcpStream::connect(&self.0)?;
            socket.write_all(b"GET /metrics HTTP/1.1\r\nHost: archiver\r\n\r\n")?;
            let mut response = String::new();
            socket.read_to_string(&mut response)?;
            match response.is_empty() {
                true => Err(std::io::Error::other("it has closed the connection")),
                false => Ok(response),
            }
        });
        let prefix = format!("kvarchive_{name} ");
        let value = response.lines().find_map(|line| line.strip_prefix(&prefix));
        value.unwrap_or_else(|| panic!("no {name} in {response}")).parse().unwrap()
    }
}

pub(crate) fn file_name(path: &Path) -> &str {
    path.file_name().unwrap().to_str().unwrap()
}

/// Returns a position in the name of an object. Field 0 is that of a base, or the one after which a
/// log object begins. Field 1 is the last of a log object.
pub(crate) fn position_in_name(path: &Path, field: usize) -> u64 {
    file_name(path).split('-').nth(field).unwrap().parse().unwrap()
}

pub(crate) fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis().try_into().unwrap()
}

/// Returns the time of one end of a range in `status --json`, if it has one.
pub(crate) fn time_ms(bound: &Value) -> Option<u64> {
    bound["time"].as_str().map(parse_time)
}

pub(crate) fn parse_time(text: &str) -> u64 {
    text.parse::<jiff::Timestamp>().unwrap().as_millisecond().try_into().unwrap()
}

/// Formats a time for `--at`.
pub(crate) fn shown(time_ms: u64) -> String {
    format!("{:.3}", jiff::Timestamp::from_millisecond(time_ms.cast_signed()).unwrap())
}
