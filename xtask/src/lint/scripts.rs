//! The linters for Python, shell and JavaScript, and the type checker for Python. A linter is
//! needed only when there is a file for it.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::{read, root, shell, workspace};

/// The scripts of version 0.4.0, which no linter checks. Never add a file to this list.
const EXEMPT: &str = include_str!("exempt.txt");

#[derive(Clone, Copy, PartialEq)]
enum Language {
    JavaScript,
    Python,
    Shell,
}

/// A program that checks the files of one language.
struct Linter {
    /// The name of the program, and of its package in conda-forge.
    program: &'static str,
    version: &'static str,
    args: &'static str,
    language: Language,
    checks_tests: bool,
}

const LINTERS: [Linter; 4] = [
    Linter {
        program: "ruff",
        version: "0.16",
        args: "check --no-cache",
        language: Language::Python,
        checks_tests: true,
    },
    Linter {
        program: "mypy",
        version: "2.3",
        // A new file may import an exempt one, which has no types.
        args: "--disallow-untyped-defs --follow-imports=silent --ignore-missing-imports \
               --cache-dir=target/mypy",
        language: Language::Python,
        checks_tests: false,
    },
    Linter {
        program: "shellcheck",
        version: "0.11",
        args: "--external-sources --source-path=SCRIPTDIR",
        language: Language::Shell,
        checks_tests: true,
    },
    Linter {
        program: "biome",
        version: "2.4",
        args: "lint --error-on-warnings",
        language: Language::JavaScript,
        checks_tests: true,
    },
];

impl Linter {
    /// Returns whether this linter checks the file with this path and text.
    fn checks(&self, path: &str, text: &str) -> bool {
        let is_test = path.split('/').any(|part| part == "tests" || part.starts_with("test_"));
        language(path, text) == Some(self.language)
            && (self.checks_tests || !is_test)
            && !EXEMPT.lines().any(|exempt| exempt == path)
    }
}

/// Runs each linter that has files to check. With `install`, a missing linter is installed, and it
/// is an error if that fails. Without it, the check is reported as not run.
pub(super) fn run(install: bool) -> Result<()> {
    let files = workspace::files()?;
    // A file that is not text is no script.
    let texts: Vec<_> = files.iter().filter_map(|path| Some((path, read(path).ok()?))).collect();
    for linter in &LINTERS {
        let Linter { program, version, args, .. } = linter;
        let checked = texts.iter().filter(|(path, text)| linter.checks(path, text));
        let paths: Vec<_> = checked.map(|(path, _)| path).collect();
        if paths.is_empty() {
            println!("{program}: no file to check");
            continue;
        }
        let found = match shell::find_tool(program) {
            Some(found) => found,
            None if install => shell::install_tool(program, version)?,
            None => {
                println!("{program}: not run: it is missing, and --install gets it");
                continue;
            }
        };
        shell::run(Command::new(found).args(args.split(' ')).args(paths).current_dir(root()))?;
    }
    Ok(())
}

/// Returns the language of a script, by its extension or else by its `#!` line.
fn language(path: &str, text: &str) -> Option<Language> {
    let extension = Path::new(path).extension().and_then(|extension| extension.to_str());
    let first_line = text.lines().next().and_then(|line| line.strip_prefix("#!"));
    let mut words = extension.into_iter().chain(first_line.unwrap_or_default().split(['/', ' ']));
    words.find_map(|word| match word {
        "js" | "mjs" | "cjs" | "node" => Some(Language::JavaScript),
        "py" | "python3" => Some(Language::Python),
        "sh" | "bash" => Some(Language::Shell),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_script_gets_the_linters_of_its_language_and_only_sources_get_mypy() {
        for (path, text, expected) in [
            ("examples/new.py", "", "ruff mypy"),
            ("kvetcd/tests/new.py", "", "ruff"),
            ("packaging/new", "#!/usr/bin/env python3\n", "ruff mypy"),
            ("tests/new.sh", "", "shellcheck"),
            ("packaging/new", "#!/bin/sh -e\n", "shellcheck"),
            ("kvnode/src/new.js", "", "biome"),
            ("kvnode/src/lib.rs", "#![deny(unsafe_code)]\n", ""),
            ("tests/judges/run.sh", "", ""),
        ] {
            let linters = LINTERS.iter().filter(|linter| linter.checks(path, text));
            let programs: Vec<_> = linters.map(|linter| linter.program).collect();
            assert_eq!(programs.join(" "), expected, "{path}");
        }
    }

    #[test]
    fn every_exempt_script_exists() {
        for path in EXEMPT.lines() {
            assert!(root().join(path).is_file(), "remove {path} from exempt.txt");
        }
    }
}
