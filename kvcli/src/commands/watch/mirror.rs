//! `--into`: keeps a directory of files equal to the keys with a prefix.
//!
//! Every start reads all keys first and corrects the directory, so it does not matter when the last
//! run was killed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::path::Path;

use clerk::{Change, ChangeKind, KeyRecord};
use cli::escape;
use wire::checksum;

use super::file_name::invalid_path_reason;
use super::folder::{Folder, TEMPORARY};
use super::list::List;

/// The reason for skipping the key `a` while a key such as `a/b` exists.
const IS_FOLDER: &str = "other keys are below it, so it is a folder";
/// The reason for skipping a key whose path is taken by a file or folder of another program.
const IN_THE_WAY: &str = "the directory has something else there";

/// A directory with one file for each key under a prefix. Its methods take keys without the prefix,
/// which are the paths of the files.
pub(super) struct Mirror {
    folder: Folder,
    list: List,
    is_list_changed: bool,
    /// The checksum of each file's content, to notice when another program has changed it.
    checksums: BTreeMap<Vec<u8>, u32>,
    /// The keys seen so far while all keys are being listed. The files of other keys are removed
    /// afterwards.
    found: BTreeSet<Vec<u8>>,
    /// The keys that have no file, each with the reason.
    skipped: BTreeMap<Vec<u8>, &'static str>,
    /// The keys that could not be written as files, and that the user has not been warned of yet.
    unreported: BTreeSet<Vec<u8>>,
    /// Whether all keys must be read again, because changes alone cannot correct the directory.
    needs_state: bool,
    /// Whether a file was written or removed since the last `take_changed`. True at the start: the
    /// last run may have ended before it ran the `--exec` command.
    has_changed: bool,
}

/// Whether a page begins or ends the list of all keys. A single page does both.
#[derive(Clone, Copy)]
pub(super) struct PagePlace {
    pub(super) is_first: bool,
    pub(super) is_last: bool,
}

