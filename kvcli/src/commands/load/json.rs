//! Parses a JSON document into a tree, in which numbers keep their spelling.

use std::fmt;

use serde::Deserializer as _;
use serde::de::{Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::tree::{self, DEPTH_MAX, NODES_MAX, Node};

/// Parses `text`. Fails with a message if it is not one JSON value, or exceeds a limit.
pub(super) fn parse(text: &str) -> Result<Node, String> {
    let root = serde_json::from_str(text).map_err(|error| match error.is_eof() {
        true => format!("its JSON is cut off: {error}"),
        false => format!("it is not one document of JSON: {error}"),
    })?;
    // The position of an error would count from the start of the value that has it.
    Builder { depth: 0, count: &mut 0 }.build(root).map_err(|error| {
        let message = error.to_string();
        message.split_once(" at line ").map_or(&*message, |(why, _)| why).to_owned()
    })
}

/// Builds the node of one value, whose syntax has been checked.
struct Builder<'a> {
    /// The number of lists and objects around the value.
    depth: usize,
    /// The number of names and values of the document so far.
    count: &'a mut usize,
}

impl Builder<'_> {
    fn build(self, value: &RawValue) -> serde_json::Result<Node> {
        *self.count += 1;
        let text = value.get();
        match text.as_bytes()[0] {
            _ if *self.count > NODES_MAX => Err(serde_json::Error::custom(tree::too_many())),
            b'{' | b'[' if self.depth == DEPTH_MAX => {
                Err(serde_json::Error::custom(tree::too_deep()))
            }
            b'{' | b'[' | b'"' => serde_json::Deserializer::from_str(text).deserialize_any(self),
            _ => Ok(Node::Bare(text.into())),
        }
    }

    fn build_inner<E: serde::de::Error>(&mut self, value: &RawValue) -> Result<Node, E> {
        Builder { depth: self.depth + 1, count: self.count }.build(value).map_err(E::custom)
    }
}

impl<'de> Visitor<'de> for Builder<'_> {
    type Value = Node;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a string, list or object")
    }

    fn visit_str<E>(self, text: &str) -> Result<Node, E> {
        Ok(Node::Text(text.into()))
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<Node, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = list.next_element()? {
            items.push(self.build_inner(item)?);
        }
        Ok(Node::List(items.into()))
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut object: A) -> Result<Node, A::Error> {
        let mut fields = Vec::new();
        while let Some((name, value)) = object.next_entry::<String, _>()? {
            *self.count += 1;
            fields.push((name.into(), self.build_inner(value)?));
        }
        Ok(Node::Mapping(fields.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::load::source::tests::{dump, load};

    #[test]
    fn nested_fields_become_keys_and_scalars_keep_their_spelling() {
        let file = "\r\n{\r\n\t\"db\": {\"host\": \"\\ud83d\\ude00\", \"pool\": {\"max\": 1.10}},\r\n\
                    \t\"id\": 123456789012345678901234567890, \"on\": true, \"off\": null,\r\n\
                    \t\"none\": {}, \"list\": [1e3, \"2\", {\"a\": [ ]}]\r\n}";
        let expected = [
            ("db/host", "\u{1f600}"),
            ("db/pool/max", "1.10"),
            ("id", "123456789012345678901234567890"),
            ("on", "true"),
            ("off", "null"),
            ("none", "{}"),
            ("list", r#"[1e3,"2",{"a":[]}]"#),
        ];
        assert_eq!(load(file, &[]), Ok(dump(expected)));
    }

    #[test]
    fn a_document_that_would_lose_a_value_or_is_too_deep_is_refused() {
        let nested = |depth| r#"{"a":"#.repeat(depth) + "1" + &"}".repeat(depth);
        assert!(load(nested(DEPTH_MAX), &[]).is_ok());
        for (file, why) in [
            (r#"{"a":{"b":1},"a":{"c":2}}"#, "the key a twice"),
            (r#"{"a/b":1,"a":{"b":2}}"#, "the key a/b twice"),
            (r#"{"a":1} {"b":2}"#, "trailing characters at line 1"),
            ("{\"a\":1,\n}", "at line 2"),
            (r#"{"a":1"#, "cut off"),
            (r#"{"":1}"#, "the key is empty"),
            ("[1]", "has no names"),
            (&nested(DEPTH_MAX + 1), "more than 64 levels"),
            (&nested(20_000), "more than 64 levels"),
        ] {
            let said = load(file, &["--json"]).unwrap_err();
            assert!(said.contains(why), "{said}");
        }
    }
}
