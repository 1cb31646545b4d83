//! Finds and reads the files that a push stores. Nothing outside the directory is read, apart from
//! the `.gitignore` files above it.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsStr;
use std::fs::{self, File, FileType};
use std::io::{ErrorKind, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use clerk::{ClerkError, RejectedReason};
use cli::escape;
use nix::errno::Errno;
use wire::limits::VALUE_LEN_MAX;

use super::ignored::{Ignored, RULES_FILE};
use crate::commands::watch::file_name::{RESERVED, invalid_path_reason};
use crate::commands::watch::folder::Folder;
use crate::failure::Failure;

/// The maximum number of files, folders and links, without the ignored ones. It also ends a search
/// through links that multiply.
const ENTRIES_MAX: usize = 100_000;
/// The maximum size of all files, in bytes. They are all in memory while the user reads the plan.
const TOTAL_LEN_MAX: u64 = 256 << 20;
/// The link through which Kubernetes switches between the versions of a volume. The names of those
/// versions also begin with two dots.
const KUBERNETES_LINK: &str = "..data";
const LINK_TO_IGNORED: &str = "it leads to an ignored file through a link";

/// The files of a directory.
pub(super) struct Files {
    /// The absolute path of the directory, without links.
    root: PathBuf,
    folder: Folder,
    ignored: Ignored,
    /// The content of each file, by its relative path.
    contents: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The relative paths of the links and special files that are left out, each with the reason.
    skipped: BTreeMap<PathBuf, &'static str>,
}

/// A file, folder or link that the search has found.
struct Entry {
    /// The relative path that becomes the key.
    path: PathBuf,
    /// The relative path without links.
    real: PathBuf,
    /// The real paths of the links that lead here.
    links: Vec<PathBuf>,
    kind: FileType,
}

impl Files {
    /// Reads all files below `dir` that are not ignored.
    ///
    /// # Errors
    ///
    /// Fails if a file or folder cannot be read, or a limit is exceeded. Sizes are checked before
    /// the first file is read.
    pub(super) fn read(dir: &Path) -> Result<Files, Failure> {
        let mut files = Files::open(dir).map_err(Failure::Local)?;
        let found = files.search()?;
        let size = |entry: &Entry| {
            let path = files.root.join(&entry.real);
            path.symlink_metadata().map(|it| it.len()).with_context(|| cannot_read(&path))
        };
        let mut total_len = 0;
        for entry in &found {
            check_size(entry, size(entry).map_err(Failure::Local)?, &mut total_len)?;
        }
        // A file may have grown since.
        total_len = 0;
        for entry in found {
            let content = files.content(&entry.real).map_err(Failure::Local)?;
            check_size(&entry, content.len() as u64, &mut total_len)?;
            files.contents.insert(bytes(&entry.path).to_vec(), content);
        }
        Ok(files)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.contents.is_empty()
    }

    /// Takes the content of each file, by its relative path.
    pub(super) fn take_contents(&mut self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        std::mem::take(&mut self.contents)
    }

    /// Returns the escaped paths of the links and special files that are left out, each with the
    /// reason.
    pub(super) fn skipped(&self) -> Vec<(String, &'static str)> {
        self.skipped.iter().map(|(path, why)| (shown(path), *why)).collect()
    }

    /// Returns why a file at `path` would not have been pushed, or `None` if it would. Only in that
    /// case does a missing file mean that its key should go.
    pub(super) fn reason_to_keep(&self, path: &[u8]) -> Option<&'static str> {
        if invalid_path_reason(path).is_some() {
            return Some("no file can have its name");
        }
        let path = Path::new(OsStr::from_bytes(path));
        if path.ancestors().any(|part| self.skipped.contains_key(part)) {
            return Some("its file is skipped");
        }
        self.is_ignored(path, false).then_some("its file is ignored")
    }

    fn open(dir: &Path) -> Result<Files> {
        let root = dir.canonicalize().with_context(|| cannot_read(dir))?;
        let folder = Folder::open_for_reading(&root).with_context(|| cannot_read(dir))?;
        let ignored = Ignored::above(&root)?;
        Ok(Files { root, folder, ignored, contents: BTreeMap::new(), skipped: BTreeMap::new() })
    }

    /// Returns the regular files. Links are followed last, when the rules for their targets are
    /// known.
    fn search(&mut self) -> Result<Vec<Entry>, Failure> {
        let root = fs::metadata(&self.root).with_context(|| cannot_read(&self.root));
        let kind = root.map_err(Failure::Local)?.file_type();
        let root = Entry { path: PathBuf::new(), real: PathBuf::new(), links: Vec::new(), kind };
        let mut unvisited = VecDeque::from([root]);
        let mut found = Vec::new();
        let mut count = 0;
        while let Some(entry) = unvisited.pop_front() {
            if entry.kind.is_file() {
                if let Some(why) = invalid_path_reason(bytes(&entry.path)) {
                    let path = shown(&entry.path);
                    return Err(Failure::Usage(format!("{path} cannot be a key: {why}")));
                }
                found.push(entry);
            } else if entry.kind.is_symlink() {
                if let Some(target) = self.follow(entry).map_err(Failure::Local)? {
                    unvisited.push_front(target);
                }
            } else if entry.kind.is_dir() {
                let children = self.list(&entry, ENTRIES_MAX - count).map_err(Failure::Local)?;
                count += children.len();
                if count > ENTRIES_MAX {
                    return Err(Failure::Usage(format!(
                        "{} has more than {ENTRIES_MAX} files and folders: push it in parts",
                        shown(&self.root)
                    )));
                }
                for child in children {
                    match child.kind.is_symlink() {
                        true => unvisited.push_back(child),
                        false => unvisited.push_front(child),
                    }
                }
            } else {
                self.skipped.insert(entry.path, "it is not a regular file");
            }
        }
        Ok(found)
    }

    /// Reads the rules of a folder, and returns its entries that are not ignored. It stops when it
    /// has more than `count_max`.
    fn list(&mut self, folder: &Entry, count_max: usize) -> Result<Vec<Entry>> {
        let real = self.root.join(&folder.real);
        let rules = self.resolve(&folder.real.join(RULES_FILE))?;
        if let Some(file) = rules.map(|rules| self.open_file(&rules)).transpose()?.flatten() {
            self.ignored.add(&self.root.join(&folder.path), file)?;
        }
        let is_volume = real.join(KUBERNETES_LINK).is_symlink();
        let mut entries = Vec::new();
        for entry in fs::read_dir(&real).with_context(|| cannot_read(&real))? {
            let entry = entry.with_context(|| cannot_read(&real))?;
            let kind = entry.file_type().with_context(|| cannot_read(&entry.path()))?;
            let name = entry.file_name();
            let path = folder.path.join(&name);
            let is_version = is_volume && name.as_bytes().starts_with(b"..");
            let real = folder.real.join(name);
            if is_version || self.is_ignored(&path, kind.is_dir()) {
                continue;
            }
            if real != path && self.is_ignored(&real, kind.is_dir()) {
                self.skipped.insert(path, LINK_TO_IGNORED);
            } else {
                entries.push(Entry { path, real, links: folder.links.clone(), kind });
            }
            if entries.len() > count_max {
                break;
            }
        }
        Ok(entries)
    }

    /// Returns the target of a link under the link's name, or records why it is skipped.
    fn follow(&mut self, link: Entry) -> Result<Option<Entry>> {
        let Entry { path, real, mut links, .. } = link;
        let Some(target) = self.resolve(&real)? else {
            self.skipped.insert(path, "it is a link that is broken, or leads out of the directory");
            return Ok(None);
        };
        links.push(real);
        let absolute = self.root.join(&target);
        let kind = absolute.symlink_metadata().with_context(|| cannot_read(&absolute))?.file_type();
        let why = if links.iter().any(|link| link.starts_with(&target)) {
            "it is a link that leads back to itself"
        } else if self.is_ignored(&target, kind.is_dir()) {
            LINK_TO_IGNORED
        } else {
            return Ok(Some(Entry { path, real: target, links, kind }));
        };
        self.skipped.insert(path, why);
        Ok(None)
    }

    /// Follows all links in a relative path. Returns `None` if they lead to nothing, or out of the
    /// directory.
    fn resolve(&self, path: &Path) -> Result<Option<PathBuf>> {
        let absolute = self.root.join(path);
        match absolute.canonicalize() {
            Ok(target) => Ok(target.strip_prefix(&self.root).ok().map(Path::to_owned)),
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
                    || error.raw_os_error() == Some(Errno::ELOOP as i32) =>
            {
                Ok(None)
            }
            Err(error) => Err(error).with_context(|| cannot_read(&absolute)),
        }
    }

    /// Returns whether a relative path belongs to git or to `watch --into`, or a rule ignores it.
    fn is_ignored(&self, path: &Path, is_folder: bool) -> bool {
        path.iter().any(|part| part == ".git" || part.as_bytes().starts_with(RESERVED))
            || self.ignored.covers(&self.root.join(path), is_folder)
    }

    /// Opens the regular file at a relative path. It follows no link, so a file that was replaced
    /// by one since the search does not lead out of the directory.
    fn open_file(&self, real: &Path) -> Result<Option<File>> {
        self.folder.file(bytes(real)).with_context(|| cannot_read(&self.root.join(real)))
    }

    /// Reads a file, up to one byte more than a value can hold.
    fn content(&self, real: &Path) -> Result<Vec<u8>> {
        let cannot = || cannot_read(&self.root.join(real));
        let file = self.open_file(real)?.context("it is no longer there").with_context(cannot)?;
        let mut content = Vec::new();
        file.take(VALUE_LEN_MAX as u64 + 1).read_to_end(&mut content).with_context(cannot)?;
        content.shrink_to_fit();
        Ok(content)
    }
}

