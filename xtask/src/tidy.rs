//! Rules for the sources that the compiler does not check.

use anyhow::{Result, bail};

/// The maximum length of a line, in characters. rustfmt does not wrap comments, nor the code in
/// most macros.
const COLUMNS_MAX: usize = 100;
/// The length in bytes above which a string literal may overflow its line.
const SHORT_LITERAL_LEN_MAX: usize = 70;
/// The attribute for a test that an ordinary test run leaves out, and `cargo xtask test --full`
/// runs.
const FULL_TIER_ONLY: &str = r#"#[ignore = "full tier"]"#;

pub(crate) fn run() -> Result<()> {
    let mut findings = Vec::new();
    let sources = sources()?;
    for (path, text) in &sources {
        // This file contains the patterns that it looks for.
        if path != "xtask/src/tidy.rs" {
            check_file(path, text, &mut findings);
        }
    }
    if !findings.is_empty() {
        bail!("the sources are not tidy:\n{}", findings.join("\n"));
    }
    println!("tidy: nothing found");
    Ok(())
}

/// Returns every Rust source file of the workspace: its path from the root, and its text.
pub(crate) fn sources() -> Result<Vec<(String, String)>> {
    let paths = crate::workspace::files()?.into_iter().filter(|path| path.ends_with(".rs"));
    paths.map(|path| crate::read(&path).map(|text| (path, text))).collect()
}

fn check_file(path: &str, text: &str, findings: &mut Vec<String>) {
    let lines: Vec<&str> = text.lines().collect();
    let literals = lines_of_long_literals(text);
    let tuple_lets = lines_of_tuple_lets(text);
    let is_test = path.starts_with("tests/") || path.contains("/tests/");
    for (number, line) in lines.iter().enumerate() {
        let mut found =
            |what: &str| findings.push(format!("{path}:{}: {what}: {}", number + 1, line.trim()));
        let code = line.split("//").next().unwrap_or_default();
        let is_table = ["/// |", "//! |"].iter().any(|row| line.trim_start().starts_with(row));
        if line.chars().count() > COLUMNS_MAX && !is_table && !literals.contains(&number) {
            found("longer than 100 columns");
        }
        if code.contains("#[ignore") && code.trim() != FULL_TIER_ONLY {
            found(&format!("the only way to leave a test out is {FULL_TIER_ONLY}"));
        }
        if tuple_lets.contains(&number) {
            found("bind each value with its own `let`");
        }
        if is_test && code.contains("thread::sleep(") {
            let reason = "// sleeps because";
            let above = number > 0 && lines[number - 1].contains(reason);
            if !above && !line.contains(reason) {
                found("await a condition, or say `// sleeps because ...`");
            }
        }
    }
}

/// Returns the numbers, from 0, of the lines with a part of a long string literal.
fn lines_of_long_literals(text: &str) -> Vec<usize> {
    let mut number = 0;
    let mut lines = Vec::new();
    for token in tokens(&mask_delimiters(text)) {
        let last = number + token.matches('\n').count();
        if !token.starts_with('/') && token.len() > SHORT_LITERAL_LEN_MAX {
            lines.extend(number..=last);
        }
        number = last;
    }
    lines
}

/// Returns the numbers, from 0, of the lines on which a statement like `let (a, b) = (x, y);`
/// begins. Its reader has to pair names and values by counting.
fn lines_of_tuple_lets(text: &str) -> Vec<usize> {
    // Of comments and strings, keep only the line feeds.
    let mut code = String::new();
    for token in tokens(&mask_delimiters(text)) {
        if token.len() == 1 {
            code.push_str(token);
        } else {
            code.extend(token.matches('\n'));
        }
    }
    code.match_indices("let ")
        .filter(|(at, keyword)| binds_tuple_literal(&code[at + keyword.len()..]))
        .map(|(at, _)| code[..at].matches('\n').count())
        .collect()
}

