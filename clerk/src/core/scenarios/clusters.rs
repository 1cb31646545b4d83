//! Tests with endpoints that may belong to several clusters.

use super::*;

const ENDPOINTS: [&str; 3] = ["n1:1", "n2:1", "n3:1"];

/// Starts a write whose first endpoint, n1, greets as the only member of another cluster.
fn at_lone_copy() -> (Script, RequestNumber, ConnectionId) {
    let mut script = Script::new(&ENDPOINTS);
    let number = script.submit(put("k"));
    let n1 = script.accept("n1:1");
    greet_as_lone_copy(&mut script, n1);
    (script, number, n1)
}

fn greet_as_lone_copy(script: &mut Script, connection: ConnectionId) {
    let mut bytes = Vec::new();
    let welcome = wire::Welcome {
        origin: wire::Origin::Known(9),
        has_foreign_peers: false,
        extra_timeout_us: 0,
        cluster_id: CLUSTER,
        node: raft::NodeId(1),
        applied_index: Index(1_000_000),
        leader: Some(raft::NodeId(1)),
        members: vec![member(1)],
        version: String::new(),
    };
    wire::encode_welcome(&welcome, &mut bytes);
    script.bytes(connection, &bytes);
}

#[test]
fn a_slow_first_endpoint_is_awaited_if_the_others_do_not_list_it() {
    let mut script = Script::new(&["old:1", "n2:1", "n3:1"]);
    let number = script.submit(put("k"));
    let old = script.accept("old:1");
    script.pass(25 * MS);
    script.welcome("n2:1", Some(2));
    script.pass(100 * MS);
    greet_as_lone_copy(&mut script, old);
    script.welcome("n3:1", Some(2));
    assert!(matches!(script.outcome(number), Err(ClerkError::Refused { .. })));
}

#[test]
fn a_client_whose_endpoints_span_two_clusters_sends_nothing_until_one_cluster_stops() {
    let (mut script, number, n1) = at_lone_copy();
    let slow = ["n2:1", "n3:1"].map(|address| script.accept(address));
    script.pass(200 * MS);
    for connection in slow {
        script.greet(connection, Some(2), 10);
    }
    let Err(ClerkError::Refused { endpoints, .. }) = script.outcome(number) else { panic!() };
    let is_lone = endpoints.iter().map(|tried| tried.to_string().ends_with("of n1"));
    assert!(is_lone.eq([true, false, false]) && script.asked.is_empty(), "{endpoints:?}");
    script.end(n1);
    script.submit(put("k"));
    assert_eq!(write_id_of(&script.take()).birth_index, Index(10));
}

#[test]
fn no_cluster_is_chosen_while_most_endpoints_are_slow_to_greet() {
    let (mut script, ..) = at_lone_copy();
    while script.now_us < 2_000 * MS {
        for (_, address) in script.dialling.clone() {
            script.accept(&address);
        }
        script.pass(100 * MS);
    }
    assert!(script.asked.is_empty());
}

#[test]
fn choosing_a_cluster_does_not_wait_for_endpoints_that_are_down() {
    let (mut script, ..) = at_lone_copy();
    script.refuse("n3:1");
    script.refuse("n2:1");
    script.take();

    let mut script = Script::new(&["n1:1", "n2:1", "n9:1"]);
    script.submit(get("k"));
    script.welcome("n1:1", Some(1));
    script.pass(10 * MS);
    script.take();
}

#[test]
fn other_endpoints_are_not_dialled_if_the_first_node_lists_them_as_members() {
    let mut script = Script::new(&ENDPOINTS);
    script.submit(get("k"));
    script.welcome("n1:1", Some(1));
    script.take();
    assert!(script.dialling.is_empty());
}

#[test]
fn a_client_awaits_all_greetings_if_the_first_node_reports_peers_of_another_cluster() {
    let mut script = Script { has_foreign_peers: true, ..Script::new(&ENDPOINTS) };
    script.submit(get("k"));
    script.welcome("n1:1", Some(1));
    script.welcome("n2:1", Some(1));
    script.pass(200 * MS);
    assert!(script.asked.is_empty());
    script.welcome("n3:1", Some(1));
    script.take();
}
