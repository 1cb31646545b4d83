//! Runs a call for a user: prints what it waits for, and lets Ctrl-C end it with a result.

pub(crate) mod interrupts; // Ctrl-C and other signals
pub(crate) mod shared_clerk; // one clerk for many commands

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use clerk::{
    Answer, CallNumber, ClerkError, Driver, Overview, Request, ResumeToken, Tried, Written,
};
use interrupts::Interrupts;

use crate::command_line::settings::{Settings, clerk, finish_line};
use crate::failure::Failure;
use crate::output::escape::escape;

/// Time after which a waiting user gets a message.
const QUIET: Duration = Duration::from_secs(1);

/// Runs a call that needs no command to settle it, such as a read.
pub(crate) fn run(
    clerk: &mut Driver,
    request: Request,
    settings: &Settings,
) -> Result<Answer, Failure> {
    run_write(clerk, request, settings, |_| String::new())
}

/// Runs one call. `finish` returns the command that settles it, if its outcome is unknown.
pub(crate) fn run_write(
    clerk: &mut Driver,
    request: Request,
    settings: &Settings,
    finish: impl Fn(&ResumeToken) -> String,
) -> Result<Answer, Failure> {
    let interrupts = Interrupts::catch()?;
    let hint = |error: &ClerkError| hint(error, settings);
    let wrap = |error: ClerkError| Failure::Clerk {
        finish: error.resume().map(&finish),
        hint: hint(&error),
        error,
    };
    clerk.watch_descriptor(&interrupts).map_err(wrap)?;
    let began = Instant::now();
    let call = match settings.resume {
        Some(token) => clerk.submit_resumed(token, request, settings.timeout),
        None => clerk.submit(request, settings.timeout),
    };
    let mut told = !io::stderr().is_terminal();
    let mut interrupted = false;
    let outcome = loop {
        let wait =
            if told { Duration::from_secs(3600) } else { QUIET.saturating_sub(began.elapsed()) };
        match clerk.turn(wait) {
            Ok(finished) => {
                if let Some((_, outcome)) = finished.into_iter().find(|(number, _)| *number == call)
                {
                    break outcome;
                }
            }
            Err(error) => break Err(error),
        }
        if interrupts.came() {
            interrupted = true;
            clerk.give_up(call);
        }
        if !told && began.elapsed() >= QUIET {
            told = true;
            eprintln!("{}", waiting(clerk, call, settings));
        }
    };
    clerk.unwatch_descriptor(&interrupts).map_err(wrap)?;
    outcome.map_err(|error| match interrupted {
        true => Failure::Interrupted {
            signal: interrupts.last(),
            finish: error.resume().map(&finish),
            error,
        },
        false => wrap(error),
    })
}

/// Makes one write. If it is interrupted or its outcome is unknown, the error has the command that
/// settles it.
pub(crate) fn settle(
    settings: &Settings,
    op: impl Into<Request>,
    name: &str,
    arguments: &str,
) -> Result<Written, Failure> {
    let request = op.into();
    if let Some(token) = settings.resume
        && !token.is_of(&request)
    {
        return Err(Failure::Usage(
            "--resume: the token was made for another command, key or value".into(),
        ));
    }
    let finish = |token: &ResumeToken| finish_line(settings, token, &format!("{name} {arguments}"));
    let mut clerk = clerk(settings)?;
    match run_write(&mut clerk, request, settings, finish)? {
        Answer::Written(written) => Ok(written),
        _ => unreachable!("a write is answered by what it did"),
    }
}

fn waiting(clerk: &Driver, call: CallNumber, settings: &Settings) -> String {
    let mut text =
        format!("waiting up to {} (Ctrl-C ends it)", humantime::format_duration(settings.timeout));
    for tried in clerk.tried(call) {
        // the text may come from a node
        text += &format!("\n  {}", escape(tried.to_string().as_bytes()));
    }
    text
}

/// Advice when no server answers: the user may have named only one node of the cluster.
pub(crate) fn hint(error: &ClerkError, settings: &Settings) -> Option<String> {
    let [Tried { reason, .. }] = error.endpoints() else { return None };
    let is_up = !reason.is_before_greeting() || matches!(reason, clerk::Reason::Refused(..));
    if is_up || settings.endpoints.len() > 1 {
        return None;
    }
    let others = "other members may be alive; name them, too: --endpoints HOST:PORT,HOST:PORT,... \
                  or KVCLI_ENDPOINTS";
    Some(match settings.endpoints_are_default && matches!(error, ClerkError::NotDone { .. }) {
        true => format!("{others}\nto try it out, start a node: kvnode dev"),
        false => others.into(),
    })
}

/// No server tells its status.
pub(crate) fn unreachable(settings: &Settings, overview: &Overview) -> Failure {
    let endpoints = overview.tried();
    let error = match overview.refusal() {
        Some(message) => {
            ClerkError::Refused { message: message.to_owned(), resume: None, endpoints }
        }
        None => ClerkError::NotDone { endpoints },
    };
    Failure::Clerk { hint: hint(&error, settings), error, finish: None }
}

#[cfg(test)]
mod tests {
    use clerk::Reason;

    use super::*;
    use crate::command_line::Mode;

    #[test]
    fn if_the_only_endpoint_is_unreachable_a_hint_shows_how_to_list_more() {
        let settings = |count, endpoints_are_default| Settings {
            endpoints: vec!["127.0.0.1:7117".into(); count],
            endpoints_are_default,
            endpoints_flag: None,
            namespace: Default::default(),
            namespace_given: false,
            timeout: Duration::from_secs(1),
            timeout_given: true,
            tls: Default::default(),
            mode: Mode::Plain,
            resume: None,
            shared_clerk: Default::default(),
        };
        let not_done = |reason| ClerkError::NotDone {
            endpoints: vec![Tried { address: "127.0.0.1:7117".into(), reason }],
        };
        let nobody = not_done(Reason::Connect("connection refused".into()));
        let text = hint(&nobody, &settings(1, true)).unwrap();
        assert!(text.contains("kvnode dev") && text.contains("KVCLI_ENDPOINTS"), "{text}");
        let text = hint(&nobody, &settings(1, false)).unwrap();
        assert!(
            text.contains("other members may be alive")
                && text.contains("--endpoints")
                && !text.contains("kvnode dev"),
            "{text}"
        );
        assert_eq!(hint(&nobody, &settings(3, false)), None, "they are named");
        assert_eq!(
            hint(&not_done(Reason::NotLeader(None)), &settings(1, true)),
            None,
            "somebody is there"
        );
    }
}
