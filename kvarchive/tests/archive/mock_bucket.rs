//! A bucket in memory that speaks the parts of the APIs of S3, Google and Azure which `kvarchive`
//! uses, and fails as a test tells it to. It does not check signatures.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use reqwest::Url;
use tests::unique;

use crate::archive::Archive;

/// The most objects in one page of a listing. It is small, so that tests have several pages.
const PAGE_LEN: usize = 5;

/// A running server with the bucket `backups`. It ends with the test's process.
pub(crate) struct MockBucket {
    pub(crate) url: String,
    content: Arc<Mutex<Content>>,
}

#[derive(Default)]
pub(crate) struct Content {
    pub(crate) objects: BTreeMap<String, Vec<u8>>,
    /// The objects that are in an offline storage class.
    pub(crate) cold: BTreeSet<String>,
    pub(crate) requests: Vec<Request>,
    fault: Option<Box<Rule>>,
}

type Rule = dyn FnMut(&Request) -> Option<Fault> + Send;

#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) kind: Kind,
    pub(crate) key: String,
    /// The fields of the head, with their names in lower case.
    pub(crate) fields: BTreeMap<String, String>,
    query: BTreeMap<String, String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    List,
    Get,
    Put,
    Delete,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The request is refused with this status and code.
    Error(u16, &'static str),
    /// The request is neither executed nor answered.
    Silence,
    /// The request is executed, and the connection is closed without a response.
    NoResponse,
    /// The request is executed, and the response lacks its last byte.
    CutResponse,
    /// The request is not executed, but answered as if it were.
    Lie,
    /// The response is a long page of a listing, which promises another.
    EndlessListing,
}

impl MockBucket {
    pub(crate) fn start() -> MockBucket {
        let listener = TcpListener::bind(format!("{}:0", unique::loopback())).unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let content: Arc<Mutex<Content>> = Arc::default();
        let shared = Arc::clone(&content);
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let content = Arc::clone(&shared);
                std::thread::spawn(move || serve(&socket, &content));
            }
        });
        MockBucket { url, content }
    }

    /// Returns an unencrypted archive in this bucket, which is reached as one of S3.
    pub(crate) fn archive(&self) -> Archive {
        let mut archive = Archive::unencrypted();
        archive.target = "s3://backups/prod".to_owned();
        archive.variables = vec![
            ("AWS_ENDPOINT_URL", self.url.clone()),
            ("AWS_ACCESS_KEY_ID", "archiver".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "secret".to_owned()),
        ];
        archive
    }

    pub(crate) fn content(&self) -> MutexGuard<'_, Content> {
        self.content.lock()
    }

    /// Returns the names of the objects in the folder `kind`, which is `base` or `log`.
    pub(crate) fn keys(&self, kind: &str) -> Vec<String> {
        let folder = format!("/{kind}/");
        self.content().objects.keys().filter(|key| key.contains(&folder)).cloned().collect()
    }

    /// Lets `rule` choose the fault of each request from now on.
    pub(crate) fn fail(&self, rule: impl FnMut(&Request) -> Option<Fault> + Send + 'static) {
        self.content().fault = Some(Box::new(rule));
    }

    pub(crate) fn heal(&self) {
        self.content().fault = None;
    }
}

/// Answers the one request of a connection.
fn serve(mut socket: &TcpStream, content: &Mutex<Content>) -> io::Result<()> {
    let (request, body) = read_request(socket)?;
    let mut content = content.lock();
    let fault = content.fault.as_mut().and_then(|rule| rule(&request));
    content.requests.push(request.clone());
    let response = match fault {
        Some(Fault::Error(status, code)) => error(status, code),
        Some(Fault::Silence | Fault::Lie) => response(200, "", b""),
        Some(Fault::EndlessListing) => {
            let files = file_entry(&"f".repeat(1000), 1, false, false).repeat(1000);
            let next = "<NextContinuationToken>more</NextContinuationToken>";
            response(
                200,
                "",
                format!("<ListBucketResult>{files}{next}</ListBucketResult>").as_bytes(),
            )
        }
        _ => content.execute(&request, body),
    };
    drop(content);
    match fault {
        Some(Fault::Silence) => io::copy(&mut socket, &mut io::sink()).map(drop),
        Some(Fault::NoResponse) => Ok(()),
        Some(Fault::CutResponse) => socket.write_all(&response[..response.len() - 1]),
        _ => socket.write_all(&response),
    }
}

