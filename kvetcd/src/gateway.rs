//! What all connections share: the settings, and what the gateway knows of its cluster.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use clerk::internal::{ReplyMemory, requests};
use clerk::{AsyncClerk, ClerkError, Reason};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::net::unix::pipe;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::sleep;
use wire::NodeStatus;

use crate::buffers::Buffers;
use crate::errors::{Error, Result, explain};
use crate::limits::{SNAPSHOTS_MAX, UNREAD_EVENTS_MAX};
use crate::log;
use crate::messages::ResponseHeader;
use crate::metrics::Metrics;
use crate::options::Options;
use crate::quotas::Quotas;

/// How often the nodes are asked for their status.
const POLL: Duration = Duration::from_secs(1);
/// The time after which the gateway concludes that its cluster was replaced, if all nodes that
/// answered meanwhile belong to a different cluster.
const GONE_AFTER: Duration = Duration::from_secs(10);
/// The pause before a retry, which keeps an immediate failure from causing a busy loop.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(50);

pub(crate) struct Gateway {
    pub(crate) options: Options,
    pub(crate) quotas: Quotas,
    pub(crate) metrics: Metrics,
    /// The client of the cluster that uses the gateway's own credentials.
    pub(crate) clerk: AsyncClerk,
    /// The memory in which long replies of the nodes arrive, for the clerks of all users.
    arriving: ReplyMemory,
    pub(crate) replies: Arc<Buffers>,
    pub(crate) events: Arc<Buffers>,
    pub(crate) snapshots: Semaphore,
    pub(crate) member_id: u64,
    /// The highest revision that a client was told.
    revision: AtomicU64,
    /// The last id that the gateway has chosen for a lease.
    pub(crate) last_lease: AtomicU64,
    /// The last status of the leader, or else of the node with the highest term.
    pub(crate) node: watch::Sender<Option<Box<NodeStatus>>>,
    /// Whether the last read has found no leader for the whole timeout.
    pub(crate) is_cut_off: watch::Sender<bool>,
    pub(crate) is_stopping: watch::Sender<bool>,
    /// Notified when another cluster has taken the place of this one.
    pub(crate) replaced: Notify,
}

/// The error with which the gateway exits when another cluster has replaced its own. Only a restart
/// can cure this: revisions, watches and tokens all belong to the old cluster.
#[derive(Debug)]
pub(crate) struct Replaced;

impl std::fmt::Display for Replaced {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("another cluster has replaced the one of this gateway; start it again")
    }
}

/// What a stream does while the cluster has no leader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WithoutLeader {
    Wait,
    Fail,
}

impl Gateway {
    /// Creates a gateway that may use `memory_bytes`. Fails if those are too few.
    pub(crate) fn new(options: Options, memory_bytes: u64) -> anyhow::Result<Gateway> {
        let quotas = Quotas::new(memory_bytes, options.max_buffer_bytes)?;
        let name = options.advertise.first().cloned().unwrap_or(options.listen.to_string());
        let arriving = ReplyMemory::default();
        Ok(Gateway {
            clerk: start_clerk(&options.cluster.endpoints, options.clerk()?, &arriving)?,
            arriving,
            // Unread replies give way early enough for those that wait behind them.
            replies: Buffers::new(
                options.client_timeout,
                options.client_timeout / 3,
                quotas.oversize_reply_bytes,
            ),
            events: Buffers::new(
                options.client_timeout,
                UNREAD_EVENTS_MAX,
                quotas.oversize_events_bytes,
            ),
            snapshots: Semaphore::new(SNAPSHOTS_MAX),
            options,
            quotas,
            metrics: Metrics::new(),
            member_id: member_id(&name),
            revision: AtomicU64::new(0),
            // A random start makes collisions between gateways rare. The shift keeps the ids
            // positive.
            last_lease: AtomicU64::new(getrandom::u64().map_err(anyhow::Error::msg)? >> 2),
            node: watch::Sender::new(None),
            is_cut_off: watch::Sender::new(false),
            is_stopping: watch::Sender::new(false),
            replaced: Notify::new(),
        })
    }

