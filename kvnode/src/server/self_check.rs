//! Finds out whether this node would start again, while there is still time to correct that.
//!
//! The node runs `kvnode config check` with its own flags. A child process has the node's user and
//! sandbox, and may wait for files and name lookups without holding up the event loop.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use cli::Service;
use node::Node;

use super::limits::DESCRIPTORS_MIN;
use crate::commands::run::own_program;
use crate::config::flags::{Tuning, unknown_variables};
use crate::config::service::RUN_BY_NODE;

/// The interval between two checks that the node could restart with its configuration, while no
/// watched file changes. Also the time that a check may take.
const INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a failed check of the node's configuration. The operator may correct a file that
/// is not watched.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct SelfCheck {
    /// The configuration and certificate files that are watched. A change causes a check at once.
    watched: Vec<PathBuf>,
    versions: Vec<Option<FileVersion>>,
    /// The variables that the systemd service's environment file had when the node started. The
    /// file may have changed since.
    from_file: Vec<(String, String)>,
    /// The warnings about the node's settings, such as unknown variables, that last as long as this
    /// process.
    warnings: Vec<String>,
    key: Option<PathBuf>,
    child: Option<Child>,
    due: Instant,
}

/// The metadata by which a change of a file is detected.
#[derive(PartialEq, Eq)]
struct FileVersion {
    inode: u64,
    changed_s: i64,
    changed_ns: i64,
}

impl SelfCheck {
    /// Prepares the periodic check that the node could restart with its configuration. Returns
    /// `None` if the node was not started by `kvnode run`, or has read settings or certificates
    /// from a pipe.
    pub(crate) fn new(
        dir: &Path,
        tuning: &Tuning,
        descriptors: u64,
        address_faults: &[String],
    ) -> Option<SelfCheck> {
        let mut watched = tuning.config_files.clone()?;
        let tls = tuning.tls.files().ok()?;
        watched.extend(tls.iter().flat_map(|tls| [&tls.cert, &tls.key, &tls.ca]).cloned());
        if watched.iter().flat_map(|path| path.metadata()).any(|file| !file.is_file()) {
            return None;
        }
        let service = Service::of(dir);
        watched.extend(service.iter().map(|service| service.environment_file().into()));
        let mut warnings = [address_faults, &unknown_variables()].concat();
        if tls.is_some() && tuning.insecure {
            warnings.push("it has a certificate, but --insecure makes TLS optional".to_owned());
        }
        if descriptors < DESCRIPTORS_MIN {
            warnings.push(format!("it may open only {descriptors} files"));
        }
        Some(SelfCheck {
            versions: versions(&watched),
            watched,
            from_file: service.iter().flat_map(Service::variables).flatten().collect(),
            warnings,
            key: tls.map(|tls| tls.key),
            child: None,
            due: Instant::now() + INTERVAL,
        })
    }

    /// Stores the result of a finished check of the configuration in `node`, and starts the next
    /// check when it is due. Call it once a second.
    pub(super) fn poll(&mut self, node: &mut Node, now: Instant) {
        let exposed_key = self.key.as_deref().and_then(tls::exposed_key);
        node.process.warnings = [&self.warnings, exposed_key.as_slice()].concat().join("; ");
        if let Some(error) = self.take_outcome() {
            if !error.is_empty() {
                self.due = now + RETRY_INTERVAL;
                if error != node.process.start_error {
                    tracing::error!("this node would not start again: {error}");
                }
            }
            node.process.start_error = error;
        }
        let versions = versions(&self.watched);
        match &mut self.child {
            Some(child) if self.due <= now => _ = child.kill(),
            None if self.due <= now || versions != self.versions => {
                self.child = self.spawn();
                self.versions = versions;
                self.due = now + INTERVAL;
            }
            _ => {}
        }
    }

    fn spawn(&self) -> Option<Child> {
        let mut command = Command::new(own_program());
        command.args(["config", "check"]).args(std::env::args_os().skip(2)).env(RUN_BY_NODE, "1");
        for (name, _) in &self.from_file {
            command.env_remove(name);
        }
        let child =
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
        if let Err(error) = &child {
            tracing::warn!("cannot run `kvnode config check`: {error}");
        }
        child.ok()
    }

    /// Returns the first error of a `kvnode config check` process that has ended by itself, or an
    /// empty text if it has passed.
    fn take_outcome(&mut self) -> Option<String> {
        let ended = self.child.take_if(|child| !matches!(child.try_wait(), Ok(None)))?;
        let output = ended.wait_with_output().ok()?;
        if output.status.code()? == 0 {
            return Some(String::new());
        }
        let text = String::from_utf8_lossy(&output.stderr);
        let mut lines = text.lines().map(|line| line.trim_start_matches("kvnode: "));
        lines.find(|line| !line.starts_with("warning: ")).map(str::to_owned)
    }
}

/// Returns a fingerprint of each file, which differs after a file was replaced, written, or given
/// other permissions.
fn versions(paths: &[PathBuf]) -> Vec<Option<FileVersion>> {
    let version = |file: std::fs::Metadata| FileVersion {
        inode: file.ino(),
        changed_s: file.ctime(),
        changed_ns: file.ctime_nsec(),
    };
    paths.iter().map(|path| path.metadata().ok().map(version)).collect()
}
