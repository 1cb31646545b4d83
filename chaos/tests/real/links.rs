//! Tests network faults by their effects on nodes and clients.

use std::fs::File;
use std::net::UdpSocket;
use std::thread;
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use tests::wait::{WAIT_MAX, wait_until};

use crate::up::{Up, counter, lacks, target};

#[test]
fn an_isolated_leader_is_deposed_and_follows_after_healing() {
    if lacks("an_isolated_leader_is_deposed_and_follows_after_healing") {
        return;
    }
    let up = Up::start(5);
    let old = target(&up.inject("partition leader"));
    wait_until("the others elect another", WAIT_MAX, || up.leader() != old);
    up.kvcli(&["put", "city", "Turin"]).expect_code(0);
    // Clients still reach the old leader, which cannot reach a majority.
    let address = up.node(&old)["client_addr"].as_str().expect("an address").to_owned();
    assert_eq!(
        up.kvcli(&["--endpoints", &address, "get", "city"]).expect_code(0).stdout,
        b"Turin",
        "it names the new one"
    );
    let effect = up.heal();
    assert!(counter(&effect, "packets_cut") > 0, "{effect}");
    up.wait_healthy();
}

#[test]
fn without_a_majority_no_write_succeeds_and_healing_restores_the_service() {
    if lacks("without_a_majority_no_write_succeeds_and_healing_restores_the_service") {
        return;
    }
    let up = Up::start(3);
    up.inject("partition n1");
    up.inject("partition n2");
    up.kvcli(&["--timeout", "1500ms", "get", "city"]).expect_code(3);
    up.chaos(&["heal"]).expect_code(0);
    up.wait_healthy();
    up.kvcli(&["put", "city", "Turin"]).expect_code(0);
}

/// A UDP receiver on a node's host, for testing a link in one direction only.
struct Datagrams {
    receiver: UdpSocket,
    to: String,
}

impl Datagrams {
    fn to(up: &Up, name: &str) -> Datagrams {
        let receiver = on_host(up.pid(name), || UdpSocket::bind("0.0.0.0:5000").expect("a socket"));
        receiver.set_read_timeout(Some(Duration::from_millis(20))).expect("a timeout");
        Datagrams { receiver, to: format!("10.117.0.{}:5000", &name[1..]) }
    }

    fn send(&self, up: &Up, from: &str, count: usize, words: &[u8]) {
        let sender = on_host(up.pid(from), || UdpSocket::bind("0.0.0.0:0").expect("a socket"));
        for _ in 0..count {
            sender.send_to(words, &self.to).expect("it leaves");
        }
    }

    /// Sends datagrams from the host `from` until one arrives. Returns whether a datagram from any
    /// other host arrived first.
    fn wait(&self, up: &Up, from: &str) -> bool {
        let mut others = false;
        wait_until(&format!("a datagram arrives from {from}"), WAIT_MAX, || {
            self.send(up, from, 1, from.as_bytes());
            let mut words = [0; 8];
            let arrived = self.receiver.recv(&mut words).map(|len| words[..len].to_vec());
            others |= arrived.as_ref().is_ok_and(|words| words != from.as_bytes());
            arrived.is_ok_and(|words| words == from.as_bytes())
        });
        others
    }
}

/// Runs `work` on a thread in the network namespace of a process. A socket that it opens stays
/// there.
fn on_host<T: Send>(pid: u64, work: impl FnOnce() -> T + Send) -> T {
    let enter = || {
        let network = File::open(format!("/proc/{pid}/ns/net")).expect("a process");
        setns(network, CloneFlags::CLONE_NEWNET).expect("we may");
        work()
    };
    thread::scope(|scope| scope.spawn(enter).join().expect("a thread"))
}

