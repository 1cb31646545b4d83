//! `kvnode run`: starts a node from its directory. Each error message says what to do.

pub(crate) mod first_start; // `kvnode run` with an empty directory
pub(crate) mod loading; // refuses clients while the data is loaded
pub(crate) mod port_owner; // which process uses a port
pub(crate) mod ports; // opens the listening sockets

use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use cli::Service;
use data::limits::CACHE_BYTES_DEFAULT;
use data::{Identity, OpenError, Options, Promised, RealDisk, SnapshotDamage, SnapshotFault};
use loading::Loading;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use node::limits::{VIEW_BYTES_MAX, quota};
use node::{Bounds, MaxLogBytes, Node, NodeConfig, NodeError, SnapshotContentError, Stored};
use ports::{Port, Ports, open_ports};
use raft::Incarnation;
use wire::{DecodeError, LEVEL_MAX, SessionId, TokenHash};

use crate::commands::first_admin;
use crate::commands::init::{lock, open_disk, random_id, read_identity};
use crate::config::addresses::Addresses;
use crate::config::flags::{LogBytes, RunArgs, Tuning};
use crate::config::memory;
use crate::exit::{Exit, Failure, OrExit};
use crate::logs::apply_trace::ApplyTrace;
use crate::logs::audit_log::AuditLog;
use crate::logs::logging;
use crate::logs::logging::Log;
use crate::server::signals::{OnHangup, Signals};
use crate::server::{
    Certificates, Halt, Inviter, Parts, SelfCheck, Server, TlsMode, fatal, notify,
};

/// A hash that no token has. It keeps access closed while the first admin's hash is unreadable.
const HASH_OF_NO_TOKEN: TokenHash = TokenHash([0; 32]);
/// The usual limit of open files, which is assumed if the real one cannot be read.
const DESCRIPTORS_DEFAULT: u64 = 1024;

pub(crate) fn run(args: &RunArgs) -> Result<(), Failure> {
    let signals =
        Signals::block(OnHangup::Reload).or_exit(Exit::Internal, || "cannot block signals")?;
    let dir = &args.data_dir;
    if first_start::prepare(args, &signals)?.is_break() {
        return Ok(());
    }
    let identity = existing_identity(dir)?;
    let addresses = Addresses::of(&args.addresses, &identity);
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
    /// The node has never used its directory, and this member of an established cluster has invited
    /// it to join.
    Invited(Inviter),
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

/// Locks the directory, opens the ports, loads the node and builds its server, without running it.
///
/// The ports come before the data, so that a wrong address fails at once and health probes are
/// answered during a long load. `ready` is called with the address for clients.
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
    let certificates =
        Certificates::given(&tuning.tls, &identity.name, TlsMode::optional_if(tuning.insecure))?;
    let trace = tuning.apply_trace.as_deref().map(ApplyTrace::open).transpose()?;
    let audit = tuning.audit_log.as_deref().map(AuditLog::open).transpose()?;
    let descriptors = raise_descriptor_limit();

    let Some(Ports { client, peer, http, faults }) =
        open_ports(dir, addresses, tuning, &signals, log)?
    else {
        return Ok(Started::Stopped);
    };
    let peer = peer.ok_or_else(|| {
        let message = format!("{}/identity: it has no address of its own node", dir.display());
        Exit::Corrupt.with_message(message)
    })?;
    if tuning.insecure {
        tracing::warn!(
            "--insecure: connections without TLS are accepted, and anyone who can connect can \
             read and write everything"
        );
    }
    let self_check = SelfCheck::new(dir, tuning, descriptors, &faults);
    let loading = Loading::begin(
        Some(&client.listener.socket),
        http.as_ref().map(|http| &http.listener.socket),
        &identity.name,
        certificates.clone(),
    )
    .or_exit(Exit::Io, || "cannot use the listening sockets")?;

    let disk = open_disk(dir)?;
    let loading = loading.between_reads_of(&disk);
    restrict_permissions(dir, &disk);
    // A damaged file matters only if the cluster turns out to have no admin yet.
    let first_admin = first_admin::read(dir);
    let admin_token = *first_admin.as_ref().unwrap_or(&Some(HASH_OF_NO_TOKEN));
    let config = node_config(identity, tuning, &client, &peer, http.as_ref(), &disk, admin_token)?;
    let memory = config.memory_bytes;
    let completions = disk.use_aio().inspect_err(|error| {
        tracing::warn!(
            "cannot use Linux AIO, so this node waits for every write and sync: {error}"
        );
    });
    let mut node = load_node(dir, disk, config, log)?;
    node.process.is_aio_refused = completions.is_err();
    node.process.settings.clone_from(&tuning.reported);
    node.process.warnings = faults.join("; ");
    node.process.service = Service::of(dir).map(|Service(name)| name);
    if audit.is_some() {
        node.keep_audit();
    }

    if let Some(http) = &http {
        tracing::info!("HTTP at {}", http.listener.address);
    }
    let client_socket = client.listener.address;
    let mut listeners = vec![client.listener, peer.listener];
    listeners.extend(http.map(|http| http.listener));
    let server = Server::new(Parts {
        node,
        completions: completions.ok(),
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
        seed: random_u64()?,
        first_session: SessionId(random_id()?),
        bootstrap_addresses: addresses.own.peer.clone(),
        descriptors,
        memory,
        start: Instant::now(),
    })
    .map_err(|(Halt::Damaged(failure) | Halt::Failed(failure))| failure)?;
    if server.node().awaits_first_admin() {
        first_admin?;
    }
    drop(loading);
    tracing::info!(
        "clients at {}, peers at {}, ready after {} ms",
        client.advertised,
        peer.advertised,
        begun.elapsed().as_millis()
    );
    log.flush();
    notify::ready(&format!("{} waits for a leader", identity.name));
    ready(client_socket);
    Ok(Started::Running { server: Box::new(server), _lock: lock })
}

