//! A real browser, for the tests of pages.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use serde_json::{Value, json};

use crate::wait::WAIT_MAX;
use crate::{process, programs, wait_for};

/// Returns a command that runs a headless Chromium in `dir`, where it keeps its files. A shell
/// reads `args`.
pub fn chromium(dir: &Path, args: &str) -> Command {
    // By itself, Chromium contacts servers for updates and accounts. So no name may resolve.
    let flags = "--headless --no-sandbox --disable-gpu --disable-dev-shm-usage --no-proxy-server \
                 --host-resolver-rules='MAP * ~NOTFOUND, EXCLUDE 127.*'";
    let mut shell = programs::command("sh");
    shell.args(["-c", &format!("exec chromium {flags} --user-data-dir=profile {args}")]);
    // Chromium puts a socket into TMPDIR, and aborts if its path has more than 107 bytes.
    shell.current_dir(dir).env("TMPDIR", "/proc/self/cwd");
    shell
}

/// Chromium with one tab. It speaks the DevTools protocol on descriptors 3 and 4.
pub struct Browser {
    process: Child,
    replies: BufReader<ChildStdout>,
    session: Value,
}

impl Browser {
    /// Starts Chromium with its profile in `dir`, and opens `url`.
    ///
    /// # Panics
    ///
    /// Panics if Chromium cannot be started, or does not answer.
    pub fn open(url: &str, dir: &Path) -> Browser {
        let mut shell = chromium(dir, "--remote-debugging-pipe 3<&0 4>&1 > /dev/null 2>&1");
        shell.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = process::spawn(shell).expect("it starts");
        let replies = BufReader::new(process.stdout.take().expect("a pipe"));
        let mut browser = Browser { process, replies, session: "".into() };
        let mut tab = browser.request("Target.createTarget", json!({ "url": url }));
        tab["flatten"] = true.into();
        browser.session = browser.request("Target.attachToTarget", tab)["sessionId"].take();
        browser
    }

    fn request(&mut self, method: &str, params: Value) -> Value {
        let request =
            json!({ "id": 1, "sessionId": self.session, "method": method, "params": params });
        write!(self.process.stdin.as_ref().expect("a pipe"), "{request}\0").expect("it reads");
        let mut messages = (&mut self.replies).split(0).map(|bytes| {
            serde_json::from_slice::<Value>(&bytes.expect("a message")).expect("JSON")
        });
        messages.find(|message| message["id"] == 1).expect("a reply")["result"].take()
    }

    /// Evaluates JavaScript in the page, and returns its value.
    ///
    /// # Panics
    ///
    /// Panics if Chromium has exited.
    pub fn evaluate(&mut self, script: &str) -> Value {
        self.request("Runtime.evaluate", json!({ "expression": script }))["result"]["value"].take()
    }

    /// Waits until the page shows all of `parts`, and returns its text.
    ///
    /// # Panics
    ///
    /// Panics after [`WAIT_MAX`], or if the page reports an error or has injected `img` or `script`
    /// elements.
    pub fn shows(&mut self, parts: &[&str]) -> String {
        let page = wait_for(&format!("the page shows {parts:?}"), WAIT_MAX, || {
            let page =
                self.evaluate("document.body.innerText").as_str().unwrap_or_default().to_owned();
            if parts.iter().all(|part| page.contains(part)) { Ok(page) } else { Err(page) }
        });
        assert!(!page.contains("Error in this page"), "{page}");
        assert_eq!(self.evaluate("document.querySelectorAll('main :is(img, script)').length"), 0);
        page
    }

    /// Clicks the link or button with this text, as soon as there is one.
    ///
    /// # Panics
    ///
    /// Panics if no such element is visible within [`WAIT_MAX`].
    pub fn click(&mut self, label: &str) -> &mut Browser {
        let script = format!(
            "[...document.querySelectorAll('a, button')].find(it => it.checkVisibility() && it.textContent === {}).click(); true",
            json!(label)
        );
        wait_for(&format!("{label} is clicked"), WAIT_MAX, || {
            self.evaluate(&script).as_bool().ok_or_else(|| self.shows(&[]))
        });
        self
    }

    /// Presses a key, such as `ArrowLeft`.
    ///
    /// # Panics
    ///
    /// Panics if Chromium has exited.
    pub fn press(&mut self, key: &str) -> &mut Browser {
        self.request("Input.dispatchKeyEvent", json!({ "type": "keyDown", "key": key }));
        self
    }

    /// Sets the text of the input field whose element id is `id`.
    ///
    /// # Panics
    ///
    /// Panics if Chromium has exited.
    pub fn enter(&mut self, id: &str, text: &str) -> &mut Browser {
        self.evaluate(&format!("document.getElementById('{id}').value = {}", json!(text)));
        self
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.process.wait(); // this closes its input, which ends it
    }
}
