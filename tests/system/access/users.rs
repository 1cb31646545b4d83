//! Users: each client does what its roles allow, and nothing else.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};

use tests::cli::CommandOutput;
use tests::raw::Raw;
use tests::wait::{WAIT_MAX, wait_until};
use tests::{Cluster, host, unique};
use wire::{AccessToken, Hello, Kind, Query, Refused, RefusedReason};

/// Runs `kvcli` as the user with this token.
fn kvcli_as(cluster: &Cluster, token: &Path, args: &[&str]) -> CommandOutput {
    let token = format!("--token-file={}", token.display());
    cluster.kvcli(std::iter::once(token.as_str()).chain(args.iter().copied()))
}

/// Creates a token for the user `name`, and returns the path of its file.
fn token(cluster: &Cluster, admin: Option<&Path>, name: &str) -> PathBuf {
    let file = cluster.path().join(format!("{name}.token"));
    let args = ["user", "token", name, file.to_str().expect("text")];
    match admin {
        Some(admin) => kvcli_as(cluster, admin, &args),
        None => cluster.kvcli(args),
    }
    .expect_code(0);
    file
}

#[test]
fn users_added_to_a_running_cluster_can_do_only_what_their_roles_allow() {
    let mut cluster = Cluster::prepare(3);
    cluster.serve_http();
    cluster.start_all();
    cluster.wait_healthy();
    assert!(
        cluster
            .log(0)
            .contains("there is no admin yet, so every client without a role may read and write"),
        "{}",
        cluster.log(0)
    );
    for (key, value) in [("app/x", "of the app"), ("other", "of others")] {
        cluster.kvcli(["put", key, value]).expect_code(0);
    }

    // Nobody could change the users again if their first admin were unknown.
    cluster.kvcli(["user", "add", "ann"]).expect_code(0);
    cluster
        .kvcli(["user", "grant", "ann", "admin", "--all"])
        .expect_code(1)
        .expect_output(&["first run: kvcli user token ann"]);
    let ann = token(&cluster, None, "ann");
    cluster.kvcli(["user", "grant", "ann", "admin", "--all"]).expect_code(0);
    cluster.kvcli(["get", "other"]).expect_code(5).expect_output(&["only users may read other"]);
    for args in [&["wait"][..], &["status"]] {
        cluster.kvcli(args).expect_code(0);
    }

    let as_ann = |args: &[&str]| kvcli_as(&cluster, &ann, args);
    as_ann(&["user", "add", "app"]).expect_code(0);
    as_ann(&["user", "grant", "app", "write", "app/"]).expect_code(0);
    let app = token(&cluster, Some(&ann), "app");
    let as_app = |args: &[&str]| kvcli_as(&cluster, &app, args);
    let since = as_app(&["scan", "app/", "--count", "-o", "json"]).expect_code(0).stdout;
    let since = serde_json::from_slice::<serde_json::Value>(&since).expect("JSON");
    for args in [
        &["put", "app/y", "1"][..],
        &["get", "app/x", "app/y"],
        &["scan", "app/"],
        &["watch", "app/", "--since", &since["position"].to_string(), "--limit", "1"],
        &["--namespace", "app", "dump"],
        &["lock", "app/lock", "--", "true"],
        &["lock", "--list"],
        &["delete", "--prefix", "app/y"],
    ] {
        as_app(args).expect_code(0);
    }
    let backup = cluster.path().join("backup").display().to_string();
    for (args, word) in [
        (&["get", "other"][..], "app may not read other"),
        (&["get", "other", "--stale"], "app may not read other"),
        (&["get", "app/x", "other"], "app may not read other"),
        (&["scan"], "app may not read all keys"),
        (&["watch", "--with-state"], "app may not read all keys"),
        (&["dump"], "app may not read all keys"),
        (&["backup", &backup], "app may not back up all keys"),
        (&["put", "other", "1"], "app may not write other"),
        (&["delete", "--all"], "app may not write all keys"),
        (&["lock", "other", "--", "true"], "app may not write other"),
        (&["user", "list"], "app may not administer all keys"),
        (&["user", "grant", "app", "admin", "--all"], "app may not administer all keys"),
        (&["member", "remove", "n3"], "app may not administer all keys"),
        (&["transfer-leader"], "app may not administer all keys"),
        (&["cluster", "pin-level", "none"], "app may not administer all keys"),
    ] {
        let ran = as_app(args).expect_code(5);
        let is_broken_off_dump = args == ["dump"] && ran.stdout.starts_with(b"{\"error\":");
        assert!(ran.stderr.contains(word), "{ran}");
        assert!(ran.stdout.is_empty() || is_broken_off_dump, "{ran}");
    }
    let token_option = format!("--token-file={}", app.display());
    let reads_other = cluster
        .kvcli_reading(b"check other value 'of others'\nput app/z 1\n", [&token_option, "txn"])
        .expect_code(5);
    assert!(reads_other.stderr.contains("app may not read other"), "{reads_other}");

    let http = |key: &str, token: &str| {
        let mut socket = TcpStream::connect(cluster.http_addr(0)).expect("it listens");
        write!(
            socket,
            "GET /kv/{key} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\
             Connection: close\r\n\r\n"
        )
        .expect("it reads");
        let mut response = String::new();
        socket.read_to_string(&mut response).expect("a response");
        response
    };
    let secret = std::fs::read_to_string(&app).expect("the token");
    for (key, token, words) in [
        ("app/x", secret.trim(), ["HTTP/1.1 200 ", "of the app"]),
        ("other", secret.trim(), ["HTTP/1.1 403 ", "app may not read other"]),
        ("app/x", "wrong", ["HTTP/1.1 401 ", "no user has this token"]),
    ] {
        let response = http(key, token);
        assert!(words.iter().all(|word| response.contains(word)), "{key}: {response}");
    }

    // Nothing is forgotten, and a new token overlaps with the old one.
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_healthy();
    kvcli_as(&cluster, &app, &["get", "other"]).expect_code(5);
    let old = cluster.path().join("old.token");
    std::fs::rename(&app, &old).expect("a file");
    token(&cluster, Some(&ann), "app");
    kvcli_as(&cluster, &app, &["get", "app/x"]).expect_code(0);
    kvcli_as(&cluster, &old, &["get", "app/x"]).expect_code(0);
    kvcli_as(&cluster, &ann, &["user", "revoke-tokens", "app"]).expect_code(0);
    cluster.wait_equal();
    kvcli_as(&cluster, &old, &["get", "app/x"])
        .expect_code(5)
        .expect_output(&["no user has this token"]);
}

