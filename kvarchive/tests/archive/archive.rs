//! Test helpers that create an archive, run `kvarchive` commands on it, and control its archivers.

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

/// An archive under test, with a temporary working directory for its commands and key files. Its
/// methods take a command's arguments as one string, separated by spaces.
pub(crate) struct Archive {
    dir: TempDir,
    pub(crate) target: String,
    pub(crate) variables: Vec<(&'static str, String)>,
    /// The public key to which archivers encrypt, or `None` for no encryption. If it is set,
    /// [`Archive::read`] decrypts with the file `archive.key`.
    pub(crate) recipient: Option<String>,
    /// The command that wraps each run of `kvarchive`, such as `strace` with its options.
    pub(crate) wrapper: Vec<String>,
}

impl Archive {
    /// Prepares an empty, unencrypted archive in a temporary directory.
    pub(crate) fn unencrypted() -> Archive {
        let dir = unique::directory();
        let target = dir.path().join("target").display().to_string();
        std::fs::create_dir(&target).unwrap();
        Archive { dir, target, variables: Vec::new(), recipient: None, wrapper: Vec::new() }
    }

    /// Prepares an empty archive in a temporary directory, with a new encryption key in the file
    /// `archive.key`.
    pub(crate) fn encrypted() -> Archive {
        let mut archive = Archive::unencrypted();
        archive.recipient = Some(archive.keygen("archive.key"));
        archive
    }

    /// Prepares an empty archive in an S3 bucket, with a new encryption key in the file
    /// `archive.key`.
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

    /// Returns a command that runs `program` in the working directory, with `self.variables` set
    /// and without this process's settings for clouds. It does not look for a machine's role.
    pub(crate) fn program(&self, program: impl AsRef<Path>) -> Command {
        let mut command = programs::command(program.as_ref());
        for (name, _) in std::env::vars_os() {
            let is_of = |prefix: &&str| name.to_string_lossy().starts_with(prefix);
            if ["AWS_", "AZURE_", "GOOGLE_"].iter().any(is_of) {
                command.env_remove(name);
            }
        }
        command.env("HOME", self.dir.path()).env("AWS_EC2_METADATA_DISABLED", "true");
        command.current_dir(&self.dir).envs(self.variables.clone());
        command
    }

    /// Returns the command `kvarchive VERB TARGET ARGS`, where `TARGET` is the archive's directory
    /// or bucket. It adds no option for an encryption key.
    pub(crate) fn command(&self, verb: &str, args: &str) -> Command {
        let mut words = self.wrapper.iter().map(PathBuf::from).chain([kvarchive()]);
        let mut command = self.program(words.next().unwrap());
        command.args(words).args([verb, &self.target]).args(args.split_whitespace());
        command
    }

    pub(crate) fn without_key(&self, verb: &str, args: &str) -> CommandOutput {
        CommandOutput::run(self.command(verb, args), b"")
    }

    /// Runs a subcommand that reads the archive's content, such as `extract` or `verify`. Adds
    /// `--key-file archive.key` if `recipient` is set.
    pub(crate) fn read(&self, verb: &str, args: &str) -> CommandOutput {
        let key = if self.recipient.is_some() { "--key-file archive.key" } else { "" };
        self.without_key(verb, &format!("{args} {key}"))
    }

    /// Runs a bash script with kvraft's programs in `PATH`, and the archive's directory or bucket
    /// URL in `$target`.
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

    /// Runs `kvarchive extract` and returns the backup. If the command fails, checks that it has
    /// left no file behind, and returns its output as the error.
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

    /// Waits until `condition` holds for the newest cluster in `kvarchive status --json`, and
    /// returns that cluster's status. `what` describes the condition if the wait times out.
    pub(crate) fn wait_for_status(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        wait_for(what, WAIT_MAX, || {
            let ran = self.without_key("status", "--json");
            let status: Value = serde_json::from_slice(&ran.stdout).unwrap_or_default();
            let newest = status["clusters"].as_array().and_then(|clusters| clusters.last());
            newest.filter(|newest| condition(newest)).cloned().ok_or(ran)
        })
    }