/// Why a directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum OpenError {
    #[error("it contains other files: name an empty directory, or one that does not exist yet")]
    ForeignFiles,
    #[error("it has the keys of another prefix: {}", escape(.0))]
    OtherPrefix(Vec<u8>),
    #[error("another process keeps it up to date")]
    InUse,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Mirror {
    /// Opens the directory at `path` as the mirror of `prefix`, which includes the namespace.
    ///
    /// # Errors
    ///
    /// Fails if the directory is in use, mirrors another prefix, or is neither empty nor a mirror.
    pub(super) fn open(path: &Path, prefix: Vec<u8>) -> Result<Mirror, OpenError> {
        let mut folder = Folder::open(path).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => OpenError::InUse,
            _ => error.into(),
        })?;
        let names = names_in(path)?;
        let list = match List::read(&folder)? {
            Some(list) if list.prefix == prefix => list,
            Some(list) => return Err(OpenError::OtherPrefix(list.prefix)),
            None if names.iter().all(|name| name.starts_with(TEMPORARY)) => {
                let list = List { prefix, files: BTreeSet::new() };
                list.write(&mut folder)?;
                list
            }
            None => return Err(OpenError::ForeignFiles),
        };
        for name in names.iter().filter(|name| name.starts_with(TEMPORARY)) {
            folder.remove_temporary(name)?; // a killed run has left it
        }
        Ok(Mirror {
            folder,
            list,
            is_list_changed: false,
            checksums: BTreeMap::new(),
            found: BTreeSet::new(),
            skipped: BTreeMap::new(),
            unreported: BTreeSet::new(),
            needs_state: false,
            has_changed: true,
        })
    }

    /// Applies one page of the list of all keys. After the last page it removes the files of keys
    /// that no longer exist.
    pub(super) fn take_state(&mut self, items: Vec<KeyRecord>, place: PagePlace) -> io::Result<()> {
        if place.is_first {
            self.found.clear();
            self.needs_state = false;
        }
        let page: Batch = items.into_iter().map(|item| (item.key, Some(item.value))).collect();
        self.found.extend(page.keys().cloned());
        self.apply(page)?;
        if place.is_last {
            let found = std::mem::take(&mut self.found);
            self.skipped.retain(|path, _| found.contains(path));
            self.apply(
                self.list.files.difference(&found).map(|path| (path.clone(), None)).collect(),
            )?;
        }
        Ok(())
    }

    pub(super) fn take_changes(&mut self, changes: Vec<Change>) -> io::Result<()> {
        let mut batch = Batch::new();
        for change in changes {
            let path = change.key;
            let value = match change.kind {
                ChangeKind::Put => Some(change.value),
                ChangeKind::Delete | ChangeKind::Expire => None,
                ChangeKind::Append => {
                    let old = match batch.remove(&path) {
                        Some(old) => old.unwrap_or_default(),
                        // the whole value is not known
                        None if self.skipped.contains_key(&path) => continue,
                        None if self.list.files.contains(&path) => match self.folder.read(&path)? {
                            Some(old) if self.checksums.get(&path) == Some(&checksum(&old)) => old,
                            _ => {
                                // another program has changed or removed the file
                                self.needs_state = true;
                                continue;
                            }
                        },
                        None => Vec::new(),
                    };
                    Some([old, change.value].concat())
                }
            };
            batch.insert(path, value);
        }
        self.apply(batch)
    }

    /// Returns whether a file has changed since the last call.
    pub(super) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Returns whether all keys must be read again to correct the directory.
    pub(super) fn needs_state(&self) -> bool {
        self.needs_state
    }

    /// Returns the keys that could not be written as files since the last call, without the prefix,
    /// each with the reason.
    pub(super) fn newly_skipped(&mut self) -> Vec<(Vec<u8>, &'static str)> {
        let unreported = std::mem::take(&mut self.unreported).into_iter();
        unreported
            .filter_map(|path| self.skipped.get(&path).copied().map(|why| (path, why)))
            .collect()
    }

    /// Returns the number of keys that have no file.
    pub(super) fn skipped_count(&self) -> usize {
        self.skipped.len()
    }

    fn apply(&mut self, batch: Batch) -> io::Result<()> {
        for (path, _) in batch.iter().filter(|(_, value)| value.is_none()) {
            self.remove(path)?;
        }
        let values = || batch.iter().filter_map(|(path, value)| Some((path, value.as_ref()?)));
        for (path, _) in values() {
            if !self.list.files.contains(path) {
                self.add(path)?;
            }
        }
        self.write_list()?; // before the files are made
        let mut outdated = Vec::new();
        for (path, value) in values().filter(|(path, _)| self.list.files.contains(*path)) {
            if self.folder.read(path)?.as_ref() != Some(value) {
                outdated.push((&path[..], &value[..]));
            }
        }
        let refused = self.folder.write_all(&outdated)?;
        self.has_changed |= refused.len() < outdated.len();
        for path in refused {
            self.list.files.remove(path);
            self.is_list_changed = true;
            self.skip(path, IN_THE_WAY);
        }
        for (path, value) in values().filter(|(path, _)| self.list.files.contains(*path)) {
            self.checksums.insert(path.clone(), checksum(value));
            self.skipped.remove(path);
        }
        self.write_list()?;
        self.folder.sync()
    }

    fn remove(&mut self, path: &[u8]) -> io::Result<()> {
        self.skipped.remove(path);
        self.checksums.remove(path);
        if self.list.files.remove(path) {
            self.is_list_changed = true;
            self.has_changed = true;
            let folders = self.folder.remove(path)?;
            // A key with the name of such a folder can be a file now, but its value was not kept.
            self.needs_state |= folders.iter().any(|folder| self.skipped.contains_key(folder));
        }
        Ok(())
    }

    /// Adds a new key to the list of files, or marks it as skipped. If keys are `a` and `a/b`, then
    /// `a` is the one that is skipped, whichever came first.
    fn add(&mut self, path: &[u8]) -> io::Result<()> {
        let below = [path, b"/"].concat();
        let is_folder = self
            .list
            .files
            .range(below.clone()..)
            .next()
            .is_some_and(|other| other.starts_with(&below));
        if let Some(why) = invalid_path_reason(path).or(is_folder.then_some(IS_FOLDER)) {
            self.skip(path, why);
        } else if self.folder.holds(path)? {
            self.skip(path, IN_THE_WAY);
        } else {
            // A file whose path is a parent of the new one must give way to a folder.
            for slash in (0..path.len()).filter(|at| path[*at] == b'/') {
                if self.list.files.remove(&path[..slash]) {
                    self.folder.remove(&path[..slash])?;
                    self.skip(&path[..slash], IS_FOLDER);
                }
            }
            self.list.files.insert(path.to_vec());
            self.is_list_changed = true;
        }
        Ok(())
    }

    fn skip(&mut self, path: &[u8], why: &'static str) {
        if self.skipped.insert(path.to_vec(), why) != Some(why) {
            self.unreported.insert(path.to_vec());
        }
    }

    fn write_list(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.is_list_changed) {
            self.list.write(&mut self.folder)
        } else {
            Ok(())
        }
    }
}

