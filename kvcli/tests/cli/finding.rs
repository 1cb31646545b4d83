//! Tests that `kvcli` finds the leader from its list of endpoints.

use std::net::TcpListener;
use std::thread;
use std::time::Duration;

use crate::fake::{Behaviour, Fake};
use crate::program::{command, run, run_at};

/// Returns an address on which no process listens.
fn free_address() -> std::net::SocketAddr {
    TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap()
}

#[test]
fn a_put_succeeds_if_only_the_second_endpoint_serves() {
    let leader = Fake::new(Behaviour::Serves);
    let silent = Fake::new(Behaviour::Silent);
    let follower = Fake::new(Behaviour::Follows(Some(leader.address.clone())));
    let lost = Fake::new(Behaviour::Follows(None));
    let garbage = Fake::new(Behaviour::Garbage);
    let refusing = free_address().to_string();
    for first in [
        tests::host::UNRESOLVABLE,
        &refusing,
        &silent.address,
        &follower.address,
        &lost.address,
        &garbage.address,
    ] {
        run(["--endpoints", &format!("{first},{}", leader.address), "put", first, "v"]).expect(0);
        assert_eq!(leader.value(first.as_bytes()), Some(b"v".to_vec()), "{first}");
    }
}

#[test]
fn one_endpoint_is_enough_to_find_the_leader() {
    let [leader, follower, _] =
        Fake::cluster([Behaviour::Serves, Behaviour::Follows(None), Behaviour::Silent]);
    follower.set_behaviour(Behaviour::Follows(Some(leader.address.clone())));
    run_at(&[&follower], ["put", "k", "v"]).expect(0);
    assert_eq!(leader.value(b"k"), Some(b"v".to_vec()));
}

#[test]
fn a_put_succeeds_if_the_node_starts_while_it_is_retrying() {
    let address = free_address();
    let put =
        command().args(["--endpoints", &address.to_string(), "put", "k", "v"]).spawn().unwrap();
    // sleeps because a put that is well under way is the situation, not something to wait for
    thread::sleep(Duration::from_millis(300));
    let node = Fake::at(address, Behaviour::Serves);
    let output = put.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(0));
    assert_eq!(node.value(b"k"), Some(b"v".to_vec()));
}

#[test]
fn a_put_sends_exactly_one_request() {
    let node = Fake::new(Behaviour::Serves);
    run_at(&[&node], ["put", "k", "v"]).expect(0);
    assert_eq!(node.asked().len(), 1, "{:?}", node.asked());
}

#[test]
fn a_put_succeeds_through_an_ipv6_endpoint() {
    // This machine may have no IPv6.
    let Ok(address) = TcpListener::bind("[::1]:0").and_then(|listener| listener.local_addr())
    else {
        return;
    };
    let node = Fake::at(address, Behaviour::Serves);
    run(["--endpoints", &address.to_string(), "put", "k", "v"]).expect(0);
    assert_eq!(node.value(b"k"), Some(b"v".to_vec()));
}

#[test]
fn host_names_are_accepted_as_endpoints() {
    let node = Fake::new(Behaviour::Serves);
    let port = node.address.rsplit(':').next().unwrap();
    run(["--endpoints", &format!("localhost:{port}"), "put", "k", "v"]).expect(0);
}
