//! The simulator uses the real formats of logs, snapshots and identities: the files of its
//! simulated disks are copied to a real directory, and `kvnode dump` must read them to the last
//! entry.

use std::path::Path;

use sim::{Plan, Profile, Run};
use tests::cli::CommandOutput;

fn write_out(files: &[(String, Vec<u8>)], dir: &Path) {
    for (path, content) in files {
        let path = dir.join(path);
        std::fs::create_dir_all(path.parent().expect("a file in the directory"))
            .expect("disk space for it");
        std::fs::write(path, content).expect("disk space for it");
    }
}

#[test]
#[ignore = "full tier"]
fn kvnode_dump_reads_the_disks_of_simulated_nodes() {
    let mut read = 0;
    let mut snapshots = 0;
    for seed in 1..=6 {
        let mut run = Run::new(&Plan::draw(seed, 3, Profile::Default));
        while run.advance(u64::MAX).unwrap_or_else(|failure| panic!("{failure}")).is_none() {}
        for (node, view) in run.nodes().into_iter().enumerate() {
            let Some(view) = view else { continue };
            let dir = tempfile::tempdir().expect("a directory");
            write_out(&run.files(node), dir.path());
            let dump =
                CommandOutput::kvnode(["dump".as_ref(), dir.path().as_os_str()]).expect_code(0);
            let text = String::from_utf8_lossy(&dump.stdout);
            let contains = |words: &str| {
                assert!(
                    text.contains(words),
                    "seed {seed}: n{}: nothing says {words:?} in\n{text}",
                    node + 1
                )
            };
            contains(&format!("n{}", node + 1));
            contains(&view.last.to_string());
            if view.snapshot_index.0 > 0 {
                contains(&format!("up to {}/", view.snapshot_index));
                snapshots += 1;
            }
            read += 1;
        }
    }
    assert!(read > 12 && snapshots > 2, "{read} directories with {snapshots} snapshots");
}
