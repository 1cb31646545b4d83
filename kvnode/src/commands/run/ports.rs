//! Opens the listening sockets of a node. If this machine lacks a listen address, the node waits
//! for it, because at boot the network may be configured after the node has started.

use std::cmp::Reverse;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use cli::Service;

use crate::commands::run::port_owner;
use crate::config::addresses::{
    Addresses, Plan, Planner, PortKind, PortSettings, Remark, Severity,
};
use crate::config::flags::Tuning;
use crate::config::settings::exposed;
use crate::exit::{Exit, Failure};
use crate::logs::logging::Log;
use crate::server::signals::Signals;
use crate::server::{Listener, notify};

/// Interval of retries while this machine does not have the listen address yet.
const RETRY_MS: u16 = 1000;
/// How long a node that runs as the systemd service `kvnode@NAME` waits for a missing listen
/// address before it exits. Exiting makes `systemctl start` fail if the address is mistyped, and
/// systemd restarts the node in case the address is only late.
const SERVICE_WAIT_MAX: Duration = Duration::from_secs(2);

/// A listening socket, and the address that is advertised for it.
pub(crate) struct Port {
    pub(crate) listener: Listener,
    pub(crate) advertised: String,
    remarks: Vec<Remark>,
}

/// All listening sockets of a node.
pub(crate) struct Ports {
    pub(crate) client: Port,
    /// The port for other nodes, or `None` if a node with an empty data directory has no peer
    /// address configured.
    pub(crate) peer: Option<Port>,
    pub(crate) http: Option<Port>,
    /// The reasons why other machines cannot connect to these ports, the worst first.
    pub(crate) faults: Vec<String>,
}

/// Opens all listening sockets of the node whose data is in `dir`, and logs notes and warnings
/// about their addresses. Returns `None` if a signal stops the node while it waits for an address.
///
/// Fails if other machines could reach a port without TLS, unless `--insecure` allows that.
pub(crate) fn open_ports(
    dir: &Path,
    addresses: &Addresses,
    tuning: &Tuning,
    signals: &Signals,
    log: &Log,
) -> Result<Option<Ports>, Failure> {
    let is_restarted = notify::has_manager() && Service::of(dir).is_some();
    let deadline = is_restarted.then(|| Instant::now() + SERVICE_WAIT_MAX);
    let planner = Planner::new(addresses, tuning);
    let mut opened = Vec::new();
    for settings in addresses.ports() {
        let Some(port) = listen(settings, &planner, deadline, signals, log)? else {
            return Ok(None);
        };
        opened.push((settings.kind, port));
    }
    let sockets = opened.iter().map(|(_, port)| port.listener.address);
    let has_tls = matches!(tuning.tls.files(), Ok(Some(_)));
    if let Some(message) = exposed(sockets, has_tls, tuning.insecure) {
        return Err(Exit::Config.with_message(message));
    }
    let mut remarks: Vec<&Remark> = opened.iter().flat_map(|(_, port)| &port.remarks).collect();
    remarks.sort_by_key(|remark| Reverse(remark.severity));
    let mut faults = Vec::new();
    for Remark { severity, text } in remarks {
        match severity {
            Severity::Info => tracing::info!("{text}"),
            _ => tracing::warn!("{text}"),
        }
        if Severity::Faulty <= *severity {
            faults.push(text.clone());
        }
    }
    let mut take = |wanted| Some(opened.extract_if(.., |(kind, _)| *kind == wanted).next()?.1);
    Ok(Some(Ports {
        client: take(PortKind::Client).expect("every node has it"),
        peer: take(PortKind::Peer),
        http: take(PortKind::Http),
        faults,
    }))
}

/// Opens one listening socket.
///
/// Retries while the name does not resolve or the machine lacks the address, but not beyond the
/// `deadline`. Returns `None` if a signal stops the node meanwhile.
fn listen(
    settings: PortSettings<'_>,
    planner: &Planner<'_>,
    deadline: Option<Instant>,
    signals: &Signals,
    log: &Log,
) -> Result<Option<Port>, Failure> {
    let mut logged = String::new();
    let (listener, plan) = loop {
        let why = match planner.plan(settings) {
            Err(why) => why,
            Ok(plan) => match bind(&plan) {
                Ok(bound) => break bound,
                Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
                    settings.not_of_this_machine(plan.socket)
                }
                Err(error) => return Err(listen_failure(settings, plan.socket, &error)),
            },
        };
        if why != logged {
            notify::status(&why);
            if deadline.is_none() {
                tracing::warn!("{why}; trying again every second");
            }
            logged = why;
        }
        if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            return Err(Exit::InUse.with_message(logged));
        }
        log.flush();
        signals.wait(RETRY_MS);
        if signals.ask_to_stop() {
            return Ok(None);
        }
    };
    let advertised = match settings.advertise {
        Some(advertise) => advertise.to_string(),
        // only `kvnode dev` allows that
        None if settings.listen.is_wildcard() => reachable(listener.address).to_string(),
        None => settings.listen.with_port(listener.address.port()).to_string(),
    };
    Ok(Some(Port { listener, advertised, remarks: planner.remarks(settings, &plan) }))
}

/// Listens on the socket address of `plan`. If that is a wildcard chosen for a host name and its
/// port is in use, listens only on the name's own address. Also returns the plan that was used.
fn bind(plan: &Plan) -> io::Result<(Listener, Plan)> {
    match (Listener::bind(plan.socket), plan.narrowed()) {
        (Err(error), Some(narrowed)) if error.kind() == io::ErrorKind::AddrInUse => bind(&narrowed),
        (bound, _) => Ok((bound?, *plan)),
    }
}

/// Returns the address at which local clients reach a listening socket: loopback for a wildcard.
pub(crate) fn reachable(socket: SocketAddr) -> SocketAddr {
    if socket.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, socket.port()).into() } else { socket }
}

fn listen_failure(
    PortSettings { kind, listen, .. }: PortSettings<'_>,
    socket: SocketAddr,
    error: &io::Error,
) -> Failure {
    let cannot = format!("--listen-{kind}: cannot listen on {listen}");
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            let holder = port_owner::find(socket)
                .map_or("another process".to_owned(), |(pid, name)| {
                    format!("process {pid} ({name})")
                });
            let fix = format!("stop that, or give this node another address with --listen-{kind}");
            Exit::InUse.with_message(format!("{cannot}: it is in use by {holder}; {fix}"))
        }
        io::ErrorKind::PermissionDenied => Exit::Config
            .with_message(format!("{cannot}: {error}; ports below 1024 need a privilege")),
        _ => Exit::Io.with_message(format!("{cannot}: {error}")),
    }
}