#[test]
fn a_cluster_initialised_with_an_admin_token_denies_anonymous_clients() {
    let mut cluster = Cluster::prepare(3);
    let admin = cluster.path().join("admin.token");
    for node in &cluster.nodes {
        std::fs::remove_dir_all(&node.data_dir).expect("its directory");
        let mut command = node.init_command(&cluster.members);
        command.arg("--admin-token-file").arg(&admin);
        CommandOutput::run(command, b"").expect_code(0);
    }
    cluster.start_all();
    cluster
        .kvcli(["put", "k", "v", "--timeout", "100s"])
        .expect_code(5)
        .expect_output(&["only users may write k"]);
    kvcli_as(&cluster, &admin, &["put", "k", "v"]).expect_code(0);
    kvcli_as(&cluster, &admin, &["user", "remove", "admin"])
        .expect_code(1)
        .expect_output(&["admin is the last admin of all keys"]);
    assert!(!cluster.log(0).contains("there is no admin yet"), "{}", cluster.log(0));

    let backup = cluster.path().join("backup");
    kvcli_as(&cluster, &admin, &["backup", backup.to_str().expect("text")]).expect_code(0);
    let mut restored = Cluster::prepare(1);
    let dir = restored.nodes[0].data_dir.clone();
    let member = format!("n1={}", restored.nodes[0].peer_addr);
    std::fs::remove_dir_all(&dir).expect("its directory");
    let options = ["restore", "--new-cluster", &member, "--backup"].map(std::ffi::OsString::from);
    let files = [
        backup.into(),
        "--data-dir".into(),
        dir.into(),
        "--admin-token-file".into(),
        admin.clone().into_os_string(),
    ];
    CommandOutput::kvnode(options.into_iter().chain(files)).expect_code(0);
    restored.start_node(0);
    restored.kvcli(["get", "k", "--timeout", "100s"]).expect_code(5);
    assert_eq!(kvcli_as(&restored, &admin, &["get", "k"]).expect_code(0).stdout, b"v");
}

