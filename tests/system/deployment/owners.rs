//! Tests offline commands that root runs for a node of another user.

use tests::{Cluster, CommandOutput, host, programs};

/// Runs a shell script as root in a world-readable temporary directory, whose subdirectory `lib`
/// belongs to another user. `$1` is the path of `kvnode`.
fn run_as_root(script: &str, stdin: &[u8]) -> CommandOutput {
    let start = r#"dir=$(mktemp -dp /tmp); trap 'rm -r "$dir"' EXIT; cd "$dir"; chmod 755 .
        umask 077; install -d -o 65534 -g 65534 -m 700 lib"#;
    let mut command = programs::command("sh");
    command.args(["-ec", &format!("{start}\n{script}"), "sh"]).arg(programs::kvnode());
    CommandOutput::run(command, stdin)
}

#[test]
fn kvnode_run_by_root_creates_data_files_as_the_owner_of_the_directory() {
    let name = "kvnode_run_by_root_creates_data_files_as_the_owner_of_the_directory";
    if host::lacks("setuid", name) {
        return;
    }
    let cluster = Cluster::start(1);
    cluster.kvcli(["put", "k", "v"]).expect_code(0);
    let script = r#"cat > backup
        "$1" init --data-dir lib/a --name a --cluster a=h:1 --admin-token-file token >&2
        mkdir lib/b
        "$1" restore --backup backup --data-dir lib/b --new-cluster b=h:1 >&2
        "$1" recover --data-dir lib/b --new-cluster b=h:2 >&2
        find lib token ! -uid 65534"#;
    let backup = cluster.kvcli(["backup", "-"]).expect_code(0).stdout;
    assert_eq!(run_as_root(script, &backup).expect_code(0).stdout, b"token\n");
}

#[test]
fn config_check_run_by_root_reports_files_that_the_user_of_the_node_cannot_open() {
    if host::lacks(
        "setuid",
        "config_check_run_by_root_reports_files_that_the_user_of_the_node_cannot_open",
    ) {
        return;
    }
    let prepare = r#"export KVNODE_DATA_DIR=lib/a KVNODE_CLUSTER=a=127.0.0.1:1
        "$1" init --name a; "$1" certs init; install -m 600 -o 65534 certs/node-a.pem a.pem"#;
    let check = |change: &str| {
        run_as_root(&format!("{prepare}; {change}; \"$1\" config check --name a --tls a.pem"), b"")
    };
    check("true").expect_code(0);
    for file in ["a.pem", "lib/a/lock"] {
        check(&format!("chown 0 {file}")).expect_code(78).expect_output(&[file, "denied"]);
    }
}
