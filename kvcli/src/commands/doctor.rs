//! `kvcli doctor`: reports present and upcoming problems of a cluster, and how to fix them. The
//! problems of members are those of `status`.

use std::io::Write as _;
use std::time::{Duration, Instant};

use clerk::Reason;
use clerk::internal::{Driver, Overview, Problem, Row, Verdict, VoterCount};
use cli::escape;
use health::{NO_LEADER, OTHER_CLUSTER, Rule, SHARED_SETTINGS};
use serde::Serialize;
use wire::client::status::NodeSetup;
use wire::{NodeStatus, RefusedReason};

use crate::client;
use crate::client::interrupts::Interrupts;
use crate::command_line::Mode;
use crate::command_line::settings::{Settings, clerk};
use crate::commands::members::{service, start_line};
use crate::demo::Advice;
use crate::failure::{Failure, request_failure};
use crate::output::status::{election_timeouts, members_that_avoid_leading};
use crate::output::{document, say, size};

/// The time between the two readings from which the rate of a node's clock is computed.
const CLOCKS_COMPARED_FOR: Duration = Duration::from_secs(2);
/// The fraction by which a node's clock may run fast or slow without being reported. Good ones
/// differ by less than a thousandth.
const CLOCK_TOLERANCE: f64 = 0.01;

/// A problem that `doctor` has found, with advice.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
struct Finding {
    /// The name of the affected member, or `None` if the problem concerns the whole cluster.
    member: Option<String>,
    finding: String,
    /// The steps that the user should take to fix the problem.
    next: Vec<String>,
}

impl Finding {
    fn of(member: &str, finding: String, next: &[&str]) -> Finding {
        Finding {
            member: Some(member.to_owned()),
            finding,
            next: next.iter().map(ToString::to_string).collect(),
        }
    }
}

pub(crate) fn run(settings: &Settings) -> Result<(), Failure> {
    let mut clerk = clerk(settings)?;
    let read_health = |clerk: &mut Driver| {
        let overview = clerk.health().map_err(request_failure)?;
        if overview.verdict == Verdict::Unreachable {
            Err(client::unreachable(settings, &overview))
        } else {
            Ok(overview)
        }
    };
    let first = read_health(&mut clerk)?;
    let clocks = clocks(&mut clerk, &first)?;
    let overview = read_health(&mut clerk)?; // the effects of an election are over by now
    let in_demo = Advice::fetch(&overview);
    let findings: Vec<Finding> = problems(&overview, settings.tls.is_used())
        .into_iter()
        .map(|finding| for_demo(&in_demo, finding))
        .chain(clocks)
        .chain(warnings(&overview))
        .chain(clerk.expiry_warning().map(own_certificate_expires))
        .map(|finding| for_service(&overview, finding))
        .collect();
    if !matches!(settings.mode, Mode::Json | Mode::Jsonl) {
        let notes = overview
            .rows
            .iter()
            .filter_map(scrub_summary)
            .chain(election_timeouts(&overview))
            .chain(members_that_avoid_leading(&overview))
            .chain(super::archives::summaries(&overview));
        for line in notes {
            let _ = writeln!(std::io::stderr(), "{line}");
        }
    }
    say(|out| match settings.mode {
        Mode::Json => document(out, &findings),
        Mode::Jsonl => findings.iter().try_for_each(|finding| document(out, finding)),
        _ if findings.is_empty() => writeln!(out, "nothing found"),
        _ => findings.iter().enumerate().try_for_each(|(at, Finding { member, finding, next })| {
            let text = member
                .iter()
                .chain([finding])
                .map(|part| escape(part.as_bytes()))
                .collect::<Vec<_>>()
                .join(": ");
            writeln!(out, "{text}")?;
            // One fault of the demo causes several findings. Its cure follows the last of them.
            if !in_demo.is_empty() && findings.get(at + 1).is_some_and(|it| it.next == *next) {
                return Ok(());
            }
            next.iter().try_for_each(|step| writeln!(out, "  {}", printable(step)))
        }),
    })?;
    if findings.is_empty() {
        Ok(())
    } else {
        Err(Failure::NotHealthy(format!("{} findings", findings.len())))
    }
}