#[test]
fn the_audit_log_says_who_has_changed_what() {
    let mut cluster = Cluster::prepare(1);
    let file = cluster.path().join("audit");
    cluster.run_args.push(format!("--audit-log={}", file.display()));
    cluster.start_all();
    cluster.wait_healthy();
    cluster.kvcli(["put", "app/x", "a secret"]).expect_code(0);
    cluster.kvcli(["user", "add", "ann"]).expect_code(0);
    let ann = token(&cluster, None, "ann");
    cluster.kvcli(["user", "grant", "ann", "write", "app/"]).expect_code(0);
    cluster.kvcli(["user", "add", "root"]).expect_code(0);
    let root = token(&cluster, None, "root");
    cluster.kvcli(["user", "grant", "root", "admin", "--all"]).expect_code(0);
    cluster.kvcli(["put", "app/x", "of nobody"]).expect_code(5);
    kvcli_as(&cluster, &ann, &["delete", "other"]).expect_code(5);
    kvcli_as(&cluster, &ann, &["member", "remove", "n1"]).expect_code(5);
    kvcli_as(&cluster, &ann, &["cas", "--absent", "app/x", "2"]).expect_code(1);
    let mut txn = cluster.kvcli_command(&cluster.endpoints(), ["--token-file"]);
    txn.arg(&ann).arg("txn");
    CommandOutput::run(txn, b"check app/x exists\ndelete app/x\nput app/y 3\n").expect_code(0);
    kvcli_as(&cluster, &root, &["member", "add", "n9=127.0.0.1:9"]).expect_code(0);
    kvcli_as(&cluster, &root, &["cluster", "pin-level", "none"]).expect_code(0);
    cluster.terminate(0);

    let text = std::fs::read_to_string(&file).expect("the file");
    assert!(!text.contains("secret"), "{text}");
    let lines: Vec<serde_json::Value> =
        text.lines().map(|line| serde_json::from_str(line).expect("json")).collect();
    let mut position = 0;
    let mut told = Vec::new();
    for line in &lines {
        let field = |name: &str| line[name].as_str().unwrap_or("-").to_owned();
        assert!(
            !line["time"].is_null()
                && (!line["event"].is_null() || field("from").starts_with("127.")),
            "{line}"
        );
        if let Some(next) = line["position"].as_u64() {
            assert!(position <= next, "{text}");
            position = next;
        }
        let what = if line["key"].is_null() { field("what") } else { field("key") };
        told.push(format!(
            "{}{} {} {what} {}",
            field("event"),
            field("user"),
            field("op"),
            field("outcome")
        ));
    }
    let expected = [
        "started- - - -",
        "-- put app/x done",
        "-- user add ann done",
        "-- user token ann done",
        "-- user grant ann write app/ done",
        "-- user add root done",
        "-- user token root done",
        "-- user grant root admin  done",
        "-ann delete other denied",
        "-ann member remove n1 denied",
        "-ann cas app/x not_swapped",
        "-ann delete app/x committed",
        "-ann put app/y committed",
        "-root member add n9=127.0.0.1:9 done",
        "-root pin-level none done",
        "stopped- - - -",
    ];
    assert_eq!(told, expected, "{text}");
}

