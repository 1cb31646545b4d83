//! The encoding of messages.
//!
//! A message is a struct or an enum inside `encoded!`. Its fields are written in the order of their
//! declaration; an enum begins with the code of its variant. `Field` has an implementation for each
//! type of field:
//!
//! | field                  | bytes                                                                      |
//! |------------------------|----------------------------------------------------------------------------|
//! | 1, 2, 4, 8, 16         | an unsigned integer of this many bytes, little-endian                      |
//! | bool                   | 1: 0 no, 1 yes                                                             |
//! | term, index            | 8: below 2^56                                                              |
//! | node                   | 8: from 1, below 2^56                                                      |
//! | lease                  | 8: from 1                                                                  |
//! | optional               | 1: 0 absent, 1 present; then the field, only if present                    |
//! | bytes                  | 4: the length; then the bytes                                              |
//! | text                   | 2: the length in bytes; then the text, UTF-8                               |
//! | name, address, version | text of at most `NAME_LEN_MAX`, `ADDRESS_LEN_MAX`, `VERSION_LEN_MAX` bytes |
//! | token                  | text of at most `TOKEN_LEN_MAX` bytes                                      |
//! | list                   | 2: the number of items, at most `MEMBERS_MAX`; then the items              |
//!
//! Any other value is an error, and so are remaining bytes at the end, except behind greetings and
//! replies.

use byteorder::{ByteOrder, LE, WriteBytesExt};
use raft::{ClusterId, DiskId, Incarnation, Index, NodeId, TERM_AND_INDEX_LIMIT, Term};

use crate::frame::kind::Kind;
use crate::limits::{
    ADDRESS_LEN_MAX, MEMBERS_MAX, MESSAGE_LEN_MAX, NAME_LEN_MAX, TOKEN_LEN_MAX, VERSION_LEN_MAX,
};

/// Why bytes cannot be decoded. Offsets count from the first byte passed to the decoder.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    /// The kind of frame is not allowed at this point of the connection.
    #[error("a {found:?} frame where {expected:?} was expected")]
    WrongKind {
        /// The kind that is allowed.
        expected: Kind,
        /// The kind of the frame.
        found: Kind,
    },
    /// The bytes end inside a field.
    #[error("the bytes end inside `{what}` at offset {offset}")]
    Truncated {
        /// The name of the field.
        what: &'static str,
        /// The offset of the field's first byte.
        offset: usize,
    },
    /// There are bytes after the last field.
    #[error("{count} bytes too many at offset {offset}")]
    TrailingBytes {
        /// The offset of the first extra byte.
        offset: usize,
        /// The number of extra bytes.
        count: usize,
    },
    /// A length or count is above the field's maximum.
    #[error("`{what}` at offset {offset}: {found} is above the maximum, {max}")]
    TooLong {
        /// The name of the field.
        what: &'static str,
        /// The offset of the field's first byte.
        offset: usize,
        /// The length or count in the message.
        found: usize,
        /// The largest allowed length or count.
        max: usize,
    },
    /// A value is out of range, such as a term or index of 2^56 or more, or a bool that is neither
    /// 0 nor 1.
    #[error("`{what}` at offset {offset}: {found} is out of range")]
    OutOfRange {
        /// The name of the field.
        what: &'static str,
        /// The offset of the field's first byte.
        offset: usize,
        /// The field's value.
        found: u64,
    },
    /// The field has a version or variant code that this program does not know. A later version may
    /// know it.
    #[error("`{what}` at offset {offset}: {found} is not known to this version")]
    Unknown {
        /// The name of the field.
        what: &'static str,
        /// The offset of the field's first byte.
        offset: usize,
        /// The field's value.
        found: u64,
    },
    /// A text is not UTF-8.
    #[error("`{what}` at offset {offset} is not UTF-8")]
    NotUtf8 {
        /// The name of the field.
        what: &'static str,
        /// The offset of the field's first byte.
        offset: usize,
    },
    /// The connection's first message does not begin with kvraft's magic bytes, so the other side
    /// speaks another protocol.
    #[error("the greeting does not begin with \"kvraft\"")]
    NotKvraft,
    /// The content of a snapshot has the format of another version.
    #[error(
        "its content is of version {found}, which this program cannot read: start the version \
         that wrote it"
    )]
    ContentVersion {
        /// The format version in the snapshot.
        found: u8,
    },
    /// The connection's first message has another version of the protocol.
    #[error("the greeting is of protocol version {found}")]
    ProtocolVersion {
        /// The protocol version that the other side has sent.
        found: u16,
    },
    /// The greeting is that of a node of version 0.3.0.
    #[error(
        "a node of version 0.3.0 cannot work with one of this version: upgrade to 0.4.0 first, on \
         all members"
    )]
    OldPeer,
}

