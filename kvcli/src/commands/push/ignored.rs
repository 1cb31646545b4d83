//! The rules of the `.gitignore` files that apply to a directory.
//!
//! A user's global excludes and `.git/info/exclude` do not count, so that everybody who pushes the
//! same checkout gets the same keys.

use std::collections::HashMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, ensure};
use cli::escape;
use ignore::gitignore::{Gitignore, GitignoreBuilder};

use super::files::{cannot_read, shown};

pub(super) const RULES_FILE: &str = ".gitignore";

/// The rules that were read so far. All paths are absolute.
pub(super) struct Ignored {
    root: PathBuf,
    by_folder: HashMap<PathBuf, Gitignore>,
}

impl Ignored {
    /// Reads the rules of the folders above `root`, up to the top of its git checkout. Outside a
    /// checkout, there are none. Fails like [`Ignored::add`].
    pub(super) fn above(root: &Path) -> Result<Ignored> {
        let mut ignored = Ignored { root: root.to_owned(), by_folder: HashMap::new() };
        let depth = root.ancestors().position(|folder| folder.join(".git").exists()).unwrap_or(0);
        for folder in root.ancestors().skip(1).take(depth) {
            let path = folder.join(RULES_FILE);
            // Like git, follow no link.
            if path.symlink_metadata().is_ok_and(|metadata| metadata.is_file()) {
                ignored.add(folder, File::open(&path).with_context(|| cannot_read(&path))?)?;
            }
        }
        Ok(ignored)
    }

    /// Adds the rules of `folder`. Fails if the file cannot be read or has an invalid pattern,
    /// because the push might then publish a secret.
    pub(super) fn add(&mut self, folder: &Path, file: File) -> Result<()> {
        let path = folder.join(RULES_FILE);
        let text = text::read(file, text::FILE_LEN_MAX).with_context(|| cannot_read(&path))?;
        let invalid = |error: ignore::Error| anyhow!(escape(error.to_string().as_bytes()));
        let mut rules = GitignoreBuilder::new(".");
        for (number, line) in (1..).zip(text.lines()) {
            let place = || format!("{}:{number}", shown(&path));
            let line = for_library(line).with_context(place)?;
            rules.add_line(None, &line).map_err(invalid).with_context(place)?;
        }
        let rules = rules.build().map_err(invalid).with_context(|| shown(&path))?;
        self.by_folder.insert(folder.to_owned(), rules);
        Ok(())
    }

    /// Returns whether `path` is ignored, or one of the folders between it and the root.
    pub(super) fn covers(&self, path: &Path, is_folder: bool) -> bool {
        !self.by_folder.is_empty()
            && path
                .ancestors()
                .take_while(|part| *part != self.root)
                .any(|part| self.matches(part, is_folder || part != path))
    }

    /// Returns whether the nearest file with a rule for `path` ignores it.
    fn matches(&self, path: &Path, is_folder: bool) -> bool {
        let verdict = |folder: &Path| {
            let found =
                self.by_folder.get(folder)?.matched(path.strip_prefix(folder).ok()?, is_folder);
            (!found.is_none()).then(|| found.is_ignore())
        };
        path.ancestors().skip(1).find_map(verdict).unwrap_or(false)
    }
}

/// Returns a line of git's rules as the library needs it, which takes braces for alternatives.
/// Fails for a named class, which the library would take for its letters.
fn for_library(line: &str) -> Result<String> {
    let has_class = line.split_once("[:").is_some_and(|(_, rest)| rest.contains(":]"));
    ensure!(!has_class || line.starts_with('#'), "write a class such as [[:digit:]] as [0-9]");
    let mut pattern = String::new();
    let mut is_escaped = false;
    for c in line.chars() {
        if matches!(c, '{' | '}') && !is_escaped {
            pattern.push('\\');
        }
        pattern.push(c);
        is_escaped = c == '\\' && !is_escaped;
    }
    Ok(pattern)
}
