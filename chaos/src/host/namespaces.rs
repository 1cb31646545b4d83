//! The namespaces of a run and of its hosts.

use std::fs::File;
use std::net::Ipv4Addr;
use std::{io, thread};

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use nix::unistd::{getgid, getuid};

use crate::exit::{Exit, Failure};

/// How this process got the privilege to create namespaces.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rights {
    /// This process runs as root.
    Root,
    /// This process is root only in its own user namespace.
    UserNamespace,
}

/// Moves this process into its own network and mount namespaces, and into a user namespace if that
/// is necessary.
///
/// The process must have only one thread: the kernel moves only the calling one.
///
/// # Errors
///
/// `Exit::Unsupported` if the kernel does not allow it.
pub(crate) fn enter() -> Result<Rights, Failure> {
    let ours = CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS;
    let rights = match unshare(ours) {
        Ok(()) => Rights::Root,
        Err(Errno::EPERM) => {
            let user = getuid();
            let group = getgid();
            unshare(ours | CloneFlags::CLONE_NEWUSER).map_err(|errno| no_namespaces(&errno))?;
            become_root(user.as_raw(), group.as_raw()).map_err(|error| no_namespaces(&error))?;
            Rights::UserNamespace
        }
        Err(errno) => return Err(no_namespaces(&errno)),
    };
    // Otherwise our mounts would appear outside as well.
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)
        .map_err(|errno| no_namespaces(&errno))?;
    Ok(rights)
}

/// Maps the user and the group outside to root inside; no other user is mapped.
fn become_root(user: u32, group: u32) -> io::Result<()> {
    std::fs::write("/proc/self/setgroups", "deny")?;
    std::fs::write("/proc/self/uid_map", format!("0 {user} 1"))?;
    std::fs::write("/proc/self/gid_map", format!("0 {group} 1"))
}

fn no_namespaces(error: &dyn std::fmt::Display) -> Failure {
    Exit::Unsupported.with_message(format!(
        "cannot create namespaces ({error}): this needs root, or a kernel that lets users create \
         them"
    ))
}

/// The network namespace of one host. It ends with the last descriptor and the last process in it.
#[derive(Debug)]
pub(crate) struct NetNs {
    file: File,
}

impl NetNs {
    /// Creates a namespace, runs `setup` inside, and returns both.
    pub(crate) fn make<T: Send + 'static>(
        setup: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<(NetNs, T)> {
        on_a_thread(move || {
            unshare(CloneFlags::CLONE_NEWNET)?;
            let file = File::open("/proc/thread-self/ns/net")?;
            Ok((NetNs { file }, setup()?))
        })
    }

    /// Returns the namespace of this thread.
    pub(crate) fn current() -> io::Result<NetNs> {
        Ok(NetNs { file: File::open("/proc/thread-self/ns/net")? })
    }

    /// Moves the calling thread into this network namespace. Threads and processes that it starts
    /// will be there too.
    pub(crate) fn enter(&self) -> io::Result<()> {
        Ok(setns(&self.file, CloneFlags::CLONE_NEWNET)?)
    }

    /// Runs `work` in this network namespace, on a temporary thread.
    pub(crate) fn inside<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let there = self.try_clone()?;
        on_a_thread(move || {
            there.enter()?;
            work()
        })
    }

    /// Opens another descriptor of the same namespace.
    pub(crate) fn try_clone(&self) -> io::Result<NetNs> {
        Ok(NetNs { file: self.file.try_clone()? })
    }

    /// Returns a path by which other programs can open this namespace, valid while this process
    /// runs and holds the namespace.
    pub(crate) fn path(&self) -> String {
        use std::os::fd::AsRawFd as _;
        format!("/proc/{}/fd/{}", std::process::id(), self.file.as_raw_fd())
    }
}

fn on_a_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    thread::spawn(work).join().map_err(|_| io::Error::other("a thread panicked"))?
}

/// A virtual host of a run, which is a network namespace with a name and an address.
#[derive(Debug)]
pub(crate) struct Host {
    /// The host's name, such as `n1` or `c1`. The host of this process is `chaos`.
    pub(crate) name: String,
    /// The host's only address besides loopback.
    pub(crate) address: Ipv4Addr,
    /// The network namespace of the host's processes and threads.
    pub(crate) network: NetNs,
}