/// Adds the length of a file to `total_len`, and fails if either is above its limit.
fn check_size(file: &Entry, len: u64, total_len: &mut u64) -> Result<(), Failure> {
    if len > VALUE_LEN_MAX as u64 {
        return Err(Failure::Clerk {
            error: ClerkError::Rejected { reason: RejectedReason::ValueTooLong },
            finish: None,
            hint: Some(format!(
                "nothing was pushed: {} has {len} bytes. To leave it out, name it in {RULES_FILE}",
                shown(&file.path)
            )),
        });
    }
    *total_len += len;
    if *total_len > TOTAL_LEN_MAX {
        let limit = TOTAL_LEN_MAX >> 20;
        let why = format!("the files have more than {limit} MiB: push them in parts");
        return Err(Failure::Usage(why));
    }
    Ok(())
}

fn bytes(path: &Path) -> &[u8] {
    path.as_os_str().as_bytes()
}

/// Returns a path as text that is safe to print.
pub(super) fn shown(path: &Path) -> String {
    escape(bytes(path))
}

pub(super) fn cannot_read(path: &Path) -> String {
    format!("cannot read {}", shown(path))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use tempfile::TempDir;

    use super::*;

    /// Creates a directory from pairs of a path and a content. `-> TARGET` makes a link.
    fn tree(entries: &[(&str, &str)]) -> TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (path, content) in entries {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            match content.strip_prefix("-> ") {
                Some(target) => symlink(target, path).unwrap(),
                None => fs::write(path, content).unwrap(),
            }
        }
        dir
    }

    fn read(dir: &TempDir, path: &str) -> Files {
        Files::read(&dir.path().join(path)).unwrap()
    }

    fn names(files: &Files) -> String {
        Vec::from_iter(files.contents.keys().map(|path| escape(path))).join(" ")
    }

    fn refusal(dir: &TempDir) -> String {
        Files::read(dir.path()).err().unwrap().text()
    }

    #[test]
    fn ignored_files_and_those_of_git_and_of_a_mirror_are_left_out_and_their_keys_kept() {
        let dir = tree(&[
            (".gitignore", "*.key\n/top\nbuild/\n"),
            (".git/config", ""),
            (".kvcli-watch", ""),
            (".hidden", ""),
            ("a.key", ""),
            ("top", ""),
            ("build/.gitignore", "!*"),
            ("build/out", ""),
            ("sub/.gitignore", "!public.key\n"),
            ("sub/.kvcli-watch", ""),
            ("sub/build", ""),
            ("sub/private.key", ""),
            ("sub/public.key", ""),
            ("sub/top", ""),
        ]);
        let files = read(&dir, "");
        assert_eq!(
            names(&files),
            ".gitignore .hidden sub/.gitignore sub/build sub/public.key sub/top"
        );
        for path in ["a.key", "gone/b.key", "build/gone", ".git/x", "", "a//b", "../x"] {
            assert!(files.reason_to_keep(path.as_bytes()).is_some(), "{path}");
        }
        assert_eq!(files.reason_to_keep(b"sub/gone"), None);
    }

    #[test]
    fn the_rules_of_parents_apply_only_within_a_checkout() {
        let dir = tree(&[
            (".gitignore", "a"),
            ("repo/.gitignore", "/etc/app/b"),
            ("repo/etc/app/a", ""),
            ("repo/etc/app/b", ""),
        ]);
        assert_eq!(names(&read(&dir, "repo/etc/app")), "a b");
        fs::write(dir.path().join("repo/.git"), "gitdir: elsewhere").unwrap();
        assert_eq!(names(&read(&dir, "repo/etc/app")), "a");
    }

    #[test]
    fn rules_from_windows_are_understood_and_unreadable_ones_are_refused() {
        let dir = tree(&[("a", ""), ("b", ""), ("c", "")]);
        let rules = dir.path().join(".gitignore");
        let text = "\u{feff}a\r\n\r\nb\r\n.*";
        for bytes in [text.into(), Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes))] {
            fs::write(&rules, bytes).unwrap();
            assert_eq!(names(&read(&dir, "")), "c");
        }
        fs::write(&rules, b"a\n\xe4\n").unwrap();
        assert!(refusal(&dir).contains(".gitignore: line 2 is in another encoding"));
        fs::write(&rules, "a\n[z-a]\n").unwrap();
        assert!(refusal(&dir).contains(".gitignore:2"));
    }

    #[test]
    fn braces_in_a_rule_are_literal_as_in_git_and_a_named_class_is_refused() {
        let rules = ".*\n{{name}}/secret\n*.{bak,tmp}\nb\\{\n";
        let dir =
            tree(&[(".gitignore", rules), ("{{name}}/secret", ""), ("a.bak", ""), ("b{", "")]);
        assert_eq!(names(&read(&dir, "")), "a.bak");
        assert!(refusal(&tree(&[(".gitignore", "key[[:digit:]]")])).contains("[0-9]"));
    }

    #[test]
    fn only_links_to_pushed_files_are_followed_and_the_keys_of_others_are_kept() {
        let dir = tree(&[
            ("outside/secret", "secret"),
            ("dir/.git/config", "secret"),
            ("dir/real/.gitignore", "local\n.gitignore"),
            ("dir/real/local", "secret"),
            ("dir/real/file", "v"),
            ("dir/real/up", "-> .."),
            ("dir/alias", "-> real"),
            ("dir/same", "-> ../dir/real/file"),
            ("dir/out-file", "-> ../outside/secret"),
            ("dir/out-folder", "-> ../outside"),
            ("dir/to-git", "-> .git/config"),
            ("dir/to-ignored", "-> real/local"),
            ("dir/broken", "-> nothing"),
            ("dir/self", "-> self"),
            ("dir/p/to-q", "-> ../q"),
            ("dir/q/to-p", "-> ../p"),
        ]);
        nix::unistd::mkfifo(&dir.path().join("dir/pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let files = read(&dir, "dir");
        assert_eq!(names(&files), "alias/file real/file same");
        assert!(files.contents.values().all(|content| content == b"v"));
        for path in ["out-file", "out-folder/secret", "to-ignored", "broken", "pipe", "real/up/x"] {
            assert_eq!(
                files.reason_to_keep(path.as_bytes()),
                Some("its file is skipped"),
                "{path}"
            );
        }
    }

    #[test]
    fn a_link_to_a_folder_does_not_reveal_the_ignored_files_in_it() {
        let dir = tree(&[
            (".gitignore", "/.gitignore\n/real/secret"),
            ("real/file", ""),
            ("real/secret", ""),
            ("alias", "-> real"),
        ]);
        assert_eq!(names(&read(&dir, "")), "alias/file real/file");
    }

    #[test]
    fn a_volume_of_kubernetes_gives_each_file_once() {
        let dir = tree(&[
            ("..2027_01_31.1/port", "80"),
            ("..2027_01_31.1/tls/ca", "pem"),
            ("..data", "-> ..2027_01_31.1"),
            ("port", "-> ..data/port"),
            ("tls", "-> ..data/tls"),
        ]);
        assert_eq!(names(&read(&dir, "")), "port tls/ca");
    }

    #[test]
    fn files_above_the_limits_of_size_are_refused() {
        let dir = tree(&[]);
        let create = |name: &str, len| File::create(dir.path().join(name))?.set_len(len);
        create("large", VALUE_LEN_MAX as u64).unwrap();
        assert_eq!(names(&read(&dir, "")), "large");
        create("large", 1 << 40).unwrap();
        assert!(refusal(&dir).contains("large has 1099511627776 bytes"));
        for number in 0..=256 {
            create(&number.to_string(), 1 << 20).unwrap();
        }
        create("large", 0).unwrap();
        assert!(refusal(&dir).contains("more than 256 MiB"));
    }

    #[test]
    #[ignore = "full tier"]
    fn links_that_multiply_are_refused() {
        let dir = tree(&[("30/file", "")]);
        for depth in 0..30 {
            fs::create_dir(dir.path().join(depth.to_string())).unwrap();
            for name in 0..10 {
                let link = dir.path().join(format!("{depth}/{name}"));
                symlink(format!("../{}", depth + 1), link).unwrap();
            }
        }
        assert!(refusal(&dir).contains("more than 100000 files and folders"));
    }
}
