//! `chaos story`: runs scripted Raft scenarios (*stories*) in the simulator, and writes HTML pages
//! that play them back.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::builder::PossibleValuesParser;
use serde_json::{Value, json};
use sim::{Played, STORIES, Story};

use crate::exit::{Exit, Failure};
use crate::report::html;
use crate::run::artifacts::cannot_write;

/// The argument of `chaos story` that selects all stories.
const ALL: &str = "all";

#[derive(clap::Args)]
pub(crate) struct StoryArgs {
    /// The story to write, or `all` for a directory with every story and an index [default: list
    /// the stories]
    #[arg(value_parser = names())]
    name: Option<String>,
    /// Break an assumption of Raft, and show the wrong answer that follows
    #[arg(long, requires = "name")]
    broken: bool,
    /// The page to write, or the directory for `all` [default: NAME.html, NAME-broken.html, or
    /// stories]
    #[arg(long, value_name = "PATH", requires = "name")]
    out: Option<PathBuf>,
}

fn names() -> PossibleValuesParser {
    PossibleValuesParser::new(STORIES.iter().map(|story| story.name).chain([ALL]))
}

pub(crate) fn story(StoryArgs { name, broken, out }: StoryArgs) -> Result<Exit, Failure> {
    let Some(name) = name else { return list() };
    let story = STORIES.iter().find(|story| story.name == name);
    if broken && story.is_none_or(|story| story.flaw.is_none()) {
        let others = STORIES.iter().filter(|story| story.flaw.is_some()).map(|story| story.name);
        let others = Vec::from_iter(others).join(", ");
        return Err(Exit::Usage.with_message(format!("{name} has no --broken. Try {others}")));
    }
    let (title, path) = match story {
        Some(story) => {
            let path = out.unwrap_or_else(|| file_name(story, broken).into());
            write(&path, &page(story, broken, None)?)?;
            (story.title, path)
        }
        None => ("All stories", write_all(&out.unwrap_or_else(|| "stories".into()))?),
    };
    writeln!(io::stdout(), "{title}. Open this page in a browser:\n{}", path.display())?;
    Ok(Exit::Passed)
}

/// Writes the HTML pages of all stories to `dir`, each with links to the previous and the next
/// story. Returns the path of the index page.
fn write_all(dir: &Path) -> Result<PathBuf, Failure> {
    std::fs::create_dir_all(dir).map_err(|error| cannot_write(dir, &error))?;
    for (place, story) in STORIES.iter().enumerate() {
        let links = json!({ "previous": STORIES[..place].last(), "next": STORIES.get(place + 1) });
        for broken in [false].into_iter().chain(story.flaw.map(|_| true)) {
            write(&dir.join(file_name(story, broken)), &page(story, broken, Some(&links))?)?;
        }
    }
    let index = dir.join("index.html");
    let values = json!({ "stories": STORIES });
    write(&index, &html::render(include_str!("report/stories.html"), &values)?)?;
    Ok(index)
}

fn file_name(story: &Story, broken: bool) -> String {
    format!("{}{}.html", story.name, if broken { "-broken" } else { "" })
}

/// Runs a story in the simulator, and returns its HTML page. `broken` selects the variant that
/// breaks an assumption of Raft. `links` has the previous and the next story; without it, the page
/// refers to no other file.
fn page(story: &Story, broken: bool, links: Option<&Value>) -> Result<String, Failure> {
    let name = story.name;
    let Played { playback, violated } = story.play(broken).map_err(|why| {
        Exit::Internal.with_message(format!("{name} did not happen as it is told: {why}"))
    })?;
    let values = json!({
        "name": name, "title": story.title, "flaw": story.flaw, "links": links,
        "broken": broken, "violated": violated, "player": html::player(&json!(playback)),
    });
    html::render(include_str!("report/story.html"), &values)
}

fn write(path: &Path, page: &str) -> Result<(), Failure> {
    std::fs::write(path, page).map_err(|error| cannot_write(path, &error))
}

fn list() -> Result<Exit, Failure> {
    let mut out = io::stdout().lock();
    for story in STORIES {
        writeln!(out, "{:<13} {} (Raft {})", story.name, story.title, story.section)?;
        if let Some(flaw) = story.flaw {
            writeln!(out, "{:<15} with --broken, {flaw}", "")?;
        }
    }
    writeln!(out, "\n`chaos story NAME` writes NAME.html, which plays the story in a browser.")?;
    writeln!(out, "`chaos story all` writes all of them, with an index and links in this order.")?;
    Ok(Exit::Passed)
}
