//! Tests of `kvcli load`, and of the exact number of written lines that it reports.

use std::io::Write;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::fake::{Behaviour, Fake};
use crate::program::{CommandOutput, command_at, run_at, run_reading, run_resume};

fn lines(count: usize) -> Vec<u8> {
    (0..count)
        .map(|number| format!("key {number:04}\tvalue {number}\n"))
        .collect::<String>()
        .into_bytes()
}

/// Returns the number of writes that the node has received.
fn writes(node: &Fake) -> usize {
    node.asked().iter().filter(|asked| asked.starts_with("write")).count()
}

#[test]
fn a_dump_can_be_loaded_and_gives_the_same_dump_again() {
    let from = Fake::new(Behaviour::Serves);
    let odd: [(&[u8], &[u8]); 4] =
        [(b"{", b"}"), (b"a\tb", b"c"), (b"\xff\n", b"\n\xfe"), (b"crlf", b"line\r")];
    from.store(odd.map(|(key, value)| (key.to_vec(), value.to_vec())));
    from.store((0..=u8::MAX).map(|number| (vec![number, 0], vec![number; 3])));
    let dumped = run_at(&[&from], ["dump"]).expect(0).stdout;
    for mode in ["plain", "jsonl"] {
        let to = Fake::new(Behaviour::Serves);
        let ran =
            run_reading(&[&to], &run_at(&[&from], ["dump", "-o", mode]).expect(0).stdout, ["load"])
                .expect(0);
        assert!(ran.stdout.is_empty() && ran.stderr.starts_with("260 lines in "), "{ran:?}");
        assert!(run_at(&[&to], ["dump"]).expect(0).stdout == dumped, "{mode}: another dump");
    }
}

#[test]
fn load_reads_a_named_file_and_exits_74_if_it_is_unreadable() {
    let node = Fake::new(Behaviour::Serves);
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("lines");
    std::fs::write(&path, lines(3)).unwrap();
    let ran = run_at(&[&node], ["load", "-o", "json", path.to_str().unwrap()]).expect(0);
    let document: serde_json::Value = serde_json::from_slice(&ran.stdout).unwrap();
    assert_eq!(
        (document, ran.stderr.as_str()),
        (serde_json::json!({"lines": 3, "position": 6}), "")
    );
    assert!(
        run_at(&[&node], ["load", "/nowhere/at all"]).expect(74).stderr.contains("/nowhere/at all")
    );
    let ran = run_at(&[&node], ["load", dir.path().to_str().unwrap()]).expect(74);
    assert!(ran.stderr.contains("0 lines done"), "{ran:?}");
}

#[test]
fn csv_and_the_output_of_etcdctl_and_redis_cli_are_loaded_and_resumed_like_lines() {
    let node = Fake::new(Behaviour::HoldsBack);
    let file = "mail,id\na@b,1\n\"x,y\",2\n";
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("users");
    std::fs::write(&path, file).unwrap();
    let args = [
        "--timeout",
        "300ms",
        "--namespace",
        "users",
        "load",
        "--csv",
        "id,mail",
        path.to_str().unwrap(),
    ];
    let ran = run_at(&[&node], args).expect(4);
    node.set_behaviour(Behaviour::Serves);
    run_resume(&node, &ran.finish()).expect(0);
    assert_eq!(run_at(&[&node], ["dump"]).expect(0).text(), "users/1\ta@b\nusers/2\tx,y\n");
    let etcd = br#"{"header":{},"kvs":[{"key":"YQ==","value":"MQ=="}],"count":1}"#;
    run_reading(&[&node], etcd, ["load", "--etcd"]).expect(0);
    assert_eq!(node.value(b"a"), Some(b"1".to_vec()));
    run_reading(&[&node], b"\"b\",\"\\xff\",-1\n", ["load", "--redis"]).expect(0);
    assert_eq!(node.value(b"b"), Some(vec![255]));
    let ran = run_reading(&[&node], b"id,mail\n7,z\n8\n", ["load", "--csv", "id,mail"]).expect(2);
    assert!(ran.stderr.contains("line 3: ") && ran.stderr.contains("1 lines done"), "{ran:?}");
}

#[test]
fn a_file_from_windows_loads_and_names_the_option_for_an_old_dump() {
    let node = Fake::new(Behaviour::Serves);
    let ran = run_reading(&[&node], b"\xff\xfea\0\t\x001\0\r\0\n\0", ["load"]).expect(0);
    assert!(ran.stderr.contains("--lines raw"), "{ran:?}");
    assert_eq!(node.value(b"a"), Some(b"1".to_vec()));
}

