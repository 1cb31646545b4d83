//! Tests with forwarding followers, load balancers, and changing members.

use super::super::refresh::MEMBERS_REQUEST;
use super::*;
use crate::core::connections::HTTP_PORT;
use crate::core::servers::CONNECT_ALONE_US;

const BALANCER: &str = "balancer:1";

fn balance_to(script: &mut Script, node: &str, leader: Option<u64>) -> ConnectionId {
    let connection = script.accept(BALANCER);
    script.open.insert(connection, node.into());
    script.greet(connection, leader, 10);
    connection
}

/// Waits for the next requests for the members, and answers them.
fn refresh(script: &mut Script, leader: u64, members: [u64; 3]) {
    script.core.refresh_while_idle();
    script.pass(2_000 * MS);
    let mut bytes = Vec::new();
    let reply =
        Reply::Members { leader: Some(raft::NodeId(leader)), members: members.map(member).into() };
    wire::encode_reply(MEMBERS_REQUEST.0, &reply, &mut bytes);
    for connection in std::mem::take(&mut script.refreshing) {
        script.bytes(connection, &bytes);
    }
}

/// Answers the only pending request, and returns the node that got it.
fn serve(script: &mut Script) -> String {
    let seen = script.take();
    script.reply(&seen, &written(12));
    seen.address
}

#[test]
fn behind_a_balancer_only_one_write_waits_for_an_unreachable_leader() {
    for is_refused in [false, true] {
        let mut script = Script::new(&[BALANCER]);
        script.submit(put("k"));
        let mut connection = balance_to(&mut script, "n1:1", Some(3));
        serve(&mut script);
        script.submit(put("k"));
        if is_refused {
            script.refuse("n3:1")
        } else {
            script.pass(CONNECT_ALONE_US)
        }
        serve(&mut script);
        for node in ["n2:1", "n1:1"].repeat(40) {
            refresh(&mut script, 3, [1, 2, 3]);
            if is_refused {
                script.refuse("n3:1");
            }
            script.submit(put("k"));
            serve(&mut script);
            script.end(connection);
            script.pass(10 * MS);
            script.submit(put("k"));
            connection = balance_to(&mut script, node, Some(3));
            assert_eq!(serve(&mut script), node);
        }
    }
}

#[test]
fn a_balancer_is_dialled_again_if_its_node_stays_without_a_leader() {
    let mut script = Script::new(&[BALANCER]);
    let number = script.submit(put("k"));
    balance_to(&mut script, "n1:1", None);
    while !script.dialled().contains(&BALANCER) {
        assert!(script.now_us < 2_000 * MS);
        while let Some(seen) = script.asked.pop() {
            script.reply(&seen, &not_leader(None));
        }
        script.pass(MS);
    }
    balance_to(&mut script, "n2:1", Some(3));
    serve(&mut script);
    script.outcome(number).unwrap();
}

#[test]
fn writes_move_to_a_new_leader_once_it_is_connected() {
    let (mut script, _) = with_leader();
    refresh(&mut script, 2, [1, 2, 3]);
    script.pass(CONNECT_ALONE_US);
    script.submit(put("k"));
    assert_eq!(serve(&mut script), "n1:1");
    script.welcome("n2:1", Some(2));
    script.submit(put("k"));
    assert_eq!(serve(&mut script), "n2:1");
}

#[test]
fn an_idle_client_follows_any_number_of_new_members_and_forgets_the_old_ones() {
    let (mut script, n1) = with_leader();
    for newest in (5..300).chain([300; 30]) {
        refresh(&mut script, 1, [1, newest - 1, newest]);
    }
    let servers = &script.core.servers;
    let known: BTreeSet<&str> =
        servers.candidates().map(|id| servers.get(id).address.as_str()).collect();
    assert_eq!(known, ["n1:1", "n2:1", "n3:1", "n299:1", "n300:1"].into());
    script.end(n1);
    until_dialled(&mut script, "n300:1");
}

#[test]
fn connecting_to_an_http_port_fails_with_an_explanation() {
    let mut script = Script::new(&["n1:1"]);
    let number = script.submit(get("k"));
    let connection = script.accept("n1:1");
    script.bytes(connection, b"HTTP/1.1 400 Bad Request\r\n\r\n");
    assert!(matches!(
        script.outcome(number), Err(ClerkError::Refused { message, .. }) if message == HTTP_PORT
    ));
}

#[test]
fn a_read_only_client_dials_the_leader_only_if_reads_at_a_follower_are_slow() {
    for (took_us, is_slow) in [(MS, false), (70 * MS, true)] {
        let mut script = Script::new(&["n1:1"]);
        script.submit(get("k"));
        let connection = script.accept("n1:1");
        script.greet(connection, Some(3), 10);
        let seen = script.take();
        script.pass(took_us);
        script.reply(&seen, &no_such_key(10));
        refresh(&mut script, 3, [1, 2, 3]);
        assert_eq!(script.dialled().contains(&"n3:1"), is_slow);
    }
}

#[test]
fn a_client_that_reads_the_log_connects_to_the_leader_even_if_a_follower_answers_quickly() {
    let mut script = Script::new(&["n1:1"]);
    script.submit(crate::requests::log(None).into());
    script.welcome("n1:1", Some(3));
    let seen = script.take();
    let page =
        wire::LogPage { position: raft::Index(10), digest: 0, wall_ms: None, entries: vec![] };
    script.reply(&seen, &wire::Reply::Log(page));
    refresh(&mut script, 3, [1, 2, 3]);
    assert!(script.dialled().contains(&"n3:1"));
}
