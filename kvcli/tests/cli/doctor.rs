//! Tests of the findings and advice of `kvcli doctor`.

use crate::fake::{Behaviour, Fake};
use crate::program::{run, run_at};

fn cluster() -> [Fake; 3] {
    let [n1, n2, n3] = Fake::cluster([Behaviour::Serves, Behaviour::Silent, Behaviour::Silent]);
    let follows = Behaviour::Follows(Some(n1.address.clone()));
    n2.set_behaviour(follows.clone());
    n3.set_behaviour(follows);
    [n1, n2, n3]
}

#[test]
fn doctor_finds_no_problem_in_a_healthy_cluster() {
    let [n1, ..] = cluster();
    assert_eq!(run_at(&[&n1], ["doctor"]).expect(0).text(), "nothing found\n");
}

#[test]
fn doctor_reports_an_unreachable_member_and_a_fast_clock_with_advice() {
    let [n1, n2, n3] = cluster();
    n2.run_clock_at(10.0);
    n3.set_behaviour(Behaviour::Silent);
    let ran = run_at(&[&n1], ["doctor", "-o", "json"]).expect(1);
    let found: serde_json::Value = serde_json::from_slice(&ran.stdout).unwrap();
    assert_eq!(
        (found[0]["member"].as_str(), found[1]["member"].as_str(), found[2].as_object()),
        (Some("n3"), Some("n2"), None),
        "{found:#}"
    );
    assert!(
        found[0]["next"][2]
            .as_str()
            .is_some_and(|step| step.ends_with("kvcli member replace n3 n3=n3:7217")),
        "{found:#}"
    );
    let blocked = format!("a firewall blocks {} and n3:7217", n3.address);
    assert!(found[0]["next"][3].as_str().is_some_and(|step| step.contains(&blocked)), "{found:#}");
    assert!(
        found[1]["finding"].as_str().is_some_and(|finding| finding.contains("too fast")),
        "{found:#}"
    );
    let text = run_at(&[&n1], ["status", "-o", "table"]).expect(1).text();
    assert!(text.contains("\nwhat to do: kvcli doctor\n"), "{text}");
}

#[test]
fn doctor_exits_3_and_lists_the_endpoints_if_no_node_is_reachable() {
    let ran = run(["--endpoints", "127.0.0.1:1", "doctor"]).expect(3);
    assert!(ran.stderr.contains("127.0.0.1:1: "), "{ran:?}");
}

#[test]
fn doctor_prints_the_start_command_for_a_member_that_has_never_run() {
    let [n1, n2, n3] = cluster();
    n3.set_behaviour(Behaviour::Silent);
    n1.set_forming();
    n2.set_forming();
    let text = run_at(&[&n1], ["doctor"]).expect(1).text();
    let command = "kvnode init --data-dir n3 --name n3 --cluster n1=n1:7217,n2=n2:7217,n3=n3:7217 \
                   && kvnode run --data-dir n3 --listen-client n3:7117";
    assert!(text.contains(command), "{text}");
}
