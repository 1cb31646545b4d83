//! Tests who may read the cluster's log to archive it, and who can decrypt the archive.

use std::path::PathBuf;

use tests::wait::WAIT_MAX;
use tests::{Cluster, host, wait_until};

use crate::archive::{Archive, Archiver};
use crate::facts::{Item, text};
use crate::writer::Writer;

#[test]
fn over_tls_only_the_role_backup_or_an_admin_of_all_keys_can_archive() {
    let archive = Archive::unencrypted();
    let mut cluster = Cluster::prepare(1);
    let (host, _) = cluster.nodes[0].client_addr.split_once(':').unwrap();
    let script = format!(
        "kvnode certs init; kvnode certs node n1 {host}
        for user in root reader app saver; do kvnode certs client $user; done"
    );
    archive.shell(&script).expect_code(0);
    let tls =
        |name: &str| format!("--tls={}", archive.path(&format!("certs/{name}.pem")).display());
    cluster.nodes[0].run_args.push(tls("node-n1"));
    cluster.kvcli_args.push(tls("client-root"));
    cluster.start_all();
    cluster.wait_healthy();
    for command in [
        "user add root",
        "user grant root admin --all",
        "user add reader",
        "user grant reader write --all",
        "user add app",
        "user grant app admin app/",
        "user add saver",
        "user grant saver backup --all",
        "put secret 42",
    ] {
        cluster.kvcli(command.split(' ')).expect_code(0);
    }

    for user in ["client-reader", "client-app"] {
        archive.start(&cluster, &tls(user)).expect_exit(5, "may not back up all keys");
    }
    assert!(archive.all_objects().is_empty());
    archive.catch_up(&cluster, &tls("client-root"));
    let as_saver = archive.archiver_command("save", &cluster, &tls("client-saver"));
    let saved = tests::CommandOutput::run(as_saver, b"").expect_code(0);
    assert!(!saved.stderr.contains("warning"), "{saved}");
    assert_eq!(archive.extract("").unwrap().facts[&Item::Key("secret".to_owned())], "42");
}

/// Runs an archiver whose clock starts 340 days ahead and advances by a day each second. No cluster
/// is needed, because the archiver also warns while it waits for one.
#[test]
fn a_running_archiver_warns_every_day_that_its_certificate_expires() {
    if host::lacks("faketime", "a_running_archiver_warns_every_day_that_its_certificate_expires") {
        return;
    }
    let archive = Archive::unencrypted();
    archive.shell("kvnode certs init; kvnode certs client root").expect_code(0);
    let args = "--unencrypted --tls certs/client-root.pem --endpoints 127.0.0.1:1";
    let mut command = archive.command("run", args);
    archive.fake_clock(&mut command, "+340d x86400");
    let archiver = Archiver::spawn(command);
    wait_until("it warns twice", WAIT_MAX, || archiver.log().matches("certs renew").count() >= 2);
}

#[test]
fn run_demands_an_encryption_option_and_refuses_a_private_key_as_recipient_without_printing_it() {
    let archive = Archive::encrypted();
    Archiver::spawn(archive.command("run", "")).expect_exit(2, "--unencrypted");
    let file = std::fs::read_to_string(archive.path("archive.key")).unwrap();
    let private = file.lines().last().unwrap();
    let ran = archive.without_key("run", &format!("--recipient {private}")).expect_code(2);
    assert!(ran.stderr.contains("needs a public key") && !ran.stderr.contains(private), "{ran}");
}

#[test]
fn an_encrypted_archive_opens_only_with_its_key_and_a_new_key_gets_a_new_base() {
    let cluster = Cluster::start(1);
    let mut writer = Writer::new(&cluster);
    let mut archive = Archive::encrypted();
    archive.catch_up(&cluster, "");
    let first = writer.write();
    assert_eq!(archive.catch_up(&cluster, "")["encrypted"], true);
    let new_recipient = archive.keygen("new.key");

    // From here on, only the arguments name keys.
    archive.recipient = None;
    for (key, words) in [("", "is encrypted: name"), ("--key-file new.key", "for another key")] {
        archive.expect_refusal(key, 1, &[words]);
        for verb in ["verify", "changes"] {
            archive.read(verb, key).expect_code(1).expect_output(&[words]);
        }
    }
    writer.expect_all(&archive.extract("--key-file archive.key").unwrap());

    writer.write();
    archive.recipient = Some(new_recipient);
    let archiver = archive.start(&cluster, "");
    archiver.wait_for_line("warning: the newest objects have another --recipient");
    archiver.wait_for_line("saved a base");
    archive.wait_for_position(writer.write());
    archiver.stop();
    archive.without_key("status", "").expect_code(0).expect_stdout(&["2 different ones"]);
    archive.recipient = None;
    writer.expect_all(&archive.extract("--key-file new.key").unwrap());
    archive.expect_refusal("--key-file archive.key", 1, &["for another key"]);
    archive.expect_refusal(&format!("--key-file new.key --at {first}"), 1, &["for another key"]);
    let both = "--key-file archive.key --key-file new.key";
    writer.expect_first(1, &archive.extract(&format!("{both} --at {first}")).unwrap());
    archive.read("verify", both).expect_code(0);
}

#[test]
fn extract_and_keygen_refuse_to_overwrite_the_private_key_file() {
    let archive = Archive::encrypted();
    let key = std::fs::read(archive.path("archive.key")).unwrap();
    let extracted = archive.read("extract", "./archive.key --force");
    extracted.expect_code(2).expect_output(&["is the private key"]);
    archive.shell("kvarchive keygen archive.key").expect_code(2).expect_output(&["exists already"]);
    assert_eq!(std::fs::read(archive.path("archive.key")).unwrap(), key);
}

#[test]
fn age_and_gunzip_open_every_object() {
    if host::lacks("age", "age_and_gunzip_open_every_object") {
        return;
    }
    let cluster = Cluster::start(1);
    let archive = Archive::encrypted();
    archive.catch_up(&cluster, "");
    Writer::new(&cluster).write();
    archive.catch_up(&cluster, "");
    let open = |object: &PathBuf| {
        let script = format!("age -d -i archive.key {} | gunzip", object.display());
        let stdout = archive.shell(&script).expect_code(0).stdout;
        assert!(stdout.starts_with(b"kvarchive 1 "));
        text(&stdout)
    };
    assert!(archive.all_objects().iter().map(open).collect::<String>().contains("value 0."));
}
