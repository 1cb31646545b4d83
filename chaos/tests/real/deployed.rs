//! Tests faults and runs on deployed clusters: those that `chaos` did not start, and whose hosts it
//! reaches through a command such as `ssh`.

use tests::host;

use crate::lan::Lan;
use crate::up::counter;

/// The script that prints the process ids of all nodes. The name of a process is not enough,
/// because each node runs `kvnode config check` once a minute.
const PIDS: &str = r"grep -slaP '^kvnode\x00run\x00' /proc/[0-9]*/cmdline | sort | grep .";
/// The script that succeeds if a node is paused.
const IS_PAUSED: &str = "grep -q '(kvnode) T' /proc/[0-9]*/stat";
/// The command that succeeds if no `chaos-guard`, the process that ends a fault at its deadline, is
/// running. Without `-q`, grep would also fail if any process ended while it reads.
const HAS_NO_GUARD: &str = "! grep -qx chaos-guard /proc/[0-9]*/comm";
/// The options that make `chaos run` as short and as light as possible.
const SHORT: &str = "--yes --time 8s --clients 4 --rate 100";

#[test]
fn network_faults_reach_all_hosts_from_one_machine_and_touch_only_the_ports_of_the_cluster() {
    if Lan::is_unavailable(
        "network_faults_reach_all_hosts_from_one_machine_and_touch_only_the_ports_of_the_cluster",
    ) {
        return;
    }
    let lan = Lan::with_cluster();
    // A second node on other ports stands for SSH and every other service of the machine.
    lan.run(
        "on 2 iptables -A INPUT -p tcp --dport 9 -j DROP
        on 2 setsid kvnode run --data-dir other --name other --cluster other=10.0.0.2:2222 \
            --listen-client 10.0.0.2:22 --insecure < /dev/null > other.log 2>&1 &",
    );
    let reaches_other = "on 1 timeout 30 bash -c ': < /dev/tcp/10.0.0.2/22'";
    lan.wait_until("the other service listens", reaches_other);
    let before = lan.run("rules");
    for (fault, name) in [
        ("partition n2", "packets_cut"),
        ("partition bridge", "packets_cut"),
        ("partition clients n2", "packets_cut"),
        ("one-way n1 n2", "packets_cut"),
        ("loss 50% n2", "packets_lost"),
        ("reset n2", "packets_reset"),
    ] {
        lan.json(&format!("inject --yes {fault}"));
        lan.wait_for_effect(name);
        lan.run(reaches_other);
        let healed = lan.json("heal");
        assert!(counter(&healed["effect"], name) > 0, "{fault}: {healed}");
        assert_eq!(lan.run("rules"), before, "{fault}");
        lan.run("kvcli wait --all");
    }
}

#[test]
fn a_partition_deposes_the_leader_of_nodes_that_share_a_machine() {
    if Lan::is_unavailable("a_partition_deposes_the_leader_of_nodes_that_share_a_machine") {
        return;
    }
    let lan = Lan::start(
        "for n in 1 2 3; do ip address add 10.1.0.$n/32 dev lo; done; cluster 10.1.0.{1,2,3}",
    );
    let old = lan.json("inject --yes partition leader")["targets"][0].clone();
    let has_other = format!("kvcli wait -o json | grep '\"leader\":' | grep -v '\"leader\":{old}'");
    lan.wait_until("another node leads", &has_other);
    lan.json("heal");
    // Each node is found by its address, although all have the same port.
    lan.json("inject --yes kill n2");
    let status = lan.json("status");
    let states = [0, 1, 2].map(|node| status["nodes"][node]["process"].clone());
    assert_eq!(states, ["running", "down", "running"], "{status}");
}

