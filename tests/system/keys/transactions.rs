//! A transaction writes all of its keys or none, even if other clients write them and the leader
//! changes.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use clerk::{Clerk, ClerkError, Options, Range};
use tests::Cluster;
use tests::wait::WAIT_MAX;

const ACCOUNTS: usize = 4;
const CLIENTS: usize = 6;
const TRANSFERS: usize = 40;

fn clerk(endpoints: &str) -> Clerk {
    Clerk::new(endpoints.split(','), Options::default().with_timeout(WAIT_MAX))
        .expect("valid endpoints")
}

fn amount(value: Option<Vec<u8>>) -> i64 {
    value.map_or(0, |text| String::from_utf8(text).expect("digits").parse().expect("a number"))
}

/// Moves money between accounts; returns how often there was not enough.
fn transfer_money(endpoints: &str, number: usize) -> usize {
    let clerk = clerk(endpoints);
    let transfer = |step: usize| {
        let from = (number + step) % ACCOUNTS;
        let to = (number + 2 * step + 1) % ACCOUNTS;
        if from == to {
            return Ok(false);
        }
        let [from, to] = [from, to].map(|account| format!("account/{account}"));
        clerk.transaction(|keys| {
            let has = amount(keys.get(from.as_str())?);
            let other = amount(keys.get(to.as_str())?);
            let moved = 1 + step as i64 % 7;
            if has < moved {
                return Ok(true);
            }
            keys.put(from.as_str(), (has - moved).to_string());
            keys.put(to.as_str(), (other + moved).to_string());
            Ok(false)
        })
    };
    let poor: Result<Vec<bool>, ClerkError> = (0..TRANSFERS).map(transfer).collect();
    poor.expect("the timeout is long").into_iter().filter(|is_poor| *is_poor).count()
}

#[test]
fn concurrent_transfers_preserve_the_total_balance_across_a_leader_crash() {
    let mut cluster = Cluster::start(3);
    let endpoints = cluster.endpoints();
    let clerk = clerk(&endpoints);
    for account in 0..ACCOUNTS {
        clerk.put(format!("account/{account}"), "100").expect("it serves");
    }
    let tellers: Vec<_> = (0..CLIENTS).map(|number| (endpoints.clone(), number)).collect();
    let tellers: Vec<_> = tellers
        .into_iter()
        .map(|(endpoints, number)| thread::spawn(move || transfer_money(&endpoints, number)))
        .collect();
    let mut has_crashed = false;
    while !tellers.iter().all(thread::JoinHandle::is_finished) {
        let accounts: BTreeMap<Vec<u8>, i64> = clerk
            .scan(Range::prefix("account/"))
            .and_then(|scan| {
                scan.map(|item| item.map(|item| (item.key, amount(Some(item.value))))).collect()
            })
            .expect("it serves");
        assert_eq!(accounts.values().sum::<i64>(), 100 * ACCOUNTS as i64, "{accounts:?}");
        if !std::mem::replace(&mut has_crashed, true) {
            let leader = cluster.leader();
            cluster.kill(leader);
            cluster.start_node(leader);
        }
        // sleeps because the tellers need the processor, too
        thread::sleep(Duration::from_millis(5));
    }
    let poor: usize = tellers
        .into_iter()
        .map(|transfer_money| transfer_money.join().expect("no transfer fails"))
        .sum();
    assert!(poor < CLIENTS * TRANSFERS, "no money was moved");
}

#[test]
fn kvcli_txn_commits_or_names_the_check_that_failed() {
    let cluster = Cluster::start(1);
    let txn = |lines: &str| cluster.kvcli_reading(lines.as_bytes(), ["txn"]);
    txn("check alice absent\nput alice 10\nput 'bob s' '1 2'\n").expect_code(0);
    let ran = txn("check alice exists\ncheck 'bob s' value 1\nincr alice -5\n").expect_code(1);
    assert!(ran.stderr.contains("not committed: line 2 (check bob s) does not hold"), "{ran}");
    let ran = txn("incr alice 5\nincr 'bob s' 1\n").expect_code(1);
    assert!(
        ran.stderr.contains("line 2 (incr bob s): the key does not hold a 64-bit number"),
        "{ran}"
    );
    txn("put a 1\nput a 2\n").expect_code(6).expect_output(&["writes a key twice"]);
    let ran = cluster.kvcli(["get", "alice", "carol", "bob s"]).expect_code(1);
    assert_eq!(String::from_utf8_lossy(&ran.stdout), "alice\t10\nbob s\t1 2\n");
    assert!(ran.stderr.contains("no such key: carol"), "{ran}");
}

#[test]
fn a_transaction_may_read_more_than_fits_into_one_reply() {
    let cluster = Cluster::start(1);
    let clerk = cluster.clerk();
    let names = ["a", "b", "c"];
    for name in names {
        clerk.put(name, vec![0; 800_000]).expect("it serves");
    }
    let len: Result<usize, clerk::ClerkError> = clerk.transaction(|keys| {
        names.iter().map(|name| Ok(keys.get(*name)?.unwrap_or_default().len())).sum()
    });
    assert_eq!(len.expect("nothing changes"), 2_400_000);
}

#[test]
fn kvcli_txn_prints_its_reads_and_exits_1_if_the_else_list_has_run() {
    let cluster = Cluster::start(1);
    let input = br#"{"checks": [{"key": "k", "absent": true}],
        "writes": [{"op": "put", "key": "k", "value": "1"}, {"op": "scan", "prefix": ""}],
        "else": [{"op": "incr", "key": "k"}, {"op": "get", "key": "x"}, {"op": "get", "key": "k"}]
    }"#;
    let run = |mode| cluster.kvcli_reading(input, ["--namespace=app", "txn", "-o", mode]);
    cluster.kvcli(["put", "outside", "v"]).expect_code(0);
    assert_eq!(run("plain").expect_code(0).stdout, b"k\t1\n");
    run("json").expect_code(1).expect_output(&["`else` has run"]).expect_stdout(&[
        r#"{"committed":false,"position":"#,
        r#""reads":[[],[{"key":"k","value":"2","version":2,"#,
    ]);
}
