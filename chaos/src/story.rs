//! `chaos story`: plays a short script in the simulator, and writes a page that shows it.

use std::io::{self, Write};
use std::path::PathBuf;

use clap::builder::PossibleValuesParser;
use serde_json::json;
use sim::{Played, STORIES};

use crate::exit::{Exit, Failure};
use crate::report::html;
use crate::run::artifacts::cannot_write;

#[derive(clap::Args)]
pub(crate) struct StoryArgs {
    /// The story to write [default: list the stories]
    #[arg(value_parser = PossibleValuesParser::new(STORIES.map(|story| story.name)))]
    name: Option<String>,
    /// Break an assumption of Raft, and show the wrong answer that follows
    #[arg(long, requires = "name")]
    broken: bool,
    /// The page to write [default: NAME.html, or NAME-broken.html]
    #[arg(long, value_name = "FILE", requires = "name")]
    out: Option<PathBuf>,
}

pub(crate) fn story(StoryArgs { name, broken, out }: StoryArgs) -> Result<Exit, Failure> {
    let Some(story) = STORIES.iter().find(|story| Some(story.name) == name.as_deref()) else {
        return list();
    };
    let name = story.name;
    if broken && story.flaw.is_none() {
        let others = STORIES.iter().filter(|story| story.flaw.is_some()).map(|story| story.name);
        let others = Vec::from_iter(others).join(", ");
        return Err(Exit::Usage.with_message(format!("{name} has no --broken. Try {others}")));
    }
    let Played { playback, violated } = story.play(broken).map_err(|why| {
        Exit::Internal.with_message(format!("{name} did not happen as it is told: {why}"))
    })?;
    let values = json!({
        "name": name, "title": story.title, "section": story.section, "flaw": story.flaw,
        "broken": broken, "violated": violated, "player": html::player(&json!(playback)),
    });
    let page = html::render(include_str!("report/story.html"), &values)?;
    let suffix = if broken { "-broken" } else { "" };
    let path = out.unwrap_or_else(|| format!("{name}{suffix}.html").into());
    std::fs::write(&path, page).map_err(|error| cannot_write(&path, &error))?;
    writeln!(io::stdout(), "{}. Open this page in a browser:\n{}", story.title, path.display())?;
    Ok(Exit::Passed)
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
    Ok(Exit::Passed)
}
