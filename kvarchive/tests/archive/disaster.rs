//! Clients write while nodes and archivers are killed and the bucket fails. Then all machines are
//! lost, and the archive must give back what the clients saw.

mod clients; // the writers
mod recording; // what a client saw, and the states that fit it

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clerk::{Clerk, Options};
use recording::{Moment, Recording};
use serde_json::Value;
use tests::page::blocks_under;
use tests::wait::{WAIT_MAX, let_pass};
use tests::{Cluster, CommandOutput, host};

use crate::archive::{Archive, Archiver, PAGE, shown, time_ms};
use crate::bucket::Bucket;
use crate::facts::{self, Backup};
use crate::mock_bucket::{self, Kind, MockBucket};

/// The environment variable that says for how many seconds faults are injected.
/// `cargo xtask soak archive` sets it.
const SECONDS: &str = "KVRAFT_ARCHIVE_SECONDS";

/// How many random moments are extracted and compared with the clients' recordings. Half are times,
/// and half are positions.
const MOMENTS: usize = 20;

/// The longest time for which no archiver runs.
const OUTAGE_MAX: Duration = Duration::from_mins(4);

#[test]
#[ignore = "full tier"]
fn after_faults_and_the_loss_of_all_machines_extracted_backups_match_what_the_clients_saw() {
    if host::lacks("s3", "after_faults_and_the_loss_of_all_machines") {
        return;
    }
    let bucket = Bucket::start();
    check(Site::start(Archive::in_bucket(&bucket), Server::Real(bucket), 2));
}

#[test]
#[ignore = "full tier"]
fn a_single_archiver_leaves_no_gap_although_it_is_down_for_long_and_its_bucket_fails() {
    let bucket = MockBucket::start();
    let mut archive = bucket.archive();
    archive.recipient = Some(archive.keygen("archive.key"));
    check(Site::start(archive, Server::Mock(bucket), 1));
}

