//! The sections and code blocks of a Markdown page, for the tests that run the documentation's
//! examples. A function panics if the page lacks the heading that it is given.

use std::ops::Range;

use pulldown_cmark::{CodeBlockKind, Event, HeadingLevel, Parser, Tag, TagEnd};

/// A fenced code block.
#[derive(Debug)]
pub struct Block<'a> {
    /// What follows the opening fence, such as `sh`.
    pub info: String,
    pub text: &'a str,
    /// Whether nothing but white space separates it from the block before.
    pub is_adjacent: bool,
}

/// Returns the fenced code blocks of a page.
pub fn blocks(page: &str) -> Vec<Block<'_>> {
    let mut blocks = Vec::new();
    let mut last_end: Option<usize> = None;
    let mut events = Parser::new(page).into_offset_iter();
    while let Some((event, whole)) = events.next() {
        let Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(info))) = event else { continue };
        let text = events
            .by_ref()
            .take_while(|(event, _)| *event != Event::End(TagEnd::CodeBlock))
            .map(|(_, lines)| lines)
            .reduce(|first, last| first.start..last.end)
            .map_or("", |lines| &page[lines]);
        let is_adjacent = last_end.is_some_and(|end| page[end..whole.start].trim().is_empty());
        blocks.push(Block { info: info.into_string(), text, is_adjacent });
        last_end = Some(whole.end);
    }
    blocks
}

/// Returns the texts of the code blocks whose opening fence is followed by `info`.
pub fn blocks_marked<'a>(page: &'a str, info: &str) -> Vec<&'a str> {
    blocks(page).into_iter().filter(|block| block.info == info).map(|block| block.text).collect()
}

/// Returns the texts of the `sh` code blocks.
pub fn shell_blocks(page: &str) -> Vec<&str> {
    blocks_marked(page, "sh")
}

/// Returns the `sh` code blocks between a heading and the next heading of any level.
///
/// # Panics
///
/// Panics if there is no such block.
pub fn blocks_under<'a>(page: &'a str, heading: &str) -> Vec<&'a str> {
    let section = section(page, heading);
    let end = headings(section).next().map_or(section.len(), |(_, place)| place.start);
    let blocks = shell_blocks(&section[..end]);
    assert!(!blocks.is_empty(), "no commands under {heading:?}");
    blocks
}

/// Returns the text under a heading, with its subsections.
pub fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    let (level, place) = find(page, heading);
    let rest = &page[place.end..];
    let next = headings(rest).find(|(other, _)| *other <= level);
    &rest[..next.map_or(rest.len(), |(_, place)| place.start)]
}

/// Returns the text before a heading.
pub fn before<'a>(page: &'a str, heading: &str) -> &'a str {
    &page[..find(page, heading).1.start]
}

fn find(page: &str, heading: &str) -> (HeadingLevel, Range<usize>) {
    headings(page)
        .find(|(_, place)| page[place.clone()].trim_start_matches('#').trim() == heading)
        .unwrap_or_else(|| panic!("no heading {heading:?}"))
}

fn headings(page: &str) -> impl Iterator<Item = (HeadingLevel, Range<usize>)> {
    Parser::new(page).into_offset_iter().filter_map(|(event, place)| match event {
        Event::Start(Tag::Heading { level, .. }) => Some((level, place)),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "# Top\n## One\n```sh\n## no heading\na\n```\n\n```\nout\n```\n\
                        ### Inner\n```sh\nb\n```\n## Two\n```sh\nc\n```\n";

    #[test]
    fn a_section_includes_its_subsections_and_a_comment_in_a_block_does_not_end_it() {
        assert_eq!(shell_blocks(section(PAGE, "One")), ["## no heading\na\n", "b\n"]);
        assert_eq!(blocks_under(PAGE, "One"), ["## no heading\na\n"]);
        assert_eq!(shell_blocks(before(PAGE, "Two")).len(), 2);
    }

    #[test]
    fn a_block_is_adjacent_only_if_no_text_comes_before_it() {
        let adjacent: Vec<bool> = blocks(PAGE).iter().map(|block| block.is_adjacent).collect();
        assert_eq!(adjacent, [false, true, false, false]);
    }
}
