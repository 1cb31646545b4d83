//! Clients outlive the members, addresses and credentials with which they began.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Duration;
use std::{fs, io, thread};

use clerk::{CacheOptions, Clerk, ClerkError, Options, Tls, Update, WatchOptions};
use launcher::Node;
use nix::sys::signal::Signal;
use tests::wait::{WAIT_MAX, let_pass};
use tests::{Cluster, CommandOutput, process, programs, unique, wait_until};

use crate::access::tls::Secure;

const TTL: Duration = Duration::from_secs(30);

fn admin(cluster: &Cluster, line: &str) {
    let mut command = cluster.kvcli_command(&cluster.endpoints(), line.split(' '));
    command.current_dir(cluster.path());
    CommandOutput::run(command, b"").expect_code(0);
}

fn add_member(secure: &mut Secure, name: &str) {
    let host = unique::loopback().to_string();
    let [client_addr, peer_addr] =
        [unique::CLIENT_PORT, unique::PEER_PORT].map(|port| format!("{host}:{port}"));
    secure.certs(["node", name, &host]);
    let tls = secure.all_in_one(&format!("node-{name}"));
    let cluster = &mut secure.cluster;
    admin(cluster, &format!("member add {name}={peer_addr}"));
    let mut node = Node::new(&programs::kvnode(), cluster.path(), name, client_addr, peer_addr);
    let dir = node.data_dir.display().to_string();
    let leader = &cluster.nodes[cluster.leader()].peer_addr;
    CommandOutput::kvnode(["init", "--data-dir", &dir, "--name", name, "--join", leader, &tls])
        .expect_code(0);
    node.run_args.push(tls);
    cluster.nodes.push(node);
    cluster.start_all();
    admin(cluster, "wait --all");
}

#[test]
#[ignore = "full tier"]
fn clients_keep_working_while_all_members_and_credentials_are_replaced() -> Result<(), ClerkError> {
    let mut secure = Secure::prepare(3);
    let used = secure.certs.clone();
    let dir = secure.cluster.path().to_owned();
    for number in 0..3 {
        secure.cluster.nodes[number].run_args =
            vec![secure.all_in_one(&format!("node-n{}", number + 1))];
    }
    secure.certs(["client", "app"]);
    secure.cluster.kvcli_args = vec![secure.all_in_one("client-alice")];
    secure.cluster.start_all();
    for line in [
        "wait --all",
        "user add alice",
        "user grant alice admin --all",
        "user add app",
        "user grant app write app/",
        "user token app token",
    ] {
        admin(&secure.cluster, line);
    }

    // The library shows its token, and kvcli its certificate.
    let pem = used.join("client-app.pem");
    let endpoint = secure.cluster.endpoints_of([0]);
    let tls = Some(Tls::load(&pem, None).expect("a CA"));
    let clerk = Clerk::new(
        [&endpoint],
        Options::default().with_timeout(WAIT_MAX).with_tls(tls).with_token_file(dir.join("token")),
    )?;
    let lock = clerk.lock("app/lock").ttl(TTL).acquire(WAIT_MAX)?;
    let lease = clerk.lease(TTL)?;
    let cache = clerk.cached("app/", CacheOptions::default())?;
    let mut watch = clerk.watch(WatchOptions::prefix("app/step"));
    watch.next_within(WAIT_MAX)?;
    let keep = format!("lease keep {} --every 1s", clerk.grant_lease(TTL)?);
    let commands =
        ["lock app/job --ttl 30s -- sleep 1000", &keep, "watch app/ --into files"].map(|line| {
            let mut command = tests::cli::kvcli_command([
                "--endpoints",
                &endpoint,
                &secure.all_in_one("client-app"),
            ]);
            command.args(line.split(' ')).current_dir(&dir);
            process::spawn(command).expect("it starts")
        });
    let mut check = |cluster: &Cluster, step: &str| -> Result<(), ClerkError> {
        admin(cluster, &format!("put app/step {step}"));
        assert_eq!(cache.get("app/step")?.record.map(|value| value.value), Some(step.into()));
        assert!(matches!(
            watch.next_within(WAIT_MAX)?,
            Some(Update::Changes { changes, .. }) if changes.len() == 1
                && changes[0].value == step.as_bytes()
        ));
        wait_until("the file follows", WAIT_MAX, || {
            fs::read(dir.join("files/step")).is_ok_and(|found| found == step.as_bytes())
        });
        clerk.transaction(|keys| {
            keys.require(&lock);
            keys.put_leased("app/alive", step, &lease);
            Ok(())
        })
    };
    check(&secure.cluster, "start")?;

    admin(&secure.cluster, "user token app token");
    admin(&secure.cluster, "user revoke-tokens app");
    check(&secure.cluster, "token")?;

    // All trust both CAs, then get certificates of the new one, then trust only that.
    let old = dir.join("old");
    let new = dir.join("new");
    secure.certs.clone_from(&new);
    secure.certs(["init"]);
    fs::create_dir(&old)
        .and_then(|()| fs::copy(used.join("ca.key"), old.join("ca.key")))
        .expect("a copy");
    let [old_ca, new_ca] =
        [&used, &new].map(|dir| fs::read_to_string(dir.join("ca.crt")).expect("a CA"));
    for (count, (signer, cas)) in (1..).zip([
        (&old, old_ca.clone() + &new_ca),
        (&new, new_ca.clone() + &old_ca),
        (&new, new_ca),
    ]) {
        secure.renew_all(signer, &cas, &used, count);
        secure.certs(["client", "app"]);
        for file in ["client-alice.pem", "client-app.pem"] {
            fs::rename(signer.join(file), used.join(file)).expect("a file");
        }
        check(&secure.cluster, &format!("certificates-{count}"))?;
    }

    for name in ["n4", "n5", "n6"] {
        add_member(&mut secure, name);
    }
    let cluster = &mut secure.cluster;
    for number in [2, 1, 0] {
        let_pass(Duration::from_secs(2)); // clients ask for the members at this interval
        admin(cluster, &format!("member remove n{}", number + 1));
        cluster.kill(number);
        check(cluster, &format!("removed-{number}"))?;
    }

    let moved = std::time::Instant::now();
    wait_until("the new members have renewed both locks and both leases", WAIT_MAX, || {
        let renewed = |lease: &&clerk::Listed<clerk::LeaseStatus>| {
            TTL < Duration::from_millis(lease.remaining_ms) + moved.elapsed() / 2
        };
        clerk
            .leases()
            .expect("it serves")
            .iter()
            .filter(|lease| u128::from(lease.ttl_ms) == TTL.as_millis())
            .filter(renewed)
            .count()
            == 4
    });
    wait_until("the cache reads from memory", WAIT_MAX, || {
        let misses = cache.misses();
        cache.get("app/step").is_ok() && cache.misses() == misses
    });
    // a new cache needs no endpoint either
    clerk.cached("app/", CacheOptions::default())?.get("app/step")?;
    assert!(lock.is_held() && lease.is_held());
    for mut command in commands {
        assert_eq!(command.try_wait().expect("a child"), None);
        process::signal(&command, Signal::SIGTERM);
        assert_eq!(command.wait().expect("it ends").code(), Some(143));
    }
    lock.release().and(lease.release())
}