fn check(mut site: Site) {
    let mut random = fastrand::Rng::with_seed(host::seed());
    let must_stop = AtomicBool::new(false);
    let clients = clients::prepare(&mut site.cluster, &mut random);
    site.start_what_is_down();
    site.archive.wait_until_current();
    let recordings: Vec<Recording> = std::thread::scope(|scope| {
        let stop = StopOnDrop(&must_stop);
        let threads =
            Vec::from_iter(clients.into_iter().map(|it| scope.spawn(|| it.run(&must_stop))));
        site.inject_faults(&mut random);
        // The disaster comes at any time between two uploads.
        site.archive.wait_until_current();
        let_pass(Duration::from_millis(random.u64(..4000)));
        drop(stop);
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    site.lose_every_machine();

    let status = site.archive.wait_for_status("status answers", |_| true);
    let writes: usize = recordings.iter().map(Recording::len).sum();
    host::report(format!("{writes} writes in {:?}; the archive: {status}", site.length));
    assert_eq!(status["gaps"].as_array().unwrap().len(), 0);
    compare_random_moments(&site.archive, &status, &recordings, &mut random);
    site.archive.read("verify", "--max-age 1d").expect_code(0);

    let latest = restore_as_on_the_page(&site);
    recording::compare(&recordings, &latest, Moment::Position(latest.position));
    let lost_ms = recording::lost_ms(&recordings, latest.position);
    host::report(format!(
        "the last {:.1} s of acknowledged writes were lost",
        lost_ms as f64 / 1e3
    ));
}

/// Sets a flag when it is dropped, so that the clients also end after a panic.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    KillLeader,
    KillAnyNode,
    KillAllNodes,
    KillArchiver,
    KillAllArchivers,
    /// All archivers stay down while the next faults come and go.
    LoseArchivers,
    StallBucket,
    ThrottleBucket,
    /// The bucket refuses all uploads.
    CloseBucket,
}

/// The server of the bucket. A real one can only stall.
enum Server {
    Real(Bucket),
    Mock(MockBucket),
}

impl Server {
    fn inject(&self, fault: Fault) {
        match self {
            Server::Real(bucket) => bucket.stall(),
            Server::Mock(bucket) => bucket.fail(move |request| match fault {
                Fault::ThrottleBucket => Some(mock_bucket::Fault::Error(503, "SlowDown")),
                Fault::CloseBucket => (request.kind == Kind::Put)
                    .then_some(mock_bucket::Fault::Error(403, "AccessDenied")),
                _ => Some(mock_bucket::Fault::Silence),
            }),
        }
    }

    fn heal(&self) {
        match self {
            Server::Real(bucket) => bucket.resume(),
            Server::Mock(bucket) => bucket.heal(),
        }
    }
}

/// The deployment under test: three nodes with default settings, and archivers that share a bucket.
struct Site {
    cluster: Cluster,
    archivers: Vec<Archiver>,
    archive: Archive,
    bucket: Server,
    archiver_count: usize,
    /// When the last long outage of the archivers ends, or has ended.
    outage_end: Option<Instant>,
    /// How long the faults go on.
    length: Duration,
}

impl Site {
    /// Starts the nodes, but no archiver yet.
    fn start(archive: Archive, bucket: Server, archiver_count: usize) -> Site {
        let seconds = std::env::var(SECONDS).map_or(20, |seconds| seconds.parse().expect(SECONDS));
        let length = Duration::from_secs(seconds);
        let mut cluster = Cluster::prepare(3);
        cluster.run_args.clear();
        cluster.start_all();
        cluster.wait_healthy();
        let archivers = Vec::new();
        Site { cluster, archivers, archive, bucket, archiver_count, outage_end: None, length }
    }

    fn start_what_is_down(&mut self) {
        self.cluster.start_all();
        // With several bases, some reverts and reads of old revisions reach back across one.
        let args = format!(
            "--token-file {} --base-interval {}s",
            clients::token_file(&self.cluster, "root").display(),
            (self.length.as_secs() / 10).max(5),
        );
        while self.archivers.len() < self.archiver_count && self.outage_end < Some(Instant::now()) {
            self.archivers.push(Archiver::spawn(self.archive.run_command(&self.cluster, &args)));
        }
        self.cluster.wait_healthy();
    }

    /// Injects faults in random pairs for at least `self.length`, each kind at least once. Halfway
    /// through, it also replaces a member.
    fn inject_faults(&mut self, random: &mut fastrand::Rng) {
        let began = Instant::now();
        let mut faults = [
            Fault::KillLeader,
            Fault::KillAnyNode,
            Fault::KillAllNodes,
            Fault::KillArchiver,
            Fault::KillAllArchivers,
            Fault::LoseArchivers,
            Fault::StallBucket,
            Fault::ThrottleBucket,
            Fault::CloseBucket,
        ];
        let mut is_replaced = false;
        let mut fault_count = 0;
        while began.elapsed() < self.length || !is_replaced {
            random.shuffle(&mut faults);
            for pair in faults.chunks(2) {
                let leader = self.cluster.leader();
                for fault in pair {
                    self.inject(*fault, leader, random);
                    fault_count += 1;
                }
                // A few of a long run's faults outlast the timeout of a request to the bucket.
                let longest_ms = if random.u8(..10) == 0 { 40_000 } else { 3000 };
                let lasts = Duration::from_millis(random.u64(..longest_ms)).min(self.length / 10);
                println!("{:.1?}: {pair:?} for {lasts:?}", began.elapsed());
                let_pass(lasts);
                self.bucket.heal();
                self.start_what_is_down();
                let_pass(Duration::from_millis(random.u64(..3000)));
                if !is_replaced && self.length / 2 < began.elapsed() {
                    self.replace_member(random.usize(..3));
                    is_replaced = true;
                }
            }
        }
        self.outage_end = None;
        self.start_what_is_down();
        host::report(format!("{fault_count} faults, and one member was replaced"));
    }

    fn inject(&mut self, fault: Fault, leader: usize, random: &mut fastrand::Rng) {
        match fault {
            Fault::KillLeader => _ = self.cluster.nodes[leader].kill().unwrap(),
            Fault::KillAnyNode => _ = self.cluster.nodes[random.usize(..3)].kill().unwrap(),
            Fault::KillAllNodes => self.cluster.kill_all(),
            Fault::KillArchiver => {
                random.shuffle(&mut self.archivers);
                self.kill_archivers(1);
            }
            Fault::KillAllArchivers => self.kill_archivers(2),
            Fault::LoseArchivers => {
                let outage = (self.length / 4).min(OUTAGE_MAX);
                // The archivers get as much time to work.
                if self.outage_end.is_none_or(|end| outage < end.elapsed()) {
                    self.outage_end = Some(Instant::now() + outage);
                    println!("no archiver for {outage:?}");
                    self.kill_archivers(2);
                }
            }
            Fault::StallBucket | Fault::ThrottleBucket | Fault::CloseBucket => {
                self.bucket.inject(fault);
            }
        }
    }

    fn kill_archivers(&mut self, count: usize) {
        for archiver in self.archivers.drain(..count.min(self.archivers.len())) {
            print!("{}", archiver.kill());
        }
    }

    /// Replaces the member with index `number`: kills it, deletes its data, and lets a new node
    /// join at the same addresses.
    fn replace_member(&mut self, number: usize) {
        self.cluster.kill(number);
        let node = &self.cluster.nodes[number];
        std::fs::remove_dir_all(&node.data_dir).unwrap();
        let member = format!("{}={}", node.name, node.peer_addr);
        self.cluster.kvcli(["member", "replace", &node.name, &member]).expect_code(0);
        let other = &self.cluster.nodes[(number + 1) % 3];
        CommandOutput::run(node.join_command(&other.peer_addr), b"").expect_code(0);
        self.cluster.start_node(number);
        self.cluster.kvcli(["wait", "--all"]).expect_code(0);
    }

    fn lose_every_machine(&mut self) {
        self.kill_archivers(2);
        self.cluster.kill_all();
        for node in &self.cluster.nodes {
            std::fs::remove_dir_all(&node.data_dir).unwrap();
        }
    }
}

/// Extracts backups of random moments in the archive, and compares them with the recordings.
/// `extract` may refuse a moment only if it is a time, and `status` lists it in a range that can be
/// restored only by position.
fn compare_random_moments(
    archive: &Archive,
    status: &Value,
    recordings: &[Recording],
    random: &mut fastrand::Rng,
) {
    let ranges = |kind: &str| status[kind].as_array().unwrap();
    let first = &ranges("restorable").first().unwrap()["from"];
    let last = &ranges("restorable").last().unwrap()["to"];
    let position = |bound: &Value| bound["position"].as_u64();
    let mut compared_count = 0;
    let mut refused_count = 0;
    let mut early_ms = Vec::new();
    while compared_count < MOMENTS {
        let is_time = compared_count % 2 == 0;
        let measure = |bound| if is_time { time_ms(bound) } else { position(bound) };
        let drawn = random.u64(measure(first).unwrap()..=measure(last).unwrap());
        let (moment, at) = match is_time {
            true => (Moment::TimeMs(drawn), shown(drawn)),
            false => (Moment::Position(drawn), drawn.to_string()),
        };
        match archive.extract(&format!("--at {at}")) {
            Ok(backup) => {
                early_ms.extend(recording::compare(recordings, &backup, moment));
                compared_count += 1;
            }
            Err(ran) => {
                let mut holes = ranges("untimed").iter().filter(|_| is_time);
                let is_announced = holes.any(|hole| {
                    measure(&hole["from"]) < Some(drawn)
                        && measure(&hole["to"]).is_none_or(|to| drawn < to)
                });
                assert!(ran.code == 1 && is_announced, "{ran}\n{status:#}");
                refused_count += 1;
                assert!(refused_count < 5 * MOMENTS, "most moments are refused: {status:#}");
            }
        }
    }
    host::report(format!(
        "{MOMENTS} moments match, {refused_count} were refused; writes that were dated before they \
         began, in ms: {early_ms:?}"
    ));
}

/// Extracts the latest state and restores a new cluster from it, with the commands in
/// `docs/operate/backup.md`. Checks that cluster's keys, and returns the backup.
fn restore_as_on_the_page(site: &Site) -> Backup {
    site.archive.shell(&blocks_under(PAGE, "Lose every machine").concat()).expect_code(0);
    let latest = Backup::read(&std::fs::read(site.archive.path("latest.backup")).unwrap());

    let mut cluster = Cluster::prepare(1);
    let node = &cluster.nodes[0];
    std::fs::remove_dir_all(&node.data_dir).unwrap();
    // The other lines start services and add members. The test of the package runs those.
    let blocks = blocks_under(PAGE, "Restore the whole cluster").concat();
    let script = Vec::from_iter(blocks.lines().filter(|line| line.contains("monday.backup")))
        .join("\n")
        .replace("monday.backup", "latest.backup")
        .replace("/var/lib/kvnode/n1", &node.data_dir.display().to_string())
        .replace("10.0.0.1:7217", &node.peer_addr);
    site.archive.shell(&script).expect_code(0);
    cluster.start_node(0);
    cluster.wait_healthy();

    let token_file = clients::token_file(&site.cluster, "root");
    let options = Options::default().with_timeout(WAIT_MAX).with_token_file(token_file);
    let mut restored = facts::keys_of(&Clerk::new([cluster.endpoints()], options).unwrap());
    // The short leases go on expiring in the new cluster.
    let mut expected = latest.keys();
    for keys in [&mut restored, &mut expected] {
        keys.remove(&clients::expiring_key());
    }
    assert_eq!(restored, expected);
    host::report(format!("a new cluster has the {} keys of the latest state", restored.len()));
    latest
}
