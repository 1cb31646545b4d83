//! `kvnode run --config FILE`: what a file can set, and what is said about a wrong one.

use std::process::{Command, Output};

const FILE: &str = "n1.toml";

/// Runs `kvnode` in a directory with this configuration file.
fn kvnode(text: impl AsRef<[u8]>, args: &[&str], environment: &[(&str, &str)]) -> Output {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join(FILE), text).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_kvnode"));
    command.args(args).current_dir(dir.path()).envs(environment.iter().copied()).output().unwrap()
}

fn shown(args: &[&str], environment: &[(&str, &str)], text: &str) -> String {
    let output = kvnode(text, &[&["config", "show", "--config", FILE], args].concat(), environment);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    // The columns are aligned.
    String::from_utf8(output.stdout)
        .unwrap()
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ") + "\n")
        .collect()
}

#[test]
fn an_invalid_config_file_is_rejected_with_its_line_number_and_a_working_fix() {
    // The file, the wrong line, what is said about it, and the corrected file. `config check`
    // looks up the hosts in that one, so they must need no name server.
    let cases = [
        (
            "\nlisen-client = \"localhost:1\"",
            2,
            "unknown setting lisen-client; did you mean listen-client?",
            "listen-client = \"localhost:1\"",
        ),
        (
            "listen_client = \"localhost:1\"",
            1,
            "did you mean listen-client?",
            "listen-client = \"localhost:1\"",
        ),
        (
            "[listen]\nclient = \"localhost:1\"",
            2,
            "unknown setting listen.client; did you mean listen-client?",
            "listen-client = \"localhost:1\"",
        ),
        ("zzz = 1", 1, "unknown setting zzz; `kvnode config show` lists all", ""),
        (
            "listen-client = 127.0.0.9:7117 # all",
            1,
            "write listen-client = \"127.0.0.9:7117\"",
            "listen-client = \"127.0.0.9:7117\"",
        ),
        (
            "listen-client = \"10.0.0.1:7117\"",
            1,
            "Set tls to a file that `kvnode certs` makes",
            "listen-client = \"10.0.0.1:7117\"\ntls = \"n1.pem\"",
        ),
        (
            "listen-client = \"h\"",
            1,
            "(default: listen-client = \"127.0.0.1:7117\")",
            "listen-client = \"127.0.0.1:7117\"",
        ),
        ("tick = \"20ms\"\ntick = \"10ms\"", 2, "each KEY may appear only once", "tick = \"20ms\""),
        ("tick \"10ms\"", 1, "a line is KEY = VALUE", "tick = \"10ms\""),
        ("# slow\n\ntick = 10", 3, "(default: tick = \"10ms\")", "tick = \"10ms\""),
        ("tick = \"5s\"", 1, "a tick is from 1ms to 1s", "tick = \"1s\""),
        ("tick = [\"5ms\"]", 1, "one text or number is needed", "tick = \"5ms\""),
        ("heartbeat-ticks = 0", 1, "0 is not in 1..=1000", "heartbeat-ticks = 1"),
        ("heartbeat-ticks = \"often\"", 1, "(default: heartbeat-ticks = 5)", "heartbeat-ticks = 5"),
        ("max-log-entries = \"many\"", 1, "(expected: max-log-entries = N)", "max-log-entries = 9"),
        ("max-data-bytes = \"lots\"", 1, "write 64MiB", "max-data-bytes = \"64MiB\""),
        (
            "peer = [\"localhost:1\", \"b\"]",
            1,
            "\"b\" is not an address: the port is missing",
            "peer = [\"localhost:1\", \"localhost:2\"]",
        ),
        ("log = \"loud\"", 1, "write error, warn, info, debug or trace", "log = \"debug\""),
        ("log-format = \"xml\"", 1, "write text or json", "log-format = \"json\""),
        ("apply-trace = \"\"", 1, "a value is required", "apply-trace = \"trace\""),
        ("tick = \"9ms\"\nelection-ticks = 8", 2, "Set it to 30", "election-ticks = 30"),
        (
            "heartbeat-ticks = 20",
            1,
            "election-ticks is 30, which is less than twice heartbeat-ticks, 20",
            "heartbeat-ticks = 15",
        ),
        (
            "listen-client = \"0.0.0.0:7117\"",
            1,
            "Set advertise-client to HOST:7117",
            "listen-client = \"0.0.0.0:7117\"\nadvertise-client = \"localhost:7117\"\ninsecure = true",
        ),
        (
            "listen-http = \"0.0.0.0:80\"",
            1,
            "Set advertise-http to HOST:80",
            "listen-http = \"0.0.0.0:80\"\nadvertise-http = \"localhost:80\"\ninsecure = true",
        ),
        (
            "tls-cert = \"c\"",
            1,
            "TLS needs tls-cert, tls-key and tls-ca, or none of them. Set tls-key and tls-ca",
            "tls-cert = \"c\"\ntls-key = \"k\"\ntls-ca = \"a\"",
        ),
        (
            "advertise-peer = \"localhost:0\"",
            1,
            "others cannot connect to that",
            "advertise-peer = \"localhost:1\"",
        ),
    ];
    for (wrong, line, said, corrected) in cases {
        let output = kvnode(wrong, &["run", "--data-dir", "d", "--config", FILE], &[]);
        let errors = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(78), "{wrong}\n{errors}");
        assert!(
            errors.starts_with(&format!("kvnode: {FILE}:{line}: ")) && errors.contains(said),
            "{wrong}\n{errors}"
        );
        assert_eq!(errors.lines().count(), 1, "{errors}");

        let output = kvnode(corrected, &["config", "check", "--config", FILE], &[]);
        assert!(
            output.status.success()
                || corrected.contains("tls")
                    && String::from_utf8_lossy(&output.stderr).contains("No such file"),
            "{corrected}\n{}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
}

#[test]
fn all_errors_of_a_config_file_are_listed_in_line_order() {
    let output = kvnode(
        "tick = 1\npeers = \"a:1\"\nlog = 7",
        &["config", "check", "--config", FILE],
        &[("KVNODE_TICK", "10ms")],
    );
    let errors = String::from_utf8(output.stderr).unwrap();
    let places: Vec<_> = errors
        .trim_start_matches("kvnode: ")
        .lines()
        .map(|line| line.split(": ").next().unwrap())
        .collect();
    assert_eq!(
        (output.status.code(), places),
        (Some(78), vec!["n1.toml:1", "  n1.toml:2", "  n1.toml:3"]),
        "{errors}"
    );
}

#[test]
fn a_flag_overrides_the_environment_which_overrides_the_file() {
    let file = "data-dir = \"/d\"\ntick = \"20ms\"\nheartbeat-ticks = 6\npeer = \
                \"a:1\"\nelection-ticks = 60";
    let text = shown(
        &["--tick", "30ms"],
        &[("KVNODE_TICK", "40ms"), ("KVNODE_HEARTBEAT_TICKS", "7"), ("KVNODE_LOG", "warn")],
        file,
    );
    for line in [
        "data-dir = \"/d\" # file n1.toml:1",
        "listen-client = \"127.0.0.1:7117\" # default",
        "#advertise-client = \"HOST:PORT\" # default: --listen-client",
        "peer = [\"a:1\"] # file n1.toml:4",
        "tick = \"30ms\" # flag",
        "heartbeat-ticks = 7 # environment KVNODE_HEARTBEAT_TICKS",
        "election-ticks = 60 # file n1.toml:5",
        "log = \"warn\" # environment KVNODE_LOG",
    ] {
        assert!(text.lines().any(|shown| shown == line), "{line}\n{text}");
    }
    // What is shown is a configuration file with the same effect.
    let values = |text: &str| {
        text.lines().map(|line| line.split(" # ").next().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(values(&shown(&[], &[], &text)), values(&text));
}

#[test]
fn a_node_takes_its_settings_from_the_file() {
    let output = kvnode("data-dir = \"nothing/here\"", &["run"], &[("KVNODE_CONFIG", FILE)]);
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(
        output.status.code() == Some(78) && errors.contains("nothing/here was never initialised"),
        "{errors}"
    );
}

#[test]
fn a_missing_config_file_is_an_error_unless_its_name_starts_with_a_dash() {
    let missing =
        |name: &str| kvnode("", &["config", "check"], &[("KVNODE_CONFIG", name)]).status.code();
    assert_eq!(
        (missing("other.toml"), missing("-other.toml"), missing("-n1.toml"), missing(".")),
        (Some(78), Some(0), Some(0), Some(78))
    );
}

#[test]
fn empty_variables_are_ignored_and_tls_flags_override_variables_which_override_the_file() {
    let empty = ["KVNODE_TLS", "KVNODE_TICK", "KVNODE_INSECURE", "KVNODE_PEER", "KVNODE_CLUSTER"]
        .map(|name| (name, ""));
    assert_eq!(shown(&[], &empty, "tick = \"20ms\""), shown(&[], &[], "tick = \"20ms\""));
    let flags = ["--tls-cert=c", "--tls-key", "k", "--tls-ca=a"];
    let variables = [("KVNODE_TLS_CERT", "c"), ("KVNODE_TLS_KEY", "k"), ("KVNODE_TLS_CA", "a")];
    assert!(shown(&flags, &[("KVNODE_TLS", "all")], "").contains("#tls = "));
    assert!(shown(&[], &variables, "tls = \"all\"").contains("#tls = "));
    assert!(shown(&["--tls=all"], &variables, "").contains("#tls-cert = "));
}

#[test]
fn a_misspelt_variable_causes_a_warning_but_one_of_another_subcommand_does_not() {
    let variables = [("KVNODE_AUDITLOG", "a"), ("KVNODE_CERTS_DIR", "c"), ("KVNODE_EMPTY", "")];
    let output = kvnode("", &["config", "check"], &variables);
    assert!(output.status.success());
    assert_eq!(
        String::from_utf8(output.stderr).unwrap(),
        "kvnode: warning: the unknown variable KVNODE_AUDITLOG is ignored (did you mean \
         KVNODE_AUDIT_LOG?)\n"
    );
}

#[test]
fn config_check_detects_unusable_directories_files_and_addresses() {
    let dir = tempfile::tempdir().unwrap();
    let data = [("KVNODE_DATA_DIR", dir.path().to_str().unwrap())];
    let check = |text: &str, code: i32, said: &str| {
        let output = kvnode(text, &["config", "check", "--config", FILE], &data);
        let errors = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(code) && errors.contains(said), "{text}\n{errors}");
    };
    check("", 78, "never initialised");
    check("name = 'n1'\ncluster = 'n1=127.0.0.1:1'", 0, "");
    assert!(kvnode("", &["init", "--name=n1", "--cluster=n1=127.0.0.1:1"], &data).status.success());
    check("audit-log = 'audit'", 0, "");
    check("audit-log = 'missing/audit'", 78, "cannot use missing/audit");
    check("listen-http = '127.0.0.1:7117'", 78, "two --listen settings");
    let link = dir.path().join("link");
    std::os::unix::fs::symlink("missing/audit", &link).unwrap();
    check(&format!("audit-log = '{}'", link.display()), 78, "cannot use");
    check("apply-trace = '/dev/null'", 78, "not a regular file");
    check("name = 'n2'\ncluster = 'n2=localhost:1'", 78, "the data of n1, not of n2");
    check("listen-client = '203.0.113.9:1'\ninsecure = true", 78, "cannot listen on");
}

#[test]
fn a_config_file_gives_the_same_settings_in_every_saved_form() {
    let text = "tick = \"20MS\"\nname = \"n7\"\n";
    for (form, bytes) in test_support::saved::forms(text) {
        let output = kvnode(bytes, &["config", "show", "--config", FILE], &[]);
        let shown = String::from_utf8(output.stdout).unwrap();
        assert!(shown.contains("tick = \"20MS\"") && shown.contains("\"n7\""), "{form}: {shown}");
    }
}
