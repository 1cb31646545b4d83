//! Tests the generated manual pages and shell completions.

use std::path::Path;
use std::process::Command;

use tests::{CommandOutput, programs};

const PROGRAMS: [&str; 5] = ["kvnode", "kvcli", "kvetcd", "kvarchive", "chaos"];

fn write_pages(program: &str, args: &[&Path]) -> CommandOutput {
    let mut command = programs::command(programs::all().join(program));
    command.arg("--write-pages").args(args);
    CommandOutput::run(command, b"")
}

#[test]
fn generating_manual_pages_reports_a_missing_argument_or_an_unwritable_directory() {
    for program in PROGRAMS {
        let usage_code = if matches!(program, "kvcli" | "kvarchive") { 2 } else { 64 };
        write_pages(program, &[]).expect_code(usage_code).expect_output(&["--write-pages"]);
        write_pages(program, &[Path::new("/dev/null")])
            .expect_code(74)
            .expect_output(&["cannot write", "/dev/null"]);
    }
}

#[test]
fn every_program_has_manual_pages_and_completions() {
    let share = tempfile::tempdir().unwrap();
    for program in PROGRAMS {
        write_pages(program, &[share.path()]).expect_code(0);
    }
    let read = |name: &str| {
        std::fs::read_to_string(share.path().join(name))
            .unwrap_or_else(|error| panic!("{name}: {error}"))
    };
    for (program, command, option) in [
        ("kvnode", "run", "listen-client"),
        ("kvcli", "delete", "must-exist"),
        ("kvarchive", "extract", "key-file"),
        ("chaos", "sim", "profile"),
    ] {
        assert!(
            read(&format!("man/man1/{program}.1")).contains(&format!("{program}\\-{command}(1)")),
            "{program}"
        );
        assert!(
            read(&format!("man/man1/{program}-{command}.1")).contains(&option.replace('-', "\\-")),
            "{program}"
        );
        assert!(
            read(&format!("zsh/site-functions/_{program}")).contains(&format!("--{option}")),
            "{program}"
        );
        assert!(
            read(&format!("fish/vendor_completions.d/{program}.fish")).contains(option),
            "{program}"
        );
    }
    assert!(read("man/man1/kvetcd.1").contains("advertise"));
    // As bash does it after `kvcli delete --` and Tab.
    let script = "source \"$1\"; COMP_WORDS=(kvcli delete --); COMP_CWORD=2; _kvcli kvcli -- \
                  delete; echo \"${COMPREPLY[*]}\"";
    let file = share.path().join("bash-completion/completions/kvcli.bash");
    let offered = |script: &str| {
        let output = Command::new("bash").args(["-c", script, "bash"]).arg(&file).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let words = offered(script);
    assert!(words.contains("--must-exist") && words.contains("--resume"), "{words}");
    let words = offered(&script.replace("delete", "get"));
    assert!(words.contains("--stale") && !words.contains("--resume"), "{words}");
}
