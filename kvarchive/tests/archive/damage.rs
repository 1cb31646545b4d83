//! Tests archives in which an object (a stored file) is missing, truncated, altered, swapped or
//! from another cluster. `extract` must give either the right state or an error.

use std::fs;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use test_support::effort;
use tests::Cluster;

use crate::archive::{Archive, file_name, now_ms, position_in_name, shown};
use crate::facts::text;
use crate::writer::Writer;

/// Starts a cluster and fills `archive` from it: one base, three writes in separate log objects,
/// and an empty log object at the end. Returns the writer, and a time in Unix milliseconds between
/// the second and third writes.
fn fill(archive: &Archive) -> (Writer, u64) {
    let cluster = Cluster::start(1);
    let mut writer = Writer::new(&cluster);
    let archiver = archive.start(&cluster, "");
    archive.wait_until_current();
    let times_ms = [(); 3].map(|()| {
        archive.wait_for_position(writer.write());
        now_ms()
    });
    archiver.stop();
    let archiver = archive.start(&cluster, "");
    archive.wait_for_status("the cluster is idle", |status| status["idle_since"].is_string());
    archiver.stop();
    // Only a later object shows that one is missing, so the last must have no entry, not even a
    // report.
    let has_entries = |object: &PathBuf| position_in_name(object, 0) < position_in_name(object, 1);
    for object in archive.objects("log").into_iter().rev().take_while(has_entries) {
        fs::remove_file(object).unwrap();
    }
    (writer, times_ms[1])
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Damage {
    Missing,
    Cut,
    Altered,
    /// The object and the next one in the archive have exchanged their contents.
    Swapped,
    /// The object has the content of the next one in the archive. The checksum in its name matches
    /// the new length, so a listing of the archive does not reveal the damage.
    Disguised,
    /// The object is replaced by one of another cluster.
    Foreign,
    /// The object is replaced by one of another cluster. The checksum in its name matches the new
    /// length, so a listing of the archive does not reveal the damage.
    DisguisedForeign,
}

impl Damage {
    fn apply(self, object: &Path, next: &Path, foreign: &Path) {
        let mut bytes = fs::read(object).unwrap();
        let middle = bytes.len() / 2;
        match self {
            Damage::Missing => fs::remove_file(object).unwrap(),
            Damage::Cut => fs::write(object, &bytes[..middle]).unwrap(),
            Damage::Altered => {
                bytes[middle] ^= 1;
                fs::write(object, bytes).unwrap();
            }
            Damage::Swapped => {
                fs::copy(next, object).unwrap();
                fs::write(next, bytes).unwrap();
            }
            Damage::Disguised => disguise(object, &fs::read(next).unwrap()),
            Damage::Foreign => _ = fs::copy(foreign, object).unwrap(),
            Damage::DisguisedForeign => disguise(object, &fs::read(foreign).unwrap()),
        }
    }
}

/// Replaces the content of an archive file with `bytes`, and renames the file so that the checksum
/// in its name matches the new length.
fn disguise(object: &Path, bytes: &[u8]) {
    let target = object.ancestors().nth(3).unwrap();
    let path = object.strip_prefix(target).unwrap().to_str().unwrap();
    let (stem, end) = path.rsplit_once('-').unwrap();
    let (_, extension) = end.split_once('.').unwrap();
    let check = crc32c::crc32c(format!("{stem}-{}", bytes.len()).as_bytes());
    fs::remove_file(object).unwrap();
    fs::write(target.join(format!("{stem}-{check:08x}.{extension}")), bytes).unwrap();
}

/// Fills `archive`, and applies each kind of [`Damage`] to each of its objects in turn. Checks that
/// `extract` gives the right state or an error, and that `verify` fails unless the damage is only
/// the loss of an object that no restore needs.
fn damage_each_object(archive: &Archive) {
    let (writer, time_ms) = fill(archive);
    let mut other = Archive::unencrypted();
    other.recipient.clone_from(&archive.recipient);
    fill(&other);
    let foreign = other.all_objects();

    let moments = [writer.positions[0].to_string(), shown(time_ms), "latest".to_owned()];
    let intact = moments.each_ref().map(|at| archive.extract(&format!("--at {at}")).unwrap());
    writer.expect_first(1, &intact[0]);
    assert!(writer.positions[1] <= intact[1].position);
    writer.expect_all(&intact[2]);
    archive.read("verify", "--max-age 1d").expect_code(0);

    let base = position_in_name(&archive.objects("base")[0], 0);
    let mut objects = archive.all_objects();
    // Nothing reads the log from before the base.
    objects.retain(|object| is_base(object) || base <= position_in_name(object, 1));
    let saved = Vec::from_iter(archive.all_objects().into_iter().map(|it| (fs::read(&it), it)));
    use Damage::*;
    for damage in [Missing, Cut, Altered, Swapped, Disguised, Foreign, DisguisedForeign] {
        for (number, object) in objects.iter().enumerate() {
            // The quick tier takes the base, and the object with the second write.
            if effort::is_quick() && !is_base(object) && !holds(object, writer.positions[1]) {
                continue;
            }
            println!("{damage:?}: {}", file_name(object));
            let next = &objects[(number + 1) % objects.len()];
            damage.apply(object, next, &foreign[number % foreign.len()]);
            let is_needed = is_base(object)
                || position_in_name(object, 0).max(base) < position_in_name(object, 1);
            for (at, intact) in moments.iter().zip(&intact) {
                match archive.extract(&format!("--at {at}")) {
                    Ok(backup) => assert_eq!(backup, *intact, "at {at}"),
                    Err(ran) => _ = ran.expect_code(1),
                }
            }
            if is_needed || damage != Missing {
                archive.read("verify", "--max-age 1d").expect_code(1);
            }
            for object in archive.all_objects() {
                fs::remove_file(object).unwrap();
            }
            for (bytes, object) in &saved {
                fs::write(object, bytes.as_ref().unwrap()).unwrap();
            }
        }
    }
    archive.read("verify", "--max-age 1d").expect_code(0);
}

fn is_base(object: &Path) -> bool {
    object.parent().unwrap().ends_with("base")
}

/// Returns whether a log object has the entry at `position`.
fn holds(object: &Path, position: u64) -> bool {
    position_in_name(object, 0) < position && position <= position_in_name(object, 1)
}

#[test]
fn any_damage_of_an_unencrypted_object_fails_verify_and_never_extracts_a_wrong_state() {
    damage_each_object(&Archive::unencrypted());
}

#[test]
#[ignore = "full tier"]
fn any_damage_of_an_encrypted_object_fails_verify_and_never_extracts_a_wrong_state() {
    damage_each_object(&Archive::encrypted());
}

/// An unencrypted log object, decompressed and split so that a test can alter it.
struct Unpacked {
    path: PathBuf,
    /// The object's header line, which ends with the digest of the state after its entries.
    line: String,
    entries: Vec<u8>,
}

impl Unpacked {
    /// Unpacks the log object that holds the writer's second write, and alters that write's value
    /// in memory.
    fn with_other_value(archive: &Archive, writer: &Writer) -> Unpacked {
        let path = archive.objects("log").into_iter().find(|it| holds(it, writer.positions[1]));
        let path = path.unwrap();
        let mut line = Vec::new();
        GzDecoder::new(fs::File::open(&path).unwrap()).read_to_end(&mut line).unwrap();
        let mut entries = line.split_off(line.iter().position(|byte| *byte == b'\n').unwrap() + 1);
        let offset = entries.windows(8).position(|bytes| bytes == b"value 1.").unwrap();
        entries[offset] = b'V';
        Unpacked { path, line: text(&line), entries }
    }

    fn remove_digest(&mut self) {
        self.line = format!("{} -\n", self.line.rsplit_once(' ').unwrap().0);
    }

    /// Writes the altered object, with valid checksums, in place of the original. It is stored
    /// without compression, so its length and hence its file name differ from the original's.
    fn store(&self) {
        let mut gzip = GzEncoder::new(Vec::new(), Compression::none());
        gzip.write_all(&[self.line.as_bytes(), &self.entries].concat()).unwrap();
        disguise(&self.path, &gzip.finish().unwrap());
    }
}

#[test]
fn a_replay_that_ends_in_another_state_than_the_cluster_had_is_refused() {
    let archive = Archive::unencrypted();
    let (writer, _) = fill(&archive);
    Unpacked::with_other_value(&archive, &writer).store();
    let words = ["another state than the cluster had"];
    archive.expect_refusal("", 1, &words);
    archive.expect_refusal(&format!("--at {}", writer.positions[1]), 1, &words);
    archive.read("verify", "").expect_code(1).expect_output(&words);
}

#[test]
fn an_object_without_a_digest_is_checked_by_a_later_digest_or_else_extract_warns() {
    let archive = Archive::unencrypted();
    let (writer, _) = fill(&archive);
    let mut altered = Unpacked::with_other_value(&archive, &writer);
    altered.remove_digest();
    altered.store();
    let at = format!("--at {}", writer.positions[1]);
    archive.expect_refusal(&at, 1, &["another state than the cluster had"]);

    for object in archive.objects("log") {
        if writer.positions[1] <= position_in_name(&object, 0) {
            fs::remove_file(object).unwrap();
        }
    }
    archive.read("extract", &format!("- {at}")).expect_code(0).expect_output(&["were not checked"]);
}

#[test]
fn overlapping_objects_with_different_entries_are_refused() {
    let archive = Archive::unencrypted();
    let (writer, _) = fill(&archive);
    let mut copy = Unpacked::with_other_value(&archive, &writer);
    let original = fs::read(&copy.path).unwrap();
    copy.remove_digest();
    copy.store();
    fs::write(&copy.path, original).unwrap();
    let words = ["has other entries than the objects that it overlaps"];
    archive.expect_refusal("", 1, &words);
    archive.read("verify", "").expect_code(1).expect_output(&words);
}