#[test]
fn a_regular_file_is_checked_in_full_before_the_first_write() {
    let node = Fake::new(Behaviour::Serves);
    let file = tempfile::NamedTempFile::new().unwrap();
    let long_key = [&[b'k'; wire::limits::KEY_LEN_MAX][..], b"\tv\n"].concat();
    for (last, why) in [
        (&b"no pair\n"[..], "line 5001: no tab"),
        (b"{\"key\":\"k\",\"value\":\"\",\"lease\":7}\n", "--lease-ttl"),
        (&long_key, "with its namespace"),
    ] {
        std::fs::write(&file, [&lines(5000), last].concat()).unwrap();
        let mut redirected = command_at(&[&node]);
        redirected.args(["--namespace", "n", "load"]).stdin(file.reopen().unwrap());
        for ran in [
            run_at(&[&node], ["--namespace", "n", "load", file.path().to_str().unwrap()]),
            redirected.output().unwrap().into(),
        ] {
            let ran = ran.expect(2);
            assert!(ran.stderr.contains(why) && writes(&node) == 0, "{why}: {ran:?}");
        }
    }
}

#[test]
fn a_document_is_resumed_with_the_options_that_name_its_format() {
    let node = Fake::new(Behaviour::HoldsBack);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, b"db:\n  city: M\xfcnchen\n  port: 1\n").unwrap();
    let path = file.path().to_str().unwrap();
    let args = ["--timeout", "300ms", "load", "--yaml", "--encoding", "latin1", path];
    let ran = run_at(&[&node], args).expect(4);
    node.set_behaviour(Behaviour::Serves);
    run_resume(&node, &ran.finish()).expect(0);
    assert_eq!(run_at(&[&node], ["dump"]).expect(0).text(), "db/city\tMünchen\ndb/port\t1\n");
}

#[test]
fn a_load_has_at_most_64_batches_in_flight_and_at_most_one_write_per_key() {
    let node = Fake::new(Behaviour::Mute);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, lines(10_000)).unwrap();
    let ran =
        run_at(&[&node], ["--timeout", "3s", "load", file.path().to_str().unwrap()]).expect(4);
    assert!(ran.stderr.contains(&format!("and {} more of unknown", 64 * 128 - 1)), "{ran:?}");
    let node = Fake::new(Behaviour::Mute);
    let input = b"a\t1\nb\t1\na\t2\nc\t1\n";
    let ran = run_reading(&[&node], input, ["--timeout", "400ms", "load"]).expect(4);
    assert!(
        ran.stderr.contains("and 2 more of unknown outcome"),
        "the second line of a waits for the first: {ran:?}"
    );
}

#[test]
fn other_keys_pass_a_line_that_waits_and_a_failed_load_is_resumed_at_that_line() {
    let node = Fake::new(Behaviour::Serves);
    let twice: String = (0..200).map(|number| format!("k{}\t{number}\n", number / 2)).collect();
    run_reading(&[&node], twice.as_bytes(), ["load"]).expect(0);
    assert_eq!((writes(&node), node.value(b"k99")), (2, Some(b"199".to_vec())));
    node.hold_back_after(1);
    let input = [&b"a\t1\na\t2\n"[..], &lines(200)].concat();
    let ran = run_reading(&[&node], &input, ["--timeout", "2s", "load"]).expect(4);
    assert!(ran.finish().ends_with(" --from-line 2"), "{ran:?}");
}

#[test]
fn lines_with_the_same_key_keep_their_order() {
    let node = Fake::new(Behaviour::LosesAnswers(5));
    let input: String = (0..50).map(|number| format!("k{}\t{number}\n", number % 3)).collect();
    run_reading(&[&node], input.as_bytes(), ["load"]).expect(0);
    let values: Vec<String> = (0..3)
        .map(|key| String::from_utf8(node.value(format!("k{key}").as_bytes()).unwrap()).unwrap())
        .collect();
    assert_eq!(values, ["48", "49", "47"]);
}

#[test]
fn a_load_from_a_pipe_reports_an_invalid_line_after_writing_all_earlier_ones() {
    let node = Fake::new(Behaviour::Serves);
    let input = [&lines(99)[..], b"no pair at all\n", &lines(3)].concat();
    let ran = run_reading(&[&node], &input, ["load"]).expect(2);
    assert_eq!(
        ran.stderr,
        "kvcli: line 100: no tab between key and value\n99 lines done, resume with --from-line \
         100\n"
    );
    assert_eq!((node.keys().len(), writes(&node)), (99, 1));
    let ran =
        run_reading(&[&node], b"{\"key\":\"k\",\"valu\":1}", ["load", "-o", "json"]).expect(2);
    let error = ran.error();
    let message = error["message"].as_str().unwrap();
    assert!(
        message.starts_with("line 1: unknown field `valu`")
            && message.ends_with("0 lines done, resume with --from-line 1"),
        "{error}"
    );
    let ran = run_reading(
        &[&node],
        &[b"k\t".as_slice(), &vec![b'v'; wire::limits::VALUE_LEN_MAX + 1]].concat(),
        ["load"],
    )
    .expect(2);
    assert!(ran.stderr.contains("line 1: the value is longer than 1572864 bytes"), "{ran:?}");
}

