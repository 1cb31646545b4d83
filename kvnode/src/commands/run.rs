//! `kvnode run`: starts a node from its directory. Each error message says what to do.

pub(crate) mod first_start; // `kvnode run` with an empty directory
pub(crate) mod loading; // refuses clients while the data is loaded
pub(crate) mod port_owner; // which process uses a port

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use cli::Service;
use data::{Identity, OpenError, Options, Promised, SnapshotDamage, SnapshotFault, Store};
use loading::Loading;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use node::{Bounds, MaxLogBytes, Node, NodeConfig, NodeError, SnapshotContentError};
use raft::Incarnation;
use wire::address::Address;
use wire::{DecodeError, LEVEL_MAX, SessionId};

use crate::commands::first_admin;
use crate::commands::init::{lock, open_disk, read_identity};
use crate::config::flags::{AddressArgs, LogBytes, RunArgs, Tuning};
use crate::config::memory;
use crate::config::settings::exposed;
use crate::exit::{Exit, Failure, OrExit};
use crate::logs::apply_trace::ApplyTrace;
use crate::logs::audit_log::AuditLog;
use crate::logs::logging;
use crate::logs::logging::Log;
use crate::server::signals::{OnHangup, Signals};
use crate::server::{Certificates, Listener, Parts, SelfCheck, Server, fatal, notify};

/// Interval of retries while this machine does not have the listen address yet.
const LISTEN_RETRY_MS: u16 = 1000;

/// The addresses that a node listens on, those that it advertises, and its bootstrap addresses.
pub(crate) struct Addresses {
    pub(crate) listen_client: Address,
    pub(crate) listen_peer: Address,
    pub(crate) listen_http: Option<Address>,
    pub(crate) advertise_client: Option<Address>,
    pub(crate) advertise_peer: Option<Address>,
    pub(crate) advertise_http: Option<Address>,
    pub(crate) bootstrap_addresses: Vec<Address>,
}

pub(crate) fn run(args: &RunArgs) -> Result<(), Failure> {
    let signals =
        Signals::block(OnHangup::Reload).or_exit(Exit::Internal, || "cannot block signals")?;
    let dir = &args.data_dir;
    if first_start::prepare(args, &signals)?.is_break() {
        return Ok(());
    }
    let identity = existing_identity(dir)?;
    let own = identity.members.iter().find(|member| member.id == identity.node);
    let own = own.ok_or_else(|| {
        Exit::Corrupt
            .with_message(format!("{}/identity: it does not list its own node", dir.display()))
    })?;
    let peer_addr: Address = own.peer_addr.parse().map_err(|error| {
        Exit::Corrupt.with_message(format!("{}/identity: {error}", dir.display()))
    })?;
    let AddressArgs {
        listen_client,
        listen_peer,
        listen_http,
        advertise_client,
        advertise_peer,
        advertise_http,
        peer,
    } = &args.addresses;
    let addresses = Addresses {
        listen_client: listen_client.clone(),
        listen_peer: listen_peer.clone().unwrap_or(peer_addr),
        listen_http: listen_http.clone(),
        advertise_client: advertise_client.clone(),
        advertise_peer: advertise_peer.clone(),
        advertise_http: advertise_http.clone(),
        bootstrap_addresses: peer.clone(),
    };
    match serve(dir, &identity, &addresses, &args.tuning, signals, |_| {})? {
        End::Stopped => Ok(()),
        End::Invited(member) if first_start::join_anew(args, &identity, &member)?.is_break() => {
            Ok(())
        }
        End::Invited(_) => Err(restart()),
        End::Damaged(failure) => {
            tracing::error!("{failure}; restarting to repair that");
            Err(restart())
        }
    }
}

/// Reads the identity of a data directory. Fails with advice if the directory was never
/// initialised.
pub(crate) fn existing_identity(dir: &Path) -> Result<Identity, Failure> {
    let identity = if dir.is_dir() { read_identity(dir, &mut open_disk(dir)?)? } else { None };
    identity.ok_or_else(|| {
        let init = format!("kvnode init --data-dir {} --name NAME", dir.display());
        Exit::Config.with_message(format!(
            "{} was never initialised; make it a node first: {init} --cluster NAME=HOST:PORT,... \
             for a new cluster, or {init} --join HOST:PORT for a cluster that runs. With --name \
             and --cluster, `kvnode run` waits to be invited instead",
            dir.display()
        ))
    })
}

/// Runs the node in `dir` until it is asked to stop. `ready` gets the clients' address.
pub(crate) fn serve(
    dir: &Path,
    identity: &Identity,
    addresses: &Addresses,
    tuning: &Tuning,
    signals: Signals,
    ready: impl FnOnce(SocketAddr),
) -> Result<End, Failure> {
    let log = Log::start(&identity.name, &tuning.logging)
        .map_err(|error| Exit::Io.with_message(error))?;
    start(dir, identity, addresses, tuning, signals, &log, ready).and_then(Started::run).map_err(
        |failure| match failure.exit {
            Exit::Corrupt => {
                failure.exit.with_message(format!("{failure}. {}", advice(dir, identity)))
            }
            _ => failure,
        },
    )
}

