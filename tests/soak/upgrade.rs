//! A rolling upgrade from a release to this version, a rollback, and the upgrade again, as in
//! docs/operate/upgrade.md. Clients of both versions work all the time, and must see no error.

mod archive; // `kvarchive` before and after the upgrade
pub(crate) mod arm64; // two architectures instead of two versions
mod http; // retries of keyed writes
pub(crate) mod mixed; // two versions with a full key history
mod retained; // the way back while log is retained for a member
mod too_old; // the last release after the level has risen
mod version; // the programs of one version
mod workload; // the clients, and what they check

use std::path::Path;

use http::KeyedWrites;
use tests::wait::WAIT_MAX;
use tests::{Cluster, programs, wait_until};
use version::{Kvcli, Version};
use workload::Workload;

const NODES: usize = 3;
/// The size limit of the key history, which is the smallest that a cluster accepts. Once the
/// history is full, both versions must drop the same changes, or their digests differ.
const HISTORY_BYTES: u64 = 4 << 20;

/// Runs the rolling upgrade and rollback between this version and the earlier release whose
/// programs are in `release_dir`; panics on a failure.
pub(crate) fn run(release_dir: &Path) -> bool {
    let old = Version::in_dir(release_dir);
    let new = Version::in_dir(programs::kvnode().parent().expect("a directory"));
    assert_ne!(old.number, new.number, "the versions must differ");

    let mut cluster = found(&old);
    cluster.serve_http();
    for node in 0..NODES {
        mixed::restart(&mut cluster, node, &old);
    }
    let old_admin = Kvcli::new(&old, &cluster, "root");
    let new_admin = Kvcli::new(&new, &cluster, "root");
    let level = old_admin.number("cluster level", "level");
    old_admin.run(&format!("cluster pin-level {level}"));
    old_admin.run(&format!("cluster history {HISTORY_BYTES}"));
    archive::save_old_cluster(&cluster, &old, &new);
    let mut keyed = KeyedWrites::new(&cluster);
    let workload = Workload::start(&old_admin, &new_admin, &new_admin);
    let mut test = Upgrade {
        cluster,
        versions: [&old; NODES],
        old_admin: &old_admin,
        new_admin: &new_admin,
        workload,
    };
    test.wait_full_history();

    for (step, version) in [("upgrade", &new), ("rollback", &old), ("second upgrade", &new)] {
        for node in 0..NODES {
            println!("{step}: n{} gets {}", node + 1, version.number);
            if node == 1 {
                // Each version must also recover a log that the other has not closed.
                test.cluster.kill(node);
                test.start(node, version);
            } else {
                test.install(node, version);
            }
            keyed.retry_and_write();
            // Until the last node has its turn, it runs the other version.
            let last = NODES - 1;
            if node != last {
                test.lead_and_send_snapshot(node, last);
                test.lead_and_send_snapshot(last, node);
            }
            for field in ["level", "pinned"] {
                assert_eq!(old_admin.number("cluster level", field), level, "{field}");
            }
        }
    }

    let level_max = u64::from(wire::LEVEL_MAX);
    assert!(level < level_max, "this version has no new level");
    let mut pinned_keys = String::new();
    // The log of these nodes is so short that the archiver could get a gap under load.
    test.workload.while_paused(|| {
        new_admin.run("backup pinned.backup");
        pinned_keys = new_admin.run(too_old::LASTING_KEYS);
        keyed.retry_and_write();
        archive::replay_across(&test.cluster, &old, &new, || {
            new_admin.run("cluster pin-level none");
            wait_until("the cluster has the level of this version", WAIT_MAX, || {
                new_admin.number("cluster level", "level") == level_max
            });
        });
    });
    keyed.retry_and_write();
    test.work_and_compare();
    test.workload.finish(&new_admin);
    test.cluster.wait_equal();
    too_old::expect_refusals(&mut test.cluster, &old, &new);
    too_old::go_back(test.cluster, &old, &pinned_keys);
    retained::go_back(&old, &new);
    true
}

/// Founds and starts a cluster without users, whose nodes all run the `kvnode` of `version`, and
/// waits until it has the level of that version.
fn found_without_users(version: &Version) -> Cluster {
    let mut cluster = Cluster::prepare(NODES);
    println!("after a failure, the nodes' files and logs stay in {}", cluster.path().display());
    for node in &mut cluster.nodes {
        std::fs::remove_dir_all(&node.data_dir).expect("the directory that this version has made");
        node.kvnode = version.kvnode();
    }
    cluster.init_all().expect("kvnode init");
    cluster.start_all();
    cluster.wait_healthy();
    let anybody = Kvcli::new(version, &cluster, "root").without_user();
    wait_until("the level has risen", WAIT_MAX, || {
        anybody.number("cluster level", "level") == anybody.number("cluster level", "supported")
    });
    cluster
}