#[test]
fn partitions_work_on_hosts_given_by_name_or_ipv6_address() {
    let name = "partitions_work_on_hosts_given_by_name_or_ipv6_address";
    if Lan::is_unavailable(name) || host::lacks("ipv6", name) {
        return;
    }
    let lan = Lan::start(
        "ip address add fd00::9/64 dev lan nodad
        for n in 1 2 3; do machine $n fd00::$n; echo fd00::$n db$n >> hosts; done
        mount --bind hosts /etc/hosts
        cluster db1 db2 '[fd00::3]' 1",
    );
    let before = lan.run("rules");
    lan.chaos("doctor").expect_code(0).expect_stdout(&["n3 firewall", "partition, one-way"]);
    for fault in ["partition n1", "partition clients n3"] {
        lan.json(&format!("inject --yes {fault}"));
        lan.wait_for_effect("packets_cut");
        lan.json("heal");
    }
    assert_eq!(lan.run("rules"), before);
}

#[test]
fn a_network_fault_whose_firewall_rules_would_match_no_packet_is_refused() {
    if Lan::is_unavailable("a_network_fault_whose_firewall_rules_would_match_no_packet_is_refused")
    {
        return;
    }
    let lan = Lan::start(
        "for n in 1 2 3; do machine $n 10.0.0.$n; done
        on 1 ip address add 10.0.0.77/24 dev eth0
        on 1 iptables -t nat -A POSTROUTING -p tcp --dport 7217 -j SNAT --to-source 10.0.0.77
        cluster 10.0.0.{1,2,3} 1",
    );
    let before = lan.run("rules");
    lan.chaos("inject --yes partition n1").expect_code(5).expect_output(&["no packet from n1"]);
    lan.chaos("inject --yes delay 5ms").expect_code(5).expect_output(&["chaos has started"]);
    assert_eq!(lan.run("rules"), before);
}

#[test]
fn heal_ends_a_timed_fault_from_any_directory_and_can_be_retried_if_a_node_fails_to_start() {
    if Lan::is_unavailable(
        "heal_ends_a_timed_fault_from_any_directory_and_can_be_retried_if_a_node_fails_to_start",
    ) {
        return;
    }
    let lan = Lan::with_cluster();
    let heal = "cd /; chaos heal --cluster /run/work/cluster.toml";
    lan.run(
        "chaos inject --cluster cluster.toml --yes pause n1 --for 1h > timed 2>&1 < /dev/null &",
    );
    lan.wait_for_effect("stopped_ms");
    lan.try_run(heal).expect_code(0).expect_stdout(&["pause n1 (n1): stopped_ms"]);
    lan.wait_until("the command that waited has the effect, too", "grep stopped_ms timed");
    assert_eq!(lan.run(heal), "no fault was active");

    // The node's `start` has a relative path, and fails while that is a file.
    lan.json("inject --yes kill n3");
    lan.run("mv n3 aside; touch n3");
    lan.try_run(heal).expect_code(3).expect_output(&["n3", "the node does not start"]);
    lan.run("rm n3; mv aside n3");
    lan.try_run(heal).expect_code(0).expect_stdout(&["kill n3 (n3): down_ms", "killed 1"]);
    lan.run("kvcli wait --all");

    // A mistake in `start` can be corrected while the node is down.
    lan.run("sed 's/kvnode run/kvnode rnu/' cluster.toml > typo.toml");
    lan.try_run("chaos inject --cluster typo.toml --yes restart n3").expect_code(3);
    lan.try_run(heal).expect_code(0).expect_stdout(&["restart n3"]);
    lan.run("kvcli wait --all; test $(grep -c 'ready after' n3.log) = 3");

    // Now it listens, but exits when it reads its damaged log. Another fault is active, too.
    lan.json("inject --yes loss 1% n1");
    lan.json("inject --yes kill n3");
    lan.run("cp -a n3 aside; for file in n3/log/* n3/promised*; do echo junk > $file; done");
    lan.try_run(heal).expect_code(3).expect_output(&["n3"]);
    lan.run("rm -r n3; mv aside n3");
    lan.try_run(heal).expect_code(0).expect_stdout(&["kill n3"]);
    lan.run("kvcli wait --all");

    let restarted = lan.json("inject --yes restart leader");
    assert_eq!(counter(&restarted["over"], "killed"), 1, "{restarted}");
}