    pub(crate) fn header(&self, revision: u64) -> Option<ResponseHeader> {
        self.revision.fetch_max(revision, Relaxed);
        let (cluster_id, raft_term) = (self.node.borrow().as_ref())
            .map_or((0, 0), |node| ((node.cluster_id.0 >> 64) as u64, node.term.0));
        let member_id = self.member_id;
        let revision = revision.cast_signed();
        Some(ResponseHeader { cluster_id, member_id, revision, raft_term })
    }

    /// Returns the highest revision that a client was told.
    pub(crate) fn revision(&self) -> u64 {
        self.revision.load(Relaxed)
    }

    /// Waits until a node has reported its status, and so the cluster id. Clients check that all
    /// headers have the same cluster id.
    pub(crate) async fn ready(&self) -> Result<()> {
        let mut node = self.node.subscribe();
        // Wait for as long as any other request would.
        let failed = async {
            sleep(self.options.timeout).await;
            self.interruption(WithoutLeader::Fail).await
        };
        tokio::select! {
            _ = node.wait_for(Option::is_some) => Ok(()),
            error = failed => Err(error),
        }
    }

    /// Returns the configured endpoints and the client addresses of the current members.
    pub(crate) fn addresses(&self) -> BTreeSet<String> {
        let node = self.node.borrow();
        let members = node.iter().flat_map(|node| &node.members).map(|one| &one.client_addr);
        members
            .chain(&self.options.cluster.endpoints)
            .filter(|one| !one.is_empty())
            .cloned()
            .collect()
    }

    /// Creates another client of the same cluster, with connections of its own.
    pub(crate) fn connect(&self, settings: clerk::Options) -> Result<AsyncClerk> {
        let cluster_id = self.node.borrow().as_ref().map(|node| node.cluster_id);
        let origin = self.node.borrow().as_ref().and_then(|node| node.origin());
        let settings = settings.with_cluster_id(cluster_id).with_origin(origin);
        start_clerk(self.addresses(), settings, &self.arriving)
            .map_err(|error| Error::Other(tonic::Code::Unavailable, format!("kvetcd: {error:#}")))
    }

    /// Returns whether the cluster is believed to have a leader, judging by whether it answers the
    /// gateway.
    pub(crate) fn has_leader(&self) -> bool {
        self.node.borrow().is_some() && !*self.is_cut_off.borrow()
    }

    /// Waits until a stream must end, and returns why.
    pub(crate) async fn interruption(&self, without_leader: WithoutLeader) -> Error {
        let needs_leader = without_leader == WithoutLeader::Fail;
        let mut is_stopping = self.is_stopping.subscribe();
        let mut is_cut_off = self.is_cut_off.subscribe();
        tokio::select! {
            _ = is_stopping.wait_for(|is| *is) => Error::Stopped,
            _ = is_cut_off.wait_for(|is| *is), if needs_leader => Error::NoLeader,
        }
    }

    /// Polls the status of all nodes for ever, and keeps the most authoritative one in `node`. Each
    /// node is asked at its own pace, so a dead one delays no other.
    pub(crate) async fn poll_nodes(&self) {
        // Any request but a status makes the client choose a cluster. This one needs no leader.
        let read = || requests::position(true);
        while self.clerk.execute(read()).await.is_err() {
            sleep(RETRY_PAUSE).await;
        }
        let mut asked = BTreeSet::new();
        let mut polls = FuturesUnordered::new();
        let mut foreign = BTreeSet::new();
        loop {
            let due = self.addresses().into_iter().filter(|address| asked.insert(address.clone()));
            polls.extend(due.map(|address| self.poll_node(address)));
            let Some((address, is_foreign)) = polls.next().await else { return };
            asked.remove(&address);
            if !is_foreign {
                foreign.remove(&address);
            } else if foreign.insert(address.clone()) {
                log(format_args!("{address} belongs to another cluster, and is not used"));
            }
            // The gateway may have started while only a lone copy ran. The next start sees both
            // clusters.
            let endpoints = &self.options.cluster.endpoints;
            if endpoints.len() < 2 * endpoints.iter().filter(|one| foreign.contains(*one)).count() {
                self.replaced.notify_one();
            }
        }
    }

