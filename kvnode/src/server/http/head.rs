//! The head of a request: the request line, and the header fields that matter here.

use httparse::{EMPTY_HEADER, Error, Header, Request, Status};

use super::body::Framing;
use super::parameters::bad;
use super::preconditions::Preconditions;
use super::refusal::too_long;
use super::response::Response;
use super::target::{Target, host_in};
use crate::server::limits::{HTTP_BODY_LEN_MAX, HTTP_HEAD_LEN_MAX, HTTP_HEADERS_MAX};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Head<'a> {
    pub(crate) method: &'a str,
    /// The path of the request target, still percent-encoded.
    pub(crate) path: &'a str,
    /// The request target after the first question mark, still percent-encoded.
    pub(crate) query: &'a str,
    /// Whether the request target begins with `https://`.
    pub(crate) is_for_https: bool,
    pub(crate) preconditions: Preconditions,
    /// Whether the request has `Content-Range`, so that its body is only a part of something.
    pub(crate) is_partial: bool,
    pub(crate) idempotency_key: Option<&'a str>,
    pub(crate) last_event_id: Option<&'a str>,
    /// The host that the request is for, without its port. It is empty if the request names none.
    pub(crate) host: &'a str,
    /// The `Origin` header: the web page whose script has sent the request.
    pub(crate) origin: Option<&'a str>,
    /// The `Sec-Fetch-Site` header: where the page is from that has caused the request. Browsers
    /// send it only with TLS or to their own machine.
    pub(crate) site: Option<&'a str>,
    /// Whether the request has a header that browsers send when they load a page or a part of one.
    pub(crate) is_from_browser: bool,
    /// The token in `Authorization: Bearer TOKEN`. Empty: the header has another form.
    pub(crate) token: Option<&'a str>,
    pub(crate) is_http_1_0: bool,
    /// The length of the request line and the header fields, in bytes.
    pub(crate) len: usize,
    pub(crate) body: Framing,
    /// Whether the client wants the connection closed after this request.
    pub(crate) closes: bool,
    /// Whether the client waits for `100 Continue` before it sends the body.
    pub(crate) awaits_continue: bool,
}

/// Parses the request head at the beginning of `bytes`, or returns `None` if it is incomplete.
/// Fails with the error response, after which the start of the next request is unknown.
pub(crate) fn parse(bytes: &[u8]) -> Result<Option<Head<'_>>, Response<'static>> {
    let mut headers = [EMPTY_HEADER; HTTP_HEADERS_MAX];
    let mut request = Request::new(&mut headers);
    let len = match request.parse(&bytes[..bytes.len().min(HTTP_HEAD_LEN_MAX)]) {
        Ok(Status::Complete(len)) => len,
        Ok(Status::Partial) if bytes.len() < HTTP_HEAD_LEN_MAX => return Ok(None),
        Ok(Status::Partial) if request.method.is_some() && request.version.is_none() => {
            let message = format!("URL and header fields may have {HTTP_HEAD_LEN_MAX} bytes");
            return Err(Response::text("414 URI Too Long", message));
        }
        Ok(Status::Partial) | Err(Error::TooManyHeaders) => {
            let message = format!(
                "URL and header fields may have {HTTP_HEAD_LEN_MAX} bytes and {HTTP_HEADERS_MAX} \
                 fields"
            );
            return Err(Response::text("431 Request Header Fields Too Large", message));
        }
        Err(error) => {
            return Err(Response::text(
                "400 Bad Request",
                format!("this port is for HTTP, and this is not an HTTP request: {error}"),
            ));
        }
    };
    let method = request.method.unwrap_or_default();
    let target = Target::parse(request.path.unwrap_or_default());
    let is_http_1_0 = request.version == Some(0);
    let host = host(&target, request.headers, is_http_1_0)?;
    let has = |name, word: &str| {
        let mut words =
            fields(request.headers, name).flat_map(|value| value.split(|byte| *byte == b','));
        words.any(|found| found.trim_ascii().eq_ignore_ascii_case(word.as_bytes()))
    };
    let is_there = |name| fields(request.headers, name).next().is_some();
    let body = match field(request.headers, "transfer-encoding") {
        None => Framing::Length(body_len(request.headers)?),
        Some(_) if is_http_1_0 => return Err(bad("HTTP/1.0 has no Transfer-Encoding")),
        // With both, a proxy might see another end of the request than this node.
        Some(coding) if coding.eq_ignore_ascii_case("chunked") && !is_there("content-length") => {
            Framing::ChunkSize
        }
        Some(_) => {
            return Err(Response::text(
                "400 Bad Request",
                "send either Content-Length or Transfer-Encoding: chunked",
            ));
        }
    };
    Ok(Some(Head {
        method,
        path: target.path,
        query: target.query,
        is_for_https: target.is_https,
        preconditions: Preconditions::parse(
            fields(request.headers, "if-match"),
            fields(request.headers, "if-none-match"),
        ),
        is_partial: is_there("content-range"),
        idempotency_key: field(request.headers, "idempotency-key"),
        last_event_id: field(request.headers, "last-event-id"),
        host,
        origin: field(request.headers, "origin"),
        token: field(request.headers, "authorization").map(|value| {
            value
                .split_once(' ')
                .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
                .map_or("", |(_, token)| token.trim())
        }),
        is_http_1_0,
        len,
        body,
        site: field(request.headers, "sec-fetch-site"),
        is_from_browser: ["origin", "referer", "upgrade-insecure-requests"]
            .into_iter()
            .any(is_there),
        closes: is_http_1_0 || has("connection", "close"),
        awaits_continue: !is_http_1_0 && has("expect", "100-continue"),
    }))
}