/// Why a node no longer runs.
pub(crate) enum End {
    Stopped,
    /// The node has never used its directory, and this member of a formed cluster has invited it to
    /// join.
    Invited((String, String)),
    /// The node has found damage in its files that only a restart can repair.
    Damaged(Failure),
}

/// Returns advice for the operator of a directory that cannot be repaired.
fn advice(dir: &Path, identity: &Identity) -> String {
    let promised =
        open_disk(dir).ok().and_then(|mut disk| Promised::read(&mut disk, identity).ok());
    let own = identity.members.iter().find(|member| member.id == identity.node);
    let name = &identity.name;
    let peer_addr = own.map_or("HOST:PORT", |own| &own.peer_addr);
    let replace = format!(
        "add this node again as a new member: kvcli member replace {name} {name}={peer_addr}"
    );
    let restore = "`kvnode restore` makes a new cluster from a backup, and `kvnode recover` from \
                   the intact directory of another member";
    let next = match promised.is_some_and(|promised| promised.roster.is_sole_voter) {
        true => format!("It is the only voter, so no node can repair it. {restore}"),
        false => format!(
            "If a majority runs without it, move the directory away, and {replace}. Otherwise \
             {restore}"
        ),
    };
    format!("Nothing was deleted; `kvnode dump {}` shows what is left. {next}", dir.display())
}

/// Replaces this process by a new one with the same arguments. Returns only if that fails.
fn restart() -> Failure {
    logging::finish();
    let error = Command::new(own_program()).args(std::env::args_os().skip(1)).exec();
    Exit::Io.with_error(anyhow::Error::new(error).context("cannot start again; start this node"))
}

/// Returns a path that runs this program again. The original path is preferred because it keeps the
/// name of the process, but an upgrade may have replaced that file.
pub(crate) fn own_program() -> PathBuf {
    let path = std::env::current_exe().ok().filter(|path| path.exists());
    path.unwrap_or_else(|| "/proc/self/exe".into())
}