#[test]
fn wrong_tokens_are_refused_and_logged_once_without_blocking_valid_users() {
    let cluster = Cluster::start(1);
    let file = cluster.path().join("token");
    std::fs::write(&file, "of-nobody").expect("a file");
    cluster.kvcli(["user", "add", "ann"]).expect_code(0);
    let ann = token(&cluster, None, "ann");
    cluster.kvcli(["user", "grant", "ann", "admin", "--all"]).expect_code(0);
    kvcli_as(&cluster, &file, &["get", "k"])
        .expect_code(5)
        .expect_output(&["no user has this token"]);
    let greet = |token: &str| {
        let mut raw = Raw::connect(&cluster.nodes[0].client_addr);
        let mut hello = Vec::new();
        wire::encode_hello(
            &Hello::Client { cluster_id: None, token: Some(AccessToken(token.to_owned())) },
            &mut hello,
        );
        raw.send(&hello);
        match raw.frame() {
            (Kind::Refused, body) => Refused::decode(&body).expect("a refusal"),
            (kind, _) => panic!("{token} is let in: {kind:?}"),
        }
    };
    for count in 0..300 {
        assert_eq!(greet(&format!("guess {count}")).reason, RefusedReason::NoUser);
    }
    assert_eq!(
        kvcli_as(&cluster, &ann, &["user", "whoami"]).expect_code(0).stdout,
        b"ann\tyes\tadmin --all\n"
    );
    wait_until("the log says it", WAIT_MAX, || cluster.log(0).contains("no user has this token"));
    assert_eq!(cluster.log(0).matches("no user has this token").count(), 1);
}

#[test]
fn a_token_is_not_sent_to_another_machine_without_tls() {
    let dir = unique::directory();
    let file = dir.path().join("token");
    std::fs::write(&file, "x".repeat(64)).expect("a file");
    let ran = CommandOutput::kvcli([
        "--endpoints",
        host::UNROUTABLE,
        "--token-file",
        file.to_str().expect("text"),
        "get",
        "k",
    ]);
    ran.expect_code(5)
        .expect_output(&["a token is sent to another machine only with TLS: set --tls-ca"]);
    std::fs::write(&file, "two words").expect("a file");
    let ran = CommandOutput::kvcli(["--token-file", file.to_str().expect("text"), "get", "k"]);
    ran.expect_code(2).expect_output(&["it holds no token"]);
}

#[test]
fn user_commands_reject_an_invalid_role_or_user_and_change_nothing() {
    let cluster = Cluster::start(1);
    cluster.kvcli(["user", "add", "app"]).expect_code(0);
    for (args, code, words) in [
        (&["grant", "app", "read"][..], 2, "for which keys?"),
        (&["grant", "app", "read", ""], 2, "an empty prefix means all keys: say --all instead"),
        (&["grant", "app", "reed", "x"], 2, "possible values: read, write, admin"),
        (&["grant", "bob", "read", "x"], 1, "no such user: bob"),
        (&["token", "bob"], 1, "no such user: bob"),
        (&["token", "app", "/no/such/file"], 74, "the token is unchanged"),
        (&["remove", "bob"], 1, "no such user: bob"),
        (&["revoke", "app", "read", "x"], 1, "app does not have this role: read x"),
        (&["add", "app"], 1, "user app already exists"),
        (&["add", "a b"], 2, "is not a valid name"),
    ] {
        cluster
            .kvcli(std::iter::once(&"user").chain(args))
            .expect_code(code)
            .expect_output(&[words]);
    }
    assert_eq!(cluster.kvcli(["user", "list"]).expect_code(0).stdout, b"app\tno\t\n");
}

/// Starts three nodes with the admin `ann`. Returns the cluster and the path of her token file.
fn with_admin() -> (Cluster, PathBuf) {
    let cluster = Cluster::start_calm(3);
    cluster.kvcli(["user", "add", "ann"]).expect_code(0);
    let ann = token(&cluster, None, "ann");
    cluster.kvcli(["user", "grant", "ann", "admin", "--all"]).expect_code(0);
    (cluster, ann)
}

