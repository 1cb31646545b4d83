//! The metrics of a node, in the text format of Prometheus. They are gathered for each scrape;
//! between scrapes a node only updates counters.

use std::fmt;
use std::time::Duration;

use data::{CallTotals, DiskCall, DiskUsage};
use prometheus_client::encoding::{
    EncodeCounterValue, EncodeMetric, MetricEncoder, NoLabelSet, prometheus_text,
};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::{MetricType, TypedMetric};
use prometheus_client::registry::Registry;
pub use prometheus_text::CONTENT_TYPE;
use raft::{ElectionReason, RoleName};
use strum::IntoEnumIterator;

use crate::counters::{Buckets, Election, Outcome};
use crate::node::Node;
use crate::requests::request_id::RequestKind;

/// Metrics to be written. Add each one once, with all its samples.
pub struct Metrics(Registry);

type Labels = Vec<(&'static str, String)>;

impl Default for Metrics {
    fn default() -> Metrics {
        Metrics(Registry::with_prefix("kvnode"))
    }
}

impl Metrics {
    pub fn gauge(&mut self, name: &str, help: &str, value: u64) {
        self.0.register(name, help, ConstGauge::new(value));
    }

    /// Adds a counter, whose name gets the suffix `_total`.
    pub fn counter<N: EncodeCounterValue + fmt::Debug + Send + Sync + 'static>(
        &mut self,
        name: &str,
        help: &str,
        value: N,
    ) {
        self.0.register(name, help, ConstCounter::new(value));
    }

    pub fn gauges(&mut self, name: &str, help: &str, values: impl Iterator<Item = (Labels, u64)>) {
        self.0.register(
            name,
            help,
            Samples(values.map(|(labels, value)| (labels, ConstGauge::new(value))).collect()),
        );
    }

    /// Adds a labelled gauge of durations, in seconds.
    pub fn times(
        &mut self,
        name: &str,
        help: &str,
        values: impl Iterator<Item = (Labels, Duration)>,
    ) {
        self.0.register(
            name,
            help,
            Samples(
                values
                    .map(|(labels, time)| (labels, ConstGauge::new(time.as_secs_f64())))
                    .collect(),
            ),
        );
    }

    pub fn counters(
        &mut self,
        name: &str,
        help: &str,
        values: impl Iterator<Item = (Labels, u64)>,
    ) {
        self.0.register(
            name,
            help,
            Samples(values.map(|(labels, value)| (labels, ConstCounter::new(value))).collect()),
        );
    }

    pub fn text(&self) -> String {
        let mut text = String::new();
        prometheus_text::encode(&mut text, &self.0).expect("memory does not fail");
        text
    }
}

/// The samples of a metric with labels.
#[derive(Debug)]
struct Samples<M>(Vec<(Labels, M)>);

impl<M: EncodeMetric + TypedMetric> EncodeMetric for Samples<M> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(labels, metric)| metric.encode(encoder.encode_family(labels)?))
    }

    fn metric_type(&self) -> MetricType {
        M::TYPE
    }
}

/// A histogram to export, with the factor that converts its numbers: 1e-6 for microseconds.
#[derive(Debug)]
struct Histogram(Buckets, f64);

