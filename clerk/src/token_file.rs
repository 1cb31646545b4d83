//! The file with the token of a user.

use std::io;
use std::path::Path;

use wire::AccessToken;
use wire::limits::TOKEN_LEN_MAX;

/// Reads a file that `kvcli user token` has written. Fails if it cannot be read, or holds anything but one word.
pub fn read_token(path: &Path) -> io::Result<AccessToken> {
    match std::fs::read_to_string(path)?.trim_end() {
        token if (1..=TOKEN_LEN_MAX).contains(&token.len()) && !token.contains(char::is_whitespace) => Ok(AccessToken(token.to_owned())),
        _ => Err(io::Error::other("it holds no token, which is one word, as `kvcli user token NAME` prints it")),
    }
}
