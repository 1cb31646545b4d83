//! `--admin-token-file`: the token of the first admin. Its hash waits in the data directory until
//! this node leads for the first time.

use std::io::ErrorKind;
use std::path::Path;

use cli::NewFile;
use data_encoding::HEXLOWER;
use wire::limits::TOKEN_LEN_MAX;
use wire::{AccessToken, TokenHash};

use crate::exit::{Exit, Failure, OrExit};
use crate::owner::ActingAs;

/// The name of the file in the data directory that holds the hash of the first admin's token.
const FILE: &str = "first-admin";

/// The minimum length of a token that the operator supplies. Shorter tokens could be guessed.
const TOKEN_LEN_MIN: usize = 32;

/// Stores the hash of the token from `file` in the data directory `dir`, and returns it. If `file`
/// does not exist, it is created with a new token.
pub(crate) fn keep(dir: &Path, file: &Path) -> Result<TokenHash, Failure> {
    let token = read_or_make(file)?;
    let path = dir.join(FILE);
    NewFile::replace(&path, HEXLOWER.encode(&token.hash().0).as_bytes(), 0o600)
        .or_exit(Exit::Io, || format!("cannot write {}", path.display()))?;
    Ok(token.hash())
}

fn read_or_make(file: &Path) -> Result<AccessToken, Failure> {
    let _caller = ActingAs::caller();
    let shown = format!("--admin-token-file {}", file.display());
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(|error| {
        Exit::Io.with_message(format!("the system has no random bytes: {error}"))
    })?;
    let new = HEXLOWER.encode(&random);
    match NewFile::write_if_missing(file, format!("{new}\n").as_bytes()) {
        Ok(()) => Ok(AccessToken(new)),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            let text =
                text::read_file(file).or_exit(Exit::Io, || format!("{shown}: cannot read it"))?;
            match AccessToken::parse(&text).filter(|token| token.0.len() >= TOKEN_LEN_MIN) {
                Some(token) if cli::one_line(&token.0) == token.0 => Ok(token),
                Some(_) => Err(Exit::Config.with_message(format!(
                    "{shown}: the token has an invisible character, such as a second byte order \
                     mark. Name a new file to have a token generated"
                ))),
                None => Err(Exit::Config.with_message(format!(
                    "{shown}: it holds no token, which is one word of {TOKEN_LEN_MIN} to \
                     {TOKEN_LEN_MAX} characters. Name a new file to have a token generated"
                ))),
            }
        }
        Err(error) => Err(Exit::Io.with_message(format!("{shown}: cannot create it: {error}"))),
    }
}

/// Reads the hash of the first admin's token from the data directory. Returns `None` if the
/// directory was initialised without `--admin-token-file`.
pub(crate) fn read(dir: &Path) -> Result<Option<TokenHash>, Failure> {
    let path = dir.join(FILE);
    let text = match std::fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => {
            return Err(Exit::Io.with_message(format!("cannot read {}: {error}", path.display())));
        }
    };
    let hash = HEXLOWER.decode(&text).ok().and_then(|bytes| bytes.try_into().ok());
    hash.map(|hash| Some(TokenHash(hash)))
        .ok_or_else(|| Exit::Corrupt.with_message(format!("{}: it holds no hash", path.display())))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn the_admin_token_file_is_created_if_missing_and_reused_if_it_exists() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("token");
        assert_eq!(read(dir.path()).unwrap(), None);
        keep(dir.path(), &file).unwrap();
        let token = std::fs::read_to_string(&file).unwrap();
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let hash = AccessToken(token.trim_end().to_owned()).hash();
        assert_eq!(read(dir.path()).unwrap(), Some(hash));
        keep(dir.path(), &file).unwrap();
        assert_eq!(
            (read(dir.path()).unwrap(), std::fs::read_to_string(&file).unwrap()),
            (Some(hash), token)
        );
    }

    #[test]
    fn a_short_token_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("token");
        for bad in ["", "secret", &"two words ".repeat(10), &"x".repeat(TOKEN_LEN_MAX + 1)] {
            std::fs::write(&file, bad).unwrap();
            let failure = keep(dir.path(), &file).unwrap_err();
            assert!(
                failure.exit == Exit::Config && failure.to_string().contains("it holds no token"),
                "{failure}"
            );
        }
        assert_eq!(read(dir.path()).unwrap(), None);
    }

    #[test]
    fn the_admin_gets_the_same_token_from_every_saved_form_of_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("token");
        let token = "0123456789abcdef".repeat(2);
        for (form, bytes) in test_support::saved::forms(&format!("{token}\n")) {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(
                keep(dir.path(), &file).unwrap(),
                AccessToken(token.clone()).hash(),
                "{form}"
            );
        }
        std::fs::write(&file, format!("{token}\u{200b}")).unwrap();
        assert!(keep(dir.path(), &file).unwrap_err().to_string().contains("invisible character"));
    }
}
