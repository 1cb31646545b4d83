//! The list of the files that this program has created in the directory of `--into`. It is stored
//! there as `.kvcli-watch`.
//!
//! It consists of texts that end with a zero byte: "kvcli watch --into 1", the prefix of the keys,
//! and the path of each file. A file is listed before it is created, and stays listed until it is
//! removed. So after a crash, files that are not in the list do not belong to this program.

use std::collections::BTreeSet;
use std::io;

use super::file_name::invalid_path_reason;
use super::folder::Folder;

pub(super) const LIST: &[u8] = b".kvcli-watch";
const FORMAT: &[u8] = b"kvcli watch --into 1";

#[derive(PartialEq, Eq, Debug)]
pub(super) struct List {
    /// The prefix of the mirrored keys, including their namespace.
    pub(super) prefix: Vec<u8>,
    pub(super) files: BTreeSet<Vec<u8>>,
}

impl List {
    /// Reads the list of mirrored files from the directory. Returns `None` if it is missing or has
    /// another format.
    pub(super) fn read(folder: &Folder) -> io::Result<Option<List>> {
        Ok(folder.read(LIST)?.and_then(|content| List::decode(&content)))
    }

    pub(super) fn write(&self, folder: &mut Folder) -> io::Result<()> {
        let texts = [FORMAT, &self.prefix].into_iter().chain(self.files.iter().map(Vec::as_slice));
        let content: Vec<u8> = texts.flat_map(|text| text.iter().copied().chain([0])).collect();
        folder.write_all(&[(LIST, &content[..])])?;
        folder.sync()
    }

    fn decode(content: &[u8]) -> Option<List> {
        let mut texts = content.strip_suffix(b"\0")?.split(|byte| *byte == 0).map(<[u8]>::to_vec);
        if texts.next()? != FORMAT {
            return None;
        }
        let list = List { prefix: texts.next()?, files: texts.collect() };
        list.files.iter().all(|path| invalid_path_reason(path).is_none()).then_some(list)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_list_is_read_back_as_it_was_written() {
        let dir = tempfile::tempdir().unwrap();
        let mut folder = Folder::open(dir.path()).unwrap();
        assert_eq!(List::read(&folder).unwrap(), None);
        for files in [vec![], vec!["a/b", "c\nd"]] {
            let list =
                List { prefix: b"".to_vec(), files: files.into_iter().map(Vec::from).collect() };
            list.write(&mut folder).unwrap();
            assert_eq!(List::read(&folder).unwrap(), Some(list));
        }
        let content = std::fs::read(dir.path().join(".kvcli-watch")).unwrap();
        assert_eq!(content, b"kvcli watch --into 1\0\0a/b\0c\nd\0");
    }

    #[test]
    fn a_malformed_file_list_is_not_decoded() {
        for content in [
            "",
            "\0",
            "text",
            "kvcli watch --into 1\0",
            "kvcli watch --into 2\0p\0",
            "kvcli watch --into 1\0p\0../a\0",
        ] {
            assert_eq!(List::decode(content.as_bytes()), None, "{content:?}");
        }
    }
}
