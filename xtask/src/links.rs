//! Tests that links and paths in the documentation lead somewhere, and that no page is orphaned.

use std::collections::{BTreeMap, BTreeSet};

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use crate::workspace;

const INDEX: &str = "docs/README.md";

/// The text of each file, by its path from the root.
type Files = BTreeMap<String, String>;

#[derive(Default)]
struct Page {
    anchors: BTreeSet<String>,
    links: Vec<String>,
    code_spans: Vec<String>,
}

impl Page {
    fn parse(markdown: &str) -> Page {
        let mut page = Page::default();
        let mut heading = String::new();
        for event in Parser::new_ext(markdown, Options::ENABLE_TABLES) {
            match event {
                Event::Start(Tag::Heading { .. }) => heading.clear(),
                Event::End(TagEnd::Heading(_)) => {
                    heading.retain(|c| c.is_alphanumeric() || " -_".contains(c));
                    page.anchors.insert(heading.to_lowercase().replace(' ', "-"));
                }
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    page.links.push(dest_url.into_string());
                }
                Event::Text(text) => heading.push_str(&text),
                Event::Code(code) => {
                    heading.push_str(&code);
                    page.code_spans.push(code.into_string());
                }
                _ => {}
            }
        }
        page.links.retain(|link| !link.contains(':')); // other sites
        page
    }
}

/// Resolves a link in the page `from` to a path from the root, and an anchor.
fn resolve<'a>(from: &str, link: &'a str) -> (String, &'a str) {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let mut parts: Vec<&str> = from.split('/').collect();
    if !path.is_empty() {
        parts.pop();
    }
    for part in path.split_terminator('/').filter(|part| *part != ".") {
        if part == ".." && parts.last().is_some_and(|last| *last != "..") {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    (parts.join("/"), anchor)
}

fn is_folder(files: &Files, path: &str) -> bool {
    let prefix = format!("{}/", path.trim_end_matches('/'));
    files.keys().any(|file| file.starts_with(&prefix))
}

fn is_path_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "/._-@".contains(c)
}

/// Returns the pages under `docs/` that a text names, after any prefix such as `../`.
fn mentioned_pages(text: &str) -> impl Iterator<Item = &str> {
    text.match_indices("docs/")
        .filter_map(|(start, _)| text[start..].split(|c| !is_path_char(c)).next())
        .map(|path| path.trim_end_matches('.'))
        .filter(|path| path.ends_with(".md"))
}

fn findings(files: &Files) -> Vec<String> {
    let exists = |path: &str| files.contains_key(path) || is_folder(files, path);
    let mut findings = Vec::new();
    let mut pages = BTreeMap::new();
    for (path, text) in files {
        if path.ends_with(".md") {
            pages.insert(path.clone(), Page::parse(text));
        } else {
            let missing = mentioned_pages(text).filter(|page| !exists(page));
            findings.extend(missing.map(|page| format!("{path}: no page {page}")));
        }
    }
    for (path, page) in &pages {
        for link in &page.links {
            let (target, anchor) = resolve(path, link);
            let has_anchor = pages.get(&target).is_some_and(|page| page.anchors.contains(anchor));
            if !(has_anchor || (anchor.is_empty() && exists(&target))) {
                findings.push(format!("{path}: broken link {link}"));
            }
        }
        // A span is a path if it begins with a top-level folder. Others are keys, for example.
        for span in page.code_spans.iter().filter(|span| span.chars().all(is_path_char)) {
            if span.split_once('/').is_some_and(|(top, _)| is_folder(files, top)) && !exists(span) {
                findings.push(format!("{path}: no file {span}"));
            }
        }
    }
    // Remove every page that the index leads to. The rest are orphans.
    let mut reached = vec![INDEX.to_owned()];
    while let Some(path) = reached.pop() {
        if let Some(page) = pages.remove(&path) {
            reached.extend(page.links.iter().map(|link| resolve(&path, link).0));
        }
    }
    findings.extend(pages.keys().map(|path| format!("{path}: not reachable from {INDEX}")));
    findings
}

#[test]
fn all_links_and_paths_exist_and_the_index_reaches_every_page() {
    let mut files = Files::new();
    for path in workspace::files().unwrap() {
        // Binary files count as empty. So does this one, whose examples are broken on purpose.
        let text = workspace::read(&path).ok().filter(|_| path != file!());
        files.insert(path, text.unwrap_or_default());
    }
    let findings = findings(&files);
    assert!(findings.is_empty(), "\n{}", findings.join("\n"));
}

#[test]
fn broken_links_missing_paths_and_orphaned_pages_are_reported() {
    let files = [
        (INDEX, "[a](a.md#the-x-flag) [b](a.md#gone) ![c](c.svg) [d](https://example.org)"),
        ("docs/a.md", "# The `x` flag!\n[a](#the-x-flag) [b](../src/) `src/a.rs` `src/b.rs` `k/1`"),
        ("docs/orphan.md", "[a](orphan.md)"),
        ("src/a.rs", "// See ../docs/a.md and docs/gone.md."),
    ];
    assert_eq!(
        findings(&files.map(|(path, text)| (path.to_owned(), text.to_owned())).into()),
        [
            "src/a.rs: no page docs/gone.md",
            "docs/README.md: broken link a.md#gone",
            "docs/README.md: broken link c.svg",
            "docs/a.md: no file src/b.rs",
            "docs/orphan.md: not reachable from docs/README.md",
        ]
    );
}
