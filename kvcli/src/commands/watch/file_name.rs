//! Decides which keys `watch --into` and `push` can use as paths of files.

/// The prefix of the file names that `watch --into` reserves for its own use.
pub(crate) const RESERVED: &[u8] = b".kvcli-watch";
/// The maximum length of a file name on Linux, in bytes.
const NAME_LEN_MAX: usize = 255;
/// The maximum length of a relative path, in bytes. It is a little below Linux's limit of 4096.
const PATH_LEN_MAX: usize = 4000;

/// Returns the reason why `path` cannot name a file in the directory, or `None` if it can.
pub(crate) fn invalid_path_reason(path: &[u8]) -> Option<&'static str> {
    let parts = || path.split(|byte| *byte == b'/');
    if path.is_empty() {
        Some("it is only the prefix, so no name is left")
    } else if path.starts_with(b"/") {
        Some("its name would begin with `/`: end the prefix with one")
    } else if path.contains(&0) {
        Some("it has a zero byte")
    } else if parts().any(<[u8]>::is_empty) {
        Some("it has an empty part")
    } else if parts().any(|part| part == b"." || part == b"..") {
        Some("it has the part `.` or `..`")
    } else if parts().any(|part| part.len() > NAME_LEN_MAX) {
        Some("it has a part of more than 255 bytes")
    } else if path.len() > PATH_LEN_MAX {
        Some("it has more than 4000 bytes")
    } else if path.starts_with(RESERVED) {
        Some("names that begin with `.kvcli-watch` are reserved")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_that_name_a_file_below_the_directory_become_files() {
        let long = "x".repeat(255);
        let too_long = "x".repeat(256);
        for path in ["a", "a/b", ".a", "a..b", "...", "a b\n", "a/.kvcli-watch", &long] {
            assert_eq!(invalid_path_reason(path.as_bytes()), None, "{path}");
        }
        let deep = "a/".repeat(2000) + "a";
        for path in [
            "",
            "/a",
            "a/",
            "a//b",
            ".",
            "..",
            "../a",
            "a/../../b",
            "a/.",
            "a\0b",
            ".kvcli-watch.new/a",
            &too_long,
            &deep,
        ] {
            assert!(invalid_path_reason(path.as_bytes()).is_some(), "{path}");
        }
        assert!(invalid_path_reason(b"a/\xff").is_none(), "any other bytes");
    }
}
