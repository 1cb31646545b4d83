//! Files as people save them, times as they type them, and their text in messages.

use std::path::Path;

use tests::{Cluster, CommandOutput, programs, saved, unique};
use wire::AccessToken;

const TOKEN: &str = "0123456789abcdef0123456789abcdef0123456789abcdef";

fn started() -> Cluster {
    let mut cluster = Cluster::prepare(1);
    cluster.start_all();
    cluster.wait_healthy();
    cluster
}

fn run(program: &Path, args: &[&str]) -> CommandOutput {
    let mut command = programs::command(program);
    command.args(args);
    CommandOutput::run(command, b"")
}

fn save(cluster: &Cluster, name: &str, bytes: impl AsRef<[u8]>) -> String {
    let path = cluster.path().join(name);
    std::fs::write(&path, bytes).expect("it is writable");
    path.display().to_string()
}

/// Makes a user `admin`, and returns the token.
fn add_admin(cluster: &Cluster) -> String {
    cluster.kvcli(["user", "add", "admin"]).expect_code(0);
    let token = cluster.kvcli(["user", "token", "admin"]).expect_code(0).stdout;
    cluster.kvcli(["user", "grant", "admin", "admin", "--all"]).expect_code(0);
    String::from_utf8(token).expect("text")
}

#[test]
fn scripts_and_transactions_write_the_same_in_every_saved_form() {
    let cluster = started();
    for (command, text) in [
        ("shell", "put other 1\n# a comment\nappend k 'é '\n"),
        ("txn", "put other 1\n# a comment\nappend k 'é '\n"),
        ("txn", "{\"writes\": [\n{\"op\": \"append\", \"key\": \"k\", \"value\": \"é \"}]}\n"),
    ] {
        for (form, bytes) in saved::forms(text) {
            cluster.kvcli(["delete", "k"]).expect_code(0);
            let ran = cluster.kvcli_reading(&bytes, [command]).expect_code(0);
            let value = cluster.kvcli(["get", "k", "-o", "raw"]).stdout;
            assert_eq!((&*ran.stderr, &*value), ("", "é ".as_bytes()), "{command}: {form}");
        }
    }
}

#[test]
fn input_that_is_cut_off_or_in_another_encoding_writes_nothing() {
    let cluster = started();
    let utf_16: Vec<u8> = "\u{feff}put k 1234".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (command, input, why) in [
        (
            "txn",
            &b"\xef\xbb\xbf{\"writes\":[{\"op\":\"put\",\"key\":\"k\",\"value\":\"v\"}"[..],
            "EOF",
        ),
        ("txn", b"put k 1\r\nput other 'a val", "line 2: no closing '"),
        ("txn", &utf_16[..utf_16.len() - 1], "line 1 is in another encoding"),
        ("txn", b"put k 1\nput city M\xfcnchen\n", "line 2 is in another encoding"),
        ("txn", b"# a comment\rput k 1\r", "carriage return"),
        ("shell", b"# a comment\rput k 1\r", "carriage return"),
        ("shell", b"\nput k M\xfcnchen\n", "line 2 is in another encoding"),
    ] {
        cluster.kvcli_reading(input, [command]).expect_code(2).expect_output(&[why]);
    }
    cluster.kvcli(["get", "k"]).expect_code(1);
}

#[test]
fn token_files_and_settings_work_in_every_saved_form() {
    let cluster = started();
    let token = add_admin(&cluster);
    let settings = "token-file = 'token'\ntimeout = '1MIN'\n";
    for ((form, token), (_, settings)) in
        saved::forms(&token).into_iter().zip(saved::forms(settings))
    {
        save(&cluster, "token", token);
        let ran = cluster.kvcli(["--config", &save(&cluster, "toml", settings), "put", "k", "v"]);
        assert_eq!(ran.code, 0, "{form}: {ran}");
    }
}

/// Follows the step in docs/operate/upgrade.md.
#[test]
fn an_admin_whose_token_has_a_byte_order_mark_can_replace_it() {
    let mut cluster = Cluster::prepare(1);
    // 0.4.0 has hashed the mark of `--admin-token-file` together with the token.
    let file = save(&cluster, "admin.token", format!("\u{feff}{TOKEN}\r\n"));
    let hash = AccessToken(format!("\u{feff}{TOKEN}")).hash().0.map(|byte| format!("{byte:02x}"));
    std::fs::write(cluster.nodes[0].data_dir.join("first-admin"), hash.concat())
        .expect("it is writable");
    cluster.start_all();
    cluster.wait_healthy();
    let put = || cluster.kvcli(["--token-file", &file, "put", "k", "v"]);
    put().expect_code(5);

    let page = include_str!("../../../docs/operate/upgrade.md");
    let step = tests::page::blocks(tests::page::section(page, "A token with a byte order mark"));
    let mut shell = programs::command(Path::new("bash"));
    let programs = programs::kvcli().parent().expect("a directory").display().to_string();
    shell.args(["-ec", step[0].text]).current_dir(cluster.path());
    shell.env("PATH", format!("{programs}:/usr/bin:/bin"));
    shell.env("KVCLI_ENDPOINTS", cluster.endpoints());
    CommandOutput::run(shell, b"").expect_code(0);
    put().expect_code(0);
}

