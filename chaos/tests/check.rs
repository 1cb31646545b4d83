//! Tests the output and the exit codes of `chaos check`.

use std::io::Write;
use std::process::{Command, Output, Stdio};

fn check(recording: &str) -> Output {
    check_bytes(recording.as_bytes())
}

fn check_bytes(recording: &[u8]) -> Output {
    let mut child = Command::new(env!("CARGO_BIN_EXE_chaos"))
        .args(["check", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("chaos starts");
    child.stdin.take().expect("a pipe").write_all(recording).expect("it reads its input");
    child.wait_with_output().expect("it ends")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

const PUT_OLD: &str =
    r#"{"client":1,"op":"put","key":"x","value":"old","call_ns":10,"return_ns":20,"outcome":"ok"}"#;
const PUT_NEW: &str =
    r#"{"client":1,"op":"put","key":"x","value":"new","call_ns":30,"return_ns":40,"outcome":"ok"}"#;

fn get(value: &str) -> String {
    format!(
        r#"{{"client":2,"op":"get","key":"x","call_ns":50,"return_ns":60,"outcome":"ok","result":"{value}"}}"#
    )
}

#[test]
fn a_linearizable_recording_passes() {
    let output = check(&format!("{PUT_OLD}\n{PUT_NEW}\n{}\n", get("new")));
    assert_eq!(
        (output.status.code(), text(&output.stdout)),
        (Some(0), "linearizable: 3 operations\n".into())
    );
}

#[test]
fn a_byte_order_mark_is_skipped_and_utf_16_is_refused() {
    assert_eq!(check(&format!("\u{feff}{PUT_OLD}\n")).status.code(), Some(0));
    let output = check_bytes(b"\xff\xfe{\0");
    assert_eq!(output.status.code(), Some(64));
    assert!(
        text(&output.stderr).contains("line 1: this text is UTF-16"),
        "{}",
        text(&output.stderr)
    );
}

#[test]
fn a_lost_write_is_reported_and_exits_1() {
    let output = check(&format!("{PUT_OLD}\n{PUT_NEW}\n{}\n", get("old")));
    assert_eq!(output.status.code(), Some(1));
    assert!(
        text(&output.stdout).starts_with("violation: lost write on key \"x\": "),
        "{}",
        text(&output.stdout)
    );
}

#[test]
fn an_empty_recording_is_inconclusive_and_exits_4() {
    assert_eq!(check("").status.code(), Some(4));
}

#[test]
fn a_recording_without_a_successful_operation_is_inconclusive_and_exits_4() {
    let refused = PUT_OLD.replace("\"ok\"", "\"fail\"");
    let unknown =
        r#"{"client":2,"op":"get","key":"x","call_ns":50,"return_ns":null,"outcome":"unknown"}"#;
    let output = check(&format!("{refused}\n{unknown}\n"));
    let says = "inconclusive: 2 operations, but none of them succeeded\n";
    assert_eq!((output.status.code(), text(&output.stdout)), (Some(4), says.into()));
}

#[test]
fn check_exits_64_with_the_line_number_of_malformed_input() {
    let output = check(&format!("{PUT_OLD}\nnonsense\n"));
    assert_eq!(output.status.code(), Some(64));
    assert!(text(&output.stderr).contains("line 2"), "{}", text(&output.stderr));
}

#[test]
fn check_exits_64_with_the_path_of_a_missing_file() {
    let output = Command::new(env!("CARGO_BIN_EXE_chaos"))
        .args(["check", "no/such/file"])
        .output()
        .expect("chaos starts");
    assert_eq!(output.status.code(), Some(64));
    assert!(text(&output.stderr).contains("cannot open no/such/file"), "{}", text(&output.stderr));
}

#[test]
fn jepsen_register_recordings_are_checked_with_and_without_keys() {
    let recording = |wrap: fn(&str) -> String, cas: &str, read: &str| {
        let events = [
            ("invoke", "write", "1"),
            ("ok", "write", "1"),
            ("invoke", "cas", "[1 2]"),
            (cas, "cas", "[1 2]"),
            ("invoke", "read", "nil"),
            ("ok", "read", read),
        ];
        let line = |(kind, f, value)| {
            format!("{{:process 0, :type :{kind}, :f :{f}, :value {}}}", wrap(value))
        };
        format!("; a test\n[{{:process :nemesis :f :start}}\n{}]", events.map(line).join("\n"))
    };
    for wrap in [str::to_owned, |value: &str| format!("[7 {value}]")] {
        for (cas, read, code) in [
            ("ok", "2", 0),
            ("ok", "1", 1),
            ("fail", "1", 0),
            ("fail", "2", 1),
            ("info", "1", 0),
            ("info", "2", 0),
            ("info", "nil", 1),
        ] {
            let recording = recording(wrap, cas, read);
            assert_eq!(check(&recording).status.code(), Some(code), "{recording}");
        }
        assert!(
            text(&check(&recording(wrap, "maybe", "1")).stderr).contains("line 6: :type must be")
        );
    }
}

#[test]
fn the_violation_in_the_documentation_is_explained_as_shown() {
    let page = include_str!("../../docs/testing/histories.md");
    let block = |info| tests::page::blocks_marked(page, info)[0];
    assert_eq!(text(&check(block("json")).stdout), block("text"));
}

#[test]
fn the_report_highlights_the_violation_and_escapes_html_in_values() {
    let name = "the_report_highlights_the_violation_and_escapes_html_in_values";
    if tests::host::lacks("browser", name) {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let recording = format!("{PUT_OLD}\n{PUT_NEW}\n{}\n", get("old"))
        .replace("old", "<img src=a>")
        .replace("\"x\"", "\"<script>\"")
        .replace(":2,", r#":"\"><img src=b>","#);
    std::fs::write(dir.path().join("history.jsonl"), recording).expect("a file");
    let mut check = Command::new(env!("CARGO_BIN_EXE_chaos"));
    check.args(["check", ".", "--report", "page.html"]).current_dir(&dir);
    tests::CommandOutput::run(check, b"").expect_code(1);
    let page = std::fs::read_to_string(dir.path().join("page.html")).expect("a page");
    assert!(["<img", "<script", "<link", "url("].iter().all(|markup| !page.contains(markup)));
    let browser = tests::browser::chromium(dir.path(), "--dump-dom page.html");
    let dom = text(&tests::CommandOutput::run(browser, b"").expect_code(0).stdout);
    assert!(dom.contains(r#"id="wrong">get "&lt;script&gt;" -&gt; "&lt;img src=a&gt;"<"#), "{dom}");
    assert_eq!((dom.matches("class=\"wrong\"").count(), dom.matches("<svg").count()), (1, 2));
}

#[test]
fn checking_a_failed_run_keeps_its_exit_code_even_if_its_recording_is_linearizable() {
    let dir = tests::unique::directory();
    let op = r#"{"client":1,"op":"delete","key":"x","call_ns":1,"return_ns":2,"outcome":"ok"}"#;
    std::fs::write(dir.path().join("history.jsonl"), format!("{op}\n")).expect("a file");
    for (verdict, code) in [("passed", 0), ("violation", 1), ("late", 3), ("inconclusive", 4)] {
        let result = format!(r#"{{"verdict":"{verdict}","reasons":[]}}"#);
        std::fs::write(dir.path().join("result.json"), result).expect("a file");
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_chaos"));
        command.arg("check").arg(dir.path());
        tests::CommandOutput::run(command, b"").expect_code(code);
    }
}
