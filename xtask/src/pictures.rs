//! `cargo xtask pictures`: regenerates the documentation's pictures of `chaos story`, which plays
//! Raft scenarios in a browser. They are taken from the real player in a headless Chromium.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::{root, shell, target_dir, workspace};

/// The path of the README's animation, which shows the story `replication`.
const ANIMATION: &str = "docs/testing/story.svg";
/// The path of the player's screenshot, which the documentation of `chaos story` shows.
const SCREENSHOT: &str = "docs/testing/story.png";
/// The HTML file and step number of the story in the screenshot. At this step an entry is on a
/// majority, but is not committed.
const SCREENSHOT_PAGE: &str = "figure-8.html#9";

pub(crate) fn run() -> Result<()> {
    if let Some(missing) = shell::missing_program("chromium") {
        bail!("{missing}: install it with `apt install chromium`");
    }
    let chaos = workspace::build("dev", &["chaos"])?.join("chaos");
    let dir = target_dir().join("stories");
    shell::run(Command::new(chaos).args(["story", "all", "--out"]).arg(&dir))?;

    let mut screenshot = chromium(&dir, SCREENSHOT_PAGE);
    screenshot.arg(format!("--screenshot={}", root().join(SCREENSHOT).display()));
    shell::run(screenshot.args(["--window-size=1366,722", "--hide-scrollbars"]))?;

    std::fs::write(root().join(ANIMATION), film(&dir, "replication.html")?)
        .with_context(|| format!("cannot write {ANIMATION}"))?;
    println!("wrote {ANIMATION} and {SCREENSHOT}");
    Ok(())
}

/// Plays the story in the HTML file `page` of `dir`, and returns it as an animated SVG image.
fn film(dir: &Path, page: &str) -> Result<String> {
    let story = std::fs::read_to_string(dir.join(page))?;
    let script = include_str!("pictures/film.js");
    std::fs::write(dir.join("film.html"), format!("{story}<script>{script}</script>"))?;
    let document = dir.join("filmed.html");
    let mut browser = chromium(dir, "film.html");
    browser.args(["--window-size=1366,860", "--dump-dom"]);
    shell::run(browser.stdout(std::fs::File::create(&document)?))?;
    let text = std::fs::read_to_string(&document)?;
    let image = text.find("<svg xmlns=").zip(text.rfind("</svg>"));
    let (start, end) = image.with_context(|| {
        format!("film.js has failed: open {} to see why", dir.join("film.html").display())
    })?;
    Ok(format!("{}</svg>\n", &text[start..end]))
}

/// Returns a command that opens the HTML file `page` of `dir` in a headless Chromium.
fn chromium(dir: &Path, page: &str) -> Command {
    let mut chromium = Command::new("chromium");
    // Its sandbox refuses to run as root, and the pages are our own.
    chromium.args(["--headless", "--no-sandbox", "--disable-gpu", "--log-level=3"]);
    // By itself, Chromium contacts servers for updates and accounts.
    chromium.args(["--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND"]);
    chromium.arg(format!("--user-data-dir={}", dir.join("profile").display()));
    chromium.arg(format!("file://{}/{page}", dir.display()));
    chromium
}