#[test]
fn a_one_way_fault_drops_packets_in_only_one_direction() {
    if lacks("a_one_way_fault_drops_packets_in_only_one_direction") {
        return;
    }
    let up = Up::start(3);
    Datagrams::to(&up, "n2").wait(&up, "n1");
    up.inject("one-way n1 n2");
    let to_n2 = Datagrams::to(&up, "n2");
    to_n2.send(&up, "n1", 20, b"n1");
    assert!(
        !to_n2.wait(&up, "n3"),
        "what n1 sends does not arrive, and what n3 sends behind it does"
    );
    drop(to_n2);
    Datagrams::to(&up, "n1").wait(&up, "n2"); // the other way is well
    Datagrams::to(&up, "n3").wait(&up, "n1"); // and so is another link
    let effect = up.heal();
    assert!(counter(&effect, "packets_cut") >= 20, "{effect}");
    Datagrams::to(&up, "n2").wait(&up, "n1");
}

#[test]
fn every_partition_shape_drops_packets_and_leaves_a_working_majority() {
    if lacks("every_partition_shape_drops_packets_and_leaves_a_working_majority") {
        return;
    }
    let up = Up::start(5);
    for words in ["partition halves", "partition minority", "partition bridge", "partition ring"] {
        up.inject(words);
        up.kvcli(&["put", "city", words]).expect_code(0);
        // The write may not have used the cut links, but every node pings every other once per
        // heartbeat interval.
        wait_until(&format!("{words} cuts packets"), WAIT_MAX, || {
            counter(&up.effect(), "packets_cut") > 0
        });
        let effect = up.heal();
        assert!(counter(&effect, "packets_cut") > 0, "{words}: {effect}");
        up.wait_healthy();
    }
    up.inject("partition clients all");
    up.kvcli(&["--timeout", "1s", "get", "city"]).expect_code(3);
    up.wait_healthy(); // nodes do not notice
    assert!(counter(&up.heal(), "packets_cut") > 0);
    assert_eq!(up.kvcli(&["get", "city"]).expect_code(0).stdout, b"partition ring");
}

#[test]
fn delay_jitter_and_rate_on_a_client_affect_only_that_client() {
    if lacks("delay_jitter_and_rate_on_a_client_affect_only_that_client") {
        return;
    }
    let up = Up::start(3);
    up.kvcli(&["put", "city", "Turin"]).expect_code(0);
    // With the longer delay the round trip exceeds the client's time limit for the first
    // connection.
    for delay in [150, 400] {
        up.inject(&format!("delay {delay}ms c1"));
        // One round trip for the connection, and one for the request.
        let ran = up.kvcli(&["get", "city"]).expect_code(0);
        assert!(ran.stdout == b"Turin" && ran.took >= Duration::from_millis(4 * delay), "{ran}");
        up.kvcli(&["status"]).expect_code(0); // nobody is called unreachable
        let effect = up.heal();
        assert!(
            counter(&effect, "packets_delayed") > 0 && counter(&effect, "delayed_ms") >= 4 * delay,
            "{effect}"
        );
    }

    up.inject("jitter 100ms c1");
    up.kvcli(&["get", "city"]).expect_code(0);
    assert!(counter(&up.heal(), "packets_delayed") > 0);

    up.inject("rate 64KiB c1");
    let value = "v".repeat(96 << 10);
    let took = up.kvcli(&["put", "long", &value]).expect_code(0).took;
    assert!(
        took >= Duration::from_secs(1),
        "{took:?}: one and a half were enough for nothing else"
    );
    assert!(counter(&up.heal(), "packets_delayed") > 60, "that is how many packets it takes");
    up.wait_healthy();
}

/// Replicates a value over links so slow that sending it takes two seconds, which is several
/// election timeouts.
#[test]
fn a_long_value_is_replicated_over_slow_links_and_blocks_no_other_write() {
    if lacks("a_long_value_is_replicated_over_slow_links_and_blocks_no_other_write") {
        return;
    }
    let up = Up::start(3);
    for (from, to) in
        [("n1", "n2"), ("n1", "n3"), ("n2", "n1"), ("n2", "n3"), ("n3", "n1"), ("n3", "n2")]
    {
        up.inject(&format!("rate 512KiB {from} {to}"));
    }
    let file = up.file("long");
    std::fs::write(&file, vec![b'v'; 1 << 20]).expect("a file");
    up.kvcli(&["--timeout", "30s", "put", "long", "--file", &file.to_string_lossy()])
        .expect_code(0);
    up.kvcli(&["--timeout", "30s", "put", "city", "Turin"]).expect_code(0);
}

