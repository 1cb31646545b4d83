//! A blocking client of etcd's API. Messages are JSON, but with text instead of base64 and with
//! plain numbers. An error is `CODE MESSAGE`.

use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::TcpStream;

use data_encoding::BASE64;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Bytes;
use hyper_util::rt::{TokioExecutor, TokioIo};
use kvetcd::messages::Json;
use prost::Message;
use serde_json::{Value, json};
use tests::wait::WAIT_MAX;
use tonic::{Code, Status};

pub(crate) type Reply = Result<Value, String>;

#[derive(Clone, Default)]
pub(crate) struct Client {
    pub(crate) address: String,
    /// Additional header lines for each request.
    pub(crate) fields: String,
    pub(crate) tls: Option<tls::Client>,
}

trait Socket: Read + Write {}
impl<T: Read + Write> Socket for T {}

/// One request over HTTP/1.1, with chunks in both directions.
pub(crate) struct Call {
    socket: BufReader<Box<dyn Socket>>,
    has_head: bool,
}

impl Client {
    pub(crate) fn with(&self, field: &str) -> Client {
        Client { fields: format!("{field}\r\n"), ..self.clone() }
    }

    pub(crate) fn connect(&self) -> TcpStream {
        let tcp = TcpStream::connect(&self.address).unwrap();
        tcp.set_read_timeout(Some(WAIT_MAX)).and(tcp.set_nodelay(true)).unwrap();
        tcp
    }

    pub(crate) fn open(&self, path: &str) -> Call {
        let tcp = self.connect();
        let mut socket: Box<dyn Socket> = match &self.tls {
            Some(tls) => Box::new(tls.connect(tcp, "localhost").unwrap()),
            None => Box::new(tcp),
        };
        let v3 = if path.starts_with('/') { "" } else { "/v3/" };
        let fields = &self.fields;
        let head = format!("POST {v3}{path} HTTP/1.1\r\nHost: h\r\n{fields}");
        let _may_be_refused =
            socket.write_all((head + "Transfer-Encoding: chunked\r\n\r\n").as_bytes());
        Call { socket: BufReader::new(socket), has_head: false }
    }

    /// Starts a call with a single request, without waiting for the response.
    pub(crate) fn begin(&self, path: &str, request: Value) -> Call {
        let mut call = self.open(path);
        call.send(request).send_text("");
        call
    }

    pub(crate) fn call(&self, path: &str, request: Value) -> Reply {
        self.begin(path, request).next()
    }

    pub(crate) fn get(&self, key: &str) -> Reply {
        Ok(self.call("kv/range", json!({ "key": key }))?["kvs"][0]["value"].clone())
    }

    /// Puts a key, and returns the revision of the write.
    pub(crate) fn put(&self, key: &str, value: &str) -> Result<i64, String> {
        Ok(revision(&self.call("kv/put", json!({ "key": key, "value": value }))?))
    }

    /// Opens a watch stream, and waits until its first watcher is created.
    pub(crate) fn watch(&self, create: Value) -> Call {
        let mut call = self.open("watch");
        let created = call.send(json!({ "create_request": create })).next().unwrap();
        assert!(created["created"] == true && created["canceled"].is_null(), "{created}");
        call
    }

    pub(crate) fn metric(&self, name: &str) -> u64 {
        self.series(&format!("kvetcd_{name} ")).parse().unwrap()
    }

    /// Returns the value of the first metric whose line begins with `name`.
    pub(crate) fn series(&self, name: &str) -> String {
        let text = self.open("/metrics").send_text("").text();
        let line = text.lines().find(|line| line.starts_with(name)).expect(name);
        line.rsplit(' ').next().unwrap().to_owned()
    }

    pub(crate) fn wait_for_metric(&self, name: &str, value: u64) {
        tests::wait_until(&format!("{name} is {value}"), WAIT_MAX, || self.metric(name) == value);
    }

    /// Waits until the gateway has queued `count` requests from streaming calls without having
    /// served them yet.
    pub(crate) fn wait_for_backlog(&self, count: u64) {
        let is_read = || self.metric("buffer_bytes") >= count * 4096;
        tests::wait_until("the requests are read", WAIT_MAX, is_read);
    }

