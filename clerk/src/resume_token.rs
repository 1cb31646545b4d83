//! A resume token: the identity of one write as text. With it another process or machine can settle
//! the write while its session lives. The write takes effect at most once.
//!
//! An interrupted load has a token, too. It is for the first line to be written again, under the
//! first unused number of the load's session. Its attempts declare every earlier number as
//! answered. Once one of them takes effect, the cluster refuses all older writes of the load, so
//! that none can overwrite later ones.
//!
//! The text is `kv` and the bytes below in base 32 (RFC 4648, lower case, no padding). A double
//! click selects it.
//!
//! | offset | size | field       | meaning; integers are little-endian                                          |
//! |-------:|-----:|-------------|-------------------------------------------------------------------------------|
//! |      0 |    1 | version     | 1: of a write; 2: of a load                                                   |
//! |      1 |   16 | cluster_id  | another cluster refuses it                                                    |
//! |     17 |   16 | session     | drawn by the client                                                           |
//! |     33 |    7 | birth_index | of the session; below 2^56                                                    |
//! |     40 |    8 | seq         | which write of the session, from 1                                            |
//! |     48 |    4 | op_digest   | CRC-32C of the write, so that the token does not settle another one by mistake |
//! |     52 |    8 | origin      | of the cluster; left out if it is unknown                                     |
//! |     60 |    4 | checksum    | CRC-32C of all before                                                         |

use std::fmt;
use std::str::FromStr;

use data_encoding::BASE32_NOPAD_NOCASE as BASE32;
use raft::{ClusterId, Index};
use wire::{SessionId, checksum};

use crate::request::Request;

const TOKEN_LEN: usize = 64;
/// The number of bytes in which a resume token stores the log index at which its session began. Log
/// indexes stay below 2^56.
const INDEX_LEN: usize = 7;
const PREFIX: &str = "kv";

/// The kind of write that a resume token identifies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// A write that may have been sent already.
    Write,
    /// The first write after an interrupted bulk load. No older write of its session takes effect
    /// after it.
    Load,
}

/// The identity of a write of unknown outcome, with which it can be repeated so that it takes
/// effect at most once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(not(feature = "internals"), non_exhaustive)]
pub struct ResumeToken {
    /// Whether the token continues a single write or an interrupted bulk load.
    #[doc(hidden)]
    pub purpose: Purpose,
    /// The cluster of the write.
    #[doc(hidden)]
    pub cluster_id: ClusterId,
    /// The [origin](wire::Origin) of the write's cluster, if it is known: a hash that tells apart
    /// clusters with the same id.
    #[doc(hidden)]
    pub origin: Option<u64>,
    /// The session of the write.
    #[doc(hidden)]
    pub session: SessionId,
    /// The highest applied index that the client knew when it created the session.
    #[doc(hidden)]
    pub birth_index: Index,
    /// The number of the write in its session.
    #[doc(hidden)]
    pub seq: u64,
    /// A checksum of the write.
    #[doc(hidden)]
    pub op_digest: u32,
}

impl ResumeToken {
    /// Returns whether the token belongs to this write.
    #[doc(hidden)]
    pub fn is_of(&self, request: &Request) -> bool {
        ResumeToken::digest_of(request) == Some(self.op_digest)
    }

    /// Returns the checksum by which a token recognises its write, or `None` for any other request.
    #[doc(hidden)]
    pub fn digest_of(request: &Request) -> Option<u32> {
        if let Request::Write(op) = request { Some(op.checksum()) } else { None }
    }
}

/// Why a text is not a valid token.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[cfg_attr(not(feature = "internals"), non_exhaustive)]
pub enum ResumeTokenError {
    /// The text has invalid characters or the wrong length.
    #[error("not a resume token (it is `kv` and {} letters and digits, as printed)", text_len())]
    Malformed,
    /// The token's checksum does not match, as after a typing error.
    #[error("a damaged resume token: its checksum does not match")]
    Checksum,
    /// The token has a format that only a newer client knows.
    #[error("a resume token of version {0}, made by a newer kvcli")]
    Version(u8),
}