/// Reads fields one after the other, without copying.
pub(crate) struct Reader<'a> {
    bytes: &'a [u8],
    offset: usize,
    /// The number of compares and steps of a transaction read so far, in all nested lists.
    pub(crate) items: usize,
    /// The nesting depth of the transaction that is being decoded, which is counted in order to
    /// limit it.
    pub(crate) depth: usize,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader { bytes, offset: 0, items: 0, depth: 0 }
    }

    /// Runs `read`, and returns the bytes that it has consumed.
    pub(crate) fn consumed_by(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<(), DecodeError>,
    ) -> Result<&'a [u8], DecodeError> {
        let start = self.offset;
        read(self)?;
        Ok(&self.bytes[start..self.offset])
    }

    pub(crate) fn offset(&self) -> usize {
        self.offset
    }

    /// Fails if there are bytes left.
    pub(crate) fn finish(self) -> Result<(), DecodeError> {
        match self.bytes.len() - self.offset {
            0 => Ok(()),
            count => Err(DecodeError::TrailingBytes { offset: self.offset, count }),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.offset == self.bytes.len()
    }

    /// Consumes and returns the remaining bytes.
    pub(crate) fn rest(&mut self) -> &'a [u8] {
        let rest = &self.bytes[self.offset..];
        self.offset = self.bytes.len();
        rest
    }

    #[inline]
    pub(crate) fn take(&mut self, what: &'static str, len: usize) -> Result<&'a [u8], DecodeError> {
        let (taken, _) = self.bytes[self.offset..]
            .split_at_checked(len)
            .ok_or(DecodeError::Truncated { what, offset: self.offset })?;
        self.offset += len;
        Ok(taken)
    }

    /// Reads one byte: a code or a version.
    #[inline]
    pub(crate) fn u8(&mut self, what: &'static str) -> Result<u8, DecodeError> {
        self.take(what, 1).map(|byte| byte[0])
    }
}

/// Decodes a message that uses all bytes.
#[inline(always)]
pub(crate) fn decode<'a, T: Field<'a>>(bytes: &'a [u8]) -> Result<T, DecodeError> {
    let mut reader = Reader::new(bytes);
    let message = T::read(&mut reader, "type")?;
    reader.finish()?;
    Ok(message)
}

/// Decodes a message, and ignores bytes behind it: a later version may have added fields there.
pub(crate) fn decode_start<'a, T: Field<'a>>(bytes: &'a [u8]) -> Result<T, DecodeError> {
    T::read(&mut Reader::new(bytes), "type")
}

/// How a field of type `T` is read and written. The implementing type is `T` itself, except for
/// marker types such as `Name` and `Many`, which only select an encoding for strings, slices and
/// lists.
pub(crate) trait Field<'a, T = Self>: Sized {
    /// The name of the type in docs/reference/protocol.md.
    #[cfg(test)]
    const TYPE_NAME: &'static str = "";

    /// Decodes a value from `reader`. `what` is the name of the field, for errors.
    fn read(reader: &mut Reader<'a>, what: &'static str) -> Result<T, DecodeError>;

    /// Appends the encoded value. Panics if it is above its maximum, which is a bug of the caller.
    fn write(value: &T, out: &mut Vec<u8>);

    /// Returns the length of the longest byte string in the value.
    fn longest_bytes(_value: &T) -> usize {
        0
    }

    /// Returns `TYPE_NAME` or, for a container, a name that includes the type of its items.
    #[cfg(test)]
    fn type_name() -> String {
        Self::TYPE_NAME.into()
    }

    /// Returns the rows of this type's table in docs/reference/protocol.md. For a struct: field,
    /// type. For an enum: code, variant, fields.
    #[cfg(test)]
    fn rows() -> Vec<Vec<String>> {
        Vec::new()
    }
}

