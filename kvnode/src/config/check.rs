//! `kvnode config check`: checks the files, addresses and certificates that a start would need. It
//! changes no file and takes no lock, so it can run beside the node. It does not read the log,
//! which the scrub checks.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use clap::{ArgMatches, FromArgMatches as _};
use cli::Service;
use data::{Identity, IdentityError, RealDisk};
use nix::fcntl::{AT_FDCWD, AtFlags};
use nix::unistd::{AccessFlags, faccessat};

use crate::commands::first_admin;
use crate::commands::init::RESTORING;
use crate::commands::run::port_owner;
use crate::config::addresses::{Addresses, Planner, PortSettings, Remark, Severity};
use crate::config::file::ConfigFile;
use crate::config::flags::{AddressArgs, FirstStartArgs, Tuning};
use crate::config::service;
use crate::config::settings::exposed;
use crate::exit::{Exit, Failure, OrExit, say};
use crate::owner::ActingAs;

const READ_WRITE: AccessFlags = AccessFlags::R_OK.union(AccessFlags::W_OK);

pub(crate) fn check(flags: &ArgMatches, file: &ConfigFile) -> Result<(), Failure> {
    let cannot = |error: clap::Error| Exit::Internal.with_error(error);
    let tuning = Tuning::from_arg_matches(flags).map_err(cannot)?;
    let addresses = AddressArgs::from_arg_matches(flags).map_err(cannot)?;
    let first_start = FirstStartArgs::from_arg_matches(flags).map_err(cannot)?;
    let dir = flags.get_one::<PathBuf>("data_dir");
    let _owner = dir.filter(|_| !service::is_run_by_node()).map(|dir| {
        ActingAs::owner_of(Service::of(dir).map_or(dir, |_| Path::new(Service::STATE_DIR)))
    });

    if let Some(path) = &file.path {
        needs(path, access(path, AccessFlags::R_OK))?;
    }
    let identity = dir.map(|dir| check_directory(dir, &first_start)).transpose()?.flatten();
    for path in tuning.audit_log.iter().chain(&tuning.apply_trace) {
        // The start creates the data directory first.
        if dir.is_none_or(|dir| dir.exists() || path.parent() != Some(dir)) {
            needs(path, can_append(path))?;
        }
    }
    let name = first_start.name.as_deref().unwrap_or_default();
    let listed = first_start.cluster.as_ref().map_or(&[][..], |cluster| &cluster.0);
    let listed = Addresses::new(&addresses, name, listed);
    let stored = identity.as_ref().map(|identity| Addresses::of(&addresses, identity));
    let addresses = stored.as_ref().unwrap_or(&listed);
    let planner = Planner::new(addresses, &tuning);
    if !service::is_run_by_node() {
        // The operator can correct `--cluster`, but not the list in the directory.
        if first_start.cluster.is_some() && listed.others != addresses.others {
            report(Planner::new(&listed, &tuning).remarks_on_others())?;
        } else {
            report(planner.remarks_on_others())?;
        }
    }
    match check_addresses(addresses, &planner, &tuning) {
        // Without a data directory, these may be the settings for another machine.
        Err(failure) if dir.is_none() => say(format_args!("warning: on this machine, {failure}")),
        outcome => outcome?,
    }
    check_certificate(&tuning, identity.map(|identity| identity.name).or(first_start.name))
}

fn check_directory(dir: &Path, args: &FirstStartArgs) -> Result<Option<Identity>, Failure> {
    let own = RealDisk::OWN_NAMES.map(|name| dir.join(name));
    let below = own.iter().flat_map(|path| path.read_dir()).flatten().flatten();
    for path in [dir.to_owned()].into_iter().chain(own.clone()).chain(below.map(|it| it.path())) {
        match access(&path, READ_WRITE) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            outcome => needs(&path, outcome)?,
        }
    }
    let identity = match RealDisk::open_read_only(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        disk => data::read_identity(&mut needs(dir, disk)?),
    };
    first_admin::read(dir)?;
    let refuse = |why: &str| Err(Exit::Config.with_message(format!("{}{why}", dir.display())));
    match (identity, args.cluster.as_ref().and(args.name.as_ref())) {
        (Err(IdentityError::Unfinished), _) => Ok(None), // the start finishes it
        (Err(error), _) => refuse(&format!("/{error}")),
        _ if dir.join(RESTORING).exists() => refuse(": `kvnode restore` has not finished"),
        (Ok(None), None) => refuse(" was never initialised: set name and cluster"),
        (Ok(Some(present)), Some(name)) if present.name != *name => {
            refuse(&format!(" holds the data of {}, not of {name}", present.name))
        }
        (Ok(identity), _) => Ok(identity),
    }
}

