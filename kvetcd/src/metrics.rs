//! What Prometheus reads at `/metrics`. Where etcd has a series for the same fact, it has that
//! name, too, so that alerts and dashboards for etcd keep working.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, UNIX_EPOCH};

use nix::sys::resource::{Resource, getrlimit};
use nix::time::ClockId;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use tonic::{Code, Status};

use crate::api::cluster::leading_member;
use crate::gateway::Gateway;

/// The labels of a method of gRPC.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MethodName {
    pub(crate) method: &'static str,
    pub(crate) service: &'static str,
    pub(crate) kind: &'static str,
}

impl MethodName {
    pub(crate) fn is_unary(self) -> bool {
        self.kind == "unary"
    }
}

/// A timer that records a gRPC call in the metrics when it is dropped, so that cancelled calls
/// count as well.
pub(crate) struct CallTimer {
    gateway: Arc<Gateway>,
    /// The method that was called, or `None` if the path names no gRPC method.
    name: Option<MethodName>,
    /// When the call began, plus the time that it has paused.
    start: Mutex<Instant>,
    code: OnceLock<Code>,
}

impl CallTimer {
    pub(crate) fn start(gateway: Arc<Gateway>, name: Option<MethodName>) -> Arc<CallTimer> {
        Arc::new(CallTimer { gateway, name, start: Instant::now().into(), code: OnceLock::new() })
    }

    /// Sleeps for `time`, which does not count towards the duration of the call.
    pub(crate) async fn pause(&self, time: Duration) {
        *self.start.lock() += time;
        tokio::time::sleep(time).await;
    }

    pub(crate) fn finish<T>(&self, result: &Result<T, Status>) {
        self.code.get_or_init(|| result.as_ref().map_or_else(Status::code, |_| Code::Ok));
    }
}

impl Drop for CallTimer {
    fn drop(&mut self) {
        let code = self.code.take().unwrap_or(Code::Cancelled);
        self.gateway.metrics.count_call(self.name, code, self.start.get_mut().elapsed());
    }
}