/// Escapes the control characters in one step of a finding's advice. Backslashes stay as they are,
/// because the commands of the demo's shell begin with one.
fn printable(step: &str) -> String {
    Vec::from_iter(step.split('\\').map(|part| escape(part.as_bytes()))).join("\\")
}

/// Turns the warning that this client's own certificate expires soon into a finding with advice.
fn own_certificate_expires(warning: String) -> Finding {
    let next = "then replace its copies, and see that this finding ends: kvcli doctor";
    Finding { member: None, finding: format!("this client, {warning}"), next: vec![next.into()] }
}

/// Rewrites the advice of a finding to use `systemctl` and the package's paths, if the member runs
/// as a systemd service.
fn for_service(overview: &Overview, mut finding: Finding) -> Finding {
    if let Some(service) = service(overview, finding.member.as_deref().unwrap_or("NAME")) {
        for step in &mut finding.next {
            *step = service.advice(step);
        }
    }
    finding
}

/// Replaces a finding's advice with the commands of the demo's shell that end `faults`. If the
/// finding's member has faults, only those are named. Without any faults, the advice is unchanged.
fn for_demo(faults: &[Advice], mut finding: Finding) -> Finding {
    let is_own = |fault: &&Advice| Some(&fault.name) == finding.member.as_ref();
    let own = Vec::from_iter(faults.iter().filter(is_own));
    let causes = if own.is_empty() { Vec::from_iter(faults) } else { own };
    if !causes.is_empty() {
        finding.next = causes.iter().map(|fault| fault.next.clone()).collect();
    }
    finding
}

/// Returns a line that says when a member last checked its files for damage, and how often it has
/// repaired them.
fn scrub_summary(row: &Row) -> Option<String> {
    let NodeSetup { scrub_age_ms, repairs, .. } = &row.status()?.setup;
    let scrub = scrub_age_ms.map_or("no scrub has finished yet".to_owned(), |age_ms| {
        format!("last scrub {} s ago", age_ms / 1000)
    });
    Some(format!(
        "{}: {scrub}; repairs since its start, within a day: {repairs}",
        escape(row.name().as_bytes())
    ))
}

/// Returns a finding with advice for each problem that `status` shows.
fn problems(overview: &Overview, has_tls: bool) -> Vec<Finding> {
    let mut findings: Vec<Finding> =
        overview.rows.iter().filter_map(|row| problem(overview, row, has_tls)).collect();
    findings.extend(overview.rows.iter().filter_map(|row| unreached_by_peers(overview, row)));
    if overview.verdict == Verdict::TwoClusters {
        let own = overview.rows.iter().filter(|row| row.answer.is_ok()).map(|row| &*row.address);
        let endpoints = own.collect::<Vec<_>>().join(",");
        let next = format!(
            "decide which one stays. The findings below are about this one: kvcli --endpoints \
             {endpoints} status"
        );
        findings
            .insert(0, Finding { member: None, finding: overview.headline(), next: vec![next] });
    }
    if overview.verdict == Verdict::NoQuorum {
        findings.push(Finding {
            member: None,
            finding: "no majority follows a leader: writes and reads wait".to_owned(),
            next: vec![
                "start any members that do not answer".to_owned(),
                "if most machines are permanently lost, stop a surviving node, and run: kvnode \
                 recover --data-dir DIR"
                    .to_owned(),
            ],
        });
    }
    findings
}

/// The advice to check, on a member's machine, at which addresses the node listens.
const CHECK_ADDRESSES: &str = "on its machine, see where it listens: kvnode config check";

/// Returns the names of the members that report having no connection to the voter in `row`.
fn cut_off_from<'a>(overview: &'a Overview, row: &Row) -> Vec<&'a str> {
    let lacks_it = |node: &NodeStatus| {
        row.member.as_ref().is_some_and(|member| node.setup.unreached.contains(&member.id))
    };
    let members = overview.rows.iter().filter(|other| other.member.is_some());
    members.filter(|other| other.status().is_some_and(lacks_it)).map(Row::name).collect()
}