/// Checks that the node could listen on its addresses, that the other members could connect, and
/// that it would not be exposed without TLS. A port that a running `kvnode` uses is not an error.
fn check_addresses(
    addresses: &Addresses,
    planner: &Planner<'_>,
    tuning: &Tuning,
) -> Result<(), Failure> {
    let mut sockets: Vec<SocketAddr> = Vec::new();
    let mut remarks = Vec::new();
    for port in addresses.ports() {
        let plan = match planner.plan(port) {
            Ok(plan) => plan,
            // The name has worked at the start, and may resolve again by the next one.
            Err(_) if service::is_run_by_node() => continue,
            Err(why) => return Err(Exit::Config.with_message(why)),
        };
        let plan =
            plan.narrowed().filter(|_| check_socket(port, plan.socket).is_err()).unwrap_or(plan);
        let socket = plan.socket;
        if socket.port() != 0 && sockets.contains(&socket) {
            return Err(Exit::Config.with_message(format!("two --listen settings name {socket}")));
        }
        check_socket(port, socket)?;
        sockets.push(socket);
        // None of them would keep the node from starting.
        if !service::is_run_by_node() {
            remarks.extend(planner.remarks(port, &plan));
        }
    }
    report(remarks)?;
    exposed(sockets, matches!(tuning.tls.files(), Ok(Some(_))), tuning.insecure)
        .map_or(Ok(()), |message| Err(Exit::Config.with_message(message)))
}

/// Checks that this machine has the address of `socket`, and that no other program uses its port.
fn check_socket(port: PortSettings<'_>, socket: SocketAddr) -> Result<(), Failure> {
    let mut any_port = socket;
    any_port.set_port(0);
    match TcpListener::bind(any_port) {
        Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {
            return Err(Exit::Config.with_message(port.not_of_this_machine(socket)));
        }
        bound => drop(bound.or_exit(Exit::Config, || format!("cannot listen on {socket}"))?),
    }
    if let Some((pid, name)) = port_owner::find(socket)
        && !name.starts_with("kvnode")
        && !(service::is_run_by_node() && pid == std::os::unix::process::parent_id())
    {
        return Err(Exit::Config.with_message(format!("process {pid} ({name}) uses {socket}")));
    }
    Ok(())
}

/// Prints remarks about addresses. Fails if the other members could not connect to this node.
fn report(remarks: Vec<Remark>) -> Result<(), Failure> {
    let mut outcome = Ok(());
    for Remark { severity, text } in remarks {
        match severity {
            Severity::Info => say(format_args!("note: {text}")),
            Severity::Doubtful | Severity::Faulty => say(format_args!("warning: {text}")),
            Severity::CutOff => outcome = Err(Exit::Config.with_message(text)),
        }
    }
    outcome
}

/// Fails if the certificate cannot be loaded, or if peers would refuse it.
fn check_certificate(tuning: &Tuning, name: Option<String>) -> Result<(), Failure> {
    let Ok(Some(files)) = tuning.tls.files() else { return Ok(()) };
    let (node, warnings) = tls::Node::load(&files, name.as_deref())
        .map_err(|error| Exit::Config.with_message(error))?;
    if node.valid_until_s.is_none() {
        return Err(Exit::Config.with_message(warnings.join("\n  ")));
    }
    for warning in &warnings {
        say(format_args!("warning: {warning}"));
    }
    Ok(())
}

fn can_append(path: &Path) -> io::Result<()> {
    match path.metadata() {
        Ok(file) if file.is_file() => access(path, READ_WRITE),
        Ok(_) => Err(io::Error::other("it is not a regular file")),
        Err(_) => {
            let target = path.read_link().map_or(path.to_owned(), |to| path.with_file_name(to));
            access(&target.with_file_name("."), AccessFlags::W_OK)
        }
    }
}

/// Checks whether the effective user may access `path` in this mode.
fn access(path: &Path, mode: AccessFlags) -> io::Result<()> {
    Ok(faccessat(AT_FDCWD, path, mode, AtFlags::AT_EACCESS)?)
}

fn needs<T>(path: &Path, outcome: io::Result<T>) -> Result<T, Failure> {
    outcome.or_exit(Exit::Config, || format!("the node cannot use {}", path.display()))
}