type Labels = Vec<(&'static str, String)>;

pub(crate) struct Metrics {
    seconds: Family<Labels, Histogram>,
    handled: Family<Labels, Counter>,
    /// A cache of the series in `seconds` and `handled` by method and code, since labels take long
    /// to make.
    series: Mutex<BTreeMap<(MethodName, i32), (Histogram, Counter)>>,
    failed: Family<Labels, Counter>,
    pub(crate) watchers: Gauge,
    pub(crate) feeds: Gauge,
    pub(crate) stalled: Counter,
    pub(crate) refused: Counter,
    pub(crate) counted: Counter,
    leader_changes: Counter,
    /// The last term in which a leader was seen.
    led_term: AtomicU64,
    start_s: u64,
}

impl Metrics {
    pub(crate) fn new() -> Metrics {
        let histogram = || Histogram::new(exponential_buckets(0.000_25, 2.0, 16));
        Metrics {
            seconds: Family::new_with_constructor(histogram),
            handled: Family::default(),
            series: Mutex::default(),
            failed: Family::default(),
            watchers: Gauge::default(),
            feeds: Gauge::default(),
            stalled: Counter::default(),
            refused: Counter::default(),
            counted: Counter::default(),
            leader_changes: Counter::default(),
            led_term: AtomicU64::new(0),
            start_s: UNIX_EPOCH.elapsed().unwrap_or_default().as_secs(),
        }
    }

    fn count_call(&self, name: Option<MethodName>, code: Code, took: Duration) {
        // Clients end their streams by hanging up.
        let is_stream = name.is_some_and(|name| !name.is_unary());
        if code != Code::Ok && !(is_stream && code == Code::Cancelled) {
            let method = name.map_or("other", |name| name.method).to_owned();
            self.failed
                .get_or_create(&vec![("method", method), ("code", format!("{code:?}"))])
                .inc();
        }
        let Some(name @ MethodName { method, service, kind }) = name else { return };
        let mut series = self.series.lock();
        let (seconds, handled) = series.entry((name, code as i32)).or_insert_with(|| {
            let labels = [("grpc_method", method), ("grpc_service", service), ("grpc_type", kind)];
            let mut labels = labels.map(|(label, value)| (label, value.to_owned())).to_vec();
            let seconds = self.seconds.get_or_create_owned(&labels);
            let as_in_go = format!("{code:?}").replace("Ok", "OK").replace("Cancelled", "Canceled");
            labels.insert(0, ("grpc_code", as_in_go));
            (seconds, self.handled.get_or_create_owned(&labels))
        });
        seconds.observe(took.as_secs_f64());
        handled.inc();
    }

    /// Counts a change of leader, if `term` is later than any term that was seen with a leader.
    pub(crate) fn count_leader(&self, term: u64) {
        if self.led_term.fetch_max(term, Relaxed) < term {
            self.leader_changes.inc();
        }
    }

    /// Renders all metrics as text. `gauges` are additional gauges, each with its name, help and
    /// value.
    pub(crate) fn encode(&self, gateway: &Gateway, gauges: &[(&str, &str, u64)]) -> String {
        let mut all = Registry::default();
        self.add_own(all.sub_registry_with_prefix("kvetcd"), gauges);
        self.add_etcd(all.sub_registry_with_prefix("etcd"), gateway);
        self.add_process(all.sub_registry_with_prefix("process"));
        let grpc = all.sub_registry_with_prefix("grpc_server");
        grpc.register("handling_seconds", "Duration of calls", self.seconds.clone());
        grpc.register("handled", "Calls that have ended", self.handled.clone());
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &all)
            .expect("writing to a String cannot fail");
        text
    }

    fn add_own(&self, all: &mut Registry, gauges: &[(&str, &str, u64)]) {
        all.register("failed_calls", "Calls that got an error", self.failed.clone());
        all.register("watchers", "Watchers, also those of waiting locks", self.watchers.clone());
        all.register("feeds", "Watches at the cluster, which watchers share", self.feeds.clone());
        all.register("stalled_streams", "Streams ended as nobody read them", self.stalled.clone());
        all.register("refused_connections", "Over a limit, or bad TLS", self.refused.clone());
        all.register("counted_keys", "Keys counted beyond a list's limit", self.counted.clone());
        for &(name, help, value) in gauges {
            gauge(all, name, help, value);
        }
    }

    fn add_etcd(&self, all: &mut Registry, gateway: &Gateway) {
        let has_leader = gateway.has_leader();
        let is_leader = has_leader && leading_member(gateway) == gateway.member_id;
        gauge(all, "server_has_leader", "1 if the cluster answers", u64::from(has_leader));
        gauge(all, "server_is_leader", "1 if Status names this member", u64::from(is_leader));
        all.register(
            "server_leader_changes_seen",
            "Terms with a leader",
            self.leader_changes.clone(),
        );
        all.register("debugging_mvcc_watcher_total", "Watchers", self.watchers.clone());
        let Some(node) = &*gateway.node.borrow() else { return };
        gauge(all, "server_proposals_committed_total", "Commit index", node.commit_index.0);
        gauge(all, "server_proposals_applied_total", "Applied index", node.applied_index.0);
        gauge(all, "server_quota_backend_bytes", "The nodes' limit of data", node.max_data_bytes);
        gauge(all, "mvcc_db_total_size_in_bytes", "Data of a node", node.data_bytes);
        gauge(all, "mvcc_db_total_size_in_use_in_bytes", "Data of a node", node.data_bytes);
        gauge(all, "debugging_mvcc_keys_total", "Keys", node.keys);
    }

    /// Registers the metrics of this process. It reads only `/proc/self`, since the systemd unit
    /// hides the rest.
    fn add_process(&self, all: &mut Registry) {
        let process = procfs::process::Process::myself().ok();
        let pages = process.as_ref().and_then(|process| process.statm().ok());
        let open = process.and_then(|process| process.fd_count().ok()).map(|count| count as u64);
        let page_len = procfs::page_size();
        let open_max = getrlimit(Resource::RLIMIT_NOFILE).ok().map(|(soft, _)| soft);
        gauge(
            all,
            "resident_memory_bytes",
            "Memory in use",
            pages.map(|it| it.resident * page_len),
        );
        gauge(
            all,
            "virtual_memory_bytes",
            "Address space in use",
            pages.map(|it| it.size * page_len),
        );
        gauge(all, "open_fds", "Open file descriptors", open);
        gauge(all, "max_fds", "The limit of these", open_max);
        gauge(all, "start_time_seconds", "When it started, since 1970", self.start_s);
        if let Ok(time) = ClockId::CLOCK_PROCESS_CPUTIME_ID.now() {
            let seconds = ConstCounter::new(Duration::from(time).as_secs_f64());
            all.register("cpu_seconds", "Processor time", seconds);
        }
    }
}

/// Registers a gauge with a fixed value, unless the value is `None`.
fn gauge(all: &mut Registry, name: &str, help: &str, value: impl Into<Option<u64>>) {
    if let Some(value) = value.into() {
        all.register(name, help, ConstGauge::new(value.cast_signed()));
    }
}
