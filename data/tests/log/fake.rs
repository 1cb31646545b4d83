//! Tests that `FakeDisk::survives` correctly predicts what simulated power cuts keep.

use data::{Disk, FakeDisk};
use fastrand::Rng;

/// Makes random writes, syncs, failed syncs, renames and removals.
fn scribble(disk: &mut FakeDisk, rng: &mut Rng) {
    let path = |rng: &mut Rng| ["a", "b", "c"][rng.usize(..3)];
    for _ in 0..rng.usize(1..40) {
        let name = path(rng);
        let other = path(rng);
        let Ok(file) = disk.open(name).or_else(|_| disk.create(name)) else { continue };
        match rng.u8(..8) {
            0..4 => {
                let bytes = vec![rng.u8(..3); rng.usize(1..1500)];
                file.write_at(rng.u64(..2000), &bytes).expect("enough space");
            }
            4 => file.sync().expect("nothing fails"),
            5 => disk.sync_dir("").expect("nothing fails"),
            6 => {
                disk.fail_sync_after(0);
                file.sync().expect_err("it was told to fail");
            }
            _ if rng.bool() => disk.rename(name, other).expect("it exists"),
            _ => disk.remove(name).expect("it exists"),
        }
    }
}

#[test]
fn the_fake_disk_keeps_synced_bytes_in_every_power_cut_and_may_lose_others() {
    let mut survivors = 0;
    let mut others = 0;
    let mut lost = 0;
    for seed in 0..400 {
        let mut rng = Rng::with_seed(seed);
        let mut disk = FakeDisk::new();
        scribble(&mut disk, &mut rng);
        for path in disk.files() {
            let before = disk.content(&path).expect("it is listed");
            let from = rng.usize(..=before.len());
            let to = rng.usize(from..=before.len());
            let survives = disk.survives(&path, from as u64, to as u64);
            let mut is_lost = false;
            for cut in 0..40 {
                let disk = disk.fork();
                disk.crash(cut);
                let stays = disk
                    .content(&path)
                    .is_some_and(|after| after.get(from..to) == Some(&before[from..to]));
                assert!(
                    stays || !survives,
                    "seed {seed}: {path} {from}..{to} was to survive power cut {cut}"
                );
                is_lost |= !stays;
            }
            survivors += u32::from(survives);
            others += u32::from(!survives);
            lost += u32::from(is_lost);
        }
    }
    // It may doubt what is safe after all, such as a file that was renamed and renamed back, but
    // not often.
    assert!(
        survivors > 50 && lost > 50 && others - lost < others / 10,
        "{survivors} survive, {others} do not, {lost} were lost"
    );
}
