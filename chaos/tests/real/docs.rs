//! Runs the `sh` blocks of docs/testing/chaos.md from top to bottom in one shell.

use std::process::Command;

use tests::{CommandOutput, programs, unique};

use crate::up::{lacks, with_us};

#[test]
fn the_examples_of_the_documentation_work() {
    if lacks("the_examples_of_the_documentation_work") {
        return;
    }
    let page = include_str!("../../../docs/testing/chaos.md");
    let blocks = tests::page::shell_blocks(page);
    assert!(blocks.len() >= 4, "{} blocks", blocks.len());
    let dir = unique::directory();
    // `set -e` checks the exit code of a command only if no other command follows in the same line.
    let script = format!("set -eux\n{}", blocks.concat());
    let mut command = Command::new("sh");
    command
        .args(["-c", &script])
        .current_dir(dir.path())
        .env_remove("CHAOS_DIR")
        .env("KVCLI_TIMEOUT", "60s")
        .env("CHAOS_WITH", &with_us()["--with=".len()..]);
    command.env(
        "PATH",
        format!("{}:{}", programs::all().display(), std::env::var("PATH").expect("a path")),
    );
    let ran = CommandOutput::run(command, b"").expect_code(0);
    let text = String::from_utf8_lossy(&ran.stdout);
    for words in [
        "hello",
        "still here",
        "healthy: 5/5 voters",
        "packets_cut",
        "stopped_ms",
        "chaos-run is clean",
    ] {
        assert!(text.contains(words), "no {words:?} in\n{text}\n{}", ran.stderr);
    }
}