#[test]
fn loss_duplicates_and_reordering_have_an_effect_and_change_no_data() {
    if lacks("loss_duplicates_and_reordering_have_an_effect_and_change_no_data") {
        return;
    }
    let up = Up::start(3);
    for (words, name) in [
        ("loss 5%", "packets_lost"),
        ("duplicate 20%", "packets_duplicated"),
        ("reorder 20%", "packets_reordered"),
    ] {
        up.inject(words);
        for number in 0..5 {
            up.kvcli(&["append", name, &number.to_string()]).expect_code(0);
        }
        wait_until(&format!("{words} meets packets"), WAIT_MAX, || counter(&up.effect(), name) > 0);
        let effect = up.heal();
        assert!(counter(&effect, name) > 0, "{words}: {effect}");
        assert_eq!(
            effect.as_object().map(serde_json::Map::len),
            Some(1),
            "{words} does nothing else: {effect}"
        );
        assert_eq!(up.kvcli(&["get", name]).expect_code(0).stdout, b"01234");
    }
}

#[test]
fn resets_refuse_new_connections_and_end_existing_ones() {
    if lacks("resets_refuse_new_connections_and_end_existing_ones") {
        return;
    }
    let up = Up::start(3);
    up.inject("reset c1");
    // Refused at once, not timed out.
    up.kvcli(&["--timeout", "3s", "get", "city"]).expect_code(3).expect_output(&["refused"]);
    assert!(counter(&up.heal(), "packets_reset") > 0);

    let old = up.leader();
    let lost = |up: &Up| {
        std::fs::read_to_string(up.file(&format!("{old}.log")))
            .expect("a log")
            .matches("is lost")
            .count()
    };
    let before = lost(&up);
    up.inject(&format!("reset {old}"));
    wait_until("its connections end", WAIT_MAX, || lost(&up) > before);
    assert!(counter(&up.heal(), "packets_reset") > 0);
    up.wait_healthy();
}

#[test]
fn faults_on_one_link_add_up_and_heal_one_by_one() {
    if lacks("faults_on_one_link_add_up_and_heal_one_by_one") {
        return;
    }
    let up = Up::start(3);
    let cut = up.inject("partition clients all")["id"].as_u64().expect("an id");
    up.inject("delay 100ms c1");
    up.chaos(&["heal", &cut.to_string()]).expect_code(0);
    let took = up.kvcli(&["get", "city"]).expect_code(1).took;
    assert!(took >= Duration::from_millis(400), "the delay is still there: {took:?}");
    up.heal();
}

#[test]
fn without_tun_devices_the_firewall_provides_cuts_loss_and_resets_only() {
    let name = "without_tun_devices_the_firewall_provides_cuts_loss_and_resets_only";
    if lacks(name) || tests::host::lacks("iptables", name) {
        return;
    }
    let up = Up::start_with(3, &["--net=iptables"]);
    for (words, name) in [
        ("partition leader", "packets_cut"),
        ("loss 20%", "packets_lost"),
        ("reset n1", "packets_reset"),
    ] {
        up.inject(words);
        up.kvcli(&["put", "city", "Turin"]).expect_code(0);
        wait_until(&format!("{words} meets packets"), WAIT_MAX, || counter(&up.effect(), name) > 0);
        let effect = up.heal();
        assert!(counter(&effect, name) > 0, "{words}: {effect}");
        up.wait_healthy();
    }
    for words in ["delay 5ms", "jitter 5ms", "reorder 5%", "duplicate 5%", "rate 64KiB"] {
        let mut all = vec!["inject"];
        all.extend(words.split(' '));
        up.chaos(&all).expect_code(5).expect_output(&["TUN"]);
    }
    assert_eq!(up.status()["faults"], serde_json::json!([]));
}
