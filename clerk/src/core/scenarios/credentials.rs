//! Tests of access tokens that are refused or rotated.

use std::sync::mpsc::{Sender, channel};

use super::*;

/// Returns a client whose access token is `old`, and a channel through which the test replaces it.
fn with_token(endpoints: &[&str]) -> (Script, Sender<&'static str>) {
    let mut script = Script::new(endpoints);
    let (file, written) = channel::<&str>();
    script
        .core
        .set_token_source(move || written.try_recv().ok().map(|token| AccessToken(token.into())));
    file.send("old").unwrap();
    (script, file)
}

fn deny(script: &mut Script) {
    let seen = script.take();
    script.reply(&seen, &Reply::Refused { message: "no role".into(), denied: true });
}

#[test]
fn a_denied_request_is_retried_once_for_each_new_access_token() {
    let (mut script, file) = with_token(&["n1:1"]);
    let number = script.submit(put("k"));
    script.welcome("n1:1", Some(1));
    file.send("new").unwrap();
    deny(&mut script);
    until_dialled(&mut script, "n1:1");
    script.welcome("n1:1", Some(1));
    deny(&mut script);
    assert!(matches!(script.outcome(number), Err(ClerkError::Denied { .. })));
    assert_eq!(script.tokens, ["old", "new"]);
}

#[test]
fn a_refused_token_is_repeated_after_a_second_and_a_new_one_is_tried_at_once() {
    let (mut script, file) = with_token(&["n1:1", "n2:1"]);
    script.submit(put("k"));
    refuse_with(&mut script, "n1:1", RefusedReason::NoUser);
    until_dialled(&mut script, "n1:1");
    assert!(script.now_us >= 1_000 * MS);
    refuse_with(&mut script, "n1:1", RefusedReason::NoUser);
    file.send("new").unwrap();
    until_dialled(&mut script, "n1:1");
    assert!(script.now_us < 1_200 * MS);
}

#[test]
fn a_denial_after_an_attempt_of_unknown_outcome_leaves_it_unknown() {
    for request in [put("k"), Request::PinLevel { level: None }] {
        let (mut script, n1) = with_leader();
        let number = script.submit(request);
        script.take();
        script.end(n1);
        script.welcome("n2:1", Some(2));
        deny(&mut script);
        let error = script.outcome(number).unwrap_err();
        assert!(
            matches!(error, ClerkError::Unknown { .. }) && error.to_string().contains("no role"),
            "{error}"
        );
    }
}
