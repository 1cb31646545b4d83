//! Tests which settings files `kvcli` reads, and what it says about them.

use std::path::Path;
use std::process::Command;

use crate::fake::{Behaviour, Fake};
use crate::program::{self, CommandOutput};

/// Writes `settings` to `.config/kvcli.toml` in `home`, and returns a `kvcli` command that has
/// `home` as its home directory.
fn kvcli_of_user(home: &Path, settings: &str) -> Command {
    std::fs::create_dir_all(home.join(".config")).unwrap();
    std::fs::write(home.join(".config/kvcli.toml"), settings).unwrap();
    let mut command = program::command();
    command.env_remove("KVCLI_CONFIG").env_remove("XDG_CONFIG_HOME").env("HOME", home);
    command
}

fn run(command: &mut Command) -> CommandOutput {
    command.output().expect("kvcli runs").into()
}

#[test]
fn config_show_names_the_file_variable_or_option_of_each_setting() {
    let home = tempfile::tempdir().unwrap();
    let mut kvcli = kvcli_of_user(home.path(), "\nendpoints = ['a', 'b']\ntls = '~/me.pem'\n");
    kvcli.env("KVCLI_TIMEOUT", "2s").args(["config", "show", "-o", "plain"]);
    let shown = run(&mut kvcli).expect(0).text();
    let shown = shown.split_whitespace().collect::<Vec<_>>().join(" ");
    let home = home.path().display();
    for line in [
        format!("endpoints = \"a,b\" # file {home}/.config/kvcli.toml:2"),
        format!("tls = \"{home}/me.pem\" # file {home}/.config/kvcli.toml:3"),
        "timeout = \"2s\" # environment KVCLI_TIMEOUT".to_owned(),
        "output = \"plain\" # option --output".to_owned(),
        "#tls-ca = # default".to_owned(),
    ] {
        assert!(shown.contains(&line), "{line}: {shown}");
    }
}

#[test]
fn an_invalid_settings_file_is_a_usage_error_unless_another_file_is_named() {
    let home = tempfile::tempdir().unwrap();
    let kvcli = || {
        let mut command = kvcli_of_user(home.path(), "\n\ntimeout = 5\n");
        command.args(["config", "show"]);
        command
    };
    let refused = run(&mut kvcli()).expect(2);
    assert!(refused.stderr.contains(".config/kvcli.toml:3: timeout = 5"), "{refused:?}");
    run(kvcli().env("KVCLI_CONFIG", "/dev/null")).expect(0);
    run(kvcli().env("KVCLI_CONFIG", "/missing").arg("--config=/dev/null")).expect(0);
    assert!(run(kvcli().env("KVCLI_CONFIG", "/missing")).expect(2).stderr.contains("/missing"));
    let elsewhere = home.path().join("xdg");
    std::fs::create_dir(&elsewhere).unwrap();
    std::fs::write(elsewhere.join("kvcli.toml"), "colour = 1").unwrap();
    let refused = run(kvcli().env("XDG_CONFIG_HOME", &elsewhere)).expect(2);
    assert!(refused.stderr.contains("xdg/kvcli.toml:1: unknown setting"), "{refused:?}");
}

#[test]
fn a_shell_reads_its_settings_file_once_and_uses_it_for_every_line() {
    let node = Fake::new(Behaviour::Serves);
    let kvcli = env!("CARGO_BIN_EXE_kvcli");
    let settings = format!("endpoints = \"{}\"\nnamespace = \"team\"", node.address);
    let mut bash = tests::programs::command("bash");
    bash.args(["-c", r#""$0" --config <(echo "$1") shell"#, kvcli, &settings]);
    program::feed(bash, b"put k one\nappend k two\n").expect(0);
    assert_eq!(program::run_at(&[&node], ["get", "team/k"]).expect(0).text(), "onetwo");
}

#[test]
fn an_error_that_a_setting_may_have_caused_names_its_file_and_line() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("f.toml");
    let get = |settings: &str| {
        std::fs::write(&file, settings).unwrap();
        run(program::command().env("KVCLI_CONFIG", &file).args(["get", "k"]))
    };
    let place = format!("{}:1", file.display());
    let unread = get("tls = 'gone.pem'").expect(2);
    let expected = format!("{place}: tls {}/gone.pem: ", dir.path().display());
    assert!(unread.stderr.contains(&expected), "{unread:?}");
    let unreached = get("endpoints = '127.0.0.1:1'\ntimeout = '100ms'").expect(3);
    assert!(unreached.stderr.contains(&format!("endpoints ({place})")), "{unreached:?}");
    assert_eq!(get("tls = 'gone.pem'\noutput = 'json'").expect(2).error()["code"], 2);
}

#[test]
fn a_variable_that_overrides_the_endpoints_of_a_named_file_gets_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("staging.toml");
    std::fs::write(&file, "endpoints = 'staging'").unwrap();
    let stderr = |variable: &str| {
        let mut kvcli = program::command();
        kvcli.env("KVCLI_ENDPOINTS", variable).arg("--config").arg(&file).args(["config", "show"]);
        run(&mut kvcli).expect(0).stderr
    };
    assert!(stderr("live").contains("KVCLI_ENDPOINTS overrides the endpoints in"));
    assert_eq!(stderr("staging") + &stderr(""), "");
}