pub(crate) fn start(
    dir: &Path,
    identity: &Identity,
    addresses: &Addresses,
    tuning: &Tuning,
    signals: Signals,
    log: &Log,
    ready: impl FnOnce(SocketAddr),
) -> Result<Started, Failure> {
    let begun = Instant::now();
    let lock = lock(dir)?;
    let certificates = Certificates::given(&tuning.tls, &identity.name, tuning.insecure)?;
    let trace = tuning.apply_trace.as_deref().map(ApplyTrace::open).transpose()?;
    let audit = tuning.audit_log.as_deref().map(AuditLog::open).transpose()?;
    let descriptors = raise_descriptor_limit();
    let self_check = SelfCheck::new(dir, tuning, descriptors);
    let client = listen(
        "client",
        &addresses.listen_client,
        addresses.advertise_client.as_ref(),
        &signals,
        log,
    )?;
    let peer =
        listen("peer", &addresses.listen_peer, addresses.advertise_peer.as_ref(), &signals, log)?;
    let (Some((client, client_addr)), Some((peer, peer_addr))) = (client, peer) else {
        return Ok(Started::Stopped);
    };
    let mut listeners = vec![client, peer];
    let mut http_addr = String::new();
    if let Some(address) = &addresses.listen_http {
        let Some((http, advertised)) =
            listen("http", address, addresses.advertise_http.as_ref(), &signals, log)?
        else {
            return Ok(Started::Stopped);
        };
        http_addr = advertised;
        tracing::info!("HTTP at {}", http.address);
        listeners.push(http);
    }
    if let Some(message) = exposed(
        listeners.iter().map(|listener| listener.address),
        certificates.is_some(),
        tuning.insecure,
    ) {
        return Err(Exit::Config.with_message(message));
    }
    if tuning.insecure {
        tracing::warn!(
            "--insecure: connections without TLS are accepted, and anyone who can connect can \
             read and write everything"
        );
    }

    let loading = Loading::begin(
        Some(&listeners[0].socket),
        listeners.get(2).map(|http| &http.socket),
        &identity.name,
        certificates.clone(),
    )
    .or_exit(Exit::Io, || "cannot use the listening sockets")?;
    let disk = open_disk(dir)?;
    let loading = loading.between_reads_of(&disk);
    match disk.restrict() {
        Ok(false) => {}
        Ok(true) => tracing::warn!(
            "other users could read {}; their permissions were removed",
            dir.display()
        ),
        Err(error) => tracing::warn!(
            "other users may be able to read {}, and this cannot be changed: {error}",
            dir.display()
        ),
    }
    let max_log_bytes = match tuning.max_log_bytes {
        None => MaxLogBytes::Default,
        Some(LogBytes::Never) => MaxLogBytes::Never,
        Some(LogBytes::Above(bytes)) => MaxLogBytes::Above(bytes),
    };
    let segments_for = if let MaxLogBytes::Above(bytes) = max_log_bytes {
        bytes
    } else {
        data::limits::LOG_BYTES_DEFAULT
    };
    let disk_bytes = disk.total_bytes();
    let segments_for = Some(
        segments_for.min(disk_bytes.map_or(u64::MAX, |total| total / node::limits::DISK_PARTS)),
    );
    let (max_data_bytes, memory) = memory::bounds(tuning.max_data_bytes);
    let opened =
        Store::open(disk, identity, Options { max_log_bytes: segments_for, ..Options::default() });
    let (store, recovered) = opened.map_err(|error| open_failure(dir, &error))?;
    let first = recovered.base.index.next();
    let last = recovered.entries.last().map_or(recovered.base, |meta| meta.id());
    if let Some((snapshot, memory)) = store.snapshot().zip(memory)
        && memory / 2 < snapshot.len
    {
        tracing::warn!(
            "its snapshot has {}, and may not fit into its memory. If the start fails, give it its \
             former memory, and first delete keys or shrink the history: kvcli cluster \
             history 32MiB",
            bytesize::ByteSize(snapshot.len)
        );
    }
    let [incarnation, seed, link_seed, session @ ..] = random()?;
    let first_admin = first_admin::read(dir);
    let config = NodeConfig {
        identity: identity.clone(),
        incarnation: Incarnation(incarnation),
        seed,
        client_addr: client_addr.clone(),
        peer_addr: peer_addr.clone(),
        http_addr,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        // No token has this hash.
        first_admin: *first_admin.as_ref().unwrap_or(&Some(wire::TokenHash([0; 32]))),
        level_max: LEVEL_MAX,
        election_ticks: tuning.election_ticks,
        heartbeat_ticks: tuning.heartbeat_ticks,
        tick_us: u64::try_from(tuning.tick.as_micros()).unwrap_or(u64::MAX),
        avoids_leading: tuning.avoid_leading,
        max_data_bytes,
        memory_bytes: memory,
        disk_bytes,
        max_log_bytes,
        max_log_entries: tuning.max_log_entries,
        bounds: Bounds::default(),
    };
    let mut node =
        Node::new(config, recovered, store, 0).map_err(|error| load_failure(dir, &error))?;
    node.process.settings.clone_from(&tuning.reported);
    node.process.service = Service::of(dir).map(|Service(name)| name);
    if audit.is_some() {
        node.keep_audit();
    }
    log.set_fields(&identity.name, node.raft().role(), node.raft().term());
    tracing::info!(
        "node {} of cluster {}, data in {}, log {first} to {last}",
        identity.node.0,
        identity.cluster_id,
        dir.display()
    );
    tracing::info!("kvnode {}, which supports level {LEVEL_MAX}", env!("CARGO_PKG_VERSION"));
    let client_socket = listeners[0].address;
    let server = Server::new(Parts {
        node,
        cluster_id: identity.cluster_id,
        listeners,
        signals,
        log: log.clone(),
        certificates,
        trace,
        audit,
        self_check,
        node_names: tuning.node_names.clone(),
        http_hosts: tuning.http_hosts.clone(),
        name: identity.name.clone(),
        tick: tuning.tick,
        heartbeat_ticks: tuning.heartbeat_ticks,
        election_ticks: tuning.election_ticks,
        seed: link_seed,
        first_session: SessionId(
            session.into_iter().fold(0, |bits, next| bits << 64 | u128::from(next)),
        ),
        bootstrap_addresses: addresses.bootstrap_addresses.clone(),
        descriptors,
        memory,
        start: Instant::now(),
    })?;
    if server.node().awaits_first_admin() {
        first_admin?;
    }
    drop(loading);
    tracing::info!(
        "clients at {client_addr}, peers at {peer_addr}, ready after {} ms",
        begun.elapsed().as_millis()
    );
    log.flush();
    notify::ready(&format!("{} waits for a leader", identity.name));
    ready(client_socket);
    Ok(Started::Running { server: Box::new(server), _lock: lock })
}

/// The result of `start`: a running server, unless a signal stopped the node during the start.
pub(crate) enum Started {
    Stopped,
    Running { server: Box<Server>, _lock: data::LockGuard },
}