impl fmt::Display for ResumeToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = Vec::with_capacity(TOKEN_LEN);
        bytes.push(match self.purpose {
            Purpose::Write => 1,
            Purpose::Load => 2,
        });
        bytes.extend_from_slice(&self.cluster_id.0.to_le_bytes());
        bytes.extend_from_slice(&self.session.0.to_le_bytes());
        bytes.extend_from_slice(&self.birth_index.0.to_le_bytes()[..INDEX_LEN]);
        bytes.extend_from_slice(&self.seq.to_le_bytes());
        bytes.extend_from_slice(&self.op_digest.to_le_bytes());
        bytes.extend(self.origin.into_iter().flat_map(u64::to_le_bytes));
        bytes.extend_from_slice(&checksum(&bytes).to_le_bytes());
        write!(f, "{PREFIX}{}", BASE32.encode(&bytes).to_lowercase())
    }
}

impl FromStr for ResumeToken {
    type Err = ResumeTokenError;

    fn from_str(text: &str) -> Result<ResumeToken, ResumeTokenError> {
        let text = text.trim().strip_prefix(PREFIX).ok_or(ResumeTokenError::Malformed)?;
        let bytes = BASE32.decode(text.as_bytes()).map_err(|_| ResumeTokenError::Malformed)?;
        let (body, sum) = bytes.split_last_chunk::<4>().ok_or(ResumeTokenError::Malformed)?;
        if checksum(body) != u32::from_le_bytes(*sum) {
            return Err(if [TOKEN_LEN, TOKEN_LEN - size_of::<u64>()].contains(&bytes.len()) {
                ResumeTokenError::Checksum
            } else {
                ResumeTokenError::Malformed
            });
        }
        let mut fields = Fields(body);
        let purpose = match fields.take::<1>()? {
            [1] => Purpose::Write,
            [2] => Purpose::Load,
            [other] => return Err(ResumeTokenError::Version(other)),
        };
        let token = ResumeToken {
            purpose,
            cluster_id: ClusterId(u128::from_le_bytes(fields.take()?)),
            session: SessionId(u128::from_le_bytes(fields.take()?)),
            birth_index: {
                let low: [u8; INDEX_LEN] = fields.take()?;
                let mut whole = [0; 8];
                whole[..INDEX_LEN].copy_from_slice(&low);
                Index(u64::from_le_bytes(whole))
            },
            seq: u64::from_le_bytes(fields.take()?),
            op_digest: u32::from_le_bytes(fields.take()?),
            origin: fields.take().ok().map(u64::from_le_bytes),
        };
        if fields.0.is_empty() && token.seq > 0 {
            Ok(token)
        } else {
            Err(ResumeTokenError::Malformed)
        }
    }
}

/// The bytes of a token that are not parsed yet.
struct Fields<'a>(&'a [u8]);

impl Fields<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], ResumeTokenError> {
        let (field, rest) = self.0.split_first_chunk::<N>().ok_or(ResumeTokenError::Malformed)?;
        self.0 = rest;
        Ok(*field)
    }
}