#[test]
fn a_failed_load_is_resumed_where_it_ended() {
    let node = Fake::new(Behaviour::Serves);
    node.become_full_after(1);
    let ran = run_reading(&[&node], &lines(200), ["load"]).expect(3);
    assert!(ran.stderr.ends_with("\n128 lines done, resume with --from-line 129\n"), "{ran:?}");
    assert!(
        ran.stderr.contains("line 129, key key 0128, and the 71 lines in its")
            && ran.stderr.contains("--max-data-bytes"),
        "{ran:?}"
    );
    node.become_full_after(usize::MAX);
    let ran = run_reading(&[&node], &lines(200), ["load", "--from-line", "129"]).expect(0);
    assert!(ran.stderr.starts_with("72 lines in "), "{ran:?}");
    assert_eq!(run_at(&[&node], ["dump"]).expect(0).stdout, lines(200));
}

#[test]
fn a_start_line_after_the_end_of_the_input_is_an_error() {
    let node = Fake::new(Behaviour::Serves);
    run_reading(&[&node], &lines(3), ["load", "--from-line", "4"]).expect(0);
    let ran = run_reading(&[&node], &lines(3), ["load", "--from-line", "5"]).expect(2);
    assert!(ran.stderr.contains("there are only 3 lines"), "{ran:?}");
    assert!(!ran.stderr.contains("lines done"), "{ran:?}");
    run_reading(&[&node], &lines(3), ["load", "--from-line", "0"]).expect(2);
    assert_eq!(writes(&node), 0);
}

#[test]
fn a_load_whose_replies_are_lost_reports_an_unknown_outcome() {
    let node = Fake::new(Behaviour::LosesAnswers(usize::MAX));
    let ran =
        run_reading(&[&node], &lines(2), ["--timeout", "300ms", "load", "-o", "json"]).expect(4);
    assert_eq!(ran.error()["outcome"], "unknown");
    assert!(ran.error()["message"].as_str().unwrap().ends_with(" load --from-line 1"), "{ran:?}");
}

#[test]
fn an_interrupted_load_reports_its_progress_even_from_a_slow_pipe() {
    let node = Fake::new(Behaviour::Serves);
    let mut child = command_at(&[&node])
        .arg("load")
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let mut pipe = child.stdin.take().unwrap();
    // Lines are written as soon as they arrive, although the pipe stays open.
    pipe.write_all(&lines(5)).unwrap();
    while node.value(b"key 0004").is_none() {
        // sleeps because what another thread has can only be polled
        thread::sleep(Duration::from_millis(1));
    }
    node.set_behaviour(Behaviour::Mute);
    pipe.write_all(b"another\tline\n").unwrap();
    while !node.asked().contains(&"unheard".to_string()) {
        // sleeps because what another thread was asked can only be polled
        thread::sleep(Duration::from_millis(1));
    }
    kill(Pid::from_raw(i32::try_from(child.id()).unwrap()), Signal::SIGINT).unwrap();
    let ran: CommandOutput = CommandOutput::from(child.wait_with_output().unwrap()).expect(130);
    assert!(
        ran.stderr.contains("\n5 lines done; ") && ran.finish().ends_with(" load --from-line 6"),
        "{ran:?}"
    );
}