/// The new content of files by path, or `None` for a file to remove.
type Batch = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

fn names_in(dir: &Path) -> io::Result<Vec<Vec<u8>>> {
    std::fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().into_vec())).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use raft::Index;
    use tempfile::TempDir;

    use super::*;

    const ONLY_PAGE: PagePlace = PagePlace { is_first: true, is_last: true };
    const FIRST_PAGE: PagePlace = PagePlace { is_first: true, is_last: false };
    const LAST_PAGE: PagePlace = PagePlace { is_first: false, is_last: true };

    fn items(pairs: &[(&str, &str)]) -> Vec<KeyRecord> {
        let item = |(key, value): &(&str, &str)| {
            let key = key.as_bytes().to_vec();
            let value = value.as_bytes().to_vec();
            KeyRecord { key, value, version: 1, modified: Index(1), ..KeyRecord::default() }
        };
        pairs.iter().map(item).collect()
    }

    fn change(kind: ChangeKind, key: &str, value: &str) -> Change {
        Change {
            position: Index(2),
            kind,
            key: key.as_bytes().to_vec(),
            version: 2,
            value: value.into(),
            user: None,
        }
    }

    fn put(key: &str, value: &str) -> Change {
        change(ChangeKind::Put, key, value)
    }

    fn delete(key: &str) -> Change {
        change(ChangeKind::Delete, key, "")
    }

    fn open(dir: &TempDir) -> Mirror {
        Mirror::open(dir.path(), b"p/".to_vec()).unwrap()
    }

    fn filled(dir: &TempDir, pairs: &[(&str, &str)]) -> Mirror {
        let mut mirror = open(dir);
        mirror.take_state(items(pairs), ONLY_PAGE).unwrap();
        mirror
    }

    /// Describes the files and empty folders under `dir` as text such as `a=1 b/`, ignoring
    /// `.kvcli-watch`.
    fn files(dir: &Path) -> String {
        let mut found = Vec::new();
        let mut unread = vec![dir.to_owned()];
        while let Some(folder) = unread.pop() {
            for entry in fs::read_dir(folder).unwrap() {
                let path = entry.unwrap().path();
                let name = path.strip_prefix(dir).unwrap().to_str().unwrap().to_owned();
                if path.is_dir() {
                    if fs::read_dir(&path).unwrap().next().is_none() {
                        found.push(name + "/");
                    }
                    unread.push(path);
                } else if name != ".kvcli-watch" {
                    found.push(format!("{name}={}", fs::read_to_string(&path).unwrap()));
                }
            }
        }
        found.sort();
        found.join(" ")
    }

    fn skipped(mirror: &mut Mirror) -> String {
        mirror
            .newly_skipped()
            .into_iter()
            .map(|(path, _)| String::from_utf8(path).unwrap())
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn puts_appends_deletes_and_expiries_are_mirrored_to_files() {
        let dir = tempfile::tempdir().unwrap();
        let mut mirror = filled(&dir, &[("a", "1"), ("b/c", "2"), ("b/d", "3")]);
        assert_eq!(files(dir.path()), "a=1 b/c=2 b/d=3");
        let kinds = [ChangeKind::Append, ChangeKind::Append, ChangeKind::Expire, ChangeKind::Put];
        let changes = kinds
            .into_iter()
            .zip(["a", "new", "b/c", "a/b"])
            .map(|(kind, key)| change(kind, key, "+"));
        mirror.take_changes(changes.take(3).collect()).unwrap();
        assert_eq!(files(dir.path()), "a=1+ b/d=3 new=+");
        mirror
            .take_changes(vec![
                put("e", "1"),
                change(ChangeKind::Append, "e", "2"),
                delete("b/d"),
                put("a", "3"),
                delete("a"),
            ])
            .unwrap();
        assert_eq!(files(dir.path()), "e=12 new=+");
        assert!(!mirror.needs_state() && skipped(&mut mirror).is_empty());
    }

    #[test]
    fn a_restarted_mirror_corrects_stale_files_and_leaves_the_others_untouched() {
        let dir = tempfile::tempdir().unwrap();
        drop(filled(&dir, &[("a", "1"), ("b/c", "2"), ("same", "s")]));
        let before = fs::metadata(dir.path().join("same")).unwrap().modified().unwrap();
        fs::write(dir.path().join("a"), "somebody has changed it").unwrap();
        fs::write(dir.path().join("others"), "x").unwrap();
        let mut mirror = open(&dir);
        mirror.take_state(items(&[("a", "1")]), FIRST_PAGE).unwrap();
        mirror.take_state(items(&[("b", "cut off")]), FIRST_PAGE).unwrap();
        mirror.take_state(items(&[("a", "1"), ("d", "4")]), FIRST_PAGE).unwrap();
        mirror.take_state(items(&[("others", "5"), ("same", "s")]), LAST_PAGE).unwrap();
        assert_eq!(files(dir.path()), "a=1 d=4 others=x same=s");
        assert_eq!(skipped(&mut mirror), "others", "contains other files stay");
        assert_eq!(fs::metadata(dir.path().join("same")).unwrap().modified().unwrap(), before);
    }

    #[test]
    fn a_restarted_mirror_cleans_up_after_a_crash_at_any_step() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(".kvcli-watch.new"), "the first list was not finished").unwrap();
        drop(filled(&dir, &[("a/b", "1")]));
        // Simulate crashes that leave listed files missing, with and without their folder, and an
        // empty folder after a removed file.
        let mut mirror = open(&dir);
        mirror.list.files.extend(["x/y".into(), "z".into()]);
        mirror.list.write(&mut mirror.folder).unwrap();
        fs::create_dir(dir.path().join("x")).unwrap();
        fs::remove_file(dir.path().join("a/b")).unwrap();
        fs::write(dir.path().join(".kvcli-watch.new17"), "half a fi").unwrap();
        drop(mirror);
        filled(&dir, &[("c", "1")]);
        assert_eq!(files(dir.path()), "c=1");
    }

    #[test]
    fn a_key_that_names_a_folder_is_skipped_until_the_keys_in_it_are_deleted() {
        for pairs in [[("a", "1"), ("a/b", "2")], [("a/b", "2"), ("a", "1")]] {
            let dir = tempfile::tempdir().unwrap();
            let mut mirror = filled(&dir, &[]);
            for (key, value) in pairs {
                mirror.take_changes(vec![put(key, value)]).unwrap();
            }
            assert_eq!((files(dir.path()).as_str(), skipped(&mut mirror).as_str()), ("a/b=2", "a"));
            mirror.take_changes(vec![change(ChangeKind::Append, "a", "+")]).unwrap();
            assert!(!mirror.needs_state());
            mirror.take_changes(vec![delete("a/b")]).unwrap();
            assert!(mirror.needs_state(), "the value of `a` is needed");
            mirror.take_state(items(&[("a", "1+")]), ONLY_PAGE).unwrap();
            assert_eq!(
                (files(dir.path()).as_str(), skipped(&mut mirror).as_str(), mirror.needs_state()),
                ("a=1+", "", false)
            );
        }
    }

    #[test]
    fn a_restarted_mirror_replaces_a_stale_folder_with_the_file_of_a_new_key() {
        let dir = tempfile::tempdir().unwrap();
        drop(filled(&dir, &[("a/b", "1")]));
        let mut mirror = filled(&dir, &[("a", "2")]);
        assert!(mirror.needs_state());
        mirror.take_state(items(&[("a", "2")]), ONLY_PAGE).unwrap();
        assert_eq!((files(dir.path()).as_str(), mirror.needs_state()), ("a=2", false));
    }

    #[test]
    fn keys_that_cannot_be_files_are_skipped_and_nothing_is_written_outside() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("dir");
        let mut mirror = Mirror::open(&path, b"p/".to_vec()).unwrap();
        std::os::unix::fs::symlink(parent.path(), path.join("link")).unwrap();
        fs::write(path.join("file"), "x").unwrap();
        let keys =
            ["", "..", "../a", "/a", "a//b", "a\0", "file", "file/a", "link", "link/a", "ok"]
                .map(|key| (key, "1"));
        mirror.take_state(items(&keys), ONLY_PAGE).unwrap();
        assert_eq!(mirror.newly_skipped().len(), keys.len() - 1);
        mirror.take_changes(keys.iter().map(|(key, _)| put(key, "2")).collect()).unwrap();
        assert_eq!(mirror.newly_skipped(), [], "once is enough");
        mirror.take_changes(keys.iter().map(|(key, _)| delete(key)).collect()).unwrap();
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 1);
        assert_eq!(
            (fs::read(path.join("file")).unwrap(), path.join("link").is_symlink()),
            (b"x".to_vec(), true)
        );
        assert_eq!(fs::read_dir(&path).unwrap().count(), 3, "these and the list");
    }

    #[test]
    fn an_append_to_an_externally_changed_file_reloads_the_whole_value() {
        for change_file in [|file| fs::remove_file(file), |file| fs::write(file, "2")] {
            let dir = tempfile::tempdir().unwrap();
            let mut mirror = filled(&dir, &[("a", "1")]);
            mirror.take_changes(vec![change(ChangeKind::Append, "a", "+")]).unwrap();
            assert!(!mirror.needs_state());
            change_file(dir.path().join("a")).unwrap();
            mirror.take_changes(vec![change(ChangeKind::Append, "a", "+")]).unwrap();
            assert!(mirror.needs_state());
            mirror.take_state(items(&[("a", "1++")]), ONLY_PAGE).unwrap();
            assert_eq!(files(dir.path()), "a=1++");
        }
    }

    #[test]
    fn a_directory_with_foreign_files_a_lock_or_another_prefix_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("mine"), "x").unwrap();
        assert!(matches!(Mirror::open(dir.path(), b"p/".to_vec()), Err(OpenError::ForeignFiles)));
        assert_eq!(files(dir.path()), "mine=x");
        let dir = tempfile::tempdir().unwrap();
        let mirror = filled(&dir, &[("a", "1")]);
        assert!(matches!(Mirror::open(dir.path(), b"p/".to_vec()), Err(OpenError::InUse)));
        drop(mirror);
        assert!(matches!(
            Mirror::open(dir.path(), b"q/".to_vec()),
            Err(OpenError::OtherPrefix(prefix)) if prefix == b"p/"
        ));
        assert_eq!(files(dir.path()), "a=1");
    }
}