impl Started {
    fn run(self) -> Result<End, Failure> {
        let Started::Running { server, _lock } = self else { return Ok(End::Stopped) };
        match server.run() {
            Err(failure) if failure.error.downcast_ref().is_some_and(NodeError::needs_restart) => {
                Ok(End::Damaged(failure))
            }
            invited_by => Ok(invited_by?.map_or(End::Stopped, End::Invited)),
        }
    }
}

/// Opens a listening socket, and returns it with the address to advertise.
///
/// Retries while the name does not resolve or the machine lacks the address, and returns `None` if
/// a signal stops the node meanwhile.
pub(crate) fn listen(
    who: &str,
    listen: &Address,
    advertise: Option<&Address>,
    signals: &Signals,
    log: &Log,
) -> Result<Option<(Listener, String)>, Failure> {
    // At boot the address may be configured after this process has started.
    let mut told = String::new();
    let listener = loop {
        let why = match tls::look_up(listen) {
            Err(error) => error,
            Ok(socket) => match Listener::bind(socket) {
                Ok(listener) => break listener,
                Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
                    let fix = format!(
                        "--listen-{who} with an address of this machine, and --advertise-{who} \
                         {listen}"
                    );
                    format!("{listen} is not an address of this machine. Behind NAT, use {fix}")
                }
                Err(error) => return Err(listen_failure(who, listen, socket, &error)),
            },
        };
        if why != told {
            tracing::warn!("--listen-{who}: {why}; trying again every second");
            notify::status(&format!("cannot listen yet: {why}"));
            told = why;
        }
        log.flush();
        signals.wait(LISTEN_RETRY_MS);
        if signals.ask_to_stop() {
            return Ok(None);
        }
    };
    let announced = match advertise {
        Some(advertise) => advertise.to_string(),
        // only `kvnode dev` allows that
        None if listen.is_wildcard() => reachable(listener.address).to_string(),
        None => listen.with_port(listener.address.port()).to_string(),
    };
    Ok(Some((listener, announced)))
}

/// Returns the address at which local clients reach a listening socket: loopback for a wildcard.
pub(crate) fn reachable(socket: SocketAddr) -> SocketAddr {
    if socket.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, socket.port()).into() } else { socket }
}

fn listen_failure(who: &str, listen: &Address, socket: SocketAddr, error: &io::Error) -> Failure {
    let cannot = format!("--listen-{who}: cannot listen on {listen}");
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            let holder = port_owner::find(socket)
                .map_or("another process".to_owned(), |(pid, name)| {
                    format!("process {pid} ({name})")
                });
            let fix = format!("stop that, or give this node another address with --listen-{who}");
            Exit::InUse.with_message(format!("{cannot}: it is in use by {holder}; {fix}"))
        }
        io::ErrorKind::PermissionDenied => Exit::Config
            .with_message(format!("{cannot}: {error}; ports below 1024 need a privilege")),
        _ => Exit::Io.with_message(format!("{cannot}: {error}")),
    }
}

/// Returns the exit code and message if the state cannot be loaded.
pub(crate) fn load_failure(dir: &Path, error: &NodeError) -> Failure {
    match error {
        NodeError::Snapshot(error) => open_failure(dir, error),
        NodeError::Image {
            error:
                SnapshotContentError::Record(DecodeError::ContentVersion { .. })
                | SnapshotContentError::TooOld(_),
            ..
        } => Exit::Config.with_message(format!("{}/{error}", dir.display())),
        NodeError::Image { .. } => Exit::Corrupt.with_message(format!("{}/{error}", dir.display())),
        error => fatal(error),
    }
}

pub(crate) fn open_failure(dir: &Path, error: &OpenError) -> Failure {
    let exit = match error {
        OpenError::Version { .. }
        | OpenError::Snapshot {
            damage: SnapshotDamage { what: SnapshotFault::Version(_), .. },
            ..
        } => Exit::Config,
        OpenError::Corrupt { .. }
        | OpenError::Snapshot { .. }
        | OpenError::Lost { .. }
        | OpenError::Promised => Exit::Corrupt,
        OpenError::Io { .. } => Exit::Io,
    };
    exit.with_message(format!("{}/{error}", dir.display()))
}

/// Raises the limit of open files as far as the system allows, and returns the limit. Every
/// connection needs a file descriptor.
fn raise_descriptor_limit() -> u64 {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return 1024 };
    if hard <= soft {
        return soft;
    }
    match setrlimit(Resource::RLIMIT_NOFILE, hard, hard) {
        Ok(()) => hard,
        Err(error) => {
            tracing::warn!("cannot raise the limit of {soft} open files to {hard}: {error}");
            soft
        }
    }
}

fn random() -> Result<[u64; 5], Failure> {
    let mut numbers = [0; 5];
    for number in &mut numbers {
        *number = getrandom::u64().map_err(|error| {
            Exit::Io.with_message(format!("the system has no random bytes: {error}"))
        })?;
    }
    Ok(numbers)
}
