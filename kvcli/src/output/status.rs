//! Prints the status of a cluster.

use std::io::{self, Write};

use clap::builder::styling::AnsiColor;
use clerk::internal::{Overview, Row, Verdict};
use cli::escape;
use health::{Finding, OTHER_CLUSTER, Severity};
use wire::NodeStatus;

use super::terminal::Terminal;
use super::{document, history, json, rough_time, size};
use crate::command_line::Mode;

const COLUMNS: [&str; 13] = [
    "NODE", "ADDRESS", "ROLE", "TERM", "COMMIT", "APPLIED", "LOG", "KEYS", "DATA", "SYNC P99",
    "UP", "VERSION", "PROBLEM",
];
/// The columns of the status table that are dropped on a narrow terminal, the least important
/// first. Problems are also printed above the table.
const DISPENSABLE: [&str; 10] =
    ["PROBLEM", "VERSION", "COMMIT", "TERM", "SYNC P99", "LOG", "UP", "DATA", "KEYS", "APPLIED"];

/// Prints the result of `kvcli wait`.
pub(crate) fn ready(out: &mut impl Write, mode: Mode, overview: &Overview) -> io::Result<()> {
    match mode {
        Mode::Table => writeln!(out, "{}", escape(overview.summary().as_bytes())),
        Mode::Plain | Mode::Raw => Ok(()),
        Mode::Json | Mode::Jsonl => {
            let leader = overview.leader.map(|leader| overview.name_of(leader));
            let nodes = overview
                .rows
                .iter()
                .filter(|row| row.status().is_some())
                .map(|row| row.name())
                .collect();
            document(out, &json::Ready { verdict: overview.verdict.name(), leader, nodes })
        }
    }
}

/// Prints the status of a cluster: a summary, its problems, and a row for each member.
pub(crate) fn overview(
    out: &mut impl Write,
    mode: Mode,
    terminal: Terminal,
    overview: &Overview,
) -> io::Result<()> {
    match mode {
        Mode::Json | Mode::Jsonl => document(out, &json::Status::new(overview)),
        Mode::Plain | Mode::Raw => {
            let mut setups = overview.rows.iter().filter_map(|row| Some(&row.status()?.setup));
            let is_slow = setups.any(|setup| setup.election_us < setup.measured.election_us);
            let headline = Some(escape(overview.headline().as_bytes()));
            let timeouts = election_timeouts(overview).filter(|_| is_slow);
            let parts = [headline, overview.history().map(history), timeouts];
            // The rows have no column for findings, so the important ones go into the first line.
            let is_cause = |Finding { rule, .. }: &&Finding| {
                is_slow || rule.severity < Severity::Warning || **rule == OTHER_CLUSTER
            };
            let causes = overview.rows.iter().flat_map(|row| {
                let found = row.findings.iter().filter(is_cause);
                found.map(|found| escape(format!("{}: {found}", row.name()).as_bytes()))
            });
            writeln!(
                out,
                "{}",
                parts.into_iter().flatten().chain(causes).collect::<Vec<_>>().join("; ")
            )?;
            cells(overview).iter().try_for_each(|cells| writeln!(out, "{}", cells.join("\t")))
        }
        // No table is needed, because the error message lists all nodes.
        Mode::Table if overview.verdict == Verdict::Unreachable => {
            writeln!(out, "{}", escape(overview.headline().as_bytes()))
        }
        Mode::Table => {
            let colour = match overview.verdict {
                Verdict::Healthy => AnsiColor::Green,
                Verdict::Degraded | Verdict::Partial | Verdict::Forming => AnsiColor::Yellow,
                Verdict::NoQuorum | Verdict::TwoClusters | Verdict::Unreachable => AnsiColor::Red,
            };
            let headline = escape(overview.headline().as_bytes());
            let (verdict, rest) = headline.split_at(overview.verdict.name().len());
            writeln!(out, "{}{rest}", terminal.paint(colour, verdict))?;
            let problems: Vec<String> = overview.problems().collect();
            for problem in &problems {
                writeln!(
                    out,
                    "{}",
                    terminal.paint(AnsiColor::Yellow, &escape(problem.as_bytes()))
                )?;
            }
            if overview.verdict != Verdict::Healthy || !problems.is_empty() {
                writeln!(out, "what to do: kvcli doctor")?;
            }
            writeln!(out)?;
            let mut rows = vec![COLUMNS.map(String::from)];
            rows.extend(cells(overview));
            table(out, terminal.width, &rows)?;
            let notes = election_timeouts(overview)
                .into_iter()
                .chain(members_that_avoid_leading(overview))
                .chain(overview.history().map(history));
            let notes = notes.collect::<Vec<_>>().join("\n");
            if notes.is_empty() { Ok(()) } else { writeln!(out, "\n{notes}") }
        }
    }
}

