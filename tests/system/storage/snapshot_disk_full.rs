//! A disk with space for the log but not for a snapshot: this is reported, only deletes are
//! accepted, no acknowledged write is lost, and a snapshot is taken as soon as there is space.

use std::collections::BTreeMap;
use std::path::Path;

use tests::client::{Client, Failed};
use tests::disk::SmallDisk;
use tests::values::value;
use tests::wait::WAIT_MAX;
use tests::{Cluster, host, wait_for, wait_until};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
/// The length of each value in bytes, chosen so that all keys together make a snapshot of 6 MiB.
const LEN: usize = 64 * KIB;
const KEYS: usize = 96;
/// The nodes' `--max-log-bytes`, above which a snapshot is due.
const MAX_LOG: usize = MIB;

const DISK_FULL: &str = "disk full, cannot write a snapshot";
const DISK_FREE: &str = "a snapshot was written: the disk has free space again";

fn prepare(size: usize) -> Cluster {
    let mut cluster = Cluster::prepare(size);
    cluster.run_args = vec!["--max-log-bytes".into(), MAX_LOG.to_string()];
    cluster
}

fn key(number: usize) -> String {
    format!("key {:05}", number % KEYS)
}

/// The last acknowledged value of each key.
#[derive(Default)]
struct Acknowledged(BTreeMap<String, usize>);

impl Acknowledged {
    /// Puts one generated value for each of `numbers`, and records those that are acknowledged.
    /// Stops at the first refusal, and returns its number and message.
    #[track_caller]
    fn put(
        &mut self,
        client: &mut Client,
        numbers: std::ops::Range<usize>,
    ) -> Option<(usize, String)> {
        for number in numbers {
            if let Err(why) = put(client, number) {
                return Some((number, why));
            }
            self.0.insert(key(number), number);
        }
        None
    }

    #[track_caller]
    fn check(&self, client: &mut Client) {
        for (key, number) in &self.0 {
            assert!(
                client.get(key).expect("a read") == Some(value(*number, LEN)),
                "{key}: {number} was acknowledged and is lost"
            );
        }
    }
}

/// Puts the test value with this number, and returns the error message if the cluster refuses it. A
/// put of unknown outcome, as on a stalled machine, is repeated until there is a definite reply.
#[track_caller]
fn put(client: &mut Client, number: usize) -> Result<(), String> {
    wait_for("a reply", WAIT_MAX, || match client.put(&key(number), value(number, LEN)) {
        Err(Failed::NotDone(why)) => Ok(Err(why)),
        Err(Failed::Unknown(why)) => Err(why),
        Ok(_) => Ok(Ok(())),
    })
}

fn number_of(cluster: &Cluster, number: usize, field: &str) -> u64 {
    cluster
        .status()
        .number(&cluster.nodes[number].name, field)
        .unwrap_or_else(|| panic!("{field} of a node that answers"))
}

fn has_unfinished(data_dir: &Path) -> bool {
    let names = ["log", "snapshot"]
        .into_iter()
        .flat_map(|dir| std::fs::read_dir(data_dir.join(dir)).expect("a directory"));
    names.into_iter().any(|entry| {
        entry.expect("an entry").path().extension().is_some_and(|extension| extension == "tmp")
    })
}

#[test]
fn without_space_for_a_snapshot_only_deletes_are_accepted_and_nothing_is_lost() {
    if host::lacks(
        "mount",
        "without_space_for_a_snapshot_only_deletes_are_accepted_and_nothing_is_lost",
    ) {
        return;
    }
    let mut cluster = prepare(1);
    let disk = SmallDisk::mount(&cluster.nodes[0].data_dir, 32 * MIB);
    cluster.nodes[0].wrapper = disk.wrapper();
    cluster.start_all();
    cluster.wait_healthy();
    let mut acknowledged = Acknowledged::default();
    let mut waiting_client = Client::new(&cluster.endpoints(), WAIT_MAX);
    assert_eq!(acknowledged.put(&mut waiting_client, 0..KEYS), None);
    wait_until(
        "a snapshot is there, and neither one due nor a file on its way out",
        WAIT_MAX,
        || {
            let is_short = number_of(&cluster, 0, "log_bytes") <= MAX_LOG as u64
                && number_of(&cluster, 0, "snapshot_index") > 0;
            is_short && !has_unfinished(&disk.path(""))
        },
    );
    let before = number_of(&cluster, 0, "snapshot_index");

    // Enough for the log, and too little for another snapshot.
    disk.fill_except(3 * MIB as u64);
    for start in 1..=2 {
        wait_until("it says so", WAIT_MAX, || {
            cluster.log(0).matches("the disk is full").count() == start
        });
        let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
        let why = put(&mut client, KEYS).expect_err("no disk space");
        assert!(why.contains("disk full"), "{why}");
        cluster.kvcli(["delete", &key(start)]).expect_code(0);
        acknowledged.0.remove(&key(start));
        acknowledged.check(&mut client);
        cluster.kill(0);
        cluster.start_node(0);
    }

    disk.free();
    cluster.wait_healthy();
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    assert_eq!(acknowledged.put(&mut client, KEYS..2 * KEYS), None);
    wait_until("a snapshot is taken", WAIT_MAX, || {
        number_of(&cluster, 0, "snapshot_index") > before
    });
    acknowledged.check(&mut client);
}

#[test]
fn a_follower_without_space_for_a_snapshot_does_not_hinder_the_others_and_catches_up() {
    if host::lacks(
        "mount",
        "a_follower_without_space_for_a_snapshot_does_not_hinder_the_others_and_catches_up",
    ) {
        return;
    }
    let mut cluster = prepare(3);
    cluster.start_all();
    cluster.wait_healthy();
    let number = cluster.follower();
    let name = cluster.nodes[number].name.clone();
    cluster.wait_equal();
    let applied = number_of(&cluster, number, "applied_index");
    cluster.kill(number);
    let mut acknowledged = Acknowledged::default();
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    assert_eq!(acknowledged.put(&mut client, 0..KEYS), None);
    wait_until("the others have no log for it", WAIT_MAX, || {
        let status = cluster.status();
        let others = cluster.nodes.iter().filter(|node| node.name != name);
        others
            .into_iter()
            .all(|node| status.number(&node.name, "first_log_index") > Some(applied + 1))
    });

    let disk = SmallDisk::mount(&cluster.nodes[number].data_dir, 32 * MIB);
    cluster.nodes[number].wrapper = disk.wrapper();
    // Half of the snapshot.
    disk.fill_except((3 * MIB) as u64);
    cluster.start_node(number);
    let pid = cluster.pid(number);
    wait_until("it says so", WAIT_MAX, || cluster.log(number).contains(DISK_FULL));
    assert_eq!(acknowledged.put(&mut client, KEYS..2 * KEYS), None);
    // After its restart the node may not know yet that the last entries are committed.
    let still = number_of(&cluster, number, "applied_index");
    assert!(
        still <= applied,
        "{name} holds {still} and had {applied}, without disk space for what lies between"
    );
    assert_eq!(
        cluster.log(number).matches(DISK_FULL).count(),
        1,
        "it is said once\n{}",
        cluster.log(number)
    );

    disk.free();
    cluster.wait_equal();
    assert_eq!(cluster.pid(number), pid, "it never stopped");
    // A node writes its log lines at the end of a turn, after its replies.
    wait_until("it says so", WAIT_MAX, || {
        [DISK_FREE, "caught up"].iter().all(|line| cluster.log(number).contains(line))
    });
    acknowledged.check(&mut client);
}
