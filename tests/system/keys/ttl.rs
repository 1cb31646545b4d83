//! `kvcli ttl`, `expire` and `incr --ttl`: the time after which one key is deleted.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use clerk::ClerkError;
use serde_json::Value;
use tests::wait::{WAIT_MAX, wait_until};
use tests::{Cluster, CommandOutput};

fn run(cluster: &Cluster, line: &str) -> CommandOutput {
    cluster.kvcli(line.split(' '))
}

fn text(cluster: &Cluster, line: &str) -> String {
    String::from_utf8(run(cluster, line).expect_code(0).stdout).expect("text")
}

fn json(cluster: &Cluster, line: &str) -> Value {
    serde_json::from_str(&text(cluster, &format!("-o json {line}"))).expect("JSON")
}

#[test]
fn expire_changes_the_ttl_of_one_key_and_leaves_its_value_and_the_rest_of_its_lease() {
    let cluster = Cluster::start(1);
    let lease = json(&cluster, "lease grant 5h")["lease"].take();
    for key in ["a", "b", "c"] {
        text(&cluster, &format!("put --lease {lease} {key} value"));
    }
    assert_eq!(json(&cluster, "expire a 2h")["version"], 2);
    text(&cluster, "expire b never");
    assert!(text(&cluster, "ttl a").starts_with(['1', '2']));
    assert_eq!(text(&cluster, "ttl b"), "never\n");
    assert!(json(&cluster, "ttl b").get("remaining_ms").is_none());
    let kept = json(&cluster, "ttl c");
    assert!(kept["lease"] == lease && kept["remaining_ms"].as_u64() > Some(4 * 3_600_000));
    assert!(kept["key"] == "c" && kept.get("value").is_none(), "{kept}");

    text(&cluster, &format!("lease revoke {lease}"));
    assert_eq!(text(&cluster, "scan"), "a\tvalue\nb\tvalue\n");
    text(&cluster, "expire a 100ms");
    wait_until("the key has expired", WAIT_MAX, || run(&cluster, "ttl a").code == 1);
    assert_eq!(text(&cluster, "lease list"), "", "no lease is left behind");

    for line in ["ttl a", "expire a 1h", "expire a never"] {
        run(&cluster, line).expect_code(1).expect_output(&["no such key: a"]);
    }
    assert!(matches!(cluster.clerk().expire("a", WAIT_MAX), Err(ClerkError::KeyNotFound)));
    for (line, why) in [("expire b 5", "never"), ("expire b 1ms", "short"), ("expire b", "TIME")] {
        run(&cluster, line).expect_code(2).expect_output(&[why]);
    }
}

#[test]
fn expire_loses_no_write_of_another_client() {
    let cluster = Cluster::start(1);
    let clerk = cluster.clerk();
    clerk.put("n", "0").expect("it serves");
    thread::scope(|scope| {
        scope.spawn(|| {
            for _ in 0..100 {
                clerk.incr("n", 1).expect("it serves");
            }
        });
        for _ in 0..100 {
            clerk.expire("n", Duration::from_hours(1)).expect("it serves");
        }
    });
    assert_eq!(text(&cluster, "get n"), "100");
    assert_eq!(clerk.leases().expect("it serves").len(), 1);
}

#[test]
fn incr_sets_a_ttl_only_if_the_key_has_none_so_that_its_window_is_fixed() {
    let cluster = Cluster::start(1);
    let sums: BTreeSet<String> = thread::scope(|scope| {
        let clients = [(); 4].map(|()| scope.spawn(|| text(&cluster, "incr --ttl 1h hits")));
        clients.into_iter().map(|client| client.join().expect("it counts")).collect()
    });
    assert_eq!(String::from_iter(sums), "1\n2\n3\n4\n");
    let first = json(&cluster, "ttl hits");
    assert_eq!(text(&cluster, "incr --ttl 9h hits -1"), "3\n");
    let later = json(&cluster, "ttl hits");
    assert!(first["lease"].is_u64() && first["lease"] == later["lease"], "{first} {later}");
    assert!(later["remaining_ms"].as_u64() <= first["remaining_ms"].as_u64());

    text(&cluster, "put word five");
    run(&cluster, "incr --ttl 1h word").expect_code(1);
    assert_eq!(text(&cluster, "ttl word"), "never\n");
    assert_eq!(text(&cluster, "lease list").lines().count(), 1);

    text(&cluster, "put old 7");
    assert_eq!(text(&cluster, "incr --ttl 100ms old"), "8\n");
    wait_until("the window has ended", WAIT_MAX, || run(&cluster, "get old").code == 1);
    assert_eq!(text(&cluster, "incr --ttl 1h old"), "1\n");
}

#[test]
fn the_commands_for_ttls_work_in_a_shell_and_need_the_roles_of_a_get_or_a_put() {
    let cluster = Cluster::start(1);
    let token = cluster.path().join("app.token");
    let setup = format!(
        "put w/k 1\nput r/k 1\nuser add app\nuser token app '{}'\n\
         user grant app write w/\nuser grant app read r/\n",
        token.display()
    );
    cluster.kvcli_reading(setup.as_bytes(), ["shell"]).expect_code(0);
    let option = format!("--token-file={}", token.display());
    let shell = |lines: &str| cluster.kvcli_reading(lines.as_bytes(), [option.as_str(), "shell"]);
    let allowed = "expire w/k 1h\nincr --ttl 1h w/k\nexpire w/k never\nttl w/k\nttl r/k\n";
    assert_eq!(shell(allowed).expect_code(0).stdout, b"2\nnever\nnever\n");
    for denied in ["expire r/k 1h", "expire r/k never", "incr --ttl 1h r/k", "ttl other"] {
        shell(denied).expect_code(5);
    }
}