/// Removes the access of other users to the data directory. A failure is only logged.
fn restrict_permissions(dir: &Path, disk: &RealDisk) {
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
}

/// Builds the configuration of the node from its settings and the size of its memory and disk.
fn node_config(
    identity: &Identity,
    tuning: &Tuning,
    client: &Port,
    peer: &Port,
    http: Option<&Port>,
    disk: &RealDisk,
    first_admin: Option<TokenHash>,
) -> Result<NodeConfig, Failure> {
    let max_log_bytes = match tuning.max_log_bytes {
        None => MaxLogBytes::Default,
        Some(LogBytes::Never) => MaxLogBytes::Never,
        Some(LogBytes::Above(bytes)) => MaxLogBytes::Above(bytes),
    };
    let memory::Limits { max_data_bytes, memory_bytes } = memory::bounds(tuning.max_data_bytes)?;
    Ok(NodeConfig {
        identity: identity.clone(),
        incarnation: Incarnation(random_u64()?),
        seed: random_u64()?,
        client_addr: client.advertised.clone(),
        peer_addr: peer.advertised.clone(),
        http_addr: http.map(|http| http.advertised.clone()).unwrap_or_default(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        first_admin,
        level_max: LEVEL_MAX,
        election_ticks: tuning.election_ticks,
        heartbeat_ticks: tuning.heartbeat_ticks,
        tick_us: u64::try_from(tuning.tick.as_micros()).unwrap_or(u64::MAX),
        avoids_leading: tuning.avoid_leading,
        max_data_bytes,
        memory_bytes,
        disk_bytes: disk.total_bytes(),
        max_log_bytes,
        max_log_entries: tuning.max_log_entries,
        bounds: Bounds { view_bytes_max: quota(VIEW_BYTES_MAX, memory_bytes), ..Bounds::default() },
    })
}

/// Returns the options of the store, which sizes its segments by how long the log may grow.
fn store_options(config: &NodeConfig) -> Options {
    let configured = match config.max_log_bytes {
        MaxLogBytes::Above(bytes) => bytes,
        MaxLogBytes::Default | MaxLogBytes::Never => data::limits::LOG_BYTES_DEFAULT,
    };
    let disk_share = config.disk_bytes.map_or(u64::MAX, |total| total / node::limits::DISK_PARTS);
    Options {
        max_log_bytes: Some(configured.min(disk_share)),
        replay_bytes: node::limits::replay_bytes(config.memory_bytes),
        // The buffer of the cache grows to several times its content.
        cache_bytes: quota(4 * CACHE_BYTES_DEFAULT, config.memory_bytes) / 4,
    }
}

/// Recovers the log, loads the snapshot, and logs what was found.
fn load_node(
    dir: &Path,
    mut disk: RealDisk,
    config: NodeConfig,
    log: &Log,
) -> Result<Node, Failure> {
    let identity = config.identity.clone();
    if let Some((snapshot_len, memory)) =
        data::newest_snapshot_len(&mut disk).zip(config.memory_bytes)
        && memory / 2 < snapshot_len
    {
        tracing::warn!(
            "its snapshot has {}, and may not fit into its memory. If the start fails, give it its \
             former memory, and first delete keys or shrink the history: kvcli cluster \
             history 32MiB",
            bytesize::ByteSize(snapshot_len)
        );
    }
    let stored = Stored::open(disk, &identity, store_options(&config), config.level_max);
    let stored = stored.map_err(|error| open_failure(dir, &error))?;
    let recovered = stored.recovered();
    let first = recovered.base.index.next();
    let last = recovered.entries.last().map_or(recovered.base, |meta| meta.id());
    let node = Node::new(config, stored, 0).map_err(|error| load_failure(dir, &error))?;
    log.set_fields(&identity.name, node.raft().role(), node.raft().term());
    tracing::info!(
        "node {} of cluster {}, data in {}, log {first} to {last}",
        identity.node.0,
        identity.cluster_id,
        dir.display()
    );
    tracing::info!("kvnode {}, which supports level {LEVEL_MAX}", env!("CARGO_PKG_VERSION"));
    Ok(node)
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
            Ok(invited_by) => Ok(invited_by.map_or(End::Stopped, End::Invited)),
            Err(Halt::Damaged(failure)) => Ok(End::Damaged(failure)),
            Err(Halt::Failed(failure)) => Err(failure),
        }
    }
}

/// Returns the exit code and message if the state cannot be loaded.
pub(crate) fn load_failure(dir: &Path, error: &NodeError) -> Failure {
    match error {
        NodeError::Snapshot(error) => open_failure(dir, error),
        NodeError::SnapshotContent {
            error:
                SnapshotContentError::Record(DecodeError::ContentVersion { .. })
                | SnapshotContentError::TooOld(_),
            ..
        } => Exit::Config.with_message(format!("{}/{error}", dir.display())),
        NodeError::SnapshotContent { .. } => {
            Exit::Corrupt.with_message(format!("{}/{error}", dir.display()))
        }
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
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return DESCRIPTORS_DEFAULT };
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

fn random_u64() -> Result<u64, Failure> {
    getrandom::u64()
        .map_err(|error| Exit::Io.with_message(format!("the system has no random bytes: {error}")))
}
