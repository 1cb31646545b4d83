//! Tests `kvcli revert --until`, with the old values from an archive or from the key history.

use std::time::Duration;

use tests::{Cluster, CommandOutput};

use crate::archive::Archive;
use crate::facts::text;
use crate::gaps::write_until_dropped;
use crate::writer::Writer;

/// A cluster with one node, and its archive.
struct Site {
    cluster: Cluster,
    archive: Archive,
}

impl Site {
    fn start() -> Site {
        let site = Site { cluster: Cluster::start(1), archive: Archive::encrypted() };
        site.save();
        site
    }

    fn kvcli(&self, args: &str) -> CommandOutput {
        self.cluster.kvcli(args.split(' '))
    }

    /// Runs writes, which are separated by commas, and returns the position of the last.
    fn write(&self, commands: &str) -> u64 {
        let mut position = 0;
        for command in commands.split(", ") {
            let ran = self.kvcli(&format!("-o json {command}")).expect_code(0);
            let written: serde_json::Value = serde_json::from_slice(&ran.stdout).unwrap();
            position = written["position"].as_u64().unwrap();
        }
        position
    }

    /// Runs later commands as a new user `name`, who needs no roles.
    fn log_in_as(&mut self, name: &str) {
        let file = self.archive.path(name).display().to_string();
        self.kvcli(&format!("user add {name}")).expect_code(0);
        self.kvcli(&format!("user token {name} {file}")).expect_code(0);
        self.cluster.kvcli_args = vec![format!("--token-file={file}")];
    }

    fn save(&self) {
        self.archive.save(&self.cluster).expect_code(0);
    }

    /// Runs `kvcli revert` with the archive as its source.
    fn revert(&self, args: &str) -> CommandOutput {
        let key = self.archive.path("archive.key");
        let source = format!("--archive {} --key-file {}", self.archive.target, key.display());
        self.kvcli(&format!("revert {args} {source}"))
    }

    fn keys(&self) -> String {
        text(&self.kvcli("dump").expect_code(0).stdout).replace('\t', "=").replace('\n', " ")
    }

    /// Makes a mistake in the namespace `a` and beside it, and then writes some of its keys again.
    /// Returns the options that name the mistake.
    fn make_mistake(&self) -> String {
        let keys = ["a/back", "a/changed", "a/deleted", "a/gone", "a/newer", "a/too", "b"];
        let start = self.write(&keys.map(|key| format!("put {key} 1")).join(", "));
        let end = self.write(
            "delete --prefix a/ --yes, put a/changed 2, put a/created 2, put a/newer 2, put b 2",
        );
        self.write("put a/newer 3, put a/back 3, put a/gone 3, delete a/gone, put a/later 3");
        format!("--to {start} --until {end}")
    }

    /// Creates and deletes a key that the mistake has deleted.
    fn write_briefly(&self) {
        self.write("put a/too 3, delete a/too");
    }
}

const UNDONE: &str = "a/back=3 a/changed=1 a/deleted=1 a/later=3 a/newer=3 b=2 ";

#[test]
fn a_revert_from_the_archive_undoes_a_span_and_leaves_alone_what_was_written_since() {
    let site = Site::start();
    let span = site.make_mistake();
    site.save();
    site.kvcli("compact now").expect_code(0);
    // Only the archive knows of `a/gone`, and only the history of `a/too`.
    site.save();
    site.write_briefly();
    let before = site.keys();
    site.kvcli(&format!("revert --prefix a/ {span} --yes")).expect_code(7);
    site.revert(&format!("--prefix a/ {span}")).expect_code(2).expect_output(&["--yes"]);
    let left_alone = ["alone: a/back", "alone: a/gone", "alone: a/newer", "alone: a/too"];
    site.revert(&format!("--prefix a/ {span} --dry-run")).expect_code(0).expect_output(&left_alone);
    site.revert(&format!("a/ {span} --yes"))
        .expect_code(0)
        .expect_output(&["did you mean --prefix"]);
    assert_eq!(site.keys(), before);

    for reverted in ["3\n", "0\n"] {
        let ran = site.revert(&format!("--namespace a --all {span} --yes")).expect_code(0);
        assert_eq!((&*text(&ran.stdout), &*site.keys()), (reverted, UNDONE));
    }
}

#[test]
fn a_revert_from_the_archive_sees_what_was_written_after_a_gap_and_warns_of_the_gap() {
    let site = Site::start();
    let span = site.make_mistake();
    site.save();
    let writer = Writer::new(&site.cluster);
    write_until_dropped(&site.cluster, &writer, writer.fill(1), |_| {});
    site.archive.save(&site.cluster).expect_code(7);
    site.write_briefly();
    site.write("delete filler");
    site.kvcli("compact now").expect_code(0);
    site.archive.save(&site.cluster).expect_code(0);
    let ran = site.revert(&format!("--prefix a/ {span} --yes")).expect_code(0);
    ran.expect_output(&["the archive lacks changes after position"]);
    assert_eq!(site.keys(), UNDONE);
}

#[test]
fn a_revert_until_now_also_undoes_what_the_archive_does_not_have_yet() {
    let site = Site::start();
    let start = site.write("put both 1, put early 1, put late 1, put same 1");
    site.write("put both 2, put early 2, put same 2");
    site.save();
    site.write("put both 3, put late 3, put new 3, put same 2");
    let args = format!("--all --to {start} --until now --yes");
    site.revert(&args).expect_code(0);
    assert_eq!(site.keys(), "both=1 early=1 late=1 same=1 ");
    site.kvcli("compact now").expect_code(0);
    site.revert(&args).expect_code(7).expect_output(&["the archive ends before the history"]);
}

