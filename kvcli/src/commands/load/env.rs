//! Parses `.env` files. Nothing is substituted, so no variable of this process can reach the store.

use cli::escape;
use dotenv::{EnvLoader, EnvSequence, Error};

use super::record::MARK;
use crate::input::lines::Pair;

/// The maximum size of a `.env` file, in bytes.
pub(super) const ENV_LEN_MAX: usize = 4 << 20;

/// Returns the variables of a `.env` file in the order of their names. The last assignment counts.
/// Fails with a message that has no value in it, since values may be secrets.
pub(super) fn pairs(text: &str, warnings: &mut Vec<String>) -> Result<Vec<Pair>, String> {
    let text = text.replace(&format!("\n{MARK}"), "\n");
    let loader = EnvLoader::with_reader(text.as_bytes()).sequence(EnvSequence::InputOnly);
    let variables = loader.substitution(false).load().map_err(|error| match error {
        Error::Parse(error, _) => format!("line {}: {}", error.line(), error.kind()),
        error => error.to_string(),
    })?;
    // A shell reads `COLOUR=#fff` as a value, and the library as a comment.
    for (number, line) in (1..).zip(text.lines()) {
        if let Some((start, _)) = line.split_once("=#")
            && let [name] | ["export", name] = Vec::from_iter(start.split_whitespace())[..]
            && variables.get(name).is_some_and(String::is_empty)
        {
            return Err(format!(
                "line {number}: the # may begin a value or a comment. Put a value in quotes, and a \
                 space before a comment"
            ));
        }
    }
    let mut variables = Vec::from_iter(variables);
    variables.sort_unstable();
    if let Some((name, _)) = variables.iter().find(|(_, value)| value.contains("${")) {
        let name = escape(name.as_bytes());
        warnings.push(format!("${{...}} is stored as it is written, for example in {name}"));
    }
    let pair = |(name, value): (String, String)| {
        let shown = crate::output::cut(name.as_bytes(), 80);
        Pair::new(name.into(), value.into()).map_err(|why| format!("{shown}: {why}"))
    };
    variables.into_iter().map(pair).collect()
}

#[cfg(test)]
mod tests {
    use crate::commands::load::source::tests::{dump, load};

    #[test]
    fn variables_keep_their_text_and_nothing_is_substituted() {
        let file = "\u{feff}# hosts\r\nexport B = two words # why\r\n\r\nA=old\r\n\u{feff}A='$HOME #1'\r\n\
                    C=\"x\r\ny\\n\"\r\nD=${PATH}/a#b\r\nE=";
        let expected = [
            ("A", "$HOME #1"),
            ("B", "two words"),
            ("C", "x\ny\n"),
            ("D", "${PATH}/a#b"),
            ("E", ""),
        ];
        assert_eq!(load(file, &["--env"]), Ok(dump(expected)));
    }

    #[test]
    fn a_bad_line_is_refused_with_its_number_and_without_its_value() {
        for (file, why) in [
            ("A=1\nB=\"secret\n", "line 2: unterminated"),
            ("A=1\nB secret\n", "line 2: expected `=`"),
            ("A=1\nexport B=#secret\n", "line 2: the # may begin a value or a comment"),
        ] {
            let said = load(file, &["--env"]).unwrap_err();
            assert!(said.contains(why) && !said.contains("secret"), "{said}");
        }
    }
}