fn read_request(socket: &TcpStream) -> io::Result<(Request, Vec<u8>)> {
    let mut reader = BufReader::new(socket);
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        if reader.read_until(b'\n', &mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let mut fields = [httparse::EMPTY_HEADER; 32];
    let mut parsed = httparse::Request::new(&mut fields);
    parsed.parse(&head).unwrap();
    let fields = BTreeMap::from_iter(parsed.headers.iter().map(|field| {
        (field.name.to_lowercase(), String::from_utf8_lossy(field.value).into_owned())
    }));
    let mut body = vec![0; fields.get("content-length").map_or(0, |len| len.parse().unwrap())];
    reader.read_exact(&mut body)?;
    let url = Url::parse(&format!("http://bucket{}", parsed.path.unwrap())).unwrap();
    let path = percent_encoding::percent_decode_str(url.path()).decode_utf8_lossy();
    let key = path.trim_start_matches("/backups").trim_start_matches('/').to_owned();
    let kind = match parsed.method.unwrap() {
        "GET" if key.is_empty() => Kind::List,
        "GET" => Kind::Get,
        "PUT" => Kind::Put,
        _ => Kind::Delete,
    };
    Ok((Request { kind, key, fields, query: url.query_pairs().into_owned().collect() }, body))
}

impl Content {
    fn execute(&mut self, request: &Request, body: Vec<u8>) -> Vec<u8> {
        match request.kind {
            Kind::List => response(200, "", self.list(request).as_bytes()),
            Kind::Get if self.cold.contains(&request.key) => error(403, "InvalidObjectState"),
            Kind::Get => match (self.objects.get(&request.key), request.fields.get("range")) {
                (None, _) => error(404, "NoSuchKey"),
                (Some(bytes), None) => response(200, "", bytes),
                (Some(bytes), Some(range)) => {
                    let first = range.trim_matches(|c: char| !c.is_ascii_digit()).parse().unwrap();
                    let len = bytes.len();
                    let field = format!("Content-Range: bytes {first}-{}/{len}\r\n", len - 1);
                    response(206, &field, &bytes[first..])
                }
            },
            Kind::Put => {
                self.objects.insert(request.key.clone(), body);
                response(200, "", b"")
            }
            Kind::Delete => {
                let body = String::from_utf8(body).unwrap();
                let named = body.split("<Key>").skip(1).filter_map(|rest| rest.split('<').next());
                let mut result = String::new();
                for key in named {
                    self.objects.remove(key);
                    write!(result, "<Deleted><Key>{key}</Key></Deleted>").unwrap();
                }
                self.objects.remove(&request.key);
                response(200, "", format!("<DeleteResult>{result}</DeleteResult>").as_bytes())
            }
        }
    }

    fn list(&self, request: &Request) -> String {
        let query = |name: &str| request.query.get(name).map_or("", String::as_str);
        let is_azure = query("comp") == "list";
        let prefix = query("prefix");
        let mut entries = BTreeMap::new();
        for (key, bytes) in self.objects.iter().filter(|(key, _)| key.starts_with(prefix)) {
            match key[prefix.len()..].find('/').filter(|_| query("delimiter") == "/") {
                Some(slash) => {
                    let folder = &key[..=prefix.len() + slash];
                    entries.insert(folder, folder_entry(folder, is_azure))
                }
                None => {
                    let is_cold = self.cold.contains(key);
                    entries.insert(key, file_entry(key, bytes.len(), is_cold, is_azure))
                }
            };
        }
        let starts = ["continuation-token", "start-after", "marker", "startFrom"].map(query);
        let start = starts.into_iter().max().unwrap();
        let rest = Vec::from_iter(entries.into_iter().filter(|(name, _)| start < *name));
        let page: String = rest.iter().take(PAGE_LEN).map(|(_, entry)| entry.as_str()).collect();
        let next = rest.get(PAGE_LEN).map(|_| rest[PAGE_LEN - 1].0);
        let tag = if is_azure { "NextMarker" } else { "NextContinuationToken" };
        let next = next.map_or(String::new(), |next| format!("<{tag}>{next}</{tag}>"));
        match is_azure {
            true => format!("<EnumerationResults><Blobs>{page}</Blobs>{next}</EnumerationResults>"),
            false => format!("<ListBucketResult>{page}{next}</ListBucketResult>"),
        }
    }
}

fn folder_entry(folder: &str, is_azure: bool) -> String {
    match is_azure {
        true => format!("<BlobPrefix><Name>{folder}</Name></BlobPrefix>"),
        false => format!("<CommonPrefixes><Prefix>{folder}</Prefix></CommonPrefixes>"),
    }
}

fn file_entry(key: &str, len: usize, is_cold: bool, is_azure: bool) -> String {
    if is_azure {
        let tier = if is_cold { "Archive" } else { "Hot" };
        format!(
            "<Blob><Name>{key}</Name><Properties><Last-Modified>{DATE}</Last-Modified>\
             <Content-Length>{len}</Content-Length><Content-Type>a/b</Content-Type>\
             <AccessTier>{tier}</AccessTier></Properties></Blob>"
        )
    } else {
        let class = if is_cold { "GLACIER" } else { "STANDARD" };
        format!(
            "<Contents><Key>{key}</Key><LastModified>2027-01-01T00:00:00Z</LastModified>\
             <Size>{len}</Size><StorageClass>{class}</StorageClass></Contents>"
        )
    }
}

const DATE: &str = "Fri, 01 Jan 2027 00:00:00 GMT";

fn error(status: u16, code: &str) -> Vec<u8> {
    let body = format!("<Error><Code>{code}</Code><Message>Not so.</Message></Error>");
    response(status, "x-amz-bucket-region: eu-north-1\r\n", body.as_bytes())
}

fn response(status: u16, fields: &str, body: &[u8]) -> Vec<u8> {
    let head = format!(
        "HTTP/1.1 {status} Status\r\nConnection: close\r\nETag: \"1\"\r\nLast-Modified: {DATE}\r\n\
         Content-Length: {}\r\n{fields}\r\n",
        body.len()
    );
    [head.as_bytes(), body].concat()
}