#[test]
fn the_hosts_end_their_faults_at_the_deadline_after_chaos_inject_has_exited() {
    if Lan::is_unavailable(
        "the_hosts_end_their_faults_at_the_deadline_after_chaos_inject_has_exited",
    ) {
        return;
    }
    let lan = Lan::with_cluster();
    let before = lan.run("rules");
    lan.run("sed -i '1i max-fault-time = \"2s\"' cluster.toml");
    for fault in ["partition n1", "pause n2", "kill n3"] {
        lan.json(&format!("inject --yes --allow-outage {fault}"));
    }
    lan.wait_until("no guard is left", HAS_NO_GUARD);
    assert_eq!(lan.run("rules"), before);
    lan.run("kvcli wait --all");
}

#[test]
fn chaos_status_ends_an_overdue_fault_whose_guard_process_died_even_if_the_login_prints_text() {
    if Lan::is_unavailable(
        "chaos_status_ends_an_overdue_fault_whose_guard_process_died_even_if_the_login_prints_text",
    ) {
        return;
    }
    let lan = Lan::with_cluster();
    lan.run(
        r#"printf '#!/bin/sh\nprintf "no newline"; exec ip netns exec m2 "$@"' > way
        chmod +x way; sed -i -e 's|ip netns exec m2|./way|' -e '1i max-fault-time = "3s"' cluster.toml
        chaos inject --cluster cluster.toml --yes pause n2
        kill -9 $(grep -lx chaos-guard /proc/[0-9]*/comm | cut -d / -f 3) || true"#,
    );
    lan.wait_until("it runs", &format!("chaos status --cluster cluster.toml; ! {IS_PAUSED}"));
}

#[test]
fn chaos_finds_the_right_node_behind_nat_and_beside_another_clusters_node_of_the_same_name() {
    if Lan::is_unavailable(
        "chaos_finds_the_right_node_behind_nat_and_beside_another_clusters_node_of_the_same_name",
    ) {
        return;
    }
    let lan = Lan::with_cluster();
    lan.run(
        "for n in 1 2 3; do on $n ip address add 10.0.0.1$n/24 dev eth0; done
        (mkdir twin; cd twin; cluster 10.0.0.1{1,2,3} 1)
        iptables -t nat -A POSTROUTING -p tcp -j SNAT --to-source 10.0.0.9:20000-29999
        chaos inject --cluster twin/cluster.toml --yes pause n2",
    );
    assert_eq!(lan.run("chaos heal --cluster cluster.toml"), "no fault was active");
    lan.json("inject --yes restart n1");
    lan.run(IS_PAUSED);
}

#[test]
fn a_host_can_be_healed_on_its_own_without_the_cluster_file() {
    if Lan::is_unavailable("a_host_can_be_healed_on_its_own_without_the_cluster_file") {
        return;
    }
    let lan = Lan::with_cluster();
    lan.json("inject --yes pause n2");
    lan.try_run("on 2 chaos heal --this-host").expect_code(0).expect_stdout(&["stopped_ms"]);
    lan.try_run(IS_PAUSED).expect_one_of(&[1, 2]);
}