/// Starts a round-robin TCP load balancer in front of the nodes, and returns its address.
fn balancer(cluster: &Cluster) -> String {
    let listener = TcpListener::bind((unique::loopback(), 0)).expect("a port");
    let address = listener.local_addr().expect("an address");
    let nodes = cluster.endpoints();
    thread::spawn(move || -> io::Result<()> {
        for (client, node) in listener.incoming().zip(nodes.split(',').cycle()) {
            let client = client?;
            let node = TcpStream::connect(node)?;
            for (mut from, mut to) in [(client.try_clone()?, node.try_clone()?), (node, client)] {
                thread::spawn(move || (io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));
            }
        }
        Ok(())
    });
    address.to_string()
}

#[test]
fn writes_and_status_work_where_the_announced_addresses_are_unreachable() {
    let mut cluster = Cluster::prepare(3);
    for node in &mut cluster.nodes {
        node.run_args.push(format!("--advertise-client={}:1", unique::loopback()));
    }
    cluster.start_all();
    cluster.wait_healthy();
    let balancer = balancer(&cluster);
    for line in ["put a 1", "put b 2", "put c 3", "wait --all"] {
        CommandOutput::run(cluster.kvcli_command(&balancer, line.split(' ')), b"").expect_code(0);
    }
    wait_until("one node alone shows that the cluster serves", WAIT_MAX, || {
        cluster
            .kvcli_at([0], ["status", "-o", "table"])
            .stdout
            .starts_with(b"partial: the cluster serves, but only 1/3")
    });
}

#[test]
fn missing_credentials_and_wrong_addresses_give_one_error_that_suggests_no_retry() {
    let mut secure = Secure::prepare(3);
    secure.cluster.start_all();
    secure.cluster.kvcli([&secure.all_in_one("client-alice"), "wait", "--all"]).expect_code(0);
    for line in ["status", "doctor", "member list", "wait", "get k", "lock l", "watch"] {
        let ran = CommandOutput::until(5, &[], &[3], || secure.cluster.kvcli(line.split(' ')));
        assert!(
            ran.stdout.is_empty()
                && ran.stderr.matches("--tls").count() == 1
                && !ran.stderr.contains("retry"),
            "{ran}"
        );
    }
    let mut plain = Cluster::prepare(1);
    plain.serve_http();
    plain.start_all();
    CommandOutput::kvcli(["--endpoints", &plain.http_addr(0), "get", "k"])
        .expect_code(5)
        .expect_output(&["speaks HTTP"]);
    CommandOutput::kvcli(["--endpoints", "http://127.0.0.1:7117", "get", "k"])
        .expect_code(2)
        .expect_output(&["leave out http://"]);
}
