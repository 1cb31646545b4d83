//! The scenarios for a cluster with two archivers, whose bucket is on the admin machine.

use tests::site::{PLAYBOOK, Site};
use tests::wait::{WAIT_MAX, wait_until};

use super::{Step, repack};

pub(super) const STEPS: [(&str, Step); 9] = [
    ("archivers get the role backup, and lose the role admin", found),
    ("a bad setting stops no archiver", set_a_bad_setting),
    ("a bad package stops no archiver", install_a_bad_package),
    ("a new key for the archive", change_the_key),
    ("an archiver moves off a host that is down", move_an_archiver),
    ("a new CA", replace_the_ca),
    ("the audit log is rotated", rotate_the_audit_log),
    ("a secret in a vault, and a playbook of one's own", use_a_vault_and_the_role),
    ("archiving is turned off", stop_archiving),
];

/// Shell commands that export the bucket's variables, and set `$target` to the archive's URL.
const WITH_BUCKET: &str = "export AWS_ENDPOINT_URL=http://10.0.0.9:9000 AWS_REGION=eu-central-1 \
    AWS_ACCESS_KEY_ID=my-key-id AWS_SECRET_ACCESS_KEY=my-secret; target=s3://my-bucket/prod";

fn found(site: &mut Site) {
    site.admin.run(
        "mkdir -p /srv/buckets/my-bucket
        systemd-run $(command -v rclone) serve s3 /srv/buckets --config /dev/null \
            --addr 10.0.0.9:9000 --auth-key my-key-id,my-secret",
    );
    let mut commands = Site::commands("Set up a cluster");
    let (settings, _) = Site::commands("Change a setting")[0].split_once(PLAYBOOK).expect("a run");
    let archive = Site::commands("Archive the log").concat()
        + "echo '      AWS_ENDPOINT_URL: http://10.0.0.9:9000' >> inventory.yml\n";
    commands.splice(2..2, [settings, &archive]);
    site.run(&commands.concat());
    assert_eq!(site.archiver_roles(), "backup");
    site.expect_failure("kvcli --tls certs/client-kvarchive.pem delete greeting", &["may not"]);

    // The playbook of 0.4.0 has left the user like this.
    let before = site.archiver_pids();
    site.run("kvcli user grant kvarchive admin --all; kvcli user revoke kvarchive backup --all");
    let plan = site.run(&format!("{PLAYBOOK} --check"));
    assert!(plan.contains("the role backup instead of admin"), "{plan}");
    assert_eq!(site.archiver_roles(), "admin");
    site.run(PLAYBOOK);
    assert_eq!(site.archiver_roles(), "backup");
    assert_eq!(site.archiver_pids(), before);
}

fn set_a_bad_setting(site: &mut Site) {
    let playbook_with = |edit: &str| {
        let playbook = PLAYBOOK.replace("inventory.yml", "mistyped.yml");
        format!("sed '{edit}' inventory.yml > mistyped.yml; {playbook}")
    };
    let files = || {
        Vec::from_iter(
            site.hosts.iter().map(|host| host.run("find /etc/kvnode -type f | sort | xargs cksum")),
        )
    };
    let files_before = files();
    let before = site.archiver_pids();
    site.expect_failure(&(playbook_with("s/keep: 7d/keep: 7x/") + " --check"), &["'7x'"]);
    let advice = ["db1 keeps its old settings"];
    let output = site.expect_failure(&playbook_with("s/my-secret/my-secert/"), &advice);
    assert!(!output.contains("my-secert"), "{output}");
    assert_eq!(site.archiver_pids(), before);

    // The trial passes, but the service cannot listen on the node's port.
    let busy_port = playbook_with("$a\\      KVARCHIVE_LISTEN_METRICS: 0.0.0.0:7117");
    site.expect_failure(&busy_port, &advice);
    assert_eq!(site.archiver_pids()[1], before[1]);
    assert_eq!(files(), files_before);
    site.expect_no_change("");
}

fn install_a_bad_package(site: &mut Site) {
    let before = site.archiver_pids();
    let script = r#"printf '#!/bin/sh\ntest "$2" = --help\n' > usr/bin/kvarchive"#;
    repack(site, "kvraft_bad.deb", script, "0.5.0+bad");
    let upgrade = format!("{PLAYBOOK} -e kvraft_package=kvraft_bad.deb");
    site.expect_failure(&upgrade, &["no further archiver was touched"]);
    assert_eq!(site.archiver_pids(), before);
    site.run(PLAYBOOK);
    expect_new_archivers(site, &before);
}

fn change_the_key(site: &mut Site) {
    let before = site.archiver_pids();
    site.under_writes("", || site.follow("Change the archive's key"));
    expect_new_archivers(site, &before);
    expect_to_be_archived(site, "the-new-key");
    site.run(&format!(
        "{WITH_BUCKET}; cat archive.key new-archive.key > both.key
        kvarchive verify $target --key-file both.key"
    ));
}