#[test]
fn a_wrong_partial_or_damaged_input_is_refused_before_the_first_write() {
    let node = Fake::new(Behaviour::Serves);
    node.store((0..9_u8).map(|key| (vec![key], b"a\tb\n".repeat(20_000))));
    let backup = run_at(&[&node], ["backup", "-"]).expect(0).stdout;
    let cases: [(&[u8], &str, &str); 19] = [
        (&backup[..700_000], "-", "truncated at offset 700000"),
        (&[b"K", &backup[1..]].concat(), "-", "damaged at offset 0"),
        (&backup, "--redis", "it is a backup"),
        (b"\x1f\x8b\x08\tjunk\nmore", "-", "gzip"),
        (b"\x01\x02\tjunk\nmore\n", "-", "binary"),
        (b"<html>\n", "--etcd", "error page"),
        (br#"{"error":"permission denied","code":7}"#, "--etcd", "permission denied"),
        (b"{}", "--etcd", "no header"),
        (br#"{"header":{},"kvs":[{"key":"YQ=="}]}"#, "-", "--keys-only"),
        (b"k,v\na,\"x\nb,\"y\"\nc,3\n", "--csv=k,v", "line 2: text follows a closing quote"),
        (b"", "--consul", "cut off"),
        (br#"{"header":{},"members":[]}"#, "--etcd", "unknown field `members`"),
        (br#"{"header":{},"kvs":[{"key":"YQ=="}],"more":true}"#, "--etcd", "partial"),
        (br#"{"header":{},"count":"2"}"#, "-", "partial"),
        (
            br#"{"header":{},"kvs":[{"key":"YQ=="},{"key":"!"}]}"#,
            "-",
            "record 2: the key is not base 64",
        ),
        (br#"[{"key":"a","flags":0,"value":""},"#, "-", "cut off"),
        (br#"[{"key":"a","flags":0,"value":""}]"#, "--etcd", "--consul"),
        (br#"[{"key":"a","value":"true"}]"#, "-", "jq"),
        (b"k\thalf a val", "-", "without a line feed"),
    ];
    for (input, option, why) in cases {
        let ran = run_reading(&[&node], input, ["load", option]).expect(2);
        assert!(ran.stderr.contains(why) && writes(&node) == 0, "{why}: {ran:?}");
    }
}

/// Only the start of a large file is examined. If that has few line feeds and a tab between each
/// two, as a database or an archive of a dump may, it looks like keys and values.
#[test]
fn a_large_foreign_file_is_refused_even_if_its_start_passes_for_lines() {
    let node = Fake::new(Behaviour::Serves);
    let bolt = [&[0; 16][..], b"\xed\xda\x0c\xed\t\n\t", &[0; 200_000]].concat();
    let tar = [&b"dump"[..], &[0; 253], b"ustar", &[0; 250], &lines(10_000), &[0; 1024]].concat();
    let redis = [&b"REDIS0011\xfa\tredis-ver"[..], &[b'x'; 200_000]].concat();
    for (input, why) in [(bolt, "snapshot of etcd"), (tar, "tar archive"), (redis, "of Redis")] {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        std::fs::write(&file, input).unwrap();
        let ran = run_at(&[&node], ["load", file.to_str().unwrap()]).expect(2);
        assert!(ran.stderr.contains(why) && writes(&node) == 0, "{why}: {ran:?}");
    }
}

#[test]
fn a_large_dump_is_loaded_although_its_first_key_resembles_a_signature() {
    let node = Fake::new(Behaviour::Serves);
    for (key, option) in [(&b"<\x01"[..], "-"), (b"REDIS0", "-"), (b"\x1f\x8b\x08", "--lines=raw")]
    {
        let input = [key, b"\t", &[b'x'; 200_000], b"\n"].concat();
        run_reading(&[&node], &input, ["load", option]).expect(0);
        assert_eq!(node.value(key).map(|value| value.len()), Some(200_000));
    }
}

#[test]
fn etcd_and_consul_exports_are_recognised_with_warnings_for_dropped_attributes() {
    let node = Fake::new(Behaviour::Serves);
    let etcd = "{\n \"header\": {}, \"kvs\": [{\"key\": \"YQ==\", \"value\": \"MQ==\"}, \
                {\"key\": \"Yg==\"}], \"count\": 2}";
    let consul = "[\n\t{\"key\": \"c\", \"flags\": 4, \"value\": \"Mw==\"},\n\t{\"key\": \"d/\", \
                  \"flags\": 0, \"value\": null}\n]\n";
    run_reading(&[&node], etcd.as_bytes(), ["load"]).expect(0);
    let ran = run_reading(&[&node], consul.as_bytes(), ["load"]).expect(0);
    assert!(ran.stderr.contains("the key c has flags"), "{ran:?}");
    assert_eq!(run_at(&[&node], ["dump"]).expect(0).text(), "a\t1\nb\t\nc\t3\nd/\t\n");
}

#[test]
fn a_key_whose_remaining_time_is_unknown_is_loaded_only_if_the_user_chooses_one() {
    for input in [
        &br#"{"header":{},"kvs":[{"key":"YQ==","value":"MQ==","lease":7}]}"#[..],
        br#"[{"Key":"a","Flags":0,"Value":"MQ==","Session":"adf4238a"}]"#,
        br#"{"key":"a","value":"1","lease":7}"#,
    ] {
        let node = Fake::new(Behaviour::Serves);
        for args in [&["load"][..], &["load", "--dry-run"]] {
            let ran = run_reading(&[&node], input, args).expect(2);
            assert!(ran.stderr.contains("--lease-ttl never") && writes(&node) == 0, "{ran:?}");
        }
        run_reading(&[&node], input, ["load", "--prefix", "b"]).expect(0);
        let ran = run_reading(&[&node], input, ["load", "--lease-ttl", "never"]).expect(0);
        assert!(node.value(b"a").is_some() && !ran.stderr.contains("lease"), "{ran:?}");
    }
}
