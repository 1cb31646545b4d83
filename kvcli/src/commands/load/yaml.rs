//! Parses a YAML document into a tree, in which scalars keep their spelling.
//!
//! An alias shares the node of its anchor, but counts towards the limits as a copy. So a document
//! that would expand without bounds is refused before anything is expanded.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use granit_parser::{Event, Parser, StrInput, Tag};

use super::tree::{self, DEPTH_MAX, EXPANDED_LEN_MAX, NODES_MAX, Node};

/// Parses `text`. Fails with a message if it is not one YAML document, needs a tag to be
/// understood, or exceeds a limit.
pub(super) fn parse(text: &str) -> Result<Node, String> {
    let events = Parser::new_from_str(text);
    let mut builder = Builder { events, line: 1, anchors: HashMap::new(), count: 0, len: 0 };
    builder.document().map_err(|why| format!("line {}: {why}", builder.line))
}

struct Builder<'a> {
    events: Parser<'a, StrInput<'a>>,
    /// The line of the last event.
    line: usize,
    anchors: HashMap<usize, Anchored>,
    /// The number of nodes so far, with aliases expanded.
    count: usize,
    /// The bytes of their scalars.
    len: usize,
}

/// A node with an anchor, and what each alias of it adds to the document.
#[derive(Clone)]
struct Anchored {
    node: Node,
    height: usize,
    count: usize,
    len: usize,
}

impl<'a> Builder<'a> {
    fn next(&mut self) -> Result<Event<'a>, String> {
        let (event, span) =
            self.events.next().ok_or("the document is cut off")?.map_err(|error| {
                self.line = error.marker().line();
                error.info()
            })?;
        self.line = span.start.line();
        Ok(event)
    }

    /// Builds the only document that is not empty.
    fn document(&mut self) -> Result<Node, String> {
        let mut found = None;
        loop {
            match self.next()? {
                Event::StreamEnd { .. } => return Ok(found.unwrap_or(Node::Mapping([].into()))),
                Event::Scalar { style, .. } if style.is_omitted() => {}
                event if !event.is_node() => {}
                _ if found.is_some() => {
                    return Err("a second document begins. Load each from a file of its own".into());
                }
                event => found = Some(self.node(event, 0)?.0),
            }
        }
    }

    /// Builds the node that `event` begins, within `depth` lists and mappings. Also returns the
    /// number of levels that the node has itself.
    fn node(&mut self, event: Event<'a>, depth: usize) -> Result<(Node, usize), String> {
        let anchor = event.anchor_id();
        let count_before = self.count;
        let len_before = self.len;
        let is_string = event.tag().map(is_string_tag).transpose()?.unwrap_or(false);
        self.count += 1;
        let (node, height) = match event {
            Event::Scalar { style, .. } if style.is_omitted() && !is_string => {
                (Node::Bare("".into()), 0)
            }
            Event::Scalar { value, style, .. } => {
                self.len += value.len();
                let kind = if style.is_plain() && !is_string { Node::Bare } else { Node::Text };
                (kind(value.into()), 0)
            }
            Event::Alias { anchor_id, .. } => {
                let target = self.anchors.get(&anchor_id).ok_or("an alias refers to itself")?;
                self.count += target.count;
                self.len += target.len;
                (target.node.clone(), target.height)
            }
            _ if depth == DEPTH_MAX => return Err(tree::too_deep()),
            Event::SequenceStart { .. } => {
                let (items, height) = self.children(depth)?;
                (Node::List(items.into()), height)
            }
            _ => {
                let (items, height) = self.children(depth)?;
                (mapping(&items)?, height)
            }
        };
        if self.count > NODES_MAX {
            return Err(format!("with its aliases expanded, {}", tree::too_many()));
        } else if self.len > EXPANDED_LEN_MAX {
            return Err(format!("with its aliases expanded, {}", tree::too_large()));
        } else if depth + height > DEPTH_MAX {
            return Err(tree::too_deep());
        }
        if let Some(id) = anchor {
            let count = self.count - count_before;
            let len = self.len - len_before;
            self.anchors.insert(id, Anchored { node: node.clone(), height, count, len });
        }
        Ok((node, height))
    }

    /// Builds the nodes up to the end of a list or mapping, and returns them with its height.
    fn children(&mut self, depth: usize) -> Result<(Vec<Node>, usize), String> {
        let mut children = Vec::new();
        let mut height = 1;
        loop {
            let event = self.next()?;
            if !event.is_node() {
                return Ok((children, height));
            }
            let (child, child_height) = self.node(event, depth + 1)?;
            children.push(child);
            height = height.max(child_height + 1);
        }
    }
}