#[test]
fn no_fault_begins_without_consent_and_one_that_breaks_the_majority_needs_allow_outage() {
    if Lan::is_unavailable(
        "no_fault_begins_without_consent_and_one_that_breaks_the_majority_needs_allow_outage",
    ) {
        return;
    }
    let lan = Lan::with_cluster();
    let before =
        lan.run(&format!("{PIDS}; rules; kvcli status -o json | grep -o '\"keys\":[0-9]*'"));
    lan.chaos("inject kill n1").expect_code(64).expect_output(&["plan: kill n1", "--yes"]);
    lan.chaos("run").expect_code(64).expect_output(&["ip netns exec m2", " x kill ", "--yes"]);
    for fault in ["kill majority", "restart all", "partition clients", "reset"] {
        lan.chaos(&format!("inject --yes {fault}"))
            .expect_code(64)
            .expect_output(&["--allow-outage"]);
    }
    let after =
        lan.run(&format!("{PIDS}; rules; kvcli status -o json | grep -o '\"keys\":[0-9]*'"));
    assert_eq!(after, before);

    // The majority needs n2, whether chaos or somebody else has stopped n1.
    let pid = lan.json("status")["nodes"][0]["pid"].clone();
    lan.run(&format!("kill -STOP {pid}"));
    lan.chaos("inject --yes kill n2").expect_code(4).expect_output(&["--allow-outage", "n1: "]);
    lan.run(&format!("kill -CONT {pid}; kvcli wait --all"));
    lan.json("inject --yes one-way n1 n3");
    lan.chaos("inject --yes kill n2").expect_code(4).expect_output(&["is active (one-way n1 n3)"]);
    lan.json("inject --yes --allow-outage kill n2");
    lan.json("heal");

    // Two controllers at once, each of which reaches only its own host.
    let injected = lan.run(
        "kvcli wait --all > /dev/null; grep -v '^run' cluster.toml > near.toml
        for n in 1 2; do on $n chaos inject --cluster near.toml --yes pause n$n & done; wait",
    );
    assert_eq!(injected.lines().count(), 1, "{injected}");
}

#[test]
fn a_fault_is_refused_if_a_targeted_learner_becomes_a_voter_while_chaos_awaits_confirmation() {
    let name =
        "a_fault_is_refused_if_a_targeted_learner_becomes_a_voter_while_chaos_awaits_confirmation";
    if Lan::is_unavailable(name) || host::lacks("terminal", name) {
        return;
    }
    let lan = Lan::with_cluster();
    lan.run(
        "machine 4 10.0.0.4; kvcli member add --learner n4=10.0.0.4:7217
        node n4 10.0.0.4 n1=10.0.0.1:7217,n4=10.0.0.4:7217 'ip netns exec m4' >> cluster.toml
        kvcli wait --all",
    );
    let answer =
        "until grep -qs 'Type yes' said; do sleep 0.1; done; kvcli member promote n4 >&2; echo yes";
    let inject = "script -qefc 'chaos inject --cluster cluster.toml pause n1,n4' said";
    lan.try_run(&format!("({answer}) | {inject}"))
        .expect_code(4)
        .expect_stdout(&["n4 has become a voter"]);
}

#[test]
fn a_file_that_does_not_fit_the_deployed_cluster_stops_chaos_run_before_its_first_fault() {
    if Lan::is_unavailable(
        "a_file_that_does_not_fit_the_deployed_cluster_stops_chaos_run_before_its_first_fault",
    ) {
        return;
    }
    let lan = Lan::with_cluster();
    // A second cluster with the same names and ports.
    lan.run(
        "for n in 4 5 6; do machine $n 10.0.0.$n; done; mkdir twin; cd twin; cluster 10.0.0.{4,5,6} 4",
    );
    let before = lan.run(&format!("{PIDS}; rules"));
    let other_id = format!("1i cluster-id = \"{}\"", "1".repeat(32));
    for (edit, code, expected) in [
        ("s/exec m2/exec m5/", 64, "(ip netns exec m5) another kvnode listens"),
        ("s/exec m2/exec m3/", 64, "(ip netns exec m3) no kvnode listens"),
        ("s/^client = \"10.0.0.2/client = \"10.0.0.5/", 64, "belong to different clusters"),
        ("s/\"n2\"/\"n7\"/", 64, "is n2, not n7"),
        ("11,$d", 64, "the cluster's members are n1, n2, n3"),
        (&other_id, 64, "refuses chaos"),
        (
            "s/exec m2/exec $(touch expanded)/",
            74,
            "n2 (ip netns exec '$(touch' 'expanded)'): cannot",
        ),
        ("s/exec m2/& setpriv --reuid=65534/", 74, "n2 (ip netns exec m2 setpriv"),
        ("/exec m2/d", 5, "n2 is not on this machine"),
        ("/data-dir n2/d", 5, "n2: it is no service of systemd"),
    ] {
        lan.run(&format!("sed '{edit}' cluster.toml > wrong.toml"));
        // Whether another user may run our program depends on where it was built.
        let codes = [code, if edit.contains("setpriv") { 5 } else { code }];
        for command in ["run --yes", "doctor"] {
            let ran = lan.try_run(&format!("chaos {command} --cluster wrong.toml >&2"));
            ran.expect_one_of(&codes).expect_output(&[expected]);
        }
    }
    assert_eq!(lan.run(&format!("{PIDS}; rules; ! ls -d runs expanded")), before);
}