/// Returns the host that a request is for. A target in absolute form overrides the `Host` header,
/// which must be valid all the same.
fn host<'a>(
    target: &Target<'a>,
    headers: &[Header<'a>],
    is_http_1_0: bool,
) -> Result<&'a str, Response<'static>> {
    let mut lines = fields(headers, "host");
    let in_header = match (lines.next(), lines.next()) {
        (None, _) if is_http_1_0 => Some(""),
        (Some(line), None) => str::from_utf8(line).ok().and_then(host_in),
        _ => None,
    };
    let in_header =
        in_header.ok_or_else(|| bad("send one Host header, such as Host: HOST:PORT"))?;
    let Some(authority) = target.authority else { return Ok(in_header) };
    let in_target = host_in(authority).filter(|host| !host.is_empty());
    in_target.ok_or_else(|| bad("the URL must have a valid host, and no user or password"))
}

/// Returns the value of a header that may occur only once. A repeated header yields an empty
/// string, which is not valid for any such header.
fn field<'a>(headers: &[Header<'a>], name: &str) -> Option<&'a str> {
    let mut values = fields(headers, name);
    let value = str::from_utf8(values.next()?).unwrap_or_default();
    Some(if values.next().is_none() { value } else { "" })
}

fn fields<'a>(headers: &[Header<'a>], name: &str) -> impl Iterator<Item = &'a [u8]> {
    headers
        .iter()
        .filter(move |header| header.name.eq_ignore_ascii_case(name))
        .map(|header| header.value)
}

fn body_len(headers: &[Header<'_>]) -> Result<usize, Response<'static>> {
    let mut lengths = fields(headers, "content-length");
    let Some(length) = lengths.next() else { return Ok(0) };
    let digits = std::str::from_utf8(length)
        .ok()
        .filter(|digits| !digits.is_empty() && digits.bytes().all(|digit| digit.is_ascii_digit()));
    match digits.filter(|_| lengths.next().is_none()).map(str::parse) {
        Some(Ok(len)) if len <= HTTP_BODY_LEN_MAX => Ok(len),
        Some(_) => Err(too_long()),
        None => Err(Response::text("400 Bad Request", "Content-Length is not a number".to_owned())),
    }
}