/// Returns a finding if a member runs, but others cannot connect to its address for peers.
fn unreached_by_peers(overview: &Overview, row: &Row) -> Option<Finding> {
    // A member that is refused has a finding with the reason, which is not an address.
    let is_refused = |name: &str| {
        let mut nodes = overview.rows.iter().filter_map(Row::status);
        nodes.any(|node| node.name == name && !node.refused.is_empty())
    };
    let member = row.member.as_ref().filter(|it| row.answer.is_ok() && !is_refused(&it.name))?;
    let mut names = cut_off_from(overview, row);
    names.retain(|name| !is_refused(name));
    let names = match names.split_last()? {
        (only, []) => (*only).to_owned(),
        (last, first) => format!("{} and {last}", first.join(", ")),
    };
    let finding = format!("{names} cannot reach {}, its address for peers", member.peer_addr);
    let next = "see whether that address is right, and whether firewalls let them connect. Their \
                logs have the error: kvcli member list";
    Some(Finding::of(&member.name, finding, &[next, CHECK_ADDRESSES]))
}

/// Returns a finding if this client cannot reach the voter in `row`, although the other members are
/// connected to it.
fn unreached_by_client(overview: &Overview, row: &Row) -> Option<Finding> {
    let why = match row.answer.as_ref().err()? {
        Some(
            reason
            @ (Reason::Connect { .. } | Reason::ConnectTimeout | Reason::Unresolvable { .. }),
        ) => reason.to_string(),
        None if !row.address.is_empty() => "another node answers there".to_owned(),
        _ => return None,
    };
    let has_witness = overview.rows.iter().any(|other| other.is_voter() && other.answer.is_ok());
    if !row.is_voter() || !has_witness || !cut_off_from(overview, row).is_empty() {
        return None;
    }
    let finding = format!(
        "it runs, but this client cannot reach {}, its address for clients: {why}",
        row.address
    );
    let next = "open that port in the firewalls, or correct the address: kvnode run \
                --listen-client HOST:PORT";
    Some(Finding::of(row.name(), finding, &[CHECK_ADDRESSES, next]))
}

fn problem(overview: &Overview, row: &Row, has_tls: bool) -> Option<Finding> {
    let problem = row.problem.as_ref()?;
    if let Some(finding) = unreached_by_client(overview, row) {
        return Some(finding);
    }
    let name = row.name();
    let VoterCount { voters, up } = overview.voters();
    // A node that is fetching lost log entries again may be unable to vote.
    let is_refilling =
        |row: &&Row| row.status().is_some_and(|node| node.voter && node.setup.refilling);
    let up = up.saturating_sub(overview.rows.iter().filter(is_refilling).count());
    if matches!(problem, Problem::Unfit(finding) if *finding.rule == NO_LEADER)
        && overview.leader.is_none()
        && up <= voters / 2
    {
        return None; // because of the members that do not answer
    }
    let peer_addr = row.member.as_ref().map_or("HOST:PORT", |member| &member.peer_addr);
    let replace = format!("kvcli member replace {name} {name}={peer_addr}");
    let next = match problem {
        Problem::NoAnswer(Some(Reason::Refused { reason: RefusedReason::Loading, .. })) => {
            vec!["wait for it: kvcli wait --all".to_owned()]
        }
        Problem::NoAnswer(Some(reason)) if reason.is_other_cluster() => steps(row, &OTHER_CLUSTER),
        Problem::NoAnswer(Some(Reason::Refused { reason: RefusedReason::Fresh, .. })) => {
            vec![match (&row.member, voters / 2 < up) {
                (_, false) => "leave it running: it can join once a majority serves".to_owned(),
                (Some(member), true) if member.announced => format!("admit it again: {replace}"),
                _ => "run the command that it names, and then: kvcli wait --all".to_owned(),
            }]
        }
        Problem::NoAnswer(_) if row.member.is_none() => {
            vec![
                "correct --endpoints, KVCLI_ENDPOINTS or the settings file; the members are: kvcli \
                 member list"
                    .to_owned(),
            ]
        }
        Problem::NoAnswer(_) if row.member.as_ref().is_some_and(|member| !member.announced) => {
            let start = start_line(overview, name, peer_addr, has_tls);
            vec![
                format!("if it runs, the others cannot reach {peer_addr}; {CHECK_ADDRESSES}"),
                format!("otherwise, on its machine: {start}"),
            ]
        }
        Problem::NoAnswer(Some(Reason::Refused { reason: RefusedReason::Other, .. })) => {
            let node = format!(
                "if its certificate is wrong or too old, make one where the CA is kept: kvnode \
                 certs node {name} HOST"
            );
            vec![node, "if yours is: kvnode certs client NAME, and kvcli --tls FILE".to_owned()]
        }
        Problem::NoAnswer(_) => {
            let start =
                "start it on its machine, with its usual settings: kvnode run --data-dir DIR"
                    .to_owned();
            let check =
                "if it ends at once, see whether its data is damaged: kvnode dump DIR".to_owned();
            let blocked = format!(
                "if it runs, see whether a firewall blocks {} and {peer_addr}; {CHECK_ADDRESSES}",
                row.address
            );
            // Only a majority can change the members. It may be electing a leader just now.
            let replace =
                (voters / 2 < up).then(|| format!("if its data or its machine is lost: {replace}"));
            [start, check].into_iter().chain(replace).chain([blocked]).collect()
        }
        Problem::NotMember => vec!["stop it, and delete its data directory".to_owned()],
        Problem::OtherLeader => steps(row, &NO_LEADER),
        Problem::Unfit(finding) => steps(row, finding.rule),
    };
    Some(Finding { member: Some(name.to_owned()), finding: problem.to_string(), next })
}