/// Founds and starts a cluster of `version`, with the administrator `root` and the user `app`, who
/// may write below `app/`.
fn found(version: &Version) -> Cluster {
    let cluster = found_without_users(version);
    let root = Kvcli::new(version, &cluster, "root");
    let anybody = root.without_user();
    anybody.add_user("app");
    anybody.add_user("root");
    root.run("user grant root admin --all");
    root.run("user grant app write app/");
    cluster
}

/// A cluster under load, whose nodes change their versions.
struct Upgrade<'a> {
    cluster: Cluster,
    /// The version that each node runs.
    versions: [&'a Version; NODES],
    /// The `kvcli` of the earlier release, logged in as an admin.
    old_admin: &'a Kvcli,
    /// The `kvcli` of this version, logged in as an admin.
    new_admin: &'a Kvcli,
    workload: Workload,
}

impl<'a> Upgrade<'a> {
    /// Restarts a node with another version.
    fn install(&mut self, node: usize, version: &'a Version) {
        assert!(self.cluster.terminate(node).success());
        self.start(node, version);
    }

    /// Starts a node that is down with this version.
    fn start(&mut self, node: usize, version: &'a Version) {
        self.cluster.nodes[node].kvnode = version.kvnode();
        self.versions[node] = version;
        self.cluster.start_node(node);
        self.old_admin.run("wait --all");
        let status = self.cluster.status();
        assert_eq!(status.node(&self.cluster.nodes[node].name)["version"], version.number);
        self.work_and_compare();
    }

    /// Lets `leader` lead, and stops `follower` until only a snapshot can bring it up to date.
    fn lead_and_send_snapshot(&mut self, leader: usize, follower: usize) {
        let leader_name = self.cluster.nodes[leader].name.clone();
        // A stalled disk can cause an election, and then another node may send the snapshot.
        tests::wait::repeat(&format!("{leader_name} sends a snapshot"), || {
            self.new_admin.transfer_leader(&leader_name);
            // The snapshot would hide it if the follower applied this leader's entries wrongly.
            self.work_and_compare();
            assert!(self.cluster.terminate(follower).success());
            let index = |field| self.cluster.status().number(&leader_name, field).expect(field);
            let first_missing = index("last_log_index") + 1;
            wait_until("the leader has compacted its log", WAIT_MAX, || {
                index("first_log_index") > first_missing
            });
            let log_offset = self.cluster.log(follower).len();
            self.cluster.start_node(follower);
            self.new_admin.run("wait --all");
            self.work_and_compare();
            let log = self.cluster.log(follower).split_off(log_offset);
            let is_install = |line: &str| {
                line.contains("by a snapshot") && line.contains(&format!("from {leader_name}"))
            };
            if log.lines().any(is_install) { Ok(()) } else { Err(log) }
        });
        let sender = &self.versions[leader].name;
        let receiver = &self.versions[follower].name;
        assert_ne!(sender, receiver);
        println!("  {sender} has led, and has sent a snapshot to {receiver}");
    }

    /// Writes and reads at every node with the `kvcli` of both versions, and checks that all nodes
    /// then have the same digest.
    fn work_and_compare(&self) {
        self.workload.wait_progress();
        for admin in [self.old_admin, self.new_admin] {
            for node in &self.cluster.nodes {
                let kvcli = admin.at(&node.client_addr);
                let sum = kvcli.run("incr visits");
                assert_eq!(kvcli.run("get visits"), sum);
                // Other requests may move to the leader, but this one stays at the node.
                wait_until("the node has the write", WAIT_MAX, || {
                    kvcli.try_run("get --stale visits").expect_one_of(&[0, 1]).stdout
                        == sum.as_bytes()
                });
            }
        }
        self.wait_full_history();
        self.workload.while_paused(|| self.cluster.wait_equal());
    }

    /// Waits until the cluster's history of past key values is full, and has dropped old changes to
    /// stay within `HISTORY_BYTES`.
    fn wait_full_history(&self) {
        let history = |field| self.old_admin.number("cluster history", field);
        assert_eq!(history("budget_bytes"), HISTORY_BYTES);
        let oldest = history("oldest");
        wait_until("the history is full, and drops changes", WAIT_MAX, || {
            history("bytes") > HISTORY_BYTES * 3 / 4 && history("oldest") > oldest
        });
    }
}
