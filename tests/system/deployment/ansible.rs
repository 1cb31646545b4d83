//! Tests the playbook in packaging/ansible. `cargo xtask soak ansible` has the longer scenarios.

use std::process::Command;

use tests::site::{PLAYBOOK, Site};
use tests::{CommandOutput, host, programs, unique};

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/ansible");

#[test]
fn the_python_unit_tests_of_the_ansible_role_pass() {
    if host::lacks("ansible", "the_python_unit_tests_of_the_ansible_role_pass") {
        return;
    }
    let mut python = Command::new("/usr/bin/python3");
    python.args(["-B", "tests/test_role.py"]).current_dir(DIRECTORY);
    // The tests also run the `kvarchive` beside it.
    python.env("KVNODE", programs::all().join("kvnode")).env("LC_ALL", "C.UTF-8");
    CommandOutput::run(python, b"").expect_code(0);
}

#[test]
#[ignore = "full tier"]
fn ansible_lint_accepts_the_playbook_and_its_role() {
    if host::lacks("ansible", "ansible_lint_accepts_the_playbook_and_its_role") {
        return;
    }
    // The linter and Python leave files in the home directory and beside the sources.
    let home = unique::directory();
    let mut lint = Command::new("sh");
    let script =
        r#"cp -r "$0" . && cd ansible && ansible-lint --offline --strict --profile production"#;
    lint.args(["-c", script, DIRECTORY]).current_dir(home.path());
    lint.env("HOME", home.path()).env("TMPDIR", home.path()).env("LC_ALL", "C.UTF-8");
    CommandOutput::run(lint, b"").expect_code(0);
}

#[test]
#[ignore = "full tier"]
fn the_playbook_installs_a_secure_cluster_and_restarts_one_node_at_a_time() {
    let name = "the_playbook_installs_a_secure_cluster_and_restarts_one_node_at_a_time";
    if Site::is_unavailable(name) {
        return;
    }
    let site = Site::start(3);
    // Archivers come with the first run, to save one. A directory stands in for their bucket.
    let mut commands = Site::commands("Set up a cluster");
    let archive = Site::commands("Archive the log").concat();
    let archive = archive.replace("s3://my-bucket", "/var/lib/kvarchive");
    commands.insert(2, &archive);
    commands.insert(0, "export ANSIBLE_VERBOSITY=3 ANSIBLE_DIFF_ALWAYS=true\n");
    let mut output = site.run(&commands.concat());
    assert_eq!(site.run("kvcli get greeting"), "hello");
    site.run("kvnode certs client stranger");
    site.expect_failure("kvcli --tls certs/client-stranger.pem get greeting", &["not a user"]);

    // The first line of a key is the same for all keys, and the second is not.
    let secret = |file: &str| site.run(&format!("sed -n 3p certs/{file}.key"));
    for host in &site.hosts {
        assert_eq!(host.run("systemctl is-enabled kvnode@$(hostname)"), "enabled");
        for file in ["ca", "client-admin"] {
            let places = "/etc/kvnode /home/ops /tmp /var/tmp /var/lib/kvnode";
            assert_eq!(host.run(&format!("grep -rlF -- '{}' {places} || true", secret(file))), "");
        }
    }

    assert_eq!(site.archiver_roles(), "backup");
    let before = site.archiver_pids();
    assert!(matches!(before[..], [db1, db2, 0] if db1 != 0 && db2 != 0), "{before:?}");
    site.hosts[0]
        .run(&format!("grep -zx AWS_SECRET_ACCESS_KEY=my-secret /proc/{}/environ", before[0]));

    output += &site.expect_no_change("-e kvraft_found=true -vvv --diff");
    let misspelt = format!("{PLAYBOOK} --check -e '{{kvraft_settings: {{max-data-byte: 1GiB}}}}'");
    site.expect_failure(&misspelt, &["did you mean max-data-bytes?"]);
    // Root could write there, but the service cannot.
    let unwritable = format!("{PLAYBOOK} -vvv --diff -e kvraft_archive_target=/srv/archive");
    output += &site.expect_failure(&unwritable, &["db1 keeps its old settings", "/srv/archive"]);
    assert_eq!(site.archiver_pids(), before);
    for host in &site.hosts {
        assert_eq!(host.run("grep -rl /srv/archive /etc/kvnode || true"), "");
    }

    let change = format!(
        "{PLAYBOOK} -vvv --diff \
         -e '{{kvraft_settings: {{max-data-bytes: 1GiB}}, kvraft_archive_hosts: [db1]}}'"
    );
    output += &site.expect_rolling_restart(|| {
        site.under_writes("", || site.run(&format!("kvnode certs renew; {change}")))
    });
    site.run("kvcli status -o json | jq -e 'all(.nodes[]; .max_data_bytes == 1073741824)'");
    assert!(matches!(site.archiver_pids()[..], [db1, 0, 0] if db1 != 0 && db1 != before[0]));
    site.run("ssh db1 sudo cat /etc/kvnode/archive.pem | cmp - certs/client-kvarchive.pem");
    site.hosts[1].run("test ! -e /etc/kvnode/archive.pem; ls /var/lib/kvarchive/prod/*/base");
    assert!(output.contains("keep their log for db2:/var/lib/kvarchive/prod,"), "{output}");
    assert!(!output.contains("keep their log for db1:"), "{output}");
    assert!(!output.contains("PRIVATE KEY") && !output.contains("my-secret"), "{output}");
    for file in ["ca", "client-admin", "client-kvarchive", "node-db1"] {
        assert!(!output.contains(&secret(file)), "{output}");
    }
}