    pub(crate) fn grpc<Q: Message + Json, R: Message + Json>(
        &self,
        method: &str,
        request: Value,
    ) -> Reply {
        let mut text = String::new();
        self.messages::<Q, R>(method, request)?[0].write(&[], &mut text);
        Ok(decoded(text.parse().unwrap()))
    }

    /// Sends one request over gRPC, and returns all responses.
    pub(crate) fn messages<Q: Message + Json, R: Message + Default>(
        &self,
        method: &str,
        request: Value,
    ) -> Result<Vec<R>, String> {
        let message = Q::read(&encoded(request), &[]).unwrap().encode_to_vec();
        let mut body = self.raw_grpc(method, frame(PLAIN, &message))?;
        let mut all = Vec::new();
        while !body.is_empty() {
            let len = u32::from_be_bytes(body.split_to(5)[1..].try_into().unwrap());
            all.push(R::decode(body.split_to(len as usize)).unwrap());
        }
        Ok(all)
    }

    #[tokio::main(flavor = "current_thread")]
    pub(crate) async fn raw_grpc(&self, method: &str, body: Vec<u8>) -> Result<Bytes, String> {
        let tcp = tokio::net::TcpStream::connect(&self.address).await.unwrap();
        tcp.set_nodelay(true).unwrap();
        let handshake =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(tcp));
        let (mut sender, connection) = handshake.await.unwrap();
        tokio::spawn(connection);
        let package = if method.contains('.') { "" } else { "etcdserverpb." };
        let request = (self.fields.lines().filter_map(|line| line.split_once(": ")))
            .chain([("content-type", "application/grpc")])
            .fold(
                hyper::Request::post(format!("http://h/{package}{method}")),
                |head, (name, value)| head.header(name, value),
            )
            .body(Full::new(Bytes::from(body)));
        let (head, body) = sender.send_request(request.unwrap()).await.unwrap().into_parts();
        let body = body.collect().await.unwrap();
        let status = Status::from_header_map(body.trailers().unwrap_or(&head.headers)).unwrap();
        match status.code() as i32 {
            0 => Ok(body.to_bytes()),
            code => Err(format!("{code} {}", status.message())),
        }
    }
}

/// A connection of HTTP/2, for many calls at once.
pub(crate) struct Streams(pub(crate) h2::client::SendRequest<Bytes>);

impl Streams {
    pub(crate) async fn open(client: &Client) -> Streams {
        let tcp = tokio::net::TcpStream::connect(&client.address).await.unwrap();
        let (sender, connection) = h2::client::handshake(tcp).await.unwrap();
        tokio::spawn(connection);
        Streams(sender)
    }

    /// Makes `count` concurrent calls with an empty request, and returns the code of the first to
    /// end.
    pub(crate) async fn first_of(&self, count: usize, method: &str, token: Option<&str>) -> Code {
        let call = async || {
            let mut head = hyper::Request::post(format!("http://h/etcdserverpb.{method}"));
            if let Some(token) = token {
                head = head.header("token", token);
            }
            let head = head.header("content-type", "application/grpc").body(()).unwrap();
            let mut sender = self.0.clone().ready().await.unwrap();
            let (response, mut request) = sender.send_request(head, false).unwrap();
            let _may_be_refused = request.send_data(frame(PLAIN, b"").into(), true);
            let (head, mut body) = response.await.unwrap().into_parts();
            if let Some(status) = Status::from_header_map(&head.headers) {
                return status.code();
            }
            while let Some(Ok(_)) = body.data().await {}
            Status::from_header_map(&body.trailers().await.unwrap().unwrap()).unwrap().code()
        };
        futures_util::future::select_all((0..count).map(|_| Box::pin(call()))).await.0
    }
}

impl Call {
    pub(crate) fn send(&mut self, request: Value) -> &mut Call {
        self.send_text(&encoded(request).to_string())
    }

    /// Sends `text` as one HTTP chunk. An empty text ends the request. The server may have answered
    /// and closed before.
    pub(crate) fn send_text(&mut self, text: &str) -> &mut Call {
        let _ =
            self.socket.get_mut().write_all(format!("{:x}\r\n{text}\r\n", text.len()).as_bytes());
        self
    }