fn steps(row: &Row, rule: &Rule) -> Vec<String> {
    let peer_addr = row.member.as_ref().map_or("HOST:PORT", |member| &member.peer_addr);
    rule.steps(row.name(), peer_addr)
}

/// Returns the members' health warnings, and the settings in which they differ.
fn warnings(overview: &Overview) -> Vec<Finding> {
    let nodes: Vec<&NodeStatus> =
        overview.rows.iter().filter(|row| row.member.is_some()).filter_map(Row::status).collect();
    let found = overview.rows.iter().flat_map(|row| {
        row.findings.iter().map(|found| Finding {
            member: Some(row.name().to_owned()),
            finding: found.to_string(),
            next: steps(row, found.rule),
        })
    });
    found.chain(differences(&nodes)).collect()
}

/// Returns findings for settings that differ between members but should not, and for a cluster
/// level (the version of its operations and formats) that is pinned too low.
fn differences(nodes: &[&NodeStatus]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut add = |finding: &str, found: String, next: &str| {
        findings.push(Finding {
            member: None,
            finding: format!("{finding}: {found}"),
            next: vec![next.to_owned()],
        });
    };
    for setting in &SHARED_SETTINGS {
        if let Some(found) = differing(nodes, setting.value) {
            add(setting.summary, found, setting.next);
        }
    }
    // By default the limit follows the memory of the machine, which differs a little between equal
    // machines.
    let limits = || nodes.iter().filter_map(|node| node.max_data_bytes);
    let is_less =
        limits().min().zip(limits().max()).is_some_and(|(least, most)| least < most / 10 * 9);
    if let Some(found) = differing(nodes, |node| node.max_data_bytes.map(size)).filter(|_| is_less)
    {
        let next = "set the limit of the smallest machine on all: kvnode run --max-data-bytes SIZE";
        add("members have different limits for keys and values", found, next);
    }
    let level = nodes.iter().max_by_key(|node| node.applied_index).map(|node| &node.level);
    let supported = nodes.iter().map(|node| node.level_max).min().unwrap_or_default();
    if let Some(level) = level.filter(|level| level.pinned.is_some_and(|pinned| pinned < supported))
    {
        let found = format!("level {}, and all support {supported}", level.level);
        add(
            "the cluster is pinned at an old level",
            found,
            "if no downgrade is planned: kvcli cluster pin-level none",
        );
    }
    findings
}

