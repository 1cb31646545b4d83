//! Tests that every change names its user: in `kvcli`, over HTTP and in the Rust client.

use clerk::{Clerk, Options};
use serde_json::{Value, json};
use tests::wait::WAIT_MAX;
use tests::{Cluster, host, wait_until};

use super::history::{add_users, after, document, run, text};
use crate::web::http;

/// Lets `app` and then `admin` change keys under `app/`, and removes `app`. Returns the position
/// before that, at which an anonymous client has written `app/a` and `app/b`.
fn change_keys(cluster: &mut Cluster) -> u64 {
    wait_until("the level has risen", WAIT_MAX, || {
        document(cluster, "cluster level")["level"] == wire::LEVEL_MAX
    });
    let start = after(cluster, &["put app/a 0", "put app/b 0"]);
    let as_app = vec![format!("--token-file={}", add_users(cluster))];
    text(cluster, "user grant app write app/");
    let as_admin = std::mem::replace(&mut cluster.kvcli_args, as_app);
    for line in ["put app/a 1", "put app/b 1 --ttl 100ms"] {
        text(cluster, line);
    }
    cluster.kvcli_args = as_admin;
    wait_until("the key has expired", WAIT_MAX, || text(cluster, "scan app/b").is_empty());
    after(cluster, &["delete app/a", "user remove app"]);
    start
}

fn admin_token(cluster: &Cluster) -> clerk::AccessToken {
    clerk::read_token(&cluster.path().join("admin")).expect("a token")
}

/// Describes each line of JSON as in `put app/a admin`.
fn described(lines: &str) -> Vec<String> {
    let describe = |line: &str| {
        let event: Value = serde_json::from_str(line).expect("JSON");
        ["event", "key", "user"].map(|field| event[field].as_str().unwrap_or("-")).join(" ")
    };
    lines.lines().map(describe).collect()
}

const ALL_CHANGES: [&str; 6] = [
    "put app/a -",
    "put app/b -",
    "put app/a app",
    "put app/b app",
    "expire app/b -",
    "delete app/a admin",
];

#[test]
fn history_and_the_plan_of_a_revert_name_a_removed_user_after_a_restart() {
    let mut cluster = Cluster::start(1);
    let start = change_keys(&mut cluster);
    cluster.kill_all();
    cluster.start_all();
    assert_eq!(described(&text(&cluster, "history --prefix app/ -ojson")), ALL_CHANGES);
    assert_eq!(described(&text(&cluster, "history --user app -ojson")), ALL_CHANGES[2..4]);
    assert_eq!(described(&text(&cluster, "history app/a --user admin -ojson")), ALL_CHANGES[5..]);
    let plain = text(&cluster, "history app/a");
    let users = Vec::from_iter(plain.lines().map(|line| line.split('\t').nth(6)));
    assert_eq!(users, [None, Some("app"), Some("admin")]);
    run(&cluster, 0, "history app/a -otable").expect_stdout(&["USER   EVENT", "admin  delete"]);
    run(&cluster, 1, "history app/a --user bob").expect_output(&["no changes by bob"]);
    run(&cluster, 1, "history app/").expect_output(&["did you mean --prefix=app/"]);
    for name in [String::new(), "n".repeat(65)] {
        run(&cluster, 2, &format!("history app/a --user={name}")).expect_output(&["1 to 64 bytes"]);
    }
    let watched = text(&cluster, &format!("watch app/ --since {start} --limit 4 -ojson"));
    assert_eq!(described(&watched), ALL_CHANGES[2..]);

    let options = Options::default().with_token(admin_token(&cluster));
    let clerk = Clerk::new([cluster.endpoints()], options).expect("an endpoint");
    let events = clerk.history("app/a").expect("changes");
    assert_eq!(Vec::from_iter(events.iter().map(|event| event.user.as_deref())), users);

    let revert = format!("--namespace app revert --all --to {start}");
    let plan = "added\ta\t\t0\tchanged by admin, app\nadded\tb\t\t0\tchanged by app; expired\n";
    for until in ["", " --until now"] {
        assert_eq!(text(&cluster, &format!("{revert}{until} --dry-run")), plan);
    }
    let plan = document(&cluster, &format!("revert app/b --to {start} --dry-run"));
    assert_eq!((&plan["users"], &plan["expired"]), (&json!(["app"]), &json!(true)));
    run(&cluster, 0, &format!("{revert} --yes")).expect_output(&["+ a (changed by admin, app)  0"]);
}

#[test]
fn http_lists_the_changes_of_a_prefix_with_their_users_also_through_a_follower() {
    let name = "http_lists_the_changes_of_a_prefix_with_their_users_also_through_a_follower";
    if host::lacks("curl", name) {
        return;
    }
    let mut cluster = http::start(2);
    change_keys(&mut cluster);
    let login = format!("Authorization: Bearer {}", admin_token(&cluster).0);
    let list = |node, query: &str| {
        described(&http::curl(&cluster, node, &format!("/history?{query}"), &["-H", &login]).body)
    };
    assert_eq!(list(0, "prefix=app/"), ALL_CHANGES);
    assert_eq!(list(1, "prefix=&user=app"), ALL_CHANGES[2..4]);
    assert_eq!(list(1, "key=app/a&user=admin"), ALL_CHANGES[5..]);
    assert_eq!(http::get(&cluster, 0, "/history?prefix=app/&user=app").status, "403");
    for node in 0..2 {
        let key = format!("Idempotency-Key: {node}");
        let put = ["-H", &login, "-H", &key, "-X", "PUT", "--retry", "9", "-d", ""];
        http::curl(&cluster, node, "/kv/keyed", &put);
    }
    assert_eq!(list(0, "key=keyed"), ["put keyed admin"; 2]);
}