fn move_an_archiver(site: &mut Site) {
    let nodes = site.pids();
    let before = site.archiver_pids();
    site.admin.run("ip link set db1 down");
    site.expect_failure(PLAYBOOK, &["Nothing was changed", "To move the archiver of db1"]);
    let output = site.follow("Move an archiver");
    assert!(output.contains("dealt only with the archivers"), "{output}");
    assert_eq!(site.archiver_pids()[1], before[1]);

    site.hosts[1].run("systemctl stop kvarchive");
    expect_to_be_archived(site, "on-db3");
    site.admin.run("ip link set db1 up");
    site.run(&format!("kvcli wait --all; {PLAYBOOK}"));
    let after = site.archiver_pids();
    assert!(matches!(after[..], [0, db2, db3] if db2 != 0 && db3 != 0), "{after:?}");
    assert_eq!(site.pids(), nodes);
}

fn replace_the_ca(site: &mut Site) {
    let [trust, issue, drop] = Site::commands("Replace the CA")[..] else { panic!("three blocks") };
    site.run(
        "kvnode certs client app; cp certs/client-app.pem first.pem
        kvcli user add app; kvcli user grant app write writes",
    );
    let (prepare, _) = trust.split_once(PLAYBOOK).expect("a run");
    let too_early = format!(
        "cp -r certs early; {} mv new/ca.key early; rm -r new
        {PLAYBOOK} -e kvraft_certs_dir=early",
        prepare.replace("certs/", "early/")
    );
    site.expect_failure(&too_early, &["Nothing was changed", "does not trust the new CA yet"]);

    for round in [trust, issue, drop] {
        // During each round, the client has its file from the round before.
        site.run("cp certs/client-app.pem app.pem");
        site.expect_rolling_restart(|| site.under_writes("--tls app.pem", || site.run(round)));
    }
    site.run("kvcli --tls certs/client-app.pem get writes");
    site.expect_failure("kvcli --tls first.pem --timeout 5s get writes", &["certificate"]);
    expect_to_be_archived(site, "the-new-ca");
}

fn rotate_the_audit_log(site: &mut Site) {
    site.follow("Keep an audit log");
    let rotate = || {
        for host in &site.hosts {
            host.run("logrotate --force /etc/logrotate.d/kvnode");
            wait_until("the node has a new file", WAIT_MAX, || {
                !host.run("find /var/lib/kvnode -name audit.log").is_empty()
            });
        }
    };
    site.run("kvcli put audited/first 1");
    rotate();
    site.run("kvcli put audited/second 2");
    rotate();
    let lines_in = |files: &str, key: &str| {
        let search = format!("zcat -f /var/lib/kvnode/{files} | grep {key} || true");
        site.hosts.iter().map(|host| host.run(&search).lines().count()).sum::<usize>()
    };
    assert_eq!(lines_in("audit.log.2.gz", "audited/first"), 1);
    assert_eq!(lines_in("audit.log.1", "audited/second"), 1);
    assert_eq!(lines_in("audit.log*", "audited/"), 2);
}

fn use_a_vault_and_the_role(site: &mut Site) {
    let before = (site.pids(), site.archiver_pids());
    let output = site.run(&format!(
        "cp inventory.yml plain.yml; sed -i /AWS_SECRET_ACCESS_KEY/d inventory.yml
        echo password > vault; export ANSIBLE_VAULT_PASSWORD_FILE=vault
        ansible-vault encrypt_string my-secret --name AWS_SECRET_ACCESS_KEY |
            sed 's/^/      /' >> inventory.yml
        {} mv plain.yml inventory.yml",
        Site::commands("Use the role in your own playbook").concat()
    ));
    assert!(output.contains("Nothing needs to change."), "{output}");
    assert_eq!((site.pids(), site.archiver_pids()), before);
}

fn stop_archiving(site: &mut Site) {
    let output = site.run(&format!("sed -i '/kvraft_archive/,$d' inventory.yml; {PLAYBOOK}"));
    assert_eq!(site.archiver_pids(), [0, 0, 0]);
    let (_, advice) = output.split_once("uses it, run: ").expect("advice");
    site.run(advice.split_once('"').expect("the end of the message").0);
    assert_eq!(site.run("kvcli cluster archive -o json | jq length"), "0");
}

/// Checks that both archivers run, and are other processes than `before`.
fn expect_new_archivers(site: &Site, before: &[u64]) {
    let after = site.archiver_pids();
    assert!((0..2).all(|host| ![0, before[host]].contains(&after[host])), "{before:?}, {after:?}");
}

/// Writes `key`, and waits until the archive's new key alone can restore it.
fn expect_to_be_archived(site: &Site, key: &str) {
    site.run(&format!("kvcli put {key} 1"));
    let search = format!(
        "{WITH_BUCKET}; kvarchive extract $target now.backup --force --key-file new-archive.key &&
            grep -ao {key} now.backup || true"
    );
    wait_until("the write is archived", WAIT_MAX, || site.run(&search).ends_with(key));
}