/// Returns a line with the present election timeout of each member, if any has told it.
pub(crate) fn election_timeouts(overview: &Overview) -> Option<String> {
    let timeout = |row: &Row| {
        Some(format!("{} {} ms", escape(row.name().as_bytes()), election_timeout_ms(row)?))
    };
    let timeouts: Vec<String> = overview.rows.iter().filter_map(timeout).collect();
    (!timeouts.is_empty()).then(|| format!("election timeout: {}", timeouts.join(", ")))
}

/// Returns a line with the members that have `--avoid-leading`, if there are any.
pub(crate) fn members_that_avoid_leading(overview: &Overview) -> Option<String> {
    let rows = overview.rows.iter().filter(|row| avoids_leading(row));
    let names = Vec::from_iter(rows.map(|row| escape(row.name().as_bytes())));
    (!names.is_empty()).then(|| format!("avoids leading: {}", names.join(", ")))
}

/// Returns whether a member has said that it runs with `--avoid-leading`.
pub(crate) fn avoids_leading(row: &Row) -> bool {
    row.status().is_some_and(|status| status.setup.details.avoids_leading)
}

pub(super) fn election_timeout_ms(row: &Row) -> Option<u64> {
    Some(row.status()?.setup.measured.election_us / 1000)
}

/// Prints the status table, with as many columns as fit into `width_max`.
fn table(
    out: &mut impl Write,
    width_max: usize,
    rows: &[[String; COLUMNS.len()]],
) -> io::Result<()> {
    let width = |column: usize| {
        rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default()
    };
    let mut shown: Vec<(usize, usize)> =
        (0..COLUMNS.len()).map(|column| (column, width(column))).collect();
    for (dropped, name) in DISPENSABLE.iter().enumerate() {
        let line_width: usize = shown.iter().map(|(_, width)| width + 2).sum::<usize>() - 2;
        // PROBLEM is always dropped, because the problems are printed above the table.
        if dropped > 0 && line_width <= width_max {
            break;
        }
        shown.retain(|(column, _)| COLUMNS[*column] != *name);
    }
    let rows: Vec<Vec<&String>> =
        rows.iter().map(|row| shown.iter().map(|(column, _)| &row[*column]).collect()).collect();
    write!(out, "{}", cli::table(&rows))
}

fn cells(overview: &Overview) -> Vec<[String; COLUMNS.len()]> {
    let cells = overview.rows.iter().map(|row| {
        let number = |number: fn(&NodeStatus) -> u64| {
            row.status().map_or_else(|| "-".into(), |status| number(status).to_string())
        };
        let text = |text: fn(&NodeStatus) -> String| row.status().map_or_else(|| "-".into(), text);
        let address = row.status().map_or(&row.address, |status| &status.client_addr);
        [
            row.name().into(),
            if address.is_empty() { "-".into() } else { address.clone() },
            row.role().into(),
            number(|status| status.term.0),
            number(|status| status.commit_index.0),
            number(|status| status.applied_index.0),
            text(|status| size(status.log_bytes)),
            number(|status| status.keys),
            text(data),
            text(|status| milliseconds(status.fsync_us_p99)),
            text(|status| rough_time(status.uptime_ms)),
            text(|status| status.version.clone()),
            row.problem.as_ref().map(ToString::to_string).unwrap_or_default(),
        ]
        .map(|cell| escape(cell.as_bytes())) // names and reasons come from nodes
    });
    cells.collect()
}

/// Formats the memory that a node's keys and values use, with its limit if more than half is used.
fn data(status: &NodeStatus) -> String {
    match status.max_data_bytes {
        Some(max) if max / 2 < status.data_bytes => {
            format!("{}/{}", size(status.data_bytes), size(max))
        }
        _ => size(status.data_bytes),
    }
}