#[test]
fn endless_input_is_refused_at_a_limit() {
    let dir = unique::directory();
    let data = format!("--data-dir={}", dir.path().join("data").display());
    let kvcli = programs::kvcli();
    let kvnode = programs::kvnode();
    for (program, args) in [
        (&kvcli, &["--config=/dev/zero", "config", "show"][..]),
        (&kvcli, &["--endpoints=127.0.0.1:1", "--token-file=/dev/zero", "get", "k"]),
        (&kvcli, &["--endpoints=127.0.0.1:1", "--tls-ca=/dev/zero", "get", "k"]),
        (&kvnode, &["config", "check", "--config=/dev/zero"]),
        (
            &kvnode,
            &[
                "init",
                &data,
                "--name=n1",
                "--cluster=n1=127.0.0.1:1",
                "--admin-token-file=/dev/zero",
            ],
        ),
    ] {
        run(program, args).expect_output(&["larger than the limit of 16777216 bytes"]);
    }
    for command in ["txn", "shell"] {
        let mut kvcli = programs::command(&kvcli);
        kvcli.args(["--endpoints=127.0.0.1:1", command]);
        let ran = CommandOutput::run(kvcli, &vec![0; 13 << 20]);
        ran.expect_code(2).expect_output(&["has more than 12 MiB"]);
    }
}

#[test]
fn a_time_from_the_history_means_the_same_change_in_any_zone() {
    let cluster = started();
    let in_zone = |zone: &str, args: &[&str]| {
        let mut command = cluster.kvcli_command(&cluster.endpoints(), args);
        command.env("TZ", zone);
        String::from_utf8(CommandOutput::run(command, b"").expect_code(0).stdout).expect("text")
    };
    let berlin = "CET-1CEST,M3.5.0,M10.5.0/3";
    for value in ["old", "new"] {
        cluster.kvcli(["put", "k", value]).expect_code(0);
    }
    for mode in ["-otable", "-oplain"] {
        let history = in_zone(berlin, &["history", "k", mode]);
        let time = history.split_whitespace().find(|word| word.contains(':')).expect("a time");
        for zone in [berlin, "EST5EDT,M3.2.0,M11.1.0"] {
            assert_eq!(in_zone(zone, &["get", "k", "--at", time]), "old", "{time} in {zone}");
        }
    }
}

#[test]
fn text_in_an_error_message_cannot_control_the_terminal_or_forge_a_line() {
    let text = "x\x1b[2J\r\nforged\u{202e}";
    let dir = unique::directory();
    let file = |name: &str, content: String| {
        std::fs::write(dir.path().join(name), content).expect("it is writable");
        dir.path().join(name).display().to_string()
    };
    let quoted = serde_json::to_string(text).expect("JSON");
    let toml = file("toml", format!("{quoted} = 1"));
    let json = file("json", format!("{{{quoted}: 1}}"));
    let kvcli = programs::kvcli();
    let kvnode = programs::kvnode();
    for (program, args) in [
        (&kvcli, &[text][..]),
        (&kvcli, &["get", "k", "--at", text]),
        (&kvcli, &["--config", text, "config", "show"]),
        (&kvcli, &["--config", &toml, "config", "show"]),
        (&kvcli, &["--endpoints=127.0.0.1:1", "--tls", text, "get", "k"]),
        (&kvcli, &["--endpoints=127.0.0.1:1", "txn", &json]),
        (&kvnode, &[text]),
        (&kvnode, &["dump", text]),
        (&kvnode, &["config", "check", "--config", &toml]),
    ] {
        let said = run(program, args).stderr;
        let rest = said.replace(r"x\x1b[2J\r\nforged\xe2\x80\xae", "");
        assert!(rest != said && !rest.contains("forged"), "{args:?}: {said:?}");
    }
}

#[test]
fn a_token_in_place_of_its_file_is_not_printed() {
    let ran =
        run(&programs::kvcli(), &["--endpoints=127.0.0.1:1", "--token-file", TOKEN, "get", "k"]);
    assert!(ran.stderr.contains("not the token itself") && !ran.stderr.contains(TOKEN), "{ran}");
}