    /// Asks one node for its status, and sleeps until the next poll is due. Returns the address,
    /// and whether another cluster has answered.
    async fn poll_node(&self, address: String) -> (String, bool) {
        let rank = |node: &NodeStatus| (node.term, node.leader == Some(node.id));
        let request = requests::status(address.clone());
        let answer = self.clerk.execute(request).await;
        let is_foreign = answer.as_ref().is_err_and(reached_only_other_clusters);
        if let Ok(new) = answer
            && new.formed
            && self.node.borrow().as_ref().is_none_or(|old| rank(old) <= rank(&new))
        {
            if new.leader.is_some() {
                self.metrics.count_leader(new.term.0);
            }
            self.node.send_replace(Some(new));
        }
        let is_led = self.node.borrow().as_ref().is_some_and(|node| node.leader.is_some());
        sleep(if is_led { POLL } else { RETRY_PAUSE }).await;
        (address, is_foreign)
    }

    /// Probes the cluster with linearizable reads for ever, to update `is_cut_off` and to notice
    /// when another cluster has replaced it.
    pub(crate) async fn poll_leader(&self) {
        let mut logged = None;
        let mut last_seen = Instant::now();
        loop {
            let has_cluster = self.node.borrow().is_some();
            let error = self.clerk.execute(requests::who_am_i()).await.err();
            let meets_others = error.as_ref().map(reached_only_other_clusters);
            if std::mem::replace(&mut logged, meets_others) != meets_others {
                self.is_cut_off.send_replace(error.is_some());
                match &error {
                    Some(error) => log(format!("the cluster does not answer: {}", explain(error))),
                    None => log("the cluster answers again"),
                }
                let tried = error.iter().flat_map(ClerkError::endpoints);
                for foreign in tried.filter(|tried| tried.reason.is_other_cluster()) {
                    log(foreign);
                }
            }
            if !has_cluster || meets_others != Some(true) {
                last_seen = Instant::now();
            } else if GONE_AFTER <= last_seen.elapsed() {
                self.replaced.notify_one();
            }
            sleep(if error.is_some() { RETRY_PAUSE } else { POLL }).await;
        }
    }
}

/// Starts a client of the cluster whose event loop is a task of this thread.
fn start_clerk(
    endpoints: impl IntoIterator<Item = impl AsRef<str>>,
    settings: clerk::Options,
    arriving: &ReplyMemory,
) -> anyhow::Result<AsyncClerk> {
    let (clerk, mut event_loop) = AsyncClerk::without_thread(endpoints, settings)?;
    event_loop.limit_replies(arriving.clone());
    // It is no pipe, and is never read. But tokio has no other safe way to wait for a descriptor.
    let events = pipe::Receiver::from_owned_fd_unchecked(event_loop.as_fd().try_clone_to_owned()?)?;
    tokio::spawn(async move {
        let mut timer = std::pin::pin!(sleep(Duration::ZERO));
        while let Some(wait) = event_loop.turn(Duration::ZERO) {
            if wait.is_zero() {
                tokio::task::yield_now().await;
                continue;
            }
            // Moving a timer forward costs a system call, and an early turn does no harm.
            let due = tokio::time::Instant::now() + wait;
            if timer.is_elapsed() || due + Duration::from_millis(1) < timer.deadline() {
                timer.as_mut().reset(due);
            }
            tokio::select! {
                _ = events.readable() => {
                    // This clears the readiness.
                    let _ = events.try_io::<()>(|| Err(ErrorKind::WouldBlock.into()));
                }
                () = &mut timer => {}
            }
        }
    });
    Ok(clerk)
}

/// Returns whether a failed request reached a node of a different cluster and none of the gateway's
/// own cluster. A node that hangs counts as one of its own.
fn reached_only_other_clusters(error: &ClerkError) -> bool {
    let ClerkError::Refused { endpoints, .. } = error else { return false };
    endpoints.iter().any(|tried| tried.reason.is_other_cluster())
        && endpoints.iter().all(|tried| tried.reason != Reason::NoGreeting)
}

/// Derives etcd's member id from the URL of a gateway. All gateways compute the same id for a URL.
/// It is never 0.
pub(crate) fn member_id(url: &str) -> u64 {
    u64::from(wire::checksum(url.as_bytes())) + 1
}