fn milliseconds(us: u64) -> String {
    format!("{}.{}ms", us / 1000, us % 1000 / 100)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeMap;

    use clerk::Reason;
    use raft::{ClusterId, Index, NodeId, Term};
    use wire::client::status::MemberStatus;
    use wire::{RefusedReason, RoleName};

    use super::*;
    use crate::output::tests::shown;

    pub(crate) fn status(id: u64, role: RoleName, leader: Option<u64>) -> Box<NodeStatus> {
        let member = |id: u64| MemberStatus {
            id: NodeId(id),
            name: format!("n{id}"),
            role: wire::MemberRole::Voter,
            client_addr: format!("h{id}:7117"),
            peer_addr: format!("h{id}:7217"),
            announced: true,
        };
        Box::new(NodeStatus {
            cluster_id: ClusterId(0xabc),
            id: NodeId(id),
            name: format!("n{id}"),
            client_addr: format!("h{id}:7117"),
            peer_addr: format!("h{id}:7217"),
            role,
            voter: true,
            leader: leader.map(NodeId),
            term: Term(7),
            first_log_index: Index(1),
            last_log_index: Index(20),
            commit_index: Index(19),
            applied_index: Index(18),
            snapshot_index: Index(0),
            log_bytes: 20_000,
            snapshot_bytes: 0,
            keys: 4,
            data_bytes: 99,
            sessions: 2,
            state_digest: 0xfeed,
            digest_index: Index(18),
            peer_messages_received: 5,
            peer_bytes: 6,
            fsync_us_p99: 1_870,
            uptime_ms: 61_000,
            version: "0.1.0".into(),
            formed: true,
            members: (1..=3).map(member).collect(),
            disk_full: false,
            max_data_bytes: Some(5 << 30),
            level: wire::ClusterLevel::default(),
            level_max: wire::LEVEL_MAX,
            refused: String::new(),
            setup: Default::default(),
        })
    }

    pub(crate) fn seen(third: Result<Box<NodeStatus>, Option<Reason>>) -> Overview {
        let answers = BTreeMap::from([
            ("h1:7117".to_string(), Ok(status(1, RoleName::Follower, Some(2)))),
            ("h2:7117".to_string(), Ok(status(2, RoleName::Leader, Some(2)))),
            ("h3:7117".to_string(), third),
        ]);
        Overview::new(answers, Some(Index(18)))
    }

    fn degraded() -> Overview {
        seen(Err(Some(Reason::Connect { message: "connection refused".into() })))
    }

    const SCREEN: Terminal = Terminal { width: 80, height: None, has_colours: false };

    #[test]
    fn an_unhealthy_voter_lowers_the_reported_fault_tolerance() {
        let third = |change: fn(&mut NodeStatus)| {
            let mut third = status(3, RoleName::Follower, Some(2));
            change(&mut third);
            seen(Ok(third))
        };
        assert_eq!(third(|_| {}).summary(), "healthy: 3/3 voters, leader n2, term 7, can lose 1");
        let refused =
            |reason| seen(Err(Some(Reason::Refused { reason, message: "n3 says so".into() })));
        for (overview, problem) in [
            // The other members refuse a wiped node, so it answers clients but has no leader.
            (third(|status| status.leader = None), "knows no leader"),
            (third(|status| status.leader = Some(NodeId(1))), "follows another leader"),
            (third(|status| status.setup.unreached = vec![NodeId(1)]), "it cannot reach n1"),
            (third(|status| status.disk_full = true), "its disk is full"),
            (third(|status| status.applied_index = Index(3)), "15 entries behind"),
            (refused(RefusedReason::Loading), "loading its data"),
        ] {
            assert_eq!(
                overview.summary(),
                format!("degraded: 2/3 voters, leader n2, term 7, can lose 0; n3: {problem}")
            );
            assert_eq!(
                overview.tried().iter().map(ToString::to_string).collect::<Vec<_>>(),
                [format!("h3:7117: {problem}")]
            );
        }
    }

    #[test]
    fn status_prints_a_summary_and_a_row_per_member() {
        let [table, plain, ..] = shown(|out, mode| overview(out, mode, SCREEN, &degraded()));
        assert_eq!(
            table,
            "degraded: 2/3 voters, leader n2, term 7, can lose 0\n\
             n3: connection refused\n\
             what to do: kvcli doctor\n\
             \n\
             NODE  ADDRESS  ROLE      TERM  COMMIT  APPLIED  LOG    KEYS  DATA  SYNC P99  UP\n\
             n1    h1:7117  follower  7     19      18       19KiB  4     99B   1.8ms     61s\n\
             n2    h2:7117  leader    7     19      18       19KiB  4     99B   1.8ms     61s\n\
             n3    h3:7117  -         -     -       -        -      -     -     -         -\n\
             \n\
             election timeout: n1 0 ms, n2 0 ms\n\
             history: back to position 0 (0s ago), 0B of memory only\n"
        );
        assert_eq!(
            plain.lines().nth(3),
            Some("n3\th3:7117\t-\t-\t-\t-\t-\t-\t-\t-\t-\t-\tconnection refused")
        );
    }

    #[test]
    fn status_shows_the_memory_limit_of_a_nearly_full_node() {
        let mut status = *status(1, RoleName::Leader, Some(1));
        assert_eq!(data(&status), "99B");
        status.max_data_bytes = Some(110);
        assert_eq!(data(&status), "99B/110B");
    }

    #[test]
    fn a_table_is_never_wider_than_the_terminal() {
        for width in [30, 40, 60, 80, 100, 200] {
            let mut table = Vec::new();
            overview(&mut table, Mode::Table, Terminal { width, ..SCREEN }, &degraded()).unwrap();
            let table = String::from_utf8(table).unwrap();
            assert!(
                table.lines().skip(4).take(4).all(|line| line.len() <= width
                    && line.contains("h1:7117") == line.starts_with("n1")),
                "{table}"
            );
            assert_eq!(table.contains("VERSION"), width > 80, "{table}");
        }
    }

    #[test]
    fn the_json_fields_of_status_have_a_fixed_order() {
        let [.., json] = shown(|out, mode| overview(out, mode, SCREEN, &degraded()));
        assert_eq!(json.lines().count(), 1);
        let first = "{\"cluster_id\":\"00000000000000000000000000000abc\",\"verdict\":\"degraded\"\
                     ,\"nodes\":[{\"name\":\"n1\",\"id\":1,\"client_addr\":\"h1:7117\",\"\
                     peer_addr\":\"h1:7217\",\"reachable\":true,\"reason\":null,\"role\":\"\
                     follower\",\"voter\":true,\"leader\":2,\"term\":7,\"first_log_index\":1,\"\
                     last_log_index\":20,\"commit_index\":19,\"applied_index\":18,\"\
                     snapshot_index\":0,\"log_bytes\":20000,\"snapshot_bytes\":0,\"keys\":4,\"\
                     data_bytes\":99,\"sessions\":2,\"state_digest\":\"000000000000feed\",\"\
                     digest_index\":18,\"peer_messages_received\":5,\"peer_bytes\":6,\"\
                     fsync_us_p99\":1870,\"uptime_ms\":61000,\"version\":\"0.1.0\",\"repairs\":0,\
                     \"disk_full\":false,\"max_data_bytes\":5368709120,\"level\":5,\
                     \"disk_free_bytes\":null,\"election_timeout_ms\":0},";
        assert!(json.starts_with(first), "{json}");
        let last = "{\"name\":\"n3\",\"id\":3,\"client_addr\":\"h3:7117\",\"peer_addr\":\"h3:7217\
                    \",\"reachable\":false,\"reason\":\"connection \
                    refused\",\"role\":null,\"voter\":true,\"leader\":null,";
        assert!(json.contains(last), "{json}");
    }

    #[test]
    fn control_characters_from_a_node_are_escaped() {
        let mut evil = status(1, RoleName::Leader, Some(1));
        for member in &mut evil.members {
            member.name = "\x1b[2J".into();
        }
        let overview_of = Overview::new(BTreeMap::from([("h1:7117".to_string(), Ok(evil))]), None);
        let [table, plain, _, json, _] =
            shown(|out, mode| overview(out, mode, SCREEN, &overview_of));
        for text in [table, plain, json] {
            assert!(!text.contains('\x1b'), "{text:?}");
        }
    }

    #[test]
    fn a_cluster_that_refuses_writes_for_lack_of_memory_is_not_healthy() {
        let mut third = status(3, RoleName::Follower, Some(2));
        third.data_bytes = (5 << 30) - 100;
        let summary = seen(Ok(third)).summary();
        assert!(
            summary.starts_with("degraded: 3/3 voters")
                && summary.ends_with("it refuses writes that do not fit"),
            "{summary}"
        );
    }

    #[test]
    fn status_warns_of_an_expired_certificate() {
        let mut third = status(3, RoleName::Follower, Some(2));
        third.setup =
            wire::client::status::NodeSetup { certificate_until_s: Some(1), ..Default::default() };
        let [table, ..] = shown(|out, mode| overview(out, mode, SCREEN, &seen(Ok(third.clone()))));
        assert!(
            table.contains(
                "n3: others refuse its certificate; its log says why\nwhat to do: kvcli doctor\n"
            ),
            "{table}"
        );
    }
}
