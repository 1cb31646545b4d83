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

/// Jepsen's `history.txt` of a register, in which the last read is stale.
const HISTORY_TXT: &str = "\
    :nemesis\t:info\t:start\t#object[Thing 0x1f ...\n\
    0\t:invoke\t:write\t1\n\
    0\t:ok\t:write\t1\n\
    1\t:invoke\t:cas\t[1 3]\n\
    1\t:info\t:cas\t[1 3]\tindeterminate: \"no answer\n\
    :nemesis\t:info\t:stop\t\"fully connected\"\n\
    2\t:invoke\t:cas\t[4 1]\n\
    2\t:fail\t:cas\t[4 1]\t[:mismatch 1]\n\
    0\t:invoke\t:write\t2\n\
    0\t:ok\t:write\t2\n\
    2\t:invoke\t:read\tnil\n\
    2\t:ok\t:read\t1\n";

/// Returns a log of Porcupine's key/value store, whose last get finds `found`.
fn porcupine_log(found: &str) -> String {
    let op = |f: &str, key: &str, sent: &str, answer: &str| {
        let event = |kind, value| {
            format!("{{:process 0, :type :{kind}, :f :{f}, :key \"{key}\", :value {value}}}\n")
        };
        event("invoke", sent) + &event("ok", answer)
    };
    let write = |f, key, value| op(f, key, value, value);
    let get = |key, found| op("get", key, "nil", &format!("\"{found}\""));
    [
        write("append", "a", "\"\""),
        get("a", ""),
        write("put", "a", "\"one \""),
        write("put", "b", "\"\""),
        get("b", ""),
        write("append", "a", "\"two\""),
        get("a", found),
    ]
    .concat()
}

/// Returns `content` as Windows and people may save it.
fn variants(content: &str) -> [Vec<u8>; 6] {
    let windows = format!("\u{feff}{}", content.replace('\n', "\r\n"));
    [
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        windows.into(),
        format!("\u{feff}{content}").into(),
        content.trim_end().into(),
        format!("\n \n{}", content.replace('\n', "\n\n")).into(),
    ]
}

#[test]
fn every_format_gives_the_same_result_however_it_is_saved() {
    let json = format!("{PUT_OLD}\n{PUT_NEW}\n{}\n", get("old"));
    for recording in [&json, &porcupine_log("one "), HISTORY_TXT] {
        let clean = check(recording);
        assert_eq!((clean.status.code(), text(&clean.stderr)), (Some(1), String::new()));
        for variant in variants(recording) {
            assert_eq!(check_bytes(&variant), clean, "{}", text(&variant));
        }
    }
}

#[test]
fn another_encoding_is_refused_with_its_line_in_every_format() {
    for recording in [&b"\n{\"key\":\"\xfc\"}"[..], b"\n{:key \"\xfc\"}", b"\n0 :ok :read \xfc"] {
        let message = text(&check_bytes(recording).stderr);
        assert!(message.contains("line 2") && message.contains("another encoding"), "{message}");
    }
}

#[test]
fn a_scenario_is_read_however_it_is_saved() {
    let dir = tests::unique::directory();
    let scenario = "about = \"\"\"\nzwölf\n\"\"\"\n";
    for variant in &variants(scenario)[..4] {
        std::fs::write(dir.path().join("my.toml"), variant).expect("a file");
        let mut command = Command::new(env!("CARGO_BIN_EXE_chaos"));
        command.args(["scenarios", "my.toml"]).current_dir(&dir);
        let output = tests::CommandOutput::run(command, b"");
        assert_eq!(text(&output.expect_code(0).stdout), scenario);
    }
}

#[test]
fn jepsen_s_history_txt_and_logs_are_checked() {
    let with_prefix = |prefix: &str| -> String {
        HISTORY_TXT.lines().flat_map(|line| [prefix, line, "\n"]).collect()
    };
    for recording in [
        HISTORY_TXT.to_owned(),
        with_prefix("INFO  jepsen.util - "),
        with_prefix("INFO  jepsen.util - ").replace('\t', "   "),
        with_prefix("INFO [2026-01-02 03:04:05,678] jepsen worker 0 - jepsen.print "),
    ] {
        let output = text(&check(&recording).stdout);
        assert!(output.starts_with("violation: lost write on key \"register\""), "{output}");
        let fresh = format!("{}2\n", recording.strip_suffix("1\n").expect("the stale value"));
        assert_eq!(text(&check(&fresh).stdout), "linearizable: 5 operations\n");
    }
}