/// Lists each member's `value` as text if the values differ, and otherwise returns `None`.
fn differing(
    nodes: &[&NodeStatus],
    value: impl Fn(&NodeStatus) -> Option<String>,
) -> Option<String> {
    let values: Vec<(&str, String)> =
        nodes.iter().filter_map(|node| Some((node.name.as_str(), value(node)?))).collect();
    let is_other = values.iter().any(|(_, value)| *value != values[0].1);
    is_other.then(|| {
        values.iter().map(|(name, value)| format!("{name} {value}")).collect::<Vec<_>>().join(", ")
    })
}

/// A node's reported uptime, with the local times just before the request and after the reply.
struct UptimeSample {
    before: Instant,
    uptime_ms: u64,
    after: Instant,
}

/// Compares the clock of each member with that of this machine. Leases need clocks that do not run
/// fast.
fn clocks(clerk: &mut Driver, overview: &Overview) -> Result<Vec<Finding>, Failure> {
    let up: Vec<&Row> = overview.rows.iter().filter(|row| row.answer.is_ok()).collect();
    let mut read = || -> Vec<Option<UptimeSample>> {
        let mut read = |row: &&Row| {
            let before = Instant::now();
            // a member that has just failed has no clock to compare
            let uptime_ms = clerk.status(&row.address).ok()?.uptime_ms;
            Some(UptimeSample { before, uptime_ms, after: Instant::now() })
        };
        up.iter().map(&mut read).collect()
    };
    let first = read();
    let interrupts = Interrupts::catch()?;
    if interrupts.sleep(CLOCKS_COMPARED_FOR).is_err() {
        return Err(Failure::Stopped(interrupts.last()));
    }
    let last = read();
    let rates = up
        .iter()
        .zip(first)
        .zip(last)
        .filter_map(|((row, first), last)| Some((row.name(), deviation(&first?, &last?)?)));
    Ok(rates
        .map(|(name, percent)| {
            let (how, effect) = if percent > 0.0 {
                ("fast", "leases may end early")
            } else {
                ("slow", "leases end late")
            };
            let finding = format!(
                "its clock runs {:.0} % too {how}, compared with this machine: {effect}",
                percent.abs()
            );
            Finding::of(
                name,
                finding,
                &["repair the clock of the slower or faster machine: timedatectl"],
            )
        })
        .collect())
}

/// Returns by how many percent a node's clock is certainly too fast or, if negative, too slow.
/// Returns `None` if the clock may be right, or if the node has restarted.
fn deviation(first: &UptimeSample, last: &UptimeSample) -> Option<f64> {
    let passed = last.uptime_ms.checked_sub(first.uptime_ms)? as f64;
    let ms = |time: Duration| time.as_secs_f64() * 1000.0;
    let least = ms(last.before - first.after);
    let most = ms(last.after - first.before);
    // Uptimes are whole milliseconds.
    let fast = (passed - 1.0) / most - 1.0;
    let slow = (passed + 1.0) / least - 1.0;
    if fast > CLOCK_TOLERANCE {
        Some(fast * 100.0)
    } else {
        (slow < -CLOCK_TOLERANCE).then_some(slow * 100.0)
    }
}

#[cfg(test)]
mod tests {
    use std::time::{SystemTime, UNIX_EPOCH};

    use wire::RoleName;

    use super::*;
    use crate::output::status::tests::{seen, status};

    type Change = fn(&mut NodeStatus);

    /// Gives the node a certificate that expires in five days and an hour.
    fn let_certificate_expire_soon(node: &mut NodeStatus) {
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        node.setup.certificate_until_s = Some(now_s + (5 * 24 + 1) * 60 * 60);
    }

    /// Returns the findings for a healthy cluster after `change` is applied to the status of n3.
    fn found(change: Change) -> Vec<Finding> {
        let mut third = status(3, RoleName::Follower, Some(2));
        change(&mut third);
        let overview = seen(Ok(third));
        let has_tls = false;
        problems(&overview, has_tls).into_iter().chain(warnings(&overview)).collect()
    }

