//! Prepares a run on a deployed cluster: checks the cluster, shows the plan, and asks the user for
//! consent.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use super::Step;
use super::prefix;
use super::scenario::Scenario;
use crate::cluster::Cluster;
use crate::cluster::deployed::{Deployed, GRACE};
use crate::consent::Consent;
use crate::exit::{Exit, Failure};
use crate::fault::Fault;
use crate::report::count;
use crate::run::checks::finish::Restart;

/// How long a run with faults waits at its start for the cluster to become healthy. A node may just
/// have been restarted, for example.
const HEALTHY_WAIT: Duration = Duration::from_secs(10);

/// Checks that a deployed cluster is ready for this run, shows the plan, and asks for consent.
/// Returns the cluster, and the prefix for the run's keys. Only a run with faults needs access to
/// the nodes' hosts.
///
/// # Errors
///
/// A check fails, or the user does not consent. No key has been written then, and no fault begun.
pub(in crate::run) fn admit(
    mut deployed: Deployed,
    scenario: &Scenario,
    steps: &[Step],
    seed: u64,
    consent: Consent,
) -> Result<(Cluster, String), Failure> {
    let has_faults = !steps.is_empty();
    if has_faults {
        deployed.prepare()?;
    }
    let prefix = prefix::check(&deployed.contact(), &deployed.file().prefix)?;
    let plan = describe(&deployed, scenario, steps, &prefix);
    let heal_command = format!("chaos heal {}", deployed.file().as_option());
    let mut cluster = Cluster::attach(deployed, consent.allow_outage, seed);
    if let Some(active) = cluster.faults().first() {
        return Err(Exit::Inconclusive.with_message(format!(
            "fault {} is still active ({}): end it with `{heal_command}`",
            active.id, active.fault
        )));
    }
    if has_faults {
        cluster.wait_healthy(HEALTHY_WAIT).map_err(|failure| {
            failure.exit.with_message(format!("{failure}. Faults need a healthy cluster"))
        })?;
        cluster.deployed().expect("it was attached").check_all_nodes()?;
    }
    consent.ask(&plan)?;
    if steps.iter().any(|step| !matches!(step.fault, Fault::Process(..))) {
        let links = Vec::from_iter(cluster.layout().links());
        cluster.deployed().expect("it was attached").check_links(&links)?;
    }
    Ok((cluster, prefix))
}

/// Returns the plan of a run, as the user sees it before consenting.
fn describe(deployed: &Deployed, scenario: &Scenario, steps: &[Step], prefix: &str) -> String {
    let mut rows = vec![["NODE", "CLIENTS AT", "HOST THROUGH"].map(String::from)];
    rows.extend(deployed.describe());
    let mut plan = format!("Plan for the cluster of {}:\n\n", deployed.file().path.display());
    plan += &cli::table(&rows);
    let rate = match scenario.rate {
        0 => "as many requests as they can".to_owned(),
        rate => format!("{rate} requests per second"),
    };
    let _ = writeln!(
        plan,
        "\n- For {}, {} send {rate} (workload {}).\n\
         - All keys are below {prefix}, and are removed at the end. If chaos is killed, use: {}",
        humantime::format_duration(scenario.time),
        count(scenario.clients, "client"),
        scenario.workload.name(),
        prefix::removal_command(prefix),
    );
    if scenario.stale_reads {
        plan += "- The clients accept stale values, so the run should end with a violation.\n";
    }
    let Some(longest) = steps.iter().map(|step| step.hold).max() else {
        return plan + "- No fault is injected, and no host is contacted.\n";
    };
    let mut counts = BTreeMap::<String, usize>::new();
    for step in steps {
        *counts.entry(step.fault.to_string()).or_default() += 1;
    }
    let _ = writeln!(
        plan,
        "- {} of up to {:.1} s, which the hosts end by themselves {GRACE:?} later if chaos does not:",
        count(steps.len(), "fault"),
        longest.as_secs_f64(),
    );
    for (fault, count) in counts {
        let _ = writeln!(plan, "  {count:5} x {fault}");
    }
    plan += match Restart::of(scenario, steps) {
        Restart::All => "- At the end, all nodes are killed at once, and started again.\n",
        Restart::OneByOne => {
            "- At the end, the nodes are killed and started again, one at a time.\n"
        }
        Restart::None => "",
    };
    plan + if scenario.scope.keeps_majority {
        "- No fault takes the majority away, but all clients will notice elections and lost packets.\n"
    } else {
        "- Faults may take the majority away, and then NO CLIENT IS SERVED.\n"
    }
}