#[test]
fn chaos_doctor_detects_another_clusters_node_even_if_it_keeps_getting_new_connections() {
    if Lan::is_unavailable(
        "chaos_doctor_detects_another_clusters_node_even_if_it_keeps_getting_new_connections",
    ) {
        return;
    }
    let lan = Lan::with_cluster();
    // Somebody keeps opening connections to a namesake of n2.
    lan.run(
        "machine 5 10.0.0.5; sed -i 's/exec m2/exec m5/' cluster.toml
        mkdir twin; cd twin; node n2 10.0.0.5 n2=10.0.0.5:7217 'ip netns exec m5' > entry
        on 5 kvnode found --data-dir n2; kvcli --endpoints 10.0.0.5 wait
        while :; do sleep 1 < /dev/tcp/10.0.0.5/7117 & sleep 0.01; done > /dev/null 2>&1 &",
    );
    lan.chaos("doctor").expect_code(64).expect_stdout(&["another kvnode listens"]);
}

#[test]
fn a_partition_is_refused_if_the_hosts_firewall_rules_cannot_be_listed() {
    if Lan::is_unavailable("a_partition_is_refused_if_the_hosts_firewall_rules_cannot_be_listed") {
        return;
    }
    let lan = Lan::with_cluster();
    let before = lan.run("rules");
    // This is all that iptables prints, with exit code 0, if nft has put rules into its table.
    lan.run(
        r##"echo "# Table \`filter' is incompatible, use 'nft' tool." > listing
        mkdir bin; printf '#!/bin/sh\ncat /run/work/listing' > bin/iptables-save; chmod +x bin/*"##,
    );
    lan.try_run("PATH=$PWD/bin:$PATH chaos inject --yes --cluster cluster.toml partition n2")
        .expect_code(5)
        .expect_output(&["nft has put rules there"]);
    assert_eq!(lan.run("rules"), before);
}

#[test]
#[ignore = "full tier"]
fn a_run_under_nohup_survives_a_hangup_but_restarts_no_further_node_after_an_interrupt() {
    if Lan::is_unavailable(
        "a_run_under_nohup_survives_a_hangup_but_restarts_no_further_node_after_an_interrupt",
    ) {
        return;
    }
    let lan = Lan::with_cluster();
    // The first of the final restarts sends the signal.
    lan.run(
        r#"printf '[[fault]]\nat = "1s"\nfor = "3s"\ninject = "pause n2"\n' > pause.toml
        printf '#!/bin/sh\necho >> starts; kill $(cat chaos.pid); exec "$@"' > start
        chmod +x start; sed -i 's|^start = "|&./start |' cluster.toml"#,
    );
    lan.try_run(&format!(
        "nohup chaos run pause.toml --cluster cluster.toml {SHORT} & echo $! > chaos.pid
        until {IS_PAUSED}; do kill -0 $!; sleep 0.1; done; kill -HUP $!; wait $!"
    ))
    .expect_code(130);
    assert_eq!(lan.run("kvcli wait --all >&2; wc -l < starts"), "1");
}

#[test]
#[ignore = "full tier"]
fn a_run_on_a_deployed_cluster_passes_and_leaves_other_keys_and_rules_as_they_were() {
    if Lan::is_unavailable(
        "a_run_on_a_deployed_cluster_passes_and_leaves_other_keys_and_rules_as_they_were",
    ) {
        return;
    }
    let lan = Lan::with_cluster();
    // These are names that the workloads use, and a lease that outlasts the run.
    lan.run("kvcli put m0 ours; kvcli put chaos/m1 ours; kvcli put service/2/0 ours --ttl 1h");
    let state = "rules; kvcli scan --keys-only; kvcli get m0";
    let before = lan.run(state);
    lan.chaos("run --yes --time 30s --clients 8 --rate 100").expect_code(0).expect_stdout(&[
        "of one node after the other",
        "of all nodes at once: that needs --allow-outage",
    ]);
    let faults = lan.run("cat runs/latest/faults.jsonl; test -s runs/latest/report.html");
    assert!(!faults.contains("kill all") && !faults.contains("restart all"), "{faults}");
    for workload in ["registry", "locks", "cached", "bank"] {
        let ran = lan.chaos(&format!("run {SHORT} --faults none --workload {workload}"));
        // So short a run may not meet the case that its workload tests.
        ran.expect_one_of(&[0, 4]).expect_stdout(&["whether all nodes end with the same data\n"]);
    }
    assert_eq!(lan.run(state), before);
}

#[test]
fn a_run_without_faults_needs_no_access_to_the_hosts_and_still_detects_stale_reads() {
    if Lan::is_unavailable(
        "a_run_without_faults_needs_no_access_to_the_hosts_and_still_detects_stale_reads",
    ) {
        return;
    }
    let lan = Lan::with_cluster();
    // Every fourth client reads at a follower, which learns of each commit later than the writer.
    lan.run(
        "sed 's/^run = .*/run = \"false\"/' cluster.toml > watch.toml
        printf 'time = \"5s\"\\nkeys = 1\\nworkload = \"register\"\\nrate = 0' > reads.toml",
    );
    let run = "chaos run reads.toml --cluster watch.toml --yes --faults none";
    lan.try_run(run).expect_code(0).expect_stdout(&["chaos has restarted none"]);
    lan.try_run(&format!("{run} --stale-reads")).expect_code(1);
    assert_eq!(lan.run("kvcli scan --keys-only"), "");
}

