//! The programs of one version of kvraft.

use std::path::{Path, PathBuf};
use std::process::Command;

use tests::cli::LONG_TIMEOUT;
use tests::{Cluster, CommandOutput, programs};

/// A directory with `kvnode`, `kvcli` and `kvarchive`.
pub(super) struct Version {
    dir: PathBuf,
    /// The version number, for example `0.4.0`.
    pub(super) number: String,
    /// The label of this build in the test's output: the version number by default, or for example
    /// `arm64`.
    pub(super) name: String,
}

impl Version {
    pub(super) fn in_dir(dir: &Path) -> Version {
        let dir = std::path::absolute(dir).expect("a path");
        let mut kvcli = programs::command(dir.join("kvcli"));
        kvcli.arg("--version");
        let line = printed(CommandOutput::run(kvcli, b""));
        let number = line.split(' ').nth(1).expect("kvcli VERSION").to_owned();
        Version { dir, name: number.clone(), number }
    }

    pub(super) fn named(self, name: &str) -> Version {
        Version { name: name.to_owned(), ..self }
    }

    pub(super) fn kvnode(&self) -> PathBuf {
        self.dir.join("kvnode")
    }

    pub(super) fn kvarchive(&self) -> PathBuf {
        self.dir.join("kvarchive")
    }
}

/// The `kvcli` of one version, with its settings. Arguments are separated by spaces.
#[derive(Clone)]
pub(super) struct Kvcli {
    program: PathBuf,
    endpoints: String,
    /// The working directory, which has a file `USER.token` for each user.
    dir: PathBuf,
    user: Option<String>,
    /// The certificate of the nodes' CA, if they use TLS.
    ca: Option<PathBuf>,
}

impl Kvcli {
    pub(super) fn new(version: &Version, cluster: &Cluster, user: &str) -> Kvcli {
        Kvcli {
            program: version.dir.join("kvcli"),
            endpoints: cluster.endpoints(),
            dir: cluster.path().to_owned(),
            user: Some(user.to_owned()),
            ca: None,
        }
    }

    pub(super) fn trusting(self, ca: &Path) -> Kvcli {
        Kvcli { ca: Some(ca.to_owned()), ..self }
    }

    pub(super) fn as_user(&self, user: &str) -> Kvcli {
        Kvcli { user: Some(user.to_owned()), ..self.clone() }
    }

    pub(super) fn without_user(&self) -> Kvcli {
        Kvcli { user: None, ..self.clone() }
    }

    pub(super) fn at(&self, endpoint: &str) -> Kvcli {
        Kvcli { endpoints: endpoint.to_owned(), ..self.clone() }
    }

    /// Adds a user, and saves its token.
    pub(super) fn add_user(&self, user: &str) {
        self.run(&format!("user add {user}"));
        self.run(&format!("user token {user} {user}.token"));
    }

    /// Makes the member `name` the leader. A leader refuses this until it has seen the member keep
    /// up, which can be a few ticks after a restarted member looks healthy.
    pub(super) fn transfer_leader(&self, name: &str) {
        tests::wait::repeat(&format!("{name} takes over"), || {
            let ran = self.try_run(&format!("transfer-leader {name}")).expect_one_of(&[0, 1]);
            if ran.code == 0 { Ok(()) } else { Err(ran) }
        });
    }

    /// Returns a command whose children can run the same client as `$KVCLI`.
    pub(super) fn command(&self, args: &str) -> Command {
        let mut command = programs::command(&self.program);
        command.args(args.split(' ')).current_dir(&self.dir).env("KVCLI", &self.program);
        command.env("KVCLI_ENDPOINTS", &self.endpoints).env("KVCLI_TIMEOUT", LONG_TIMEOUT);
        if let Some(ca) = &self.ca {
            command.env("KVCLI_TLS_CA", ca);
        }
        if let Some(user) = &self.user {
            command.env("KVCLI_TOKEN_FILE", format!("{user}.token"));
        }
        command
    }

    pub(super) fn try_run(&self, args: &str) -> CommandOutput {
        CommandOutput::run(self.command(args), b"")
    }

    /// Returns the output of a command that must succeed.
    #[track_caller]
    pub(super) fn run(&self, args: &str) -> String {
        printed(self.try_run(args))
    }

    /// Returns a field of the JSON output of a command that must succeed.
    #[track_caller]
    pub(super) fn number(&self, args: &str, field: &str) -> u64 {
        let output = self.run(&format!("-o json {args}"));
        let document: serde_json::Value = serde_json::from_str(&output).expect("JSON");
        document[field].as_u64().unwrap_or_else(|| panic!("no {field} in {document}"))
    }
}

#[track_caller]
fn printed(output: CommandOutput) -> String {
    String::from_utf8_lossy(&output.expect_code(0).stdout).trim_end().to_owned()
}
