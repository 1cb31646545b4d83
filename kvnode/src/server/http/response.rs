//! Writes responses.

use std::borrow::Cow;
use std::io::Write;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use httpdate::HttpDate;
use raft::Index;
use serde::Serialize;

use crate::server::compact_json;

/// The response header with the log index at which a write took effect, or whose state a response
/// shows.
pub(super) const POSITION: &str = "Kvraft-Position";

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Response<'a> {
    /// Status code and reason phrase.
    pub(crate) status: &'static str,
    /// Header fields, each with its line end.
    pub(crate) fields: String,
    pub(crate) body: Cow<'a, [u8]>,
    /// Whether the body is [`compact_json`], which must be marked as such in the output.
    pub(crate) is_compact_json: bool,
}

/// How a response is sent.
#[derive(Clone, Copy)]
pub(crate) struct Delivery {
    /// Whether the body is sent. The response to `HEAD` has none.
    pub(crate) has_body: bool,
    /// Whether the response announces that the connection is closed after it.
    pub(crate) closes: bool,
}

impl Delivery {
    /// A complete response, after which the connection is closed.
    pub(crate) const LAST: Delivery = Delivery { has_body: true, closes: true };
}

impl Response<'static> {
    /// Returns a response whose body is one line of plain text.
    pub(crate) fn text(status: &'static str, line: impl Into<String>) -> Response<'static> {
        Response::new(status, (line.into() + "\n").into_bytes())
            .with("Content-Type: text/plain; charset=utf-8")
    }

    /// Returns a response whose body is one line of JSON.
    pub(crate) fn json(status: &'static str, document: &impl Serialize) -> Response<'static> {
        let mut body = serde_json::to_vec(document).expect("memory does not fail");
        body.push(b'\n');
        Response::new(status, body).with("Content-Type: application/json")
    }

    /// Returns a response whose body is [`compact_json`].
    pub(crate) fn compact_json(status: &'static str, body: Vec<u8>) -> Response<'static> {
        Response { is_compact_json: true, ..Response::new(status, body) }
    }

    /// Returns the response to a request that was not carried out, and may be sent again. A proxy
    /// can use the same status for a request that has reached a node, so a header field tells them
    /// apart.
    pub(crate) fn not_done(status: &'static str, why: &str) -> Response<'static> {
        Response::text(status, why).with("Retry-After: 1").with("Kvraft-Outcome: not-done")
    }

    pub(crate) fn not_allowed(methods: &str) -> Response<'static> {
        Response::text("405 Method Not Allowed", format!("use {methods}"))
            .with(&format!("Allow: {methods}"))
    }
}

impl<'a> Response<'a> {
    pub(crate) fn new(status: &'static str, body: impl Into<Cow<'a, [u8]>>) -> Response<'a> {
        Response { status, fields: String::new(), body: body.into(), is_compact_json: false }
    }

    /// Adds a header field.
    pub(crate) fn with(mut self, field: &str) -> Self {
        self.fields += field;
        self.fields += "\r\n";
        self
    }

    /// Adds the version of a key as `ETag`, unless it is 0, which means that the key does not
    /// exist.
    pub(crate) fn with_version(self, version: u64) -> Self {
        if version == 0 { self } else { self.with(&format!("ETag: \"{version}\"")) }
    }

    pub(crate) fn with_position(self, position: Index) -> Self {
        self.with(&format!("{POSITION}: {}", position.0))
    }

    pub(crate) fn write(&self, Delivery { has_body, closes }: Delivery, out: &mut Vec<u8>) {
        let Response { status, fields, body, is_compact_json } = self;
        let len = if *is_compact_json { compact_json::expanded_len(body) } else { body.len() };
        // These two never have a body, and no length.
        let length = match status.get(..3) {
            Some("204" | "304") => String::new(),
            _ => format!("Content-Length: {len}\r\n"),
        };
        head(status, &[fields, &length], closes, out);
        if has_body {
            out.extend_from_slice(body);
        }
    }
}

/// The security headers of every response. A browser must not hand any response to a page of
/// another origin, not even as a script, an image or a frame. No cache may keep one.
const PROTECTION: &str = "Cross-Origin-Resource-Policy: same-origin\r\nX-Content-Type-Options: \
                          nosniff\r\nX-Frame-Options: DENY\r\nCache-Control: no-store\r\n";

fn head(status: &str, fields: &[&str], closes: bool, out: &mut Vec<u8>) {
    let close = if closes { "Connection: close\r\n" } else { "" };
    let date = date(SystemTime::now());
    write!(out, "HTTP/1.1 {status}\r\nDate: {date}\r\n{PROTECTION}{}{close}\r\n", fields.concat())
        .expect("memory does not fail");
}

/// Returns `time` as a date of HTTP, within the years 1970 to 9999: `HttpDate` panics on others.
fn date(time: SystemTime) -> HttpDate {
    const LAST_SECOND: Duration = Duration::from_secs(253_402_300_799);
    time.clamp(UNIX_EPOCH, UNIX_EPOCH + LAST_SECOND).into()
}

/// Begins a response whose length is unknown. HTTP/1.0 has no chunks: there the body ends with the
/// connection, which only suits a response that has no proper end.
pub(crate) fn begin(fields: &str, is_chunked: bool, closes: bool, out: &mut Vec<u8>) {
    head(
        "200 OK",
        &[fields, "\r\n", if is_chunked { "Transfer-Encoding: chunked\r\n" } else { "" }],
        closes,
        out,
    );
}

/// Enough bytes for what surrounds a chunk, and for the end of the response.
pub(crate) const CHUNK_FRAMING_LEN: usize = 32;

/// Appends the [`compact_json`] that `write` produces as one chunk of the body. An empty chunk is
/// left out, because it would end the response.
pub(crate) fn part(is_chunked: bool, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    const LENGTH: usize = "00000000\r\n".len();
    if !is_chunked {
        return write(out);
    }
    let start = out.len();
    out.extend_from_slice(&[0; LENGTH]);
    write(out);
    let len = compact_json::expanded_len(&out[start + LENGTH..]);
    if len == 0 {
        return out.truncate(start);
    }
    out[start..start + LENGTH].copy_from_slice(format!("{len:08x}\r\n").as_bytes());
    out.extend_from_slice(b"\r\n");
}

pub(crate) fn end(out: &mut Vec<u8>) {
    out.extend_from_slice(b"0\r\n\r\n");
}