#[test]
fn the_history_txt_in_a_directory_is_checked_key_by_key() {
    let dir = tests::unique::directory();
    for (key, code) in [(8, 0), (7, 1)] {
        let history = format!(
            "0\t:invoke\t:write\t[7 1]\n0\t:ok\t:write\t[7 1]\n\
             1\t:invoke\t:read\t[{key} nil]\n1\t:ok\t:read\t[{key} nil]\n"
        );
        std::fs::write(dir.path().join("history.txt"), history).expect("a file");
        let mut command = Command::new(env!("CARGO_BIN_EXE_chaos"));
        command.arg("check").arg(dir.path());
        tests::CommandOutput::run(command, b"").expect_code(code);
    }
}

#[test]
fn in_porcupine_s_logs_a_missing_key_is_the_empty_string() {
    for (found, code) in [("one two", 0), ("one ", 1), ("two", 1), ("", 1)] {
        assert_eq!(check(&porcupine_log(found)).status.code(), Some(code), "{found}");
    }
}

#[test]
fn lines_without_an_operation_are_counted() {
    let analysis = "INFO  jepsen.core - Analyzing\n{:process 2 :type :ok :f :read :value 1}\n";
    let output =
        check(&format!("\nINFO  jepsen.core - Worker 0 starting\n{HISTORY_TXT}{analysis}"));
    let note = "chaos: skipped 3 lines without an operation, beginning with line 2\n";
    assert_eq!((output.status.code(), text(&output.stderr)), (Some(1), note.into()));
}

#[test]
fn a_line_that_could_be_an_operation_is_never_skipped() {
    for line in [
        "3\t:invoke",
        "3\t:invoke\t:read",
        "3\t:invok\t:read\tnil",
        "3\tok\t:read\t5",
        "3\t:invoke\t:add\t1",
        "3\t:invoke\t:write\ttwo words",
        "3\t:invoke\t:cas\t[1",
        "3 :invoke :read nil\r3 :ok :read 9",
        ":nemesis\t:info\t:stop\tnil3\t:invoke\t:read\tnil",
        ":invoke\t:read\tnil",
        "INFO  jepsen.util - :invoke\t:read\tnil",
        "INFO  jepsen.util - 3\t:o",
        "{:process 3, :type :invoke, :f :read}",
        PUT_OLD,
    ] {
        let output = check(&format!("{HISTORY_TXT}{line}\n"));
        assert_eq!(output.status.code(), Some(64), "{line}");
        assert!(text(&output.stderr).contains("line 13: "), "{}", text(&output.stderr));
    }
}

#[test]
fn a_file_without_an_operation_does_not_pass() {
    for (content, code) in [("Some notes\n", 64), (":nemesis\t:info\t:start\tnil", 4), ("[]", 4)] {
        assert_eq!(check(content).status.code(), Some(code), "{content}");
    }
}

#[test]
fn deep_nesting_is_refused_in_every_format() {
    let deep = "[".repeat(200_000) + &"]".repeat(200_000);
    for start in ["{:value ", "0 :invoke :write ", "{\"result\":"] {
        assert_eq!(check(&format!("{start}{deep}}}")).status.code(), Some(64), "{start}");
    }
}

#[test]
fn control_characters_in_names_do_not_reach_the_terminal() {
    let dir = tests::unique::directory();
    let history = porcupine_log("\x1b[2J").replace(":process 0", ":process :\x1bc");
    let mut command = Command::new(env!("CARGO_BIN_EXE_chaos"));
    command.args(["check", "-", "--report", "page.html"]).current_dir(&dir);
    let input = format!("{{:process :nemesis :f :<img/\x1bc>}}\n{history}");
    let output = text(&tests::CommandOutput::run(command, input.as_bytes()).expect_code(1).stdout);
    assert!(output.contains(r"<img/\x1bc>") && !output.contains('\x1b'), "{output}");
    assert!(
        !std::fs::read_to_string(dir.path().join("page.html")).expect("a page").contains("<img")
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