#[test]
fn a_revert_from_the_history_undoes_a_span_and_leaves_alone_what_was_written_since() {
    let site = Site::start();
    let span = site.make_mistake();
    site.write_briefly();
    site.kvcli(&format!("revert --namespace a --all {span} --yes")).expect_code(0);
    assert_eq!(site.keys(), UNDONE);
}

#[test]
fn a_revert_from_the_archive_brings_back_a_delete_that_was_too_large_for_the_history() {
    let site = Site::start();
    site.kvcli("cluster history 4MiB").expect_code(0);
    let clerk = site.cluster.clerk();
    for number in 0..12 {
        clerk.put(format!("big/{number}"), vec![b'a' + number; 1 << 20]).unwrap();
    }
    let before = site.keys();
    let deleted = site.write("delete --prefix big/ --yes");
    site.save();
    let span = format!("--to {} --until {deleted}", deleted - 1);
    site.revert(&format!("--prefix big/ {span} --yes")).expect_code(0);
    assert!(site.keys() == before);
}

#[test]
fn a_revert_from_the_archive_gives_a_deleted_key_its_time_left_and_leaves_out_an_expired_one() {
    let site = Site::start();
    site.write("put --ttl 1h a/deleted 1");
    let start = site.write("put --ttl 100ms a/expired 1");
    site.write("delete a/deleted");
    tests::wait_until("it expires", tests::wait::WAIT_MAX, || site.keys().is_empty());
    site.save();
    let ran = site.revert(&format!("--prefix a/ --to {start} --until now --yes"));
    ran.expect_code(1).expect_output(&["left out: a/expired, because its time had run out"]);
    let record = site.cluster.clerk().get("a/deleted").unwrap().record.unwrap();
    assert!(Duration::from_millis(record.remaining_ms.unwrap()) <= Duration::from_hours(1));
}

#[test]
fn a_revert_refuses_a_span_that_the_archive_of_this_cluster_does_not_have() {
    let site = Site::start();
    let start = site.write("put a 1");
    let end = site.write("put a 2");
    let span = format!("a --to {start} --until {end} --yes");
    site.revert(&span).expect_code(1).expect_output(&["the archive ends there"]);
    site.save();
    site.revert(&format!("a --to {start} --yes")).expect_code(2).expect_output(&["--until"]);
    let backwards = site.revert(&format!("a --to {end} --until {start} --yes"));
    backwards.expect_code(2).expect_output(&["earlier than --to"]);
    let other = Site { cluster: Cluster::start(1), archive: site.archive };
    other.revert(&span).expect_code(1).expect_output(&["no archive of this cluster"]);
}

#[test]
fn changes_and_a_revert_name_the_users_even_of_a_delete_that_was_too_large_for_the_history() {
    let mut site = Site::start();
    site.kvcli("cluster history 4MiB").expect_code(0);
    for number in 0..5 {
        site.cluster.clerk().put(format!("a/big/{number}"), vec![b'v'; 1 << 20]).unwrap();
    }
    let start = site.write("put a/small 1");
    site.log_in_as("ann");
    site.write("put a/small 2, put a/new 2");
    site.log_in_as("bob");
    let end = site.write("put a/small 3, delete --prefix a/big/ --yes");
    site.save();
    site.write("put a/new 4");
    let rows = |user| {
        let ran = site.archive.read("changes", &format!("--user {user}")).expect_code(0);
        let listed = text(&ran.stdout);
        Vec::from_iter(listed.lines().map(|row| row.splitn(3, '\t').last().unwrap().to_owned()))
    };
    assert_eq!(
        rows("ann")[..3],
        ["put\ta/small\t2\tann", "put\ta/new\t2\tann", "user\tbob\tadd\tann"]
    );
    assert_eq!(rows("bob"), ["put\ta/small\t3\tbob", "too-many\t\t\tbob"]);
    site.archive.read("changes", "--user cat").expect_code(1).expect_output(&["cat has changed"]);

    let plan = site.revert(&format!("a/new --to {start} --until now --dry-run")).expect_code(0);
    assert_eq!(text(&plan.stdout), "removed\ta/new\t4\t\tchanged by ann, bob\n");
    let ran = site.revert(&format!("--prefix a/ --to {start} --until {end} --yes")).expect_code(0);
    ran.expect_output(&["+ a/big/0 (changed by bob)", "- a/small (changed by ann, bob)  3"]);
}

#[test]
fn changes_lists_the_changes_of_users_unless_it_is_given_a_prefix() {
    let site = Site::start();
    site.write("user add app, user grant app write app/, put app/k v, user remove app");
    site.kvcli("user remove app").expect_code(1);
    site.save();
    let rows = |args| {
        let listed = text(&site.archive.read("changes", args).expect_code(0).stdout);
        Vec::from_iter(listed.lines().map(|row| row.splitn(3, '\t').last().unwrap().to_owned()))
    };
    let put = "put\tapp/k\tv";
    let all =
        ["user\tapp\tadd", "user\tapp\tgrant write app/", put, "user\tapp\tremove; had write app/"];
    assert_eq!(rows(""), all);
    assert_eq!(rows("--prefix app"), [put]);
}