    #[test]
    fn doctor_warnings_name_the_member_or_the_setting_that_differs() {
        assert_eq!(found(|_| {}), []);
        let cases: [(Change, &str); 12] = [
            (let_certificate_expire_soon, "n3: its certificate expires in 5 days"),
            (|node| node.setup.certificate_until_s = Some(0), "n3: others refuse its certificate"),
            (
                |node| node.setup.disk_free_bytes = Some(100 << 20),
                "n3: its disk is nearly full: 100MiB are free",
            ),
            (
                |node| {
                    node.snapshot_bytes = 64 << 20;
                    node.log_bytes = 0;
                    node.setup.disk_free_bytes = Some(300 << 20);
                },
                "n3: its disk is nearly full: 300MiB are free, and snapshots may need 320MiB",
            ),
            (
                |node| node.setup.copy_on_write = true,
                "n3: its data is on a copy-on-write file system",
            ),
            (|node| node.data_bytes = 5 << 30, "n3: keys and values take 5120MiB of 5120MiB"),
            (
                |node| node.fsync_us_p99 = 80_000,
                "n3: its disk was slow at times in the last ten minutes: one sync in a hundred",
            ),
            (
                |node| node.version = "0.2.0".into(),
                "members run different versions: n1 0.1.0, n2 0.1.0, n3 0.2.0",
            ),
            (
                |node| node.max_data_bytes = Some(1 << 30),
                "members have different limits for keys and values: n1 5120MiB",
            ),
            (|node| node.disk_full = true, "n3: its disk is full"),
            (|node| node.refused = "it was wiped".into(), ""),
            (
                |node| {
                    node.refused = "it was wiped".into();
                    node.leader = None;
                },
                "n3: refused by the others: it was wiped",
            ),
        ];
        for (change, expected) in cases {
            let findings = found(change);
            assert!(findings.iter().all(|finding| !finding.next.is_empty()));
            let texts: Vec<String> = findings
                .into_iter()
                .map(|finding| {
                    finding
                        .member
                        .into_iter()
                        .chain([finding.finding])
                        .collect::<Vec<_>>()
                        .join(": ")
                })
                .collect();
            match texts.as_slice() {
                [] => assert_eq!(expected, ""),
                [text] => assert!(!expected.is_empty() && text.starts_with(expected), "{text}"),
                more => panic!("{more:?}"),
            }
        }
    }

    #[test]
    fn advice_uses_systemctl_for_members_that_run_as_services() {
        let mut third = status(3, RoleName::Follower, Some(2));
        let setup = &mut third.setup;
        setup.service = Some("db".into());
        setup.settings = vec!["tls=/etc/kvnode/n3.pem".into(), "insecure".into()];
        let overview = seen(Ok(third));
        for (member, command) in [("n3", "kvnode@db"), ("n4", "kvnode@n4"), ("n1", "DIR")] {
            let finding = Finding::of(member, String::new(), &["a: kvnode run --data-dir DIR"]);
            assert!(for_service(&overview, finding).next[0].ends_with(command), "{member}");
        }
        let has_tls = true;
        let line = start_line(&overview, "n4", "h:7217", has_tls);
        let end = "'tls = \"/etc/kvnode/n4.pem\"' 'insecure = true'; do echo \"$line\"; done > \
                   /etc/kvnode/n4.toml; systemctl enable --now kvnode@n4";
        assert!(line.contains("'name = \"n4\"' 'cluster = ") && line.ends_with(end), "{line}");
    }

    #[test]
    fn clock_drift_is_reported_only_if_request_latency_cannot_explain_it() {
        let began = Instant::now();
        let at = |ms| began + Duration::from_millis(ms);
        let reading = |before, uptime_ms, after| UptimeSample {
            before: at(before),
            uptime_ms,
            after: at(after),
        };
        let first = reading(0, 500, 10);
        for (uptime_ms, after, is_wrong) in [
            (2_500, 2_010, false),
            (2_540, 2_010, true),
            (2_460, 2_010, true),
            (2_540, 2_100, false),
            (3, 2_010, false),
        ] {
            let found = deviation(&first, &reading(2_000, uptime_ms, after));
            assert_eq!(found.is_some(), is_wrong, "{uptime_ms} {after}: {found:?}");
        }
    }
}
