//! The tree of a JSON or YAML document, and the keys that it becomes.
//!
//! The names of nested fields are joined with slashes. A scalar is stored as it is written, so
//! `1.10` and `007` keep their digits. A list is one value in JSON, because a load deletes nothing,
//! and so could not shorten a list that had a key for each item.

use std::collections::HashSet;
use std::rc::Rc;

use crate::input::lines::Pair;
use crate::output;

/// The maximum size of a document, in bytes.
pub(super) const DOCUMENT_LEN_MAX: usize = 64 << 20;
/// The maximum number of levels of lists and mappings.
pub(super) const DEPTH_MAX: usize = 64;
/// The maximum number of names and values in a document, with all aliases expanded.
pub(super) const NODES_MAX: usize = 4_000_000;
/// The maximum size of all keys and values of a document, in bytes.
pub(super) const EXPANDED_LEN_MAX: usize = 256 << 20;

/// A value in a document. Cloning it shares its content.
#[derive(Clone)]
pub(super) enum Node {
    /// A string.
    Text(Rc<str>),
    /// A scalar without quotes, such as a number.
    Bare(Rc<str>),
    List(Rc<[Node]>),
    Mapping(Rc<[(Rc<str>, Node)]>),
}

/// Returns the message for a document that is nested too deeply.
pub(super) fn too_deep() -> String {
    format!("it is nested more than {DEPTH_MAX} levels deep")
}

/// Returns the message for a document with too many values.
pub(super) fn too_many() -> String {
    format!("it has more than {NODES_MAX} names and values")
}

/// Returns the message for a document whose keys and values are too large.
pub(super) fn too_large() -> String {
    format!("its keys and values add up to more than {EXPANDED_LEN_MAX} bytes")
}

/// Returns the keys and values of a document, in its order. Fails with a message if it is no
/// mapping, has a key twice, or exceeds a limit.
pub(super) fn pairs(root: &Node) -> Result<Vec<Pair>, String> {
    let Node::Mapping(fields) = root else {
        return Err("it is a list or a single value, and has no names that could be keys".into());
    };
    let mut flat = Flat { pairs: Vec::new(), len: 0 };
    flat.add_fields(&mut String::new(), fields)?;
    let mut keys = HashSet::new();
    match flat.pairs.iter().find(|pair| !keys.insert(&pair.key)) {
        Some(pair) => Err(format!("it has the key {} twice", shown(&pair.key))),
        None => Ok(flat.pairs),
    }
}

fn shown(key: &[u8]) -> String {
    output::cut(key, 200)
}

/// The pairs that a document has given so far.
struct Flat {
    pairs: Vec<Pair>,
    /// The size of their keys and values, in bytes.
    len: usize,
}

impl Flat {
    fn add_fields(&mut self, key: &mut String, fields: &[(Rc<str>, Node)]) -> Result<(), String> {
        let prefix_len = key.len();
        let mut names = HashSet::new();
        for (name, node) in fields {
            key.truncate(prefix_len);
            key.push_str(name);
            if !names.insert(name) {
                return Err(format!("it has the key {} twice", shown(key.as_bytes())));
            }
            let mut value = Vec::new();
            match node {
                Node::Mapping(inner) if !inner.is_empty() => {
                    key.push('/');
                    self.add_fields(key, inner)?;
                    continue;
                }
                Node::Text(text) | Node::Bare(text) => value.extend(text.bytes()),
                Node::List(_) | Node::Mapping(_) => write_json(&mut value, node),
            }
            self.len += key.len() + value.len();
            if self.len > EXPANDED_LEN_MAX {
                return Err(too_large());
            }
            let pair = Pair::new(key.as_bytes().to_vec(), value);
            self.pairs.push(pair.map_err(|why| format!("key {}: {why}", shown(key.as_bytes())))?);
        }
        Ok(())
    }
}

/// Writes a node as JSON without spaces. A bare scalar that JSON lacks, such as `007` or `yes`,
/// becomes a string.
fn write_json(out: &mut Vec<u8>, node: &Node) {
    let quote = |out: &mut Vec<u8>, text: &str| {
        serde_json::to_writer(out, text).expect("a vector takes any string");
    };
    let is_number = |text: &str| {
        text.starts_with(|first: char| first == '-' || first.is_ascii_digit())
            && serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
    };
    match node {
        Node::Bare(text) if matches!(&**text, "" | "~") => out.extend(b"null"),
        Node::Bare(text) if matches!(&**text, "true" | "false" | "null") || is_number(text) => {
            out.extend(text.bytes());
        }
        Node::Text(text) | Node::Bare(text) => quote(out, text),
        Node::List(items) => {
            out.push(b'[');
            for (place, item) in items.iter().enumerate() {
                out.extend((place > 0).then_some(b','));
                write_json(out, item);
            }
            out.push(b']');
        }
        Node::Mapping(fields) => {
            out.push(b'{');
            for (place, (name, value)) in fields.iter().enumerate() {
                out.extend((place > 0).then_some(b','));
                quote(out, name);
                out.push(b':');
                write_json(out, value);
            }
            out.push(b'}');
        }
    }
}
