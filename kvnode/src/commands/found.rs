//! `kvnode found`: tells the node that waits in an empty directory to found its cluster.
//!
//! The node decides and writes, because it has the settings, the certificates and the right user,
//! and knows which members have dialled it. The request is a connection to an abstract Unix socket
//! that is named after the directory. Unlike a file, it cannot outlive the command, and make a
//! later start found a cluster.

use std::io::{self, Read as _, Write as _};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cli::Service;
use data::RealDisk;
use nix::sys::socket::{getsockopt, sockopt};
use nix::unistd::geteuid;

use crate::commands::init::description;
use crate::exit::{Exit, Failure, OrExit, say};

/// How long `kvnode found` waits for a node that is still starting to open its socket.
const START_MAX: Duration = Duration::from_secs(10);
const CONNECT_EVERY: Duration = Duration::from_millis(50);
/// The beginning of the node's answer if it has founded the cluster.
const FOUNDED: &str = "founded";

pub(crate) fn found(dir: Option<PathBuf>) -> Result<(), Failure> {
    let dir = &dir.map_or_else(dir_of_only_service, Ok)?;
    let mut answer = String::new();
    // A connection that breaks is a missing answer.
    let _ = connect(dir)?.read_to_string(&mut answer);
    if answer.is_empty() {
        let message = "the node has joined a cluster or stopped meanwhile; its log says which";
        return Err(Exit::Config.with_message(message));
    }
    if !answer.starts_with(FOUNDED) {
        return Err(Exit::Config.with_message(format!("nothing was founded: {answer}")));
    }
    say(answer);
    Ok(())
}

/// Returns the data directory of this machine's systemd service `kvnode@NAME`. Fails unless there
/// is exactly one such service.
fn dir_of_only_service() -> Result<PathBuf, Failure> {
    let dirs: Vec<String> = Service::all().iter().map(Service::data_dir).collect();
    let why = match &dirs[..] {
        [only] => return Ok(only.into()),
        [] => "no service kvnode@NAME has been started on this machine".to_owned(),
        _ => format!("this machine has several nodes, in {}", dirs.join(", ")),
    };
    Err(Exit::Usage.with_message(format!("{why}. Name the one that waits: --data-dir DIR")))
}

/// Connects to the node that waits in `dir`. Fails if the directory is already initialised, or if
/// no node listens within `START_MAX`.
fn connect(dir: &Path) -> Result<UnixStream, Failure> {
    let began = Instant::now();
    let shown = dir.display();
    loop {
        let disk = RealDisk::open_read_only(dir).ok();
        if let Some(present) = disk.and_then(|mut disk| data::read_identity(&mut disk).ok()?) {
            return Err(Exit::Config.with_message(format!(
                "nothing was founded: {shown} belongs to {} already. See: kvcli status",
                description(&present)
            )));
        }
        match address(dir).and_then(|address| UnixStream::connect_addr(&address)) {
            Err(error)
                if began.elapsed() < START_MAX
                    && error.kind() != io::ErrorKind::PermissionDenied =>
            {
                // sleeps because there is no notification when the node begins to listen
                std::thread::sleep(CONNECT_EVERY)
            }
            connected => {
                return connected.or_exit(Exit::Config, || {
                    format!(
                        "no node waits in {shown}. Start one there with --name and --cluster, and \
                         run this on its machine or in its container, as its user or as root"
                    )
                });
            }
        }
    }
}

fn address(dir: &Path) -> io::Result<SocketAddr> {
    let dir = dir.metadata()?;
    SocketAddr::from_abstract_name(format!("kvnode-found-{}-{}", dir.dev(), dir.ino()))
}

/// Returns the command that founds a cluster in this directory, from any working directory.
pub(crate) fn command(dir: &Path) -> String {
    let dir = std::path::absolute(dir).unwrap_or(dir.to_owned());
    format!("kvnode found --data-dir {}", cli::words::join([dir.as_os_str()]))
}

/// The Unix socket on which an empty node listens for `kvnode found`.
pub(crate) struct FoundListener(UnixListener);

/// The connection of a `kvnode found` command that waits for the node's answer.
pub(crate) struct FoundRequest(UnixStream);

impl FoundListener {
    pub(crate) fn bind(dir: &Path) -> io::Result<FoundListener> {
        let listener = UnixListener::bind_addr(&address(dir)?)?;
        listener.set_nonblocking(true)?;
        Ok(FoundListener(listener))
    }

    /// Accepts the next connection of `kvnode found` without blocking. Returns `None` if there is
    /// none, if its command was interrupted, or if it comes from neither root nor the node's user.
    pub(crate) fn accept(&self) -> Option<FoundRequest> {
        let (mut stream, _) = self.0.accept().ok()?;
        stream.set_nonblocking(true).ok()?;
        let uid = getsockopt(&stream, sockopt::PeerCredentials).ok()?.uid();
        if ![0, geteuid().as_raw()].contains(&uid) {
            FoundRequest(stream).refuse("only root and the user of the node may found a cluster");
            return None;
        }
        // The command never sends anything, so a read only succeeds once it has hung up.
        let is_waiting = stream.read(&mut [0]).err()?.kind() == io::ErrorKind::WouldBlock;
        is_waiting.then_some(FoundRequest(stream))
    }
}

// If the command has ended, nobody needs the answer.
impl FoundRequest {
    pub(crate) fn refuse(mut self, why: &str) {
        let _ = self.0.write_all(why.as_bytes());
    }

    pub(crate) fn confirm(mut self, identity: &data::Identity) {
        let names: Vec<&str> = identity.members.iter().map(|member| &*member.name).collect();
        let _ = write!(
            self.0,
            "{FOUNDED} cluster {} of {}. It serves once all of them run: kvcli wait --all",
            identity.cluster_id,
            names.join(", ")
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_to_found_a_cluster_is_ignored_if_its_sender_has_disconnected() {
        let dir = tempfile::tempdir().unwrap();
        let listener = FoundListener::bind(dir.path()).unwrap();
        connect(dir.path()).unwrap().shutdown(std::net::Shutdown::Both).unwrap();
        let _waiting = connect(dir.path()).unwrap();
        assert_eq!([(); 2].map(|()| listener.accept().is_some()), [false, true]);
    }
}