impl TypedMetric for Histogram {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for Histogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let Histogram(buckets, unit) = self;
        let bounds: Vec<(f64, u64)> = buckets
            .iter()
            .map(|(bound, count)| (bound.map_or(f64::INFINITY, |bound| bound as f64 * unit), count))
            .collect();
        let count = bounds.iter().map(|(_, count)| count).sum();
        encoder.encode_histogram::<NoLabelSet>(buckets.sum() as f64 * unit, count, &bounds, None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

impl Node {
    /// Adds the node's own metrics. The server adds those of its sockets and process.
    pub fn add_metrics(&self, metrics: &mut Metrics) {
        let Node { replica, counters, .. } = self;
        let identity = &replica.config.identity;
        let now_us = replica.clock.now_us;

        let labels = [("node", &identity.name), ("version", &replica.config.version)]
            .map(|(name, value)| (name, value.clone()));
        metrics.gauges(
            "info",
            "The name of the node and its version",
            [(labels.to_vec(), 1)].into_iter(),
        );
        metrics.gauge(
            "uptime_seconds",
            "Time since the start",
            now_us.saturating_sub(counters.started_us) / 1_000_000,
        );
        self.add_raft_metrics(metrics);
        self.add_disk_metrics(metrics);
        self.add_state_metrics(metrics);
        self.add_request_metrics(metrics);
    }

    fn add_raft_metrics(&self, metrics: &mut Metrics) {
        let Node { state, replica, requests, counters, .. } = self;
        let raft = &replica.raft;
        let now_us = replica.clock.now_us;
        metrics.gauge(
            "has_leader",
            "1 if this node knows a leader, which may be itself",
            raft.leader().is_some().into(),
        );
        let roles =
            [RoleName::Follower, RoleName::PreCandidate, RoleName::Candidate, RoleName::Leader];
        let role =
            |role: RoleName| (vec![("role", role.to_string())], (role == raft.role()).into());
        metrics.gauges("role", "1 for the present role", roles.into_iter().map(role));
        metrics.gauge("term", "The term of Raft", raft.term().0);
        metrics.gauge("last_index", "The last entry of the log", raft.log().last_index().0);
        metrics.gauge(
            "commit_index",
            "The last entry that is known to be committed",
            raft.commit_index().0,
        );
        metrics.gauge("applied_index", "The last entry in the state", state.last_applied().index.0);
        let lag = |(peer, match_index): (raft::NodeId, raft::Index)| {
            (
                vec![("follower", state.members.name(peer).to_owned())],
                raft.log().last_index().0.saturating_sub(match_index.0),
            )
        };
        let followers = raft.progress().map(|(peer, progress)| (peer, progress.match_index()));
        metrics.gauges(
            "follower_lag_entries",
            "On a leader: entries that the follower has not saved yet",
            followers.map(lag),
        );
        let age = requests.staleness.ms(now_us).map(|age_ms| (Vec::new(), age_ms / 1000));
        metrics.gauges(
            "state_age_seconds",
            "Time since the state had everything that the leader had committed",
            age.into_iter(),
        );
        let reason_name = |reason| match reason {
            ElectionReason::Silence => "silence",
            ElectionReason::LeaderEnded => "leader_ended",
            ElectionReason::Transfer => "transfer",
        };
        let reasons =
            [ElectionReason::Silence, ElectionReason::LeaderEnded, ElectionReason::Transfer];
        let elections = reasons.map(|reason| {
            (vec![("reason", reason_name(reason).to_owned())], counters.elections[reason as usize])
        });
        metrics.counters(
            "elections",
            "How often this node has asked for votes",
            elections.into_iter(),
        );
        let won = counters.last_won.map(|Election { term, reason, at_us }| {
            let labels =
                vec![("term", term.0.to_string()), ("reason", reason_name(reason).to_owned())];
            (labels, now_us.saturating_sub(at_us) / 1_000_000)
        });
        metrics.gauges(
            "last_won_election_age_seconds",
            "Time since this node last became leader",
            won.into_iter(),
        );
        metrics.counter(
            "leader_changes",
            "How often this node has seen a new leader, which may be itself",
            counters.leader_changes,
        );
        let measured = replica.measured();
        metrics.times(
            "election_timeout_seconds",
            "The present election timeout, which slow disks and links raise",
            [(Vec::new(), Duration::from_micros(measured.election_us))].into_iter(),
        );
        let round_trips =
            measured.round_trips.iter().filter(|trip| self.members().contains(trip.peer));
        metrics.times(
            "peer_round_trip_seconds",
            "What pings to the peer steadily take, without the time that they wait for disks",
            round_trips.map(|trip| {
                (
                    vec![("peer", self.name_of(trip.peer).to_owned())],
                    Duration::from_micros(trip.took_us),
                )
            }),
        );
    }

    fn add_disk_metrics(&self, metrics: &mut Metrics) {
        let Node { replica, counters, .. } = self;
        let store = &replica.store;
        let now_us = replica.clock.now_us;
        add_disk_usage(metrics, &store.disk_usage());
        metrics.0.register(
            "sync_seconds",
            "Time of each sync of the log",
            Histogram(counters.syncs, 1e-6),
        );
        metrics.0.register(
            "batch_entries",
            "Entries in each save",
            Histogram(counters.batches, 1.0),
        );
        metrics.gauge("log_bytes", "The log above the snapshot", store.log_bytes());
        metrics.gauge(
            "retained_log_bytes",
            "The disk space of older log that is kept for members and archives that are behind",
            store.retained_bytes(),
        );
        let archives = self.archives();
        let ages = archives
            .iter()
            .map(|archive| (vec![("archive", archive.id.to_string())], archive.age_ms / 1000));
        metrics.gauges(
            "archive_age_seconds",
            "Time since the last moment that the archive can restore, by its archivers' reports",
            ages,
        );
        metrics.gauge(
            "snapshot_bytes",
            "The newest snapshot",
            store.snapshot().map_or(0, |snapshot| snapshot.len),
        );
        metrics.gauges(
            "disk_free_bytes",
            "Free space on the disk with the data, including unused files of the log",
            store.free_bytes().map(|bytes| (Vec::new(), bytes)).into_iter(),
        );
        metrics.gauge(
            "disk_full",
            "1 if the disk has no room for more data",
            replica.is_disk_full().into(),
        );
        metrics.counter(
            "scrubs",
            "How often this node has checked all its files",
            replica.repairs.scrub_count,
        );
        let scrub_age =
            replica.repairs.scrubbed_us.map(|at_us| (Vec::new(), (now_us - at_us) / 1_000_000));
        metrics.gauges(
            "scrub_age_seconds",
            "Time since it last finished that",
            scrub_age.into_iter(),
        );
        metrics.counter(
            "repairs",
            "How often this node has repaired damaged files",
            replica.repairs.count,
        );
        let snapshots =
            [("taken", counters.snapshots_taken), ("received", counters.snapshots_received)];
        let snapshots = snapshots.map(|(how, count)| (vec![("how", how.to_owned())], count));
        metrics.counters(
            "snapshots",
            "Snapshots that this node has taken, or received from its leader",
            snapshots.into_iter(),
        );
    }

    fn add_state_metrics(&self, metrics: &mut Metrics) {
        let Node { state, replica, .. } = self;
        metrics.gauge("keys", "Keys", state.keyspace.key_count());
        let history = self.history_status();
        metrics.gauge("history_bytes", "Size of past values, as counted", history.bytes);
        metrics.gauge("history_limit_bytes", "The limit of the history", history.budget_bytes);
        metrics.gauge(
            "history_age_seconds",
            "How far back all keys can be read",
            history.age_ms / 1000,
        );
        metrics.gauge("data_bytes", "Memory for keys and values", state.keyspace.data_bytes());
        let max = replica.config.max_data_bytes.map(|bytes| (Vec::new(), bytes));
        metrics.gauges("max_data_bytes", "The limit of that memory", max.into_iter());
        metrics.gauge(
            "sessions",
            "Sessions of clients whose answers are kept",
            state.sessions.count(),
        );
        metrics.gauge(
            "idempotency_keys",
            "Idempotency keys of the last hour",
            state.idempotency_keys.count(),
        );
        metrics.gauge(
            "idempotency_keys_limit",
            "The limit of idempotency keys, of which one user gets half at most",
            replica.idempotency_keys_max(state).into(),
        );
        metrics.gauge("leases", "Leases", state.keyspace.leases.count());
        let locks = state.keyspace.locks.lock_claim_count();
        let caches = state.keyspace.locks.caches.count() as u64;
        metrics.gauge("lock_claims", "Clients that hold a lock or wait for one", locks);
        metrics.gauge("caches", "Clients that read keys from their own memory", caches);
    }

    fn add_request_metrics(&self, metrics: &mut Metrics) {
        let Node { requests, counters, .. } = self;
        metrics.gauge("watchers", "Requests that wait for a change", requests.watches.len() as u64);
        let answered = RequestKind::iter().flat_map(|kind| {
            Outcome::iter().map(move |outcome| {
                let labels = vec![("kind", kind.to_string()), ("outcome", outcome.to_string())];
                (labels, counters.requests[kind as usize][outcome as usize])
            })
        });
        metrics.counters("requests", "Answered requests", answered);
        let measured = RequestKind::iter().filter(|kind| *kind != RequestKind::Watch);
        let latencies = measured.map(|kind| {
            (vec![("kind", kind.to_string())], Histogram(counters.latencies[kind as usize], 1e-6))
        });
        metrics.0.register(
            "request_seconds",
            "Time from a request to its reply",
            Samples(latencies.collect()),
        );
        metrics.counter(
            "peer_messages_received",
            "Messages from other nodes",
            counters.peer_messages_received,
        );
        metrics.counter("peer_bytes", "Bytes to and from other nodes", counters.peer_bytes);
    }
}

fn add_disk_usage(metrics: &mut Metrics, usage: &DiskUsage) {
    let by_kind = |figure: fn(CallTotals) -> u64| {
        let sample = move |&call: &DiskCall| {
            (vec![("kind", call.name().to_owned())], figure(usage.of(call)))
        };
        DiskCall::ALL.iter().map(sample)
    };
    metrics.counters("disk_calls", "Calls to the disk", by_kind(|totals| totals.count));
    metrics.counters("disk_bytes", "Bytes read and written", by_kind(|totals| totals.bytes));
    let times = by_kind(|totals| totals.took_us)
        .map(|(labels, us)| (labels, ConstCounter::new(us as f64 / 1e6)));
    metrics.0.register("disk_seconds", "Time spent waiting for the disk", Samples(times.collect()));
}
