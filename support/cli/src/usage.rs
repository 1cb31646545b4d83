//! Makes clap's error messages safe to print.

use std::error::Error as _;

use clap::error::{ContextKind, ContextValue};

use crate::escape::one_line;

/// Returns `error` with escapes for the unprintable characters of the arguments that it quotes.
pub fn printable_usage(mut error: clap::Error) -> clap::Error {
    let unprintable = |(kind, value): (ContextKind, &ContextValue)| match value {
        ContextValue::String(text) if one_line(text) != *text => Some((kind, one_line(text))),
        _ => None,
    };
    for (kind, text) in Vec::from_iter(error.context().filter_map(unprintable)) {
        error.insert(kind, ContextValue::String(text));
        error.remove(ContextKind::Suggested); // a tip repeats the argument
    }
    // The reason for an invalid value may quote it too, and clap has no way to replace the reason.
    let why = error.source().map(ToString::to_string).filter(|why| one_line(why) != *why);
    match (why, error.get(ContextKind::InvalidValue), error.get(ContextKind::InvalidArg)) {
        (Some(why), Some(value), Some(option)) => {
            let message = format!("invalid value '{value}' for '{option}': {}\n", one_line(&why));
            clap::Error::raw(error.kind(), message)
        }
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use clap::{Arg, Command};

    use super::*;

    #[test]
    fn an_argument_in_a_usage_error_stays_text() {
        let refuse = |text: &str| Err::<String, _>(format!("{text} is wrong"));
        let command = Command::new("program")
            .arg(Arg::new("own").long("own").value_parser(refuse))
            .arg(Arg::new("listed").long("listed").value_parser(["a"]))
            .arg(Arg::new("operand").value_parser(["a"]));
        for before in ["--own=", "--listed=", "--", ""] {
            let words = ["program".to_owned(), format!("{before}x\x1b[2J\r\nforged\u{202e}")];
            let error = printable_usage(command.clone().try_get_matches_from(words).unwrap_err());
            let printed = error.render().ansi().to_string();
            let escaped = r"x\x1b[2J\r\nforged\xe2\x80\xae";
            assert!(printed.contains(escaped), "{printed}");
            assert!(!printed.replace(escaped, "").contains("forged"), "{printed}");
        }
    }
}