/// The decoding of an enum, which is written as the code of a variant followed by its fields.
pub(crate) trait Variants<'a>: Field<'a> {
    /// Reads the fields after a code. `None`: this version does not know the code.
    fn read_variant(code: u8, reader: &mut Reader<'a>) -> Result<Option<Self>, DecodeError>;
}

/// Returns every variant of an enum, with fields that are decoded from zeros.
pub(crate) fn one_of_each<'a, T: Variants<'a>>() -> Vec<T> {
    let read = |code| T::read_variant(code, &mut Reader::new(&[0; 64]));
    (0..=u8::MAX).filter_map(|code| read(code).expect("all its fields can be zero")).collect()
}

macro_rules! integers {
    ($($int:ident, $type_name:literal: $read:ident, $write:ident;)*) => {$(
        impl Field<'_> for $int {
            #[cfg(test)]
            const TYPE_NAME: &'static str = $type_name;

            #[inline]
            fn read(reader: &mut Reader<'_>, what: &'static str) -> Result<$int, DecodeError> {
                reader.take(what, size_of::<$int>()).map(LE::$read)
            }

            fn write(value: &$int, out: &mut Vec<u8>) {
                out.$write::<LE>(*value).expect("writing to a Vec cannot fail");
            }
        }
    )*};
}

integers! {
    u16, "2": read_u16, write_u16;
    u32, "4": read_u32, write_u32;
    u64, "8": read_u64, write_u64;
    u128, "16": read_u128, write_u128;
    i64, "8, signed": read_i64, write_i64;
}

/// Reads a term, an index or a node id, which must be at least `MIN` and below 2^56.
#[inline]
fn below_limit<const MIN: u64>(
    reader: &mut Reader<'_>,
    what: &'static str,
) -> Result<u64, DecodeError> {
    let offset = reader.offset;
    let found = u64::read(reader, what)?;
    if (MIN..TERM_AND_INDEX_LIMIT).contains(&found) {
        Ok(found)
    } else {
        Err(DecodeError::OutOfRange { what, offset, found })
    }
}

macro_rules! newtypes {
    ($($name:ident($int:ident), $type_name:literal, $read:expr;)*) => {$(
        impl Field<'_> for $name {
            #[cfg(test)]
            const TYPE_NAME: &'static str = $type_name;

            #[inline]
            fn read(reader: &mut Reader<'_>, what: &'static str) -> Result<$name, DecodeError> {
                $read(reader, what).map($name)
            }

            fn write(value: &$name, out: &mut Vec<u8>) {
                $int::write(&value.0, out);
            }
        }
    )*};
}
pub(crate) use newtypes;

newtypes! {
    Term(u64), "term", below_limit::<0>;
    Index(u64), "index", below_limit::<0>;
    NodeId(u64), "node", below_limit::<1>;
    Incarnation(u64), "8", u64::read;
    ClusterId(u128), "16", u128::read;
    DiskId(u128), "16", u128::read;
}

impl Field<'_> for bool {
    #[cfg(test)]
    const TYPE_NAME: &'static str = "bool";

    #[inline(always)]
    fn read(reader: &mut Reader<'_>, what: &'static str) -> Result<bool, DecodeError> {
        let offset = reader.offset;
        match reader.u8(what)? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(DecodeError::OutOfRange { what, offset, found: other.into() }),
        }
    }

    fn write(value: &bool, out: &mut Vec<u8>) {
        out.push((*value).into());
    }
}

impl<'a, T, F: Field<'a, T>> Field<'a, Option<T>> for Option<F> {
    #[inline(always)]
    fn read(reader: &mut Reader<'a>, what: &'static str) -> Result<Option<T>, DecodeError> {
        if bool::read(reader, what)? { F::read(reader, what).map(Some) } else { Ok(None) }
    }

    fn write(value: &Option<T>, out: &mut Vec<u8>) {
        bool::write(&value.is_some(), out);
        if let Some(value) = value {
            F::write(value, out);
        }
    }

    fn longest_bytes(value: &Option<T>) -> usize {
        value.as_ref().map_or(0, F::longest_bytes)
    }

    #[cfg(test)]
    fn type_name() -> String {
        format!("optional {}", F::type_name())
    }
}

