//! The header fields `If-Match` and `If-None-Match` (RFC 9110, section 13). The entity tag of a key
//! is its version in quotes, and nothing else has one.

use wire::Condition;

use super::parameters::{bad, number};
use super::response::Response;

/// The preconditions of a request.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct Preconditions {
    if_match: Option<Tags>,
    if_none_match: Option<Tags>,
}

/// The value of `If-Match` or `If-None-Match`.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Tags {
    /// `*`, which matches whatever exists.
    Any,
    /// The versions in a list of entity tags, without the tags that can match no key.
    Versions(Vec<u64>),
    /// An empty or malformed value, which matches nothing.
    Invalid,
}

/// Why a read is not answered with its content.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Unmet {
    IfMatch,
    IfNoneMatch,
}

/// The condition of a write of one key, in a form that owns its list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum KeyCondition {
    Simple(Condition<'static>),
    Versions { list: Vec<u8>, excluded: bool },
}

impl Preconditions {
    /// Parses the lines of the two fields. Several lines of one field form one list.
    pub(super) fn parse<'a>(
        if_match: impl Iterator<Item = &'a [u8]>,
        if_none_match: impl Iterator<Item = &'a [u8]>,
    ) -> Preconditions {
        Preconditions {
            if_match: Tags::parse(if_match, Comparison::Strong),
            if_none_match: Tags::parse(if_none_match, Comparison::Weak),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.if_match.is_none() && self.if_none_match.is_none()
    }

    /// Returns the first precondition that does not hold for a read of something that exists.
    /// `version` is `None` for anything but a key.
    pub(super) fn unmet(&self, version: Option<u64>) -> Option<Unmet> {
        if self.if_match.as_ref().is_some_and(|tags| !tags.matches(version)) {
            Some(Unmet::IfMatch)
        } else if self.if_none_match.as_ref().is_some_and(|tags| tags.matches(version)) {
            Some(Unmet::IfNoneMatch)
        } else {
            None
        }
    }

    /// Returns the one condition that holds for a key exactly if both fields do. Fails with the
    /// error response if a field is invalid, since it may come from an unset variable.
    pub(super) fn for_write(&self) -> Result<Option<KeyCondition>, Response<'static>> {
        use Tags::{Any, Invalid, Versions};
        Ok(Some(match (&self.if_match, &self.if_none_match) {
            (None, None) => return Ok(None),
            (Some(Invalid), _) | (_, Some(Invalid)) => {
                return Err(bad("If-Match and If-None-Match take * or ETags, such as \"7\""));
            }
            (None, Some(Any)) => KeyCondition::Simple(Condition::Absent),
            (Some(Any), None) => KeyCondition::Simple(Condition::Present),
            (Some(_), Some(Any)) => KeyCondition::one_of(&[]),
            (None, Some(Versions(unwanted))) => KeyCondition::listing(unwanted, true),
            (Some(Any), Some(Versions(unwanted))) => {
                KeyCondition::listing(&[&unwanted[..], &[0]].concat(), true)
            }
            (Some(Versions(wanted)), None) => KeyCondition::one_of(wanted),
            (Some(Versions(wanted)), Some(Versions(unwanted))) => {
                let mut wanted = wanted.clone();
                wanted.retain(|version| unwanted.binary_search(version).is_err());
                KeyCondition::one_of(&wanted)
            }
        }))
    }
}

impl KeyCondition {
    fn one_of(versions: &[u64]) -> KeyCondition {
        match versions {
            [] => KeyCondition::Simple(Condition::Version(0)), // no key has this version
            [version] => KeyCondition::Simple(Condition::Version(*version)),
            _ => KeyCondition::listing(versions, false),
        }
    }

    fn listing(versions: &[u64], excluded: bool) -> KeyCondition {
        let list = versions.iter().flat_map(|version| version.to_le_bytes()).collect();
        KeyCondition::Versions { list, excluded }
    }

    pub(super) fn borrow(&self) -> Condition<'_> {
        match self {
            KeyCondition::Simple(condition) => *condition,
            KeyCondition::Versions { list, excluded } => {
                Condition::Versions { list, excluded: *excluded }
            }
        }
    }
}

/// How entity tags are compared. A weak tag, such as `W/"7"`, matches only in a weak comparison.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Strong,
    Weak,
}

impl Tags {
    fn parse<'a>(lines: impl Iterator<Item = &'a [u8]>, comparison: Comparison) -> Option<Tags> {
        let mut lines = lines.peekable();
        lines.peek()?;
        let members = Vec::from_iter(lines.flat_map(members));
        if members == [b"*"] {
            return Some(Tags::Any);
        }
        let mut versions = Vec::new();
        for member in &members {
            let (tag, is_weak) =
                member.strip_prefix(b"W/").map_or((*member, false), |tag| (tag, true));
            let text = match tag {
                [b'"', text @ .., b'"'] if !text.contains(&b'"') => text,
                // A shell easily removes the quotes.
                digits if !is_weak && digits.iter().all(u8::is_ascii_digit) => digits,
                _ => return Some(Tags::Invalid),
            };
            // Tags are compared as text, so "07" is not version 7, and "0" is no version.
            if matches!(text, [b'1'..=b'9', ..]) && (!is_weak || comparison == Comparison::Weak) {
                versions.extend(number::<u64>(text));
            }
        }
        versions.sort_unstable();
        versions.dedup();
        Some(if members.is_empty() { Tags::Invalid } else { Tags::Versions(versions) })
    }

    fn matches(&self, version: Option<u64>) -> bool {
        match self {
            Tags::Any => true,
            Tags::Versions(versions) => version.is_some_and(|version| versions.contains(&version)),
            Tags::Invalid => false,
        }
    }
}

/// Returns the members of a list of entity tags, without empty ones. A tag may contain commas.
fn members(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut is_quoted = false;
    let is_separator = move |byte: &u8| {
        is_quoted ^= *byte == b'"';
        *byte == b',' && !is_quoted
    };
    line.split(is_separator).map(<[u8]>::trim_ascii).filter(|member| !member.is_empty())
}
