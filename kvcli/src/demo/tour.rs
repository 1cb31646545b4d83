//! Runs the first three commands that a user would try, and shows each with its real output.

use std::ffi::OsStr;
use std::process::Stdio;

use cli::words;
use launcher::spawn;

use super::context::{CheckFailed, DemoContext, say};

/// The commands that the demo shows, each with its expected output.
const COMMANDS: [(&[&str], &str); 3] = [
    (&["put", "greeting", "hello"], "OK"),
    (&["append", "greeting", ", world"], "OK"),
    (&["get", "greeting"], "hello, world"),
];

pub(super) fn tour(demo: &mut DemoContext) -> anyhow::Result<()> {
    for (args, expected) in COMMANDS {
        let line =
            words::join(std::iter::once("kvcli").chain(args.iter().copied()).map(OsStr::new));
        let mut command = demo.kvcli_command();
        // Use the format for terminals, wherever the output of the demo goes.
        command
            .args(args)
            .env("KVCLI_OUTPUT", "table")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let output = spawn(command).and_then(|child| child.wait_with_output())?;
        demo.interrupts.check()?;
        let printed = String::from_utf8_lossy(&output.stdout);
        say(&format!("$ {line}\n{}", printed.trim_end_matches('\n')))?;
        if !output.status.success() || printed.trim_end_matches('\n') != expected {
            let stderr = String::from_utf8_lossy(&output.stderr);
            anyhow::bail!(CheckFailed(format!(
                "`{line}` should have printed {expected:?}; {}: {}",
                output.status,
                stderr.trim()
            )));
        }
    }
    Ok(())
}