impl<'a> Field<'a> for &'a [u8] {
    #[cfg(test)]
    const TYPE_NAME: &'static str = "bytes";

    #[inline]
    fn read(reader: &mut Reader<'a>, what: &'static str) -> Result<&'a [u8], DecodeError> {
        let len = u32::read(reader, what)? as usize;
        reader.take(what, len)
    }

    fn write(value: &&'a [u8], out: &mut Vec<u8>) {
        u32::write(&u32::try_from(value.len()).expect("no value comes near 4 GiB"), out);
        out.extend_from_slice(value);
    }

    fn longest_bytes(value: &&'a [u8]) -> usize {
        value.len()
    }
}

impl Field<'_> for Vec<u8> {
    #[cfg(test)]
    const TYPE_NAME: &'static str = "bytes";

    fn read(reader: &mut Reader<'_>, what: &'static str) -> Result<Vec<u8>, DecodeError> {
        <&[u8]>::read(reader, what).map(<[u8]>::to_vec)
    }

    fn write(value: &Vec<u8>, out: &mut Vec<u8>) {
        <&[u8]>::write(&value.as_slice(), out);
    }
}

impl<'a, T, F: Field<'a, T>> Field<'a, Vec<T>> for Vec<F> {
    fn read(reader: &mut Reader<'a>, what: &'static str) -> Result<Vec<T>, DecodeError> {
        read_list(reader, what, |reader| F::read(reader, what))
    }

    fn write(value: &Vec<T>, out: &mut Vec<u8>) {
        write_list(value, out, F::write);
    }

    #[cfg(test)]
    fn type_name() -> String {
        format!("list of {}", F::type_name())
    }
}

pub(crate) fn read_list<'a, T>(
    reader: &mut Reader<'a>,
    what: &'static str,
    mut read: impl FnMut(&mut Reader<'a>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let offset = reader.offset;
    let count = usize::from(u16::read(reader, what)?);
    if count > MEMBERS_MAX {
        return Err(DecodeError::TooLong { what, offset, found: count, max: MEMBERS_MAX });
    }
    (0..count).map(|_| read(reader)).collect()
}

pub(crate) fn write_list<T>(items: &[T], out: &mut Vec<u8>, write: impl Fn(&T, &mut Vec<u8>)) {
    assert!(
        items.len() <= MEMBERS_MAX,
        "a list of {}, at most {MEMBERS_MAX} are allowed",
        items.len()
    );
    u16::write(&u16::try_from(items.len()).expect("MEMBERS_MAX fits"), out);
    for item in items {
        write(item, out);
    }
}

fn text<'a>(
    reader: &mut Reader<'a>,
    what: &'static str,
    len_max: usize,
) -> Result<&'a str, DecodeError> {
    let offset = reader.offset;
    let len = usize::from(u16::read(reader, what)?);
    if len > len_max {
        return Err(DecodeError::TooLong { what, offset, found: len, max: len_max });
    }
    str::from_utf8(reader.take(what, len)?).map_err(|_| DecodeError::NotUtf8 { what, offset })
}

fn write_text(value: &str, len_max: usize, out: &mut Vec<u8>) {
    assert!(
        value.len() <= len_max,
        "{} bytes of text, at most {len_max} are allowed: {value:?}",
        value.len()
    );
    u16::write(&u16::try_from(value.len()).expect("every maximum of a text fits"), out);
    out.extend_from_slice(value.as_bytes());
}

macro_rules! texts {
    ($($name:ident, $type_name:literal, $len_max:ident, truncate: $truncate:literal;)*) => {$(
        /// The encoding of a text of limited length.
        pub(crate) struct $name;

        impl Field<'_, String> for $name {
            #[cfg(test)]
            const TYPE_NAME: &'static str = $type_name;

            fn read(reader: &mut Reader<'_>, what: &'static str) -> Result<String, DecodeError> {
                text(reader, what, $len_max).map(str::to_owned)
            }

            fn write(value: &String, out: &mut Vec<u8>) {
                let value = if $truncate {
                    &value[..value.floor_char_boundary($len_max)]
                } else { value };
                write_text(value, $len_max, out);
            }
        }
    )*};
}

texts! {
    Name, "name", NAME_LEN_MAX, truncate: false;
    Address, "address", ADDRESS_LEN_MAX, truncate: false;
    Version, "version", VERSION_LEN_MAX, truncate: false;
    Secret, "token", TOKEN_LEN_MAX, truncate: false;
    Explanation, "text", MESSAGE_LEN_MAX, truncate: true; // it may repeat what a client has sent
}

