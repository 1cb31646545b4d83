//! Rules for the sources that the compiler does not check.

use anyhow::{Result, bail};

/// The maximum length of a line, in characters. rustfmt does not wrap comments, nor the code in
/// most macros.
const COLUMNS_MAX: usize = 100;
/// The length in bytes above which a string literal may overflow its line.
const SHORT_LITERAL_LEN_MAX: usize = 70;
/// The attribute for a test that the quick tier leaves out, and `cargo xtask test --full` runs.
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
    // Without escaped quotes, the next quote ends a literal.
    let text = text.replace(r"\\", "__").replace("\\\"", "__").replace("'\"'", "'_'");
    let mut rest = text.as_str();
    let mut number = 0;
    let mut lines = Vec::new();
    while let Some(first) = rest.chars().next() {
        let pairs = [("//", "\n"), ("r#\"", "\"#"), ("\"", "\"")];
        let len = pairs.iter().find_map(|(open, close)| {
            Some(open.len() + rest.strip_prefix(open)?.find(close)? + close.len())
        });
        let (token, after) = rest.split_at(len.unwrap_or(first.len_utf8()));
        let last = number + token.matches('\n').count();
        if first != '/' && token.len() > SHORT_LITERAL_LEN_MAX {
            lines.extend(number..=last);
        }
        rest = after;
        number = last;
    }
    lines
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
    fn every_rule_reports_its_violation_and_nothing_else() {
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
}