#[test]
fn replacing_an_access_token_keeps_both_token_files_if_the_outcome_is_unknown() {
    let (mut cluster, ann) = with_admin();
    let file = ann.to_str().expect("text");
    let old = std::fs::read(&ann).expect("a token");
    let leader = cluster.leader();
    let others = [1, 2].map(|step| (leader + step) % 3);
    for number in &others {
        cluster.pause(*number);
    }
    let ran = cluster
        .kvcli_at(
            [leader],
            ["--token-file", file, "--timeout", "2s", "user", "token", "ann", file, "--replace"],
        )
        .expect_one_of(&[3, 4]);
    for number in &others {
        cluster.resume(*number);
    }
    assert_eq!(std::fs::read(&ann).expect("a token"), old);
    let kept = ran.stderr.split(' ').rfind(|word| word.contains("token.new.")).map(Path::new);
    assert_eq!(kept.is_some_and(Path::exists), ran.code == 4, "{ran}");
    wait_until("one of them is valid", WAIT_MAX, || {
        kept.into_iter()
            .chain([&*ann])
            .any(|token| kvcli_as(&cluster, token, &["user", "list"]).code == 0)
    });
}

#[test]
fn lease_list_names_the_owner_and_an_admin_can_revoke_the_leases_of_a_removed_user() {
    let (cluster, ann) = with_admin();
    let admin = |args: &[&str]| {
        String::from_utf8(kvcli_as(&cluster, &ann, args).expect_code(0).stdout).expect("text")
    };
    admin(&["user", "add", "bob"]);
    let bob = token(&cluster, Some(&ann), "bob");
    admin(&["user", "grant", "bob", "write", "b"]);
    kvcli_as(&cluster, &bob, &["put", "--ttl", "1h", "b", "1"]).expect_code(0);
    admin(&["put", "--ttl", "1h", "a", "1"]);
    admin(&["user", "remove", "bob"]);
    assert!(admin(&["lease", "list"]).contains("\tbob\t127."));
    admin(&["user", "remove", "bob", "--revoke-leases"]);
    assert_eq!(admin(&["scan"]), "a\t1\n");
}

#[test]
fn a_removed_member_serves_nothing() {
    for leads in [true, false] {
        let cluster = Cluster::start(3);
        let number = if leads { cluster.leader() } else { cluster.follower() };
        wait_until("it is removed", WAIT_MAX, || {
            cluster.kvcli(["member", "remove", "--force", &cluster.nodes[number].name]).code != 3
        });
        wait_until("it refuses stale reads", WAIT_MAX, || {
            let (mut raw, _) = Raw::client(&cluster.nodes[number].client_addr);
            raw.request(1, &wire::Request::Read(Query::get_stale(b"k")));
            matches!(
                raw.reply().1,
                wire::Reply::Unavailable { message } if message.contains("was removed")
            )
        });
    }
}

#[test]
fn a_lagging_follower_does_not_reject_a_new_access_token_as_invalid() {
    let (mut cluster, ann) = with_admin();
    let file = ann.to_str().expect("text");
    cluster.kvcli_args = vec![format!("--token-file={file}")];
    cluster.wait_equal();
    let (leader, follower) = cluster.leader_and_follower();
    let mut raw = Raw::connect(&cluster.nodes[follower].client_addr);
    let mut hello = Vec::new();
    cluster.pause(follower);
    // More than it reads in a turn.
    for _ in 0..4 {
        CommandOutput::run(
            cluster.kvcli_command(&cluster.endpoints_of([leader]), ["put", "k", "-"]),
            &[0; 1 << 20],
        )
        .expect_code(0);
    }
    cluster.kvcli_at([leader], ["user", "token", "ann", file]).expect_code(0);
    let token = AccessToken(std::fs::read_to_string(&ann).expect("a token").trim().to_owned());
    wire::encode_hello(&Hello::Client { cluster_id: None, token: Some(token) }, &mut hello);
    raw.send(&hello);
    cluster.resume(follower);
    // On a busy machine it may have closed the connection, or say that it cannot know.
    let refused = raw
        .frame_or_end(WAIT_MAX)
        .filter(|(kind, _)| *kind == Kind::Refused)
        .map(|(_, body)| Refused::decode(&body).expect("a refusal"));
    assert!(
        refused.as_ref().is_none_or(|refused| refused.reason == RefusedReason::Loading),
        "{refused:?}"
    );
}

