//! Tests a cluster with nodes of two releases, while random writes keep its key history full. Both
//! releases must keep and drop exactly the same changes, or their digests differ.

use std::path::Path;
use std::time::{Duration, Instant};

use clerk::{Clerk, ClerkError, Index};
use tests::{Cluster, programs};

use super::version::{Kvcli, Version};
use super::{NODES, found_without_users};

/// The size limit of the key history, large enough that the history's prefix tree gets several
/// levels deep.
const HISTORY_BYTES: u64 = 16 << 20;
const WRITERS: usize = 32;
/// The time for which the writers work between two comparisons of the digests.
const ROUND: Duration = Duration::from_secs(10);

/// Runs a cluster with nodes of this version and of the release in `release_dir` for `seconds`.
/// Panics if their digests differ. Returns whether the key history was nearly full in most rounds,
/// without which the test proves little.
pub(crate) fn run(release_dir: &Path, seconds: u64) -> bool {
    let old = Version::in_dir(release_dir);
    let new = Version::in_dir(programs::kvnode().parent().expect("a directory"));
    let mut cluster = found_without_users(&old);
    let admin = Kvcli::new(&new, &cluster, "root").without_user();
    admin.run(&format!("cluster pin-level {}", admin.number("cluster level", "level")));
    admin.run(&format!("cluster history {HISTORY_BYTES}"));
    restart(&mut cluster, 0, &new);

    let clerk = cluster.clerk();
    let mut random = fastrand::Rng::with_seed(tests::host::seed());
    let began = Instant::now();
    let mut full_count = 0;
    let mut round = 0;
    while began.elapsed().as_secs() < seconds {
        write_for_a_round(&clerk, &mut random);
        cluster.wait_equal();
        let history = |field| admin.number("cluster history", field);
        full_count += usize::from(history("bytes") > HISTORY_BYTES * 9 / 10);
        // The first node stays new and the last one old. The one between changes its version, and
        // so loads a snapshot that the other has written.
        restart(&mut cluster, 1, if round % 2 == 0 { &new } else { &old });
        admin.transfer_leader(&format!("n{}", 1 + random.usize(..NODES)));
        if round % 3 == 2 {
            let last = clerk.put("last", "").expect("a put").position.0;
            clerk.compact(Index(random.u64(history("oldest") + 1..=last))).expect("a compaction");
        }
        admin.run(&format!("cluster history --age {}", ["10m", "2s"][usize::from(round % 5 == 4)]));
        round += 1;
    }
    cluster.wait_equal();
    println!("{round} rounds with equal digests, {full_count} of them with a full history");
    2 * full_count > round
}

pub(super) fn restart(cluster: &mut Cluster, node: usize, version: &Version) {
    assert!(cluster.terminate(node).success());
    cluster.nodes[node].kvnode = version.kvnode();
    cluster.start_node(node);
    cluster.wait_healthy();
}

pub(super) fn write_for_a_round(clerk: &Clerk, random: &mut fastrand::Rng) {
    let began = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..WRITERS {
            let mut random = random.fork();
            scope.spawn(move || {
                while began.elapsed() < ROUND {
                    write(clerk, &mut random);
                }
            });
        }
    });
}

/// Makes one random put, append or delete. The keys are skewed, so that a few prefixes and keys get
/// most writes.
fn write(clerk: &Clerk, random: &mut fastrand::Rng) {
    let mut skewed = |bits: u32| {
        let bits = random.u32(..=bits);
        random.usize(..1 << bits)
    };
    let prefix = format!("{:x}/", skewed(8));
    let key = format!("{prefix}{}", skewed(10));
    let value = vec![b'v'; skewed(13)];
    let written = match random.u32(..1_000) {
        0 => clerk.delete_prefix(prefix).map(drop),
        1..150 => clerk.delete(key).map(drop),
        150..400 => clerk.append(key, &value[..value.len().min(64)]).map(drop),
        _ => clerk.put(key, value).map(drop),
    };
    assert!(matches!(written, Ok(()) | Err(ClerkError::KeyNotFound)), "{written:?}");
}