#[test]
#[ignore = "full tier"]
fn a_run_reports_a_lost_host_and_its_faults_end_even_if_the_chaos_process_is_killed() {
    if Lan::is_unavailable(
        "a_run_reports_a_lost_host_and_its_faults_end_even_if_the_chaos_process_is_killed",
    ) {
        return;
    }
    let lan = Lan::with_cluster();
    let before = lan.run("rules");
    lan.run(
        r#"for fault in 'partition n2' 'pause n2'; do
            printf '[[fault]]\nat = "1s"\nfor = "8s"\ninject = "%s"\n' "$fault"
        done > both.toml
        printf '#!/bin/sh\necho $$ > agent.pid; [ ! -e cut ] && exec ip netns exec m2 "$@"' > way
        chmod +x way; sed -i 's|ip netns exec m2|./way|' cluster.toml"#,
    );
    let run = "chaos run both.toml --cluster cluster.toml --yes --time 20s --rate 100";
    let await_pause = format!("until {IS_PAUSED}; do kill -0 $!; sleep 0.1; done");
    let wait_healed = || {
        lan.wait_until("no guard is left", HAS_NO_GUARD);
        assert_eq!(lan.run("rules"), before);
        lan.run("kvcli wait --all");
    };

    let lose = "touch cut; kill -9 $(cat agent.pid); wait $!";
    lan.try_run(&format!("{run} & {await_pause}; {lose}")).expect_code(3).expect_stdout(&[
        "n2 (./way): its host is lost",
        "`chaos heal --cluster /run/work/cluster.toml`",
    ]);
    wait_healed();
    assert_eq!(lan.run("rm cut; kvcli scan --keys-only"), "");

    lan.run(&format!("{run} & {await_pause}; kill -9 $!; rules | grep chaos:"));
    wait_healed();
}