    /// Returns the next message. After the last one the error is `ended`.
    pub(crate) fn next(&mut self) -> Reply {
        let mut text = String::new();
        let mut value: Value = loop {
            text += &Some(self.text()).filter(|more| !more.is_empty()).ok_or("ended")?;
            if text.trim_end().ends_with('}')
                && let Ok(value) = text.parse()
            {
                break value;
            }
        };
        let error =
            |code: &Value, message: &Value| Err(format!("{code} {}", message.as_str().unwrap()));
        match &value["error"] {
            _ if value["code"].is_number() => error(&value["code"], &value["message"]),
            Value::Null if value["result"].is_null() => Ok(decoded(value)),
            Value::Null => Ok(decoded(value["result"].take())),
            inner => error(&inner["grpc_code"], &inner["message"]),
        }
    }

    /// Returns the events of the next message.
    pub(crate) fn events(&mut self) -> Vec<Value> {
        let response = self.next().unwrap();
        response["events"].as_array().unwrap_or_else(|| panic!("no events: {response}")).clone()
    }

    /// Waits until the next message begins to arrive, and leaves it unread.
    pub(crate) fn wait_for_bytes(&mut self) {
        while self.socket.fill_buf().unwrap()[0].is_ascii_whitespace() {
            self.socket.consume(1);
        }
    }

    /// Returns the status of the response, of which nothing may have been read yet.
    pub(crate) fn status(&mut self) -> u16 {
        let mut start = [0; "HTTP/1.1 200".len()];
        self.socket.read_exact(&mut start).unwrap();
        String::from_utf8_lossy(&start["HTTP/1.1 ".len()..]).parse().unwrap()
    }

    /// Returns the whole body, or its next chunk.
    pub(crate) fn text(&mut self) -> String {
        let mut lines = self.socket.by_ref().lines().map_while(Result::ok);
        let mut len = None;
        if !std::mem::replace(&mut self.has_head, true) {
            for line in lines.by_ref().take_while(|line| !line.is_empty()) {
                len = len
                    .or_else(|| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
            }
        }
        let len =
            len.or_else(|| u64::from_str_radix(&lines.find(|line| !line.is_empty())?, 16).ok());
        std::io::read_to_string(self.socket.by_ref().take(len.unwrap_or(0))).unwrap()
    }
}

/// The flag byte of a gRPC frame whose message is not compressed.
pub(crate) const PLAIN: u8 = 0;
/// The flag byte of a gRPC frame whose message is compressed.
pub(crate) const COMPRESSED: u8 = 1;

pub(crate) fn frame(flag: u8, message: &[u8]) -> Vec<u8> {
    let len = u32::try_from(message.len()).unwrap().to_be_bytes();
    [&[flag][..], &len, message].concat()
}

pub(crate) fn revision(response: &Value) -> i64 {
    response["header"]["revision"].as_i64().unwrap()
}

/// Replaces each scalar in a JSON value by the result of `map`, which also gets the name of its
/// field.
pub(crate) fn mapped(value: Value, name: &str, map: &impl Fn(&str, Value) -> Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(|item| mapped(item, name, map)).collect(),
        Value::Object(fields) => fields
            .into_iter()
            .map(|(name, field)| (name.clone(), mapped(field, &name, map)))
            .collect(),
        plain => map(name, plain),
    }
}

const BYTES: [&str; 4] = ["key", "keys", "range_end", "value"];

fn encoded(request: Value) -> Value {
    mapped(request, "", &|name, value| match value.as_str() {
        Some(text) if BYTES.contains(&name) => BASE64.encode(text.as_bytes()).into(),
        _ => value,
    })
}

fn decoded(response: Value) -> Value {
    mapped(response, "", &|name, value| match value.as_str() {
        Some(text) if BYTES.contains(&name) => {
            String::from_utf8_lossy(&BASE64.decode(text.as_bytes()).unwrap()).into()
        }
        Some(text) if let Ok(number) = text.parse::<i64>() => number.into(),
        _ => value,
    })
}
