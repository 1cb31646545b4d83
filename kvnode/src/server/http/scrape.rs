//! Serves `/metrics`: the metrics of the node, its connections and its process, for Prometheus.

use std::borrow::Cow;
use std::time::UNIX_EPOCH;

use cli::Service;
use health::{Rule, SHARED_SETTINGS};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use node::metrics::{CONTENT_TYPE, Metrics};
use wire::Purpose;

use super::response::Response;
use crate::config::memory;
use crate::server::Server;
use crate::server::connection::{ConnectionState, ListenerKind};
use crate::server::slow_turns::StepTime;

impl Server {
    /// Builds the response to `/metrics`. `origin` is the `Origin` header if a member's status page
    /// has sent the request. CORS then allows that page to read the response.
    pub(crate) fn metrics(&self, origin: Option<&str>) -> Response<'static> {
        let mut metrics = Metrics::default();
        self.node.add_metrics(&mut metrics);
        let findings = self.node.findings(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
        let labels = |rule: &Rule| {
            vec![
                ("severity", rule.severity.name().to_owned()),
                ("summary", rule.summary.to_owned()),
            ]
        };
        metrics.gauges(
            "finding",
            "1 for each thing that is wrong with this node",
            findings.iter().map(|finding| (labels(finding.rule), 1)),
        );
        let status = self.node.status();
        let advice = |summary: &str, next: &str| {
            let next = status.service().map_or(next.to_owned(), |name| Service(name).advice(next));
            vec![("summary", summary.to_owned()), ("next", next)]
        };
        let steps = findings.iter().flat_map(|finding| {
            finding
                .rule
                .steps(&status.name, &status.peer_addr)
                .into_iter()
                .map(|step| (advice(finding.rule.summary, &step), 1))
        });
        metrics.gauges("advice", "1 for each step that helps against a finding", steps);
        let shared = SHARED_SETTINGS.iter().filter_map(|setting| {
            Some((
                [advice(setting.summary, setting.next), vec![("value", (setting.value)(&status)?)]]
                    .concat(),
                1,
            ))
        });
        metrics.gauges(
            "shared_setting",
            "1 for each value that should be equal on all members, with the finding if it is not",
            shared,
        );
        let is_held_back = status.level.pinned.is_some_and(|pinned| pinned < status.level_max);
        metrics.gauge(
            "level_held_back",
            "1 if the cluster is pinned below the level that this node supports",
            is_held_back.into(),
        );

        let mut client_count = 0;
        let mut http_count = 0;
        let mut peer_count = 0;
        for (_, connection) in self.network.iter() {
            match (&connection.state, connection.kind()) {
                (ConnectionState::Client(client), _) if client.http.is_some() => http_count += 1,
                (_, ListenerKind::Client) => client_count += 1,
                (_, ListenerKind::Peer) => peer_count += 1,
            }
        }
        let connections = [("client", client_count), ("http", http_count), ("peer", peer_count)];
        let label = |name: &'static str| {
            move |(value, count): (&str, u64)| (vec![(name, value.to_owned())], count)
        };
        metrics.gauges(
            "connections",
            "Open connections",
            connections.into_iter().map(label("kind")),
        );
        metrics.gauge(
            "max_clients",
            "The limit of client and http connections together",
            self.clients_max as u64,
        );
        metrics.counter(
            "refused_connections",
            "Connections that were refused, or closed because of an error of the other side",
            self.refused_count,
        );
        metrics.counter(
            "wrong_tokens",
            "Clients with a token that no user has",
            self.error_limits.wrong_tokens,
        );
        let until_s = self.node.process.certificate_until_s.map(|until_s| (Vec::new(), until_s));
        metrics.gauges(
            "certificate_expiry_timestamp_seconds",
            "When the certificate of this node expires, in seconds since 1970; 0: others refuse \
             it already",
            until_s.into_iter(),
        );
        let waiting =
            self.network.audit.as_ref().map(|audit| (Vec::new(), audit.waiting_bytes() as u64));
        metrics.gauges(
            "audit_waiting_bytes",
            "Lines that are not in the file of --audit-log yet",
            waiting.into_iter(),
        );
        let traffic = &self.network.client_traffic;
        metrics.counters(
            "client_bytes",
            "Bytes from and to clients",
            [("received", traffic.received_bytes), ("sent", traffic.sent_bytes)]
                .into_iter()
                .map(label("direction")),
        );
        let peers = self.node.peers();
        let is_connected = |(peer, name, _): &(_, String, _)| {
            (
                vec![("peer", name.clone())],
                self.network.is_connected(*peer, Purpose::Control).into(),
            )
        };
        metrics.gauges(
            "peer_connected",
            "1 if messages can be sent to this node",
            peers.iter().map(is_connected),
        );

        let steps = self.slow_turns.steps().map(|StepTime { rank, name, time }| {
            (vec![("rank", rank.to_string()), ("step", name.to_owned())], time)
        });
        metrics.times(
            "slow_turn_seconds",
            "Steps of the slowest turns of the event loop; each is kept for two minutes",
            steps,
        );

        let memory = memory::resident().map(|bytes| (Vec::new(), bytes));
        metrics.gauges("memory_bytes", "Physical memory of the process", memory.into_iter());
        if let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) {
            let time = usage.user_time() + usage.system_time();
            metrics.counter(
                "cpu_seconds",
                "Processor time of the process",
                time.num_microseconds() as f64 / 1e6,
            );
        }
        let body = Cow::Owned(metrics.text().into_bytes());
        let response = Response::new("200 OK", body).with(&format!("Content-Type: {CONTENT_TYPE}"));
        match origin {
            Some(origin) => response
                .with(&format!("Access-Control-Allow-Origin: {origin}"))
                .with("Access-Control-Allow-Credentials: true"),
            None => response,
        }
    }
}
