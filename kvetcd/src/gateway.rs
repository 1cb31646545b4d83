//! What all connections share: the settings, and what the gateway knows of its cluster.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use clerk::{Answer, AsyncClerk, ClerkError, NodeStatus, Reason, Request};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use crate::errors::{Error, Result, explain};
use crate::log;
use crate::messages::ResponseHeader;
use crate::metrics::Metrics;
use crate::options::Options;

/// How often the nodes are asked for their status.
const POLL: Duration = Duration::from_secs(1);
/// For so long all nodes of the cluster may be down while a minority of the endpoints is another.
const GONE_AFTER: Duration = Duration::from_secs(10);
/// The pause after a failure, which may have come at once.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(50);

pub(crate) struct Gateway {
    pub(crate) options: Options,
    pub(crate) metrics: Metrics,
    /// It has the gateway's own credentials.
    pub(crate) clerk: AsyncClerk,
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
    /// Another cluster has taken the place of this one.
    pub(crate) replaced: Notify,
}

/// Only a restart can cure this: revisions, watches and tokens all belong to the old cluster.
#[derive(Debug)]
pub(crate) struct Replaced;

impl std::fmt::Display for Replaced {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("another cluster has replaced the one of this gateway; start it again")
    }
}

impl Gateway {
    pub(crate) fn new(options: Options) -> anyhow::Result<Gateway> {
        let name = options.advertise.first().cloned().unwrap_or(options.listen.to_string());
        Ok(Gateway {
            clerk: AsyncClerk::new(&options.endpoints, options.clerk()?)?,
            options,
            metrics: Metrics::new(),
            member_id: member_id(&name),
            revision: AtomicU64::new(0),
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
        let (member_id, revision) = (self.member_id, revision.cast_signed());
        Some(ResponseHeader { cluster_id, member_id, revision, raft_term })
    }

    /// The highest revision that a client was told.
    pub(crate) fn revision(&self) -> u64 {
        self.revision.load(Relaxed)
    }

    /// Waits for the first status. Clients check that all headers have the same cluster id.
    pub(crate) async fn ready(&self) -> Result<()> {
        let mut node = self.node.subscribe();
        // As long as any other call would wait.
        let failed = async {
            sleep(self.options.timeout).await;
            self.interruption(true).await
        };
        tokio::select! {
            _ = node.wait_for(Option::is_some) => Ok(()),
            error = failed => Err(error),
        }
    }

    /// The endpoints, and the members that may have replaced them.
    pub(crate) fn addresses(&self) -> BTreeSet<String> {
        let node = self.node.borrow();
        let members = node.iter().flat_map(|node| &node.members).map(|one| &one.client_addr);
        members.chain(&self.options.endpoints).filter(|one| !one.is_empty()).cloned().collect()
    }

    /// Waits until a stream must end, and returns why.
    pub(crate) async fn interruption(&self, needs_leader: bool) -> Error {
        let [mut is_stopping, mut is_cut_off] =
            [&self.is_stopping, &self.is_cut_off].map(watch::Sender::subscribe);
        tokio::select! {
            _ = is_stopping.wait_for(|is| *is) => Error::Stopped,
            _ = is_cut_off.wait_for(|is| *is), if needs_leader => Error::NoLeader,
        }
    }

    /// Keeps `node` up to date. Each node is asked at its own pace, so a dead one delays no other.
    pub(crate) async fn poll_nodes(&self) {
        // Any call but a status makes the client choose a cluster. This one needs no leader.
        let read = || Request::GetMany { keys: Vec::new(), stale: true };
        while self.clerk.submit(read(), self.options.timeout).await.is_err() {
            sleep(RETRY_PAUSE).await;
        }
        let (mut asked, mut polls) = (BTreeSet::new(), FuturesUnordered::new());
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
            // It may have started while only a lone copy ran. The next start sees both clusters.
            let endpoints = &self.options.endpoints;
            if endpoints.len() < 2 * endpoints.iter().filter(|one| foreign.contains(*one)).count() {
                self.replaced.notify_one();
            }
        }
    }

    /// Asks for one status. When the next one is due, returns the address, and whether another
    /// cluster has answered.
    async fn poll_node(&self, address: String) -> (String, bool) {
        let rank = |node: &NodeStatus| (node.term, node.leader == Some(node.id));
        let request = Request::Status { address: address.clone() };
        let answer = self.clerk.submit(request, self.options.timeout).await;
        let is_foreign = answer.as_ref().is_err_and(meets_only_others);
        if let Ok(Answer::Status(new)) = answer
            && new.formed
            && self.node.borrow().as_ref().is_none_or(|old| rank(old) <= rank(&new))
        {
            self.node.send_replace(Some(new));
        }
        let is_led = self.node.borrow().as_ref().is_some_and(|node| node.leader.is_some());
        sleep(if is_led { POLL } else { RETRY_PAUSE }).await;
        (address, is_foreign)
    }

    /// Keeps `is_cut_off` up to date, and notices when the cluster is replaced.
    pub(crate) async fn poll_leader(&self) {
        let (mut logged, mut last_seen) = (None, Instant::now());
        loop {
            let has_cluster = self.node.borrow().is_some();
            let error = self.clerk.submit(Request::WhoAmI, self.options.timeout).await.err();
            let meets_others = error.as_ref().map(meets_only_others);
            if std::mem::replace(&mut logged, meets_others) != meets_others {
                self.is_cut_off.send_replace(error.is_some());
                match &error {
                    Some(error) => log(format!("the cluster does not answer: {}", explain(error))),
                    None => log("the cluster answers again"),
                }
                let tried = error.iter().flat_map(ClerkError::endpoints);
                tried.filter(|tried| tried.reason.is_other_cluster()).for_each(log);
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

/// Whether a call has met another cluster, and no node of its own, not even one that hangs.
fn meets_only_others(error: &ClerkError) -> bool {
    let ClerkError::Refused { endpoints, .. } = error else { return false };
    endpoints.iter().any(|tried| tried.reason.is_other_cluster())
        && endpoints.iter().all(|tried| tried.reason != Reason::NoGreeting)
}

/// All gateways compute the same id for a URL. It is never 0.
pub(crate) fn member_id(url: &str) -> u64 {
    u64::from(wire::checksum(url.as_bytes())) + 1
}