/// Returns the length of a token in base 32, which has five bits per character.
fn text_len() -> usize {
    (TOKEN_LEN * 8).div_ceil(5)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use wire::{Condition, Op};

    use super::*;

    fn example() -> ResumeToken {
        let cluster_id = ClusterId(7);
        let session = SessionId(u128::MAX);
        let birth_index = Index((1 << 56) - 1);
        ResumeToken {
            purpose: Purpose::Write,
            cluster_id,
            origin: None,
            session,
            birth_index,
            seq: 1,
            op_digest: 9,
        }
    }

    proptest! {
        #[test]
        fn a_printed_token_is_parsed_as_the_same_token(
            purpose in prop_oneof![Just(Purpose::Write), Just(Purpose::Load)],
            cluster: u128, session: u128, birth in 0u64..1 << 56, seq in 1u64.., op_digest: u32,
                origin: Option<u64>,
        ) {
            let cluster_id = ClusterId(cluster);
            let session = SessionId(session);
            let birth_index = Index(birth);
            let token = ResumeToken {
                purpose, cluster_id, origin, session, birth_index, seq, op_digest
            };
            let text = token.to_string();
            prop_assert!(text.bytes().all(|letter| letter.is_ascii_alphanumeric()), "{text}");
            prop_assert_eq!(text.parse(), Ok(token));
            prop_assert_eq!(
                format!(" {}\n", text.to_uppercase().replacen("KV", "kv", 1)).parse(), Ok(token)
            );
        }

        #[test]
        fn a_token_with_one_wrong_character_is_rejected(at in 0usize..90, letter in "[a-z2-7]") {
            let mut text = example().to_string();
            let at = PREFIX.len() + at % (text.len() - PREFIX.len());
            prop_assume!(text[at..=at] != letter);
            text.replace_range(at..=at, &letter);
            prop_assert!(text.parse::<ResumeToken>().is_err());
        }

        #[test]
        fn any_text_is_parsed_or_refused_without_a_panic(text in "\\PC*") {
            let _ = text.parse::<ResumeToken>();
            let _ = format!("kv{text}").parse::<ResumeToken>();
        }
    }

    #[test]
    fn a_token_with_a_missing_or_extra_character_is_rejected() {
        let text = ResumeToken { origin: Some(1), ..example() }.to_string();
        assert_eq!(text.len(), PREFIX.len() + text_len());
        assert!(text[..text.len() - 1].parse::<ResumeToken>().is_err());
        assert!(format!("{text}a").parse::<ResumeToken>().is_err());
        assert!("".parse::<ResumeToken>().is_err());
        assert!("kv".parse::<ResumeToken>().is_err());
    }

    #[test]
    fn resume_tokens_keep_their_pinned_text_format() {
        assert_eq!(
            example().to_string(),
            "kvaedqaaaaaaaaaaaaaaaaaaaaaaap777777777777777777777777777777777777aeaaaaaaaaaaaciaaaamekuwre"
        );
        let of_a_load = ResumeToken { purpose: Purpose::Load, ..example() };
        assert_eq!(
            of_a_load.to_string(),
            "kvaidqaaaaaaaaaaaaaaaaaaaaaaap777777777777777777777777777777777777aeaaaaaaaaaaaciaaaam2qojma"
        );
    }

    #[test]
    fn a_token_of_a_newer_version_is_reported_as_such() {
        let mut bytes = BASE32.decode(&example().to_string().as_bytes()[PREFIX.len()..]).unwrap();
        bytes.truncate(bytes.len() - 4);
        bytes[0] = 3;
        bytes.extend_from_slice(&checksum(&bytes).to_le_bytes());
        assert_eq!(
            format!("{PREFIX}{}", BASE32.encode(&bytes)).parse::<ResumeToken>(),
            Err(ResumeTokenError::Version(3))
        );
    }

    #[test]
    fn different_writes_have_different_digests() {
        let ops = [
            Op::put(b"k", b"v"),
            Op::append(b"k", b"v"),
            Op::put(b"kv", b""),
            Op::put(b"", b"kv"),
            Op::delete(b"k"),
            Op::cas(b"k", Condition::Absent, b"v"),
            Op::cas(b"k", Condition::Value(b""), b"v"),
            Op::cas(b"k", Condition::Version(0), b"v"),
            Op::incr(b"k", 1),
        ];
        for (i, a) in ops.iter().enumerate() {
            for (j, b) in ops.iter().enumerate() {
                assert_eq!(
                    i == j,
                    ResumeToken::digest_of(&Request::from(*a))
                        == ResumeToken::digest_of(&Request::from(*b)),
                    "{a:?} and {b:?}"
                );
            }
        }
    }
}