    /// Waits until the archive can restore the time of this call, and returns the archive's status
    /// for the newest cluster.
    pub(crate) fn wait_until_current(&self) -> Value {
        let now_ms = now_ms();
        self.wait_for_status("the archive reaches the present", |status| {
            let newest = status["restorable"].as_array().and_then(|ranges| ranges.last());
            newest.and_then(|range| time_ms(&range["to"])) > Some(now_ms)
        })
    }

    /// Waits until the archive can restore `position` or a later one, and returns the archive's
    /// status for the newest cluster.
    pub(crate) fn wait_for_position(&self, position: u64) -> Value {
        self.wait_for_status(&format!("the archive reaches {position}"), |status| {
            let newest = status["restorable"].as_array().and_then(|ranges| ranges.last());
            newest.and_then(|range| range["to"]["position"].as_u64()) >= Some(position)
        })
    }

    /// Returns the sorted paths of all clusters' files in the folder `kind`, which is `base` or
    /// `log`. Works only for an archive in a directory.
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

    /// Runs an archiver until the archive can restore the present moment, and stops it. Returns the
    /// archive's status for the newest cluster.
    pub(crate) fn catch_up(&self, cluster: &Cluster, args: &str) -> Value {
        let archiver = self.start(cluster, args);
        let status = self.wait_until_current();
        archiver.stop();
        status
    }

    /// Returns the `kvarchive run` command that archives `cluster`, encrypted if `recipient` is
    /// set.
    pub(crate) fn run_command(&self, cluster: &Cluster, args: &str) -> Command {
        self.archiver_command("run", cluster, args)
    }

    /// Runs `kvarchive save` for `cluster`.
    pub(crate) fn save(&self, cluster: &Cluster) -> CommandOutput {
        CommandOutput::run(self.archiver_command("save", cluster, ""), b"")
    }

    /// Returns the command `kvarchive run` or `save`, with the options for `cluster` and the key.
    pub(crate) fn archiver_command(&self, verb: &str, cluster: &Cluster, args: &str) -> Command {
        let mut command = self.command(verb, args);
        command.args(["--endpoints", &cluster.endpoints()]);
        match &self.recipient {
            Some(recipient) => command.args(["--recipient", recipient]),
            None => command.arg("--unencrypted"),
        };
        command
    }

    /// Starts an archiver of `cluster` that uploads new log entries every 100 ms.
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

    /// Stops the archiver with SIGTERM, and checks that it exits cleanly. It must already have
    /// begun to archive.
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

/// Returns the path of the `kvarchive` program, which Cargo builds beside `kvnode`.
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

/// Parses the log position in the dash-separated `field` of an archive file's name. For a base,
/// field 0 is its position. A log object holds the entries after field 0, up to and including field
/// 1.
pub(crate) fn position_in_name(path: &Path, field: usize) -> u64 {
    file_name(path).split('-').nth(field).unwrap().parse().unwrap()
}

pub(crate) fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis().try_into().unwrap()
}

/// Returns the time of `bound` in Unix milliseconds, or `None` if it has none. `bound` is the
/// `from` or `to` of a range in `kvarchive status --json`.
pub(crate) fn time_ms(bound: &Value) -> Option<u64> {
    bound["time"].as_str().map(parse_time)
}

pub(crate) fn parse_time(text: &str) -> u64 {
    text.parse::<jiff::Timestamp>().unwrap().as_millisecond().try_into().unwrap()
}

/// Formats Unix milliseconds as a UTC timestamp for `--at`.
pub(crate) fn shown(time_ms: u64) -> String {
    format!("{:.3}", jiff::Timestamp::from_millisecond(time_ms.cast_signed()).unwrap())
}
