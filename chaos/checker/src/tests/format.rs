//! The text format of recordings.

use super::good::executions;
use crate::json::{LINE_LEN_MAX, parse, read, write};
use crate::recording::{Answer, Call, Op, OpError, Outcome, Recording};

fn text(recording: &Recording) -> Vec<u8> {
    let mut text = Vec::new();
    for op in recording.ops() {
        write(op, &mut text).unwrap();
    }
    text
}

#[test]
fn a_recording_survives_a_round_trip_through_json() {
    for (_, _, execution) in executions(0..20) {
        let recording = execution.recording();
        assert_eq!(read(&text(&recording)[..]).unwrap(), recording);
    }
}

#[test]
fn the_json_of_every_operation_matches_its_literal_line() {
    let mut recording = Recording::new();
    let mut put = Op::new(1, Call::Put { key: b"k".into(), value: b"\xfe".into() }, 5)
        .ok(7, Answer::Done)
        .at(9);
    put.version = Some(1);
    put.session = Some("5eed".into());
    put.seq = Some(3);
    put.node = Some("n1".into());
    recording.push(put).unwrap();
    recording
        .push(Op::new("c2", Call::Get { key: b"\xff".into() }, 5).ok(7, Answer::Value(None)))
        .unwrap();
    recording
        .push(
            Op::new("c2", Call::Get { key: b"k".into() }, 5)
                .ok(7, Answer::Value(Some(b"\xfe".into()))),
        )
        .unwrap();
    recording.push(Op::new("c2", Call::Append { key: b"k".into(), value: b"".into() }, 5)).unwrap();
    recording.push(Op::new("c2", Call::Delete { key: b"k".into() }, 5).fail(6)).unwrap();
    recording
        .push(
            Op::new("c2", Call::Cas { key: b"k".into(), expect: None, value: b"v".into() }, 5)
                .ok(6, Answer::Flag(false)),
        )
        .unwrap();
    let scan = Call::Scan { from: Some(b"a".into()), to: None, limit: Some(2) };
    recording
        .push(Op::new(1, scan, 5).ok(6, Answer::List(vec![(b"k".into(), b"\xfe".into())])))
        .unwrap();
    let get = Call::GetMany { keys: vec![b"k".into(), b"\xff".into()] };
    recording
        .push(Op::new(1, get, 5).ok(6, Answer::List(vec![(b"k".into(), b"v".into())])))
        .unwrap();
    let checks = vec![(b"k".into(), Some(b"v".into())), (b"\xff".into(), None)];
    let writes = vec![
        Call::Append { key: b"k".into(), value: b"v".into() },
        Call::Delete { key: b"\xff".into() },
    ];
    let transaction = Op::new(1, Call::Transaction { checks, writes }, 5);
    recording.push(transaction.clone().ok(6, Answer::Done)).unwrap();
    recording.push(transaction.ok(6, Answer::CheckFailed(1))).unwrap();
    let lines = "\
{\"client\":1,\"op\":\"put\",\"key\":\"k\",\"value_b64\":\"/g==\",\"call_ns\":5,\"return_ns\":7,\"\
                 outcome\":\"ok\",\"position\":9,\"session\":\"5eed\",\"seq\":3,\"node\":\"n1\",\"\
                 version\":1}
{\"client\":\"c2\",\"op\":\"get\",\"key_b64\":\"/w==\",\"call_ns\":5,\"return_ns\":7,\"outcome\":\"\
                 ok\",\"result\":null}
{\"client\":\"c2\",\"op\":\"get\",\"key\":\"k\",\"call_ns\":5,\"return_ns\":7,\"outcome\":\"ok\",\"\
                 result_b64\":\"/g==\"}
{\"client\":\"c2\",\"op\":\"append\",\"key\":\"k\",\"value\":\"\",\"call_ns\":5,\"return_ns\":null,\
                 \"outcome\":\"unknown\"}
{\"client\":\"c2\",\"op\":\"delete\",\"key\":\"k\",\"call_ns\":5,\"return_ns\":6,\"outcome\":\"\
                 fail\"}
{\"client\":\"c2\",\"op\":\"cas\",\"key\":\"k\",\"value\":\"v\",\"expect\":null,\"call_ns\":5,\"\
                 return_ns\":6,\"outcome\":\"ok\",\"result\":false}
{\"client\":1,\"op\":\"scan\",\"from\":\"a\",\"limit\":2,\"call_ns\":5,\"return_ns\":6,\"outcome\":\
                 \"ok\",\"result\":[{\"key\":\"k\",\"value_b64\":\"/g==\"}]}
{\"client\":1,\"op\":\"get\",\"keys\":[{\"key\":\"k\"},{\"key_b64\":\"/w==\"}],\"call_ns\":5,\"\
                 return_ns\":6,\"outcome\":\"ok\",\"result\":[{\"key\":\"k\",\"value\":\"v\"}]}
{\"client\":1,\"op\":\"txn\",\"checks\":[{\"key\":\"k\",\"value\":\"v\"},{\"key_b64\":\"/w==\"}],\"\
                 writes\":[{\"op\":\"append\",\"key\":\"k\",\"value\":\"v\"},{\"op\":\"delete\",\"\
                 key_b64\":\"/w==\"}],\"call_ns\":5,\"return_ns\":6,\"outcome\":\"ok\"}
{\"client\":1,\"op\":\"txn\",\"checks\":[{\"key\":\"k\",\"value\":\"v\"},{\"key_b64\":\"/w==\"}],\"\
                 writes\":[{\"op\":\"append\",\"key\":\"k\",\"value\":\"v\"},{\"op\":\"delete\",\"\
                 key_b64\":\"/w==\"}],\"call_ns\":5,\"return_ns\":6,\"outcome\":\"ok\",\"\
                 failed_check\":1}
";
    assert_eq!(String::from_utf8(text(&recording)).unwrap(), lines);
    assert_eq!(read(lines.as_bytes()).unwrap(), recording);
}

#[test]
fn optional_fields_may_be_absent_and_unknown_fields_are_ignored() {
    let line = r#"{"op":"get","client":"x","outcome":"unknown","call_ns":1,"key":"k","process":7,"position":null,"limit":null}"#;
    assert_eq!(parse(line.as_bytes()).unwrap(), Op::new("x", Call::Get { key: b"k".into() }, 1));
    let line = r#"{"op":"scan","client":1,"outcome":"ok","call_ns":1,"return_ns":2,"from":null,"to":null,
        "result":[{"key":"\n","value":"\u0000","version":4}]}"#;
    assert_eq!(
        parse(line.as_bytes()).unwrap().outcome,
        Outcome::Ok(Answer::List(vec![(b"\n".into(), b"\0".into())]))
    );
    let line = r#"{"op":"delete","client":1,"outcome":"ok","call_ns":1,"return_ns":2,"key":"k"}"#;
    assert_eq!(parse(line.as_bytes()).unwrap().outcome, Outcome::Ok(Answer::Done));
}

#[test]
fn an_invalid_line_is_reported_with_its_number_and_a_reason() {
    let good = r#"{"op":"get","client":1,"outcome":"unknown","call_ns":1,"key":"k"}"#;
    let with = |rest: &str| format!(r#"{{"client":1,"call_ns":5,{rest}}}"#);
    for (line, reason) in [
        ("}".into(), "expected value at line 1 column 1"),
        (with(r#""op":"get","outcome":"unknown""#), "a get must have `key`"),
        (with(r#""op":"put","key":"k","outcome":"unknown""#), "a put must have `value`"),
        (
            with(r#""op":"cas","key":"k","value":"v","outcome":"unknown""#),
            "a cas must have `expect`",
        ),
        (
            with(r#""op":"get","key":"k","key_b64":"aw==","outcome":"unknown""#),
            "both `key` and `key_b64`",
        ),
        (with(r#""op":"get","key_b64":"aw","outcome":"unknown""#), "`key_b64` is not base 64"),
        (with(r#""op":"get","key":"k","return_ns":6,"outcome":"ok""#), "a get must have `result`"),
        (
            with(r#""op":"get","key":"k","return_ns":4,"outcome":"fail""#),
            "return_ns is less than call_ns",
        ),
        (
            with(r#""op":"put","key":"k","value":"v","outcome":"ok""#),
            "an ok operation needs return_ns",
        ),
        (
            with(r#""op":"cas","key":"k","expect":"o","value":"v","return_ns":6,"outcome":"ok""#),
            "this op cannot have such a result",
        ),
        (
            with(r#""op":"put","key":"k","value":"v","return_ns":6,"outcome":"ok","result":true"#),
            "this op cannot have such a result",
        ),
        (
            with(r#""op":"get","key":"k","return_ns":6,"outcome":"ok","result":[]"#),
            "this op cannot have such a result",
        ),
        (
            with(r#""op":"txn","writes":[{"op":"put","key":"a"}],"outcome":"unknown""#),
            "a transaction's write must have `value`",
        ),
        (
            with(
                r#""op":"txn","writes":[{"op":"delete","key":"a"},{"op":"delete","key":"a"}],"outcome":"unknown""#,
            ),
            "a transaction can put, append and delete, and write each key once",
        ),
        (
            with(r#""op":"txn","return_ns":6,"outcome":"ok","failed_check":0"#),
            "this op cannot have such a result",
        ),
        (
            with(
                r#""op":"get","keys":[{"key":"a"}],"return_ns":6,"outcome":"ok","result":[{"key":"b","value":"v"}]"#,
            ),
            "its result has a key that it did not ask for, or one twice",
        ),
        (
            with(
                r#""op":"scan","limit":0,"return_ns":6,"outcome":"ok","result":[{"key":"a","value":"b"}]"#,
            ),
            "its result is out of order, outside from and to, or longer than limit",
        ),
    ] {
        let text = format!("{good}\n\n{line}\n{good}\n");
        let error = read(text.as_bytes()).unwrap_err().to_string();
        assert!(error.starts_with(&format!("line 3: {reason}")), "{line}: {error}");
    }
}

#[test]
fn an_endless_line_is_refused_before_it_is_stored() {
    let error = read(std::io::BufReader::new(std::io::Read::take(
        std::io::repeat(b' '),
        2 * LINE_LEN_MAX as u64,
    )))
    .unwrap_err();
    assert_eq!(error.to_string(), format!("line 1: longer than {LINE_LEN_MAX} bytes"));
}

#[test]
fn a_contradictory_operation_is_refused() {
    let mut recording = Recording::new();
    let get = || Op::new(1, Call::Get { key: b"k".into() }, 5);
    assert_eq!(recording.push(get().ok(4, Answer::Value(None))), Err(OpError::ReturnBeforeCall));
    assert_eq!(recording.push(get().ok(u64::MAX, Answer::Value(None))), Err(OpError::TooLate));
    assert_eq!(recording.push(Op { call_ns: u64::MAX, ..get() }), Err(OpError::TooLate));
    assert_eq!(recording.push(get().ok(6, Answer::Done)), Err(OpError::WrongAnswer));
    assert_eq!(
        recording.push(Op { return_ns: None, ..get().ok(6, Answer::Value(None)) }),
        Err(OpError::NoReturn)
    );
    let scan = Call::Scan { from: None, to: None, limit: None };
    let items = vec![(b"b".to_vec(), b"".to_vec()), (b"a".to_vec(), b"".to_vec())];
    assert_eq!(
        recording.push(Op::new(1, scan, 5).ok(6, Answer::List(items))),
        Err(OpError::WrongScan)
    );
    assert!(recording.ops().is_empty());
}
