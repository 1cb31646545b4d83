//! Tests `chaos run` over SSH, against a cluster that the Ansible playbook has installed. A failed
//! check panics.

use tests::site::Site;
use tests::wait::{WAIT_MAX, wait_until};

/// The `chaos run` command line, with the options that all runs here share.
const RUN: &str = "chaos run --cluster certs/chaos.toml --yes";

/// Lets `chaos run` inject faults for `seconds`, and expects it to pass. Then checks that it
/// reports a violation with `--stale-reads`, and that the hosts undo their faults when `chaos` is
/// killed. Returns true, or panics on a failure.
pub(crate) fn run(seconds: u64, seed: u64) -> bool {
    let site = Site::start(3);
    site.follow("Set up a cluster");
    for host in &site.hosts {
        host.run("iptables -A INPUT -p tcp --dport 9 -j DROP");
    }
    let before = keys_and_rules(&site);
    let run = format!("{RUN} --seed {seed} --time {seconds}s");

    println!("  faults for {seconds} s");
    assert_eq!(finish(&site, &run), "0", "{}", site.run("cat output"));
    println!("{}", site.run("sed -n '/^Checked/,$p' output"));
    let sum = |name| site.run(&format!("jq '[.faults[].{name}] | add' runs/latest/result.json"));
    println!("  {} faults, {} with an effect", sum("injected"), sum("had_effect"));
    println!("  {} were not possible at their moment", sum("not_possible"));
    assert_eq!(sum("had_effect"), sum("injected"), "{}", site.run("cat output"));
    assert_eq!(keys_and_rules(&site), before);

    println!("  the same run with stale reads");
    assert_eq!(finish(&site, &format!("{run} --stale-reads")), "1", "{}", site.run("cat output"));
    println!("{}", site.run("sed -n '/^violation/,$p' output"));
    assert_eq!(keys_and_rules(&site), before);

    println!("  the controller is killed during a partition and a pause");
    kill_the_controller(&site);
    assert_eq!(keys_and_rules(&site), before);
    true
}

/// Runs a command on the admin machine, and returns its exit code as text. Its output goes to the
/// file `output`.
fn finish(site: &Site, command: &str) -> String {
    site.run(&format!("set +e; {command} > output 2>&1; echo $?"))
}

fn kill_the_controller(site: &Site) {
    site.run(&format!(
        r#"for fault in 'partition db2' 'pause db2'; do
            printf '[[fault]]\nat = "2s"\nfor = "10s"\ninject = "%s"\n' "$fault"
        done > both.toml
        {RUN} both.toml > output 2>&1 < /dev/null &
        until grep -q 'pause db2 (db2)' output; do kill -0 $!; sleep 0.1; done
        kill -9 $!"#
    ));
    let is_paused = || site.hosts[1].run("cat /proc/[0-9]*/stat || true").contains("(kvnode) T");
    let is_cut = || site.hosts.iter().any(|host| host.run("iptables -S").contains("chaos:"));
    assert!(is_paused() && is_cut(), "the faults have ended too early");
    wait_until("the hosts have healed themselves", WAIT_MAX, || !is_paused() && !is_cut());
    site.run("kvcli wait --all; $(grep -o 'kvcli delete .*' output)");
}

fn keys_and_rules(site: &Site) -> Vec<String> {
    let rules = site.hosts.iter().map(|host| host.run("iptables -S; ip6tables -S"));
    rules.chain([site.run("kvcli scan")]).collect()
}
