//! Encrypts and decrypts an archive's objects. Keys and objects have the formats of the tool `age`,
//! so it can decrypt them too.

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use age::secrecy::ExposeSecret as _;
use cli::{NewFile, NewFileError};
use itertools::Itertools as _;

use crate::failure::{Exit, Failure};
use crate::name::KeyTag;

const PRIVATE_KEY_PREFIX: &str = "AGE-SECRET-KEY-";

/// A public key for which objects are encrypted.
#[derive(Clone, Debug)]
pub(crate) struct PublicKey(String);

impl PublicKey {
    #[expect(deprecated, reason = "`kvarchive keygen` makes classic keys")]
    fn recipient(&self) -> Option<Box<dyn age::Recipient + Send + Sync>> {
        match self.0.parse::<age::x25519::Recipient>() {
            Ok(classic) => Some(Box::new(classic)),
            Err(_) => Some(Box::new(self.0.parse::<age::pq::Recipient>().ok()?)),
        }
    }
}

impl FromStr for PublicKey {
    type Err = !;

    /// Accepts any text as a public key, and leaves the check to [`Encryption::new`]. If it failed
    /// here, clap would print the text, which may be a private key given by mistake.
    fn from_str(text: &str) -> Result<PublicKey, Self::Err> {
        // `--recipient "$(cat FILE)"` brings the byte order mark of that file along.
        Ok(PublicKey(text::decode(text.as_bytes()).unwrap_or_default().trim().to_owned()))
    }
}

/// The public keys for which an archiver encrypts its objects. With none, the objects stay
/// unencrypted.
pub(crate) struct Encryption {
    recipients: Vec<Box<dyn age::Recipient + Send + Sync>>,
    pub(crate) tag: KeyTag,
}

impl Encryption {
    /// Prepares to encrypt so that the private key of any one of `keys` can decrypt. Fails if a key
    /// is invalid, or if age refuses the combination.
    pub(crate) fn new(keys: &[PublicKey]) -> Result<Encryption, Failure> {
        let recipients = keys.iter().map(PublicKey::recipient).collect::<Option<Vec<_>>>();
        let recipients = recipients.ok_or_else(|| {
            Exit::Usage.with_message(
                "--recipient needs a public key, which begins with age1. `kvarchive keygen FILE` \
                 prints one, and keeps it in a comment in FILE",
            )
        })?;
        let all = keys.iter().map(|key| key.0.to_lowercase()).sorted().dedup().join(",");
        let tag = match keys {
            [] => KeyTag::UNENCRYPTED,
            _ => KeyTag(crc32c::crc32c(all.as_bytes()).max(1)),
        };
        let encryption = Encryption { recipients, tag };
        match encryption.encrypt(Vec::new()) {
            Ok(_) => Ok(encryption),
            Err(error) => Err(Exit::Usage.with_message(format!("--recipient: {error}"))),
        }
    }

    /// Encrypts an object. Fails only if age refuses this combination of keys.
    pub(crate) fn encrypt(&self, plain: Vec<u8>) -> io::Result<Vec<u8>> {
        if self.recipients.is_empty() {
            return Ok(plain);
        }
        let recipients = self.recipients.iter().map(|key| key.as_ref() as &dyn age::Recipient);
        let encryptor = age::Encryptor::with_recipients(recipients).map_err(io::Error::other)?;
        let mut writer = encryptor.wrap_output(Vec::new())?;
        writer.write_all(&plain)?;
        writer.finish()
    }
}

/// The private keys from `--key-file`, with which the archive's objects are decrypted.
pub(crate) struct PrivateKeys(Vec<Box<dyn age::Identity + Send + Sync>>);

/// Why an object cannot be decrypted.
pub(crate) enum DecryptError {
    NoKey,
    WrongKey,
    Damaged,
}

impl PrivateKeys {
    /// Reads the private keys in `files`. Fails if a file cannot be read or is not an age key file.
    pub(crate) fn read(files: &[PathBuf]) -> Result<PrivateKeys, Failure> {
        let mut keys = Vec::new();
        for file in files {
            let unusable = |why: &dyn std::fmt::Display| {
                Exit::Usage.with_message(match file.to_string_lossy() {
                    name if name.contains(PRIVATE_KEY_PREFIX) => {
                        "--key-file: expected the name of a file, not the key itself".to_owned()
                    }
                    name => format!("--key-file {name}: {why}"),
                })
            };
            let text = text::read_file(file).map_err(|error| unusable(&error))?;
            let trimmed = text.split(['\r', '\n']).map(str::trim).join("\n");
            let parsed = age::IdentityFile::from_buffer(trimmed.as_bytes()).ok();
            let found = parsed.and_then(|parsed| parsed.into_identities().ok());
            keys.extend(found.filter(|found| !found.is_empty()).ok_or_else(|| {
                unusable(&"expected the private key from `kvarchive keygen` or `age-keygen`")
            })?);
        }
        Ok(PrivateKeys(keys))
    }

    /// Returns a reader that decrypts the object `sealed`. Fails if no key matches or the header is
    /// damaged. Later damage shows as an error of the reader.
    pub(crate) fn decrypt<'a>(
        &self,
        sealed: &'a [u8],
    ) -> Result<impl Read + use<'a>, DecryptError> {
        if self.0.is_empty() {
            return Err(DecryptError::NoKey);
        }
        let keys = self.0.iter().map(|key| key.as_ref() as &dyn age::Identity);
        let opened = age::Decryptor::new_buffered(sealed).and_then(|object| object.decrypt(keys));
        opened.map_err(|error| match error {
            age::DecryptError::NoMatchingKeys => DecryptError::WrongKey,
            _ => DecryptError::Damaged,
        })
    }
}

/// Writes a new private key to `path`, and prints its public key.
#[expect(
    deprecated,
    reason = "the `age` of most distributions cannot use a post-quantum key, and its public key \
              has 2,000 characters. Those who want one can make it with `age-keygen -pq`"
)]
pub(crate) fn generate(path: &Path) -> Result<(), Failure> {
    let private = age::x25519::Identity::generate();
    let public = private.to_public();
    let write = || {
        let mut file = NewFile::create(path, false)?;
        writeln!(file, "# public key: {public}\n{}", private.to_string().expose_secret())?;
        file.finish()
    };
    let shown = path.display();
    write().map_err(|error| match error {
        NewFileError::Io(_) => Exit::Local.with_message(format!("{shown} {error}")),
        _ => Exit::Usage.with_message(format!(
            "{shown} exists already. To print its public key again: grep -o 'age1.*' {shown}"
        )),
    })?;
    crate::log(format_args!(
        "{shown} has the private key. Nothing can be restored without it, so keep a copy away \
         from the cluster's machines"
    ));
    writeln!(io::stdout(), "{public}").map_err(Failure::from)
}