/// Decodes a name in a command without copying it.
impl<'a> Field<'a, &'a str> for Name {
    #[cfg(test)]
    const TYPE_NAME: &'static str = "name";

    fn read(reader: &mut Reader<'a>, what: &'static str) -> Result<&'a str, DecodeError> {
        text(reader, what, NAME_LEN_MAX)
    }

    fn write(value: &&'a str, out: &mut Vec<u8>) {
        write_text(value, NAME_LEN_MAX, out);
    }
}

/// The encoding of a reason code. Later versions may send others: an unknown code is read as the
/// default.
pub(crate) struct Reason;

impl<'a, T: Variants<'a> + Default> Field<'a, T> for Reason {
    fn read(reader: &mut Reader<'a>, what: &'static str) -> Result<T, DecodeError> {
        let code = reader.u8(what)?;
        Ok(T::read_variant(code, reader)?.unwrap_or_default())
    }

    fn write(value: &T, out: &mut Vec<u8>) {
        T::write(value, out);
    }

    #[cfg(test)]
    fn type_name() -> String {
        T::type_name()
    }
}

/// The encoding of a field that a later version has added at the end of a message. An older program
/// does not write it: then it has its default.
pub(crate) struct Later<T>(std::marker::PhantomData<T>);

impl<'a, T: Default, F: Field<'a, T>> Field<'a, T> for Later<F> {
    fn read(reader: &mut Reader<'a>, what: &'static str) -> Result<T, DecodeError> {
        if reader.is_empty() { Ok(T::default()) } else { F::read(reader, what) }
    }

    fn write(value: &T, out: &mut Vec<u8>) {
        F::write(value, out);
    }

    #[cfg(test)]
    fn type_name() -> String {
        F::type_name()
    }
}

/// The encoding of the last field of a record, left out if it has its default. So older programs
/// can read the record until the field is used.
pub(crate) struct Trailing<T>(std::marker::PhantomData<T>);

impl<'a, T: Default + PartialEq, F: Field<'a, T>> Field<'a, T> for Trailing<F> {
    fn read(reader: &mut Reader<'a>, what: &'static str) -> Result<T, DecodeError> {
        Later::<F>::read(reader, what)
    }

    fn write(value: &T, out: &mut Vec<u8>) {
        if *value != T::default() {
            F::write(value, out);
        }
    }

    #[cfg(test)]
    fn type_name() -> String {
        F::type_name()
    }
}

/// The encoding of a field that takes no bytes in its place, because the enclosing message or the
/// type of its record tells it. It is read as its default.
pub(crate) struct Elsewhere;

impl<T: Default> Field<'_, T> for Elsewhere {
    #[cfg(test)]
    const TYPE_NAME: &'static str = "nothing";

    fn read(_: &mut Reader<'_>, _: &'static str) -> Result<T, DecodeError> {
        Ok(T::default())
    }

    fn write(_: &T, _: &mut Vec<u8>) {}
}

/// The encoding of a list that may have more than `MEMBERS_MAX` items, such as a page.
pub(crate) struct Many;

impl<'a, T: Field<'a>> Field<'a, Vec<T>> for Many {
    fn read(reader: &mut Reader<'a>, what: &'static str) -> Result<Vec<T>, DecodeError> {
        // Read items until one is missing. Do not reserve memory for the count, which may be wrong.
        let mut items = Vec::new();
        for _ in 0..u32::read(reader, what)? {
            items.push(T::read(reader, what)?);
        }
        Ok(items)
    }

    fn write(items: &Vec<T>, out: &mut Vec<u8>) {
        u32::write(&u32::try_from(items.len()).expect("a reply is short"), out);
        for item in items {
            T::write(item, out);
        }
    }

    #[cfg(test)]
    fn type_name() -> String {
        format!("count 4, then that many {}", T::type_name())
    }
}

/// The encoding of a byte string that extends to the end of the message, without a length.
pub(crate) struct Rest;

impl<'a> Field<'a, &'a [u8]> for Rest {
    #[cfg(test)]
    const TYPE_NAME: &'static str = "to the end";

    fn read(reader: &mut Reader<'a>, _: &'static str) -> Result<&'a [u8], DecodeError> {
        Ok(reader.rest())
    }

    fn write(value: &&'a [u8], out: &mut Vec<u8>) {
        out.extend_from_slice(value);
    }
}