/// Returns whether a tag makes its scalar a string. Fails for one that would change the value, such
/// as `!vault` or `!!binary`.
fn is_string_tag(tag: &Tag) -> Result<bool, String> {
    match tag.core_suffix() {
        Some(suffix @ ("str" | "int" | "float" | "bool" | "null" | "seq" | "map")) => {
            Ok(suffix == "str")
        }
        _ => Err(format!("the tag {} is not supported", cli::escape(tag.original().as_bytes()))),
    }
}

/// Makes a mapping of alternating names and values. The merge key `<<` adds the fields of other
/// mappings, unless this one or an earlier one has them.
fn mapping(items: &[Node]) -> Result<Node, String> {
    let mut fields = Vec::new();
    let mut merged: Vec<&Node> = Vec::new();
    for [name, value] in items.as_chunks().0 {
        match (name, value) {
            (Node::Bare(name), Node::List(list)) if &**name == "<<" => merged.extend(list.iter()),
            (Node::Bare(name), _) if &**name == "<<" => merged.push(value),
            (Node::Bare(name) | Node::Text(name), _) => fields.push((name.clone(), value.clone())),
            _ => {
                return Err("a name is a list or a mapping. Put text like {{ x }} in quotes".into());
            }
        }
    }
    if !merged.is_empty() {
        let mut names: HashSet<Rc<str>> = fields.iter().map(|(name, _)| name.clone()).collect();
        for source in merged {
            let Node::Mapping(more) = source else { return Err("<< needs a mapping".into()) };
            fields.extend(more.iter().filter(|(name, _)| names.insert(name.clone())).cloned());
        }
    }
    Ok(Node::Mapping(fields.into()))
}

#[cfg(test)]
mod tests {
    use crate::commands::load::source::tests::{dump, load};

    fn yaml(file: &str) -> Result<String, String> {
        load(file, &["--yaml"])
    }

    #[test]
    fn nested_fields_become_keys_and_scalars_keep_their_spelling() {
        let file = "---\n# comment\ndb:\n  zip: 007\n  version: 1.10\n  country: no\n  empty:\n\
                    cert: |\n  a\n  b\nlist:\n- 1.10\n- '2'\n- no\n- !!str 3\n-\n- {a: true}\n---\n";
        let expected = dump([
            ("db/zip", "007"),
            ("db/version", "1.10"),
            ("db/country", "no"),
            ("db/empty", ""),
            ("cert", "a\nb\n"),
            ("list", r#"[1.10,"2","no","3",null,{"a":true}]"#),
        ]);
        assert_eq!(yaml(file).as_ref(), Ok(&expected));
        assert_eq!(yaml(&format!("\u{feff}{}", file.replace('\n', "\r\n"))), Ok(expected));
        assert_eq!(yaml("# nothing yet\n"), Ok(String::new()));
    }

    #[test]
    fn aliases_are_expanded_and_own_fields_win_over_merged_ones() {
        let file = "a: &a {x: 1, y: 1}\nb: &b {y: 2, z: 2}\nc:\n  <<: [*a, *b]\n  x: 3\n";
        assert!(yaml(file).unwrap().ends_with("c/x\t3\nc/y\t1\nc/z\t2\n"));
    }

    #[test]
    fn aliases_that_expand_without_bounds_are_refused() {
        let levels = |first: &str, width: usize, count: usize| {
            let level =
                |n: usize| format!("a{n}: &a{n} [{}]\n", format!("*a{},", n - 1).repeat(width));
            format!("a0: &a0 {first}\n") + &(1..count).map(level).collect::<String>()
        };
        for (file, why) in [
            (levels("x", 10, 12), "more than 4000000 names and values"),
            (levels(&"x".repeat(100_000), 10, 6), "add up to more than"),
            (levels("x", 1, 100), "more than 64 levels"),
            ("a: &a [*a]".into(), "refers to itself"),
        ] {
            let said = yaml(&file).unwrap_err();
            assert!(said.contains(why), "{said}");
        }
    }

    #[test]
    fn a_document_that_would_lose_or_change_a_value_is_refused_with_the_cause() {
        for (file, why) in [
            ("a: 1\na: 2\n", "the key a twice"),
            ("a: 1\n---\nb: 2\n", "line 3: a second document"),
            ("a: 1\nb: !vault x\n", "line 2: the tag !vault is not supported"),
            ("a: {{ x }}\n", "in quotes"),
            ("a:\n\tb: 1\n", "line 2: tabs"),
            ("just text\n", "has no names"),
        ] {
            let said = yaml(file).unwrap_err();
            assert!(said.contains(why), "{said}");
        }
    }
}