/// Returns whether the code after a `let` is `(...) = (...);`, with or without a type.
fn binds_tuple_literal(code: &str) -> bool {
    let Some(rest) = after_parentheses(code) else { return false };
    let rest = rest.strip_prefix(':').and_then(after_parentheses).unwrap_or(rest);
    // The semicolon rules out `if let` and `let ... else`, which test several values at once.
    rest.strip_prefix('=').and_then(after_parentheses).is_some_and(|rest| rest.starts_with(';'))
}

/// If `code` begins with a parenthesis, returns what follows the matching one. White space around
/// them is skipped.
fn after_parentheses(code: &str) -> Option<&str> {
    let inside = code.trim_start().strip_prefix('(')?;
    let mut depth = 0;
    for (at, character) in inside.char_indices() {
        match character {
            '(' => depth += 1,
            ')' if depth == 0 => return Some(inside[at + 1..].trim_start()),
            ')' => depth -= 1,
            _ => {}
        }
    }
    None
}

/// Overwrites the quotes and parentheses that delimit nothing, because they are escaped or in a
/// character literal. The length of the text stays the same.
fn mask_delimiters(text: &str) -> String {
    let mut text = text.replace(r"\\", "__").replace("\\\"", "__");
    for literal in ["'\"'", "'('", "')'"] {
        text = text.replace(literal, "'_'");
    }
    text
}

/// Splits the result of [`mask_delimiters`] into comments, string literals and single characters.
fn tokens(mut rest: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let first = rest.chars().next()?;
        let pairs = [("//", "\n"), ("r#\"", "\"#"), ("\"", "\"")];
        let len = pairs.iter().find_map(|(open, close)| {
            Some(open.len() + rest.strip_prefix(open)?.find(close)? + close.len())
        });
        let (token, after) = rest.split_at(len.unwrap_or(first.len_utf8()));
        rest = after;
        Some(token)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(path: &str, text: &str) -> usize {
        let mut findings = Vec::new();
        check_file(path, text, &mut findings);
        findings.len()
    }

    #[test]
    fn long_lines_ignored_tests_and_unexplained_sleeps_are_reported() {
        assert_eq!(findings("data/src/lib.rs", "#[ignore = \"slow\"]"), 1);
        assert_eq!(findings("data/src/lib.rs", FULL_TIER_ONLY), 0);
        for (text, count) in [
            ("// X", 1),
            ("// \"X\"", 1),
            ("f('\"', X, \"\")", 1),
            ("/// | X |", 0),
            ("f(\"X\")", 0),
            ("r#\"\"\nX\"#", 0),
        ] {
            assert_eq!(
                findings("x.rs", &(text.replace('X', &"x".repeat(100)) + "\n")),
                count,
                "{text}"
            );
        }
        assert_eq!(findings("tests/src/x.rs", "std::thread::sleep(a);"), 1);
        assert_eq!(
            findings(
                "tests/src/x.rs",
                "// sleeps because time is the input\nstd::thread::sleep(a);"
            ),
            0
        );
    }

    #[test]
    fn a_tuple_pattern_bound_to_a_tuple_literal_is_reported() {
        for text in [
            "let (a, b) = (x, y);",
            "let (mut a, [b, c]) =\n    (f(x), y?);",
            "let (a, b): (u8, [u8; 2]) = (\n    x, // :)\n    y,\n);",
            "let (a, b) = (')', \"(\");",
        ] {
            assert_eq!(findings("x.rs", text), 1, "{text}");
        }
        assert_eq!(lines_of_tuple_lets("// one\nf(\"two\nthree\");\nlet (a, b) = (x, y);"), [3]);
    }

    #[test]
    fn tuples_in_other_bindings_and_in_comments_and_strings_are_allowed() {
        for text in [
            "let (a, b) = f(x, y);",
            "let pair = (x, y);",
            "let (a, b) = (0..9).partition(f);",
            "let (a, b) = if c { (x, y) } else { (y, x) };",
            "if let (Some(a), None) = (x, y) {}",
            "let (Some(a), None) = (x, y) else { return };",
            "// let (a, b) = (x, y);\n",
            "f(\"let (a, b) = (x, y);\");",
        ] {
            assert_eq!(findings("x.rs", text), 0, "{text}");
        }
    }
}