/// Sends an HTTP request to `address` as the user whose access token is in the file `token`, and
/// returns the raw response. `line` is the method and path, and also the idempotency key.
fn http_as(address: &str, token: &Path, line: &str, body: &str) -> String {
    let token = std::fs::read_to_string(token).expect("the token");
    let fields = format!("Authorization: Bearer {}\r\nIdempotency-Key: {line}", token.trim());
    let mut socket = TcpStream::connect(address).expect("it listens");
    let request =
        format!("{line} HTTP/1.0\r\n{fields}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    socket.write_all(request.as_bytes()).expect("it reads");
    std::io::read_to_string(socket).expect("a response")
}

#[test]
fn http_writes_are_authorised_and_audited_and_idempotency_keys_are_per_user() {
    let mut cluster = Cluster::prepare(1);
    let audit = cluster.path().join("audit");
    cluster.run_args.push(format!("--audit-log={}", audit.display()));
    cluster.serve_http();
    cluster.start_all();
    let [reader, app, other, admin] = [
        ["reader", "read", "public/"],
        ["app", "write", "app/"],
        ["other", "write", "app/"],
        ["admin", "admin", "--all"],
    ]
    .map(|[name, role, keys]| {
        cluster.kvcli(["user", "add", name]).expect_code(0);
        let file = token(&cluster, None, name);
        cluster.kvcli(["user", "grant", name, role, keys]).expect_code(0);
        file
    });
    let ask = |token: &Path, line: &str, body: &str, status: &str| {
        let response = http_as(&cluster.http_addr(0), token, line, body);
        assert_eq!(&response[9..12], status, "{line}: {response}");
        response.split_once("\r\n\r\n").expect("a body").1.to_owned()
    };
    let count = |token: &Path| ask(token, "POST /kv/app/n?incr", "", "200");
    assert_eq!([count(&app), count(&other)], ["1\n", "2\n"]);
    assert_eq!(count(&token(&cluster, Some(&admin), "app")), "1\n", "a retry with a new token");

    let field = |line, name| {
        ask(&reader, line, "", "403");
        ask(&app, line, "", "200").parse::<serde_json::Value>().expect("JSON")[name].take()
    };
    let lease = field("POST /leases?ttl=1h", "lease");
    let claim = field("POST /locks/app/job?ttl=1h&slots=2", "token");
    let txn =
        r#"{"checks":[{"key":"public/k","exists":true}],"else":[{"op":"get","key":"app/n"}]}"#;
    ask(&reader, "POST /txn", txn, "403");
    ask(&reader, "GET /watch?key=app/n", "", "403");
    ask(&reader, "GET /position", "", "200");
    ask(&app, "DELETE /kv/?all=true", "", "403");
    for (denied, line, body, status) in [
        (&reader, "POST /txn", r#"{"writes":[{"op":"append","key":"app/k","value":""}]}"#, "200"),
        (&reader, &format!("GET /locks/app/job?token={claim}"), "", "200"),
        (&other, &format!("DELETE /locks/app/job?token={claim}"), "", "204"),
        (&other, &format!("PUT /kv/app/k?lease={lease}"), "", "204"),
        (&other, &format!("POST /leases/{lease}"), "", "204"),
        (&other, &format!("DELETE /leases/{lease}"), "", "204"),
        (&reader, "DELETE /kv/?prefix=app/", "", "200"),
    ] {
        ask(denied, line, body, "403");
        ask(&app, line, body, status);
    }

    cluster.terminate(0);
    let audit = std::fs::read_to_string(audit).expect("the audit log");
    let lines = audit.lines().map(|line| line.parse::<serde_json::Value>().expect("JSON"));
    let done = lines.filter(|line| line["user"] == "app" && line["outcome"] != "denied");
    let ops = Vec::from_iter(done.map(|line| line["op"].as_str().expect("text").to_owned()));
    assert_eq!(
        ops.join(", "),
        "incr, retry, lease grant, lock, append, unlock, put, lease keep, lease revoke, \
         delete prefix"
    );
    assert_eq!(audit.matches("\"denied\"").count(), 10, "{audit}");
}
