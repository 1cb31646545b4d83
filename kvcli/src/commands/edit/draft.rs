//! The file in which a value is edited.

use std::borrow::Cow;
use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use cli::words::quote;
use tempfile::NamedTempFile;

use crate::command_line::settings::state_dir;
use crate::failure::Failure;
use crate::input::value::Source;

/// The number of bytes at the end of a key that its file is named after.
const NAME_LEN_MAX: usize = 100;

/// A file in a private directory, which also hides the editor's backups. Both stay until `remove`
/// is called, so neither an error nor a kill loses them.
pub(super) struct Draft {
    dir: PathBuf,
    path: PathBuf,
}

impl Draft {
    /// Creates the file for `key`, in a place that a reboot does not clear if there is one.
    pub(super) fn create(key: &[u8], value: &[u8]) -> Result<Draft> {
        let parent = state_dir().unwrap_or_else(std::env::temp_dir);
        Draft::create_in(&parent, key, value).with_context(|| {
            let parent = quote(parent.as_os_str().as_bytes());
            format!("cannot create a file in {parent} (XDG_STATE_HOME sets another place)")
        })
    }

    fn create_in(parent: &Path, key: &[u8], value: &[u8]) -> Result<Draft> {
        let private = Permissions::from_mode(0o700);
        let dir =
            tempfile::Builder::new().prefix("edit-").permissions(private).tempdir_in(parent)?;
        let path = dir.path().join(file_name(key));
        File::options().write(true).create_new(true).mode(0o600).open(&path)?.write_all(value)?;
        Ok(Draft { dir: dir.keep(), path })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the path, quoted for a shell.
    pub(super) fn quoted(&self) -> String {
        quote(self.path.as_os_str().as_bytes())
    }

    /// Returns the edited value. What the editor has added on its own is also removed from the
    /// file, so that `cas --file` stores the same value.
    pub(super) fn read(&self, original: &[u8]) -> Result<Vec<u8>, Failure> {
        let saved = Source::File(self.path.clone()).read()?;
        let value = without_added_ending(original, &in_encoding_of(original, &saved)).to_vec();
        // Of a larger file, only the start was read.
        if value == saved || !self.path.metadata().is_ok_and(|it| it.len() == saved.len() as u64) {
            return Ok(saved);
        }
        // The value is right even if the file cannot be replaced.
        let _ = NamedTempFile::new_in(&self.dir).and_then(|mut file| {
            file.write_all(&value)?;
            Ok(file.persist(&self.path)?)
        });
        Ok(value)
    }

    /// Returns whether the editor has left no other file, from which it could recover an edit.
    pub(super) fn is_alone(&self) -> bool {
        fs::read_dir(&self.dir).is_ok_and(|entries| entries.count() == 1)
    }

    pub(super) fn remove(&self) {
        let _ = fs::remove_dir_all(&self.dir); // only its owner can read what is left
    }
}

/// Returns a harmless file name that ends like `key`, so that an editor recognises the format.
fn file_name(key: &[u8]) -> String {
    let last = key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"._-".contains(byte);
    let name: String = last[last.len().saturating_sub(NAME_LEN_MAX)..]
        .iter()
        .map(|byte| if is_plain(byte) { char::from(*byte) } else { '_' })
        .collect();
    if name.trim_matches('.').is_empty() { "value".to_owned() } else { name }
}

/// Undoes a byte order mark or UTF-16 that an editor has chosen for a value in plain UTF-8.
fn in_encoding_of<'a>(original: &[u8], edited: &'a [u8]) -> Cow<'a, [u8]> {
    match text::decode(edited) {
        Ok(text) if text::decode(original).is_ok_and(|old| old.as_bytes() == original) => {
            text.into_owned().into_bytes().into()
        }
        _ => edited.into(),
    }
}

/// Removes the line ending that editors add to a file without one. A new value of several lines is
/// a text file, and keeps it.
fn without_added_ending<'a>(original: &[u8], edited: &'a [u8]) -> &'a [u8] {
    let Some(mut line) = edited.strip_suffix(b"\n") else { return edited };
    if original.ends_with(b"\n") || original.is_empty() && line.contains(&b'\n') {
        return edited;
    }
    if !original.ends_with(b"\r") {
        line = line.strip_suffix(b"\r").unwrap_or(line);
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_line_ending_that_the_editor_has_added_is_removed() {
        for (original, edited, saved) in [
            ("80", "81\n", "81"),
            ("80", "81\r\n", "81"),
            ("80", "81", "81"),
            ("80", "81\n\n", "81\n"),
            ("80\r", "80\r\n", "80\r"),
            ("80\n", "81\n", "81\n"),
            ("80\n", "81", "81"),
            ("a\nb", "a\nc\n", "a\nc"),
            ("", "81\n", "81"),
            ("", "a\nb\n", "a\nb\n"),
        ] {
            let found = without_added_ending(original.as_bytes(), edited.as_bytes());
            assert_eq!(found, saved.as_bytes(), "{original:?} {edited:?}");
        }
    }

    #[test]
    fn a_byte_order_mark_is_stored_only_if_the_value_had_one() {
        let dir = tempfile::tempdir().unwrap();
        let cases: [(&[u8], &[u8], &[u8]); 3] = [
            (b"80", b"\xef\xbb\xbf84\r\n", b"84"),
            (b"", b"\xff\xfe8\0\r\0\n\0", b"8"),
            (b"\xef\xbb\xbf80", b"\xef\xbb\xbf84", b"\xef\xbb\xbf84"),
        ];
        for (original, edited, stored) in cases {
            let draft = Draft::create_in(dir.path(), b"k", edited).unwrap();
            assert_eq!(draft.read(original).unwrap(), stored);
            assert_eq!(fs::read(draft.path()).unwrap(), stored);
        }
    }

    #[test]
    fn any_key_gives_a_plain_file_name_with_its_extension() {
        assert_eq!(file_name(b"app/config.json"), "config.json");
        assert_eq!(file_name(b"$(a b)\0\xff.yaml"), "__a_b___.yaml");
        assert_eq!(file_name(&[&[b'x'; 999][..], b".toml"].concat()).split_off(95), ".toml");
        for key in ["app/", "app/..", "."] {
            assert_eq!(file_name(key.as_bytes()), "value");
        }
    }
}
