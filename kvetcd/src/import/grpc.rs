//! A connection to etcd, for gRPC calls with one request and one response. etcd's JSON API would be
//! simpler, but it can be turned off, and refuses users who log in with a certificate.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Bytes;
use hyper::client::conn::http2::{self, SendRequest};
use hyper::{Request, Uri};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::{Code, Status};

use super::Options;
use crate::messages::{AuthenticateRequest, AuthenticateResponse};

/// The length of the prefix of a gRPC message: one byte for the compression flag, and four for the
/// message's length.
const PREFIX_LEN: usize = 5;
const NO_ANSWER: &str = "no answer within --timeout";
const NO_GRPC: &str = "no answer in gRPC: check the port, http or https, and --source-cert";

type Sender = SendRequest<Full<Bytes>>;

pub(super) struct Etcd {
    url: String,
    sender: Sender,
    token: Option<String>,
    timeout: Duration,
}

impl Etcd {
    /// Connects to the etcd that is being imported, and logs in if `--source-user` is set.
    pub(super) async fn connect(options: &Options) -> Result<Etcd> {
        let sender = timeout(options.timeout, dial(options)).await.context(NO_ANSWER)??;
        let mut etcd =
            Etcd { url: options.source.clone(), sender, token: None, timeout: options.timeout };
        if let Some(user) = &options.source_user {
            let (name, password) =
                user.split_once(':').context("write --source-user as NAME:PASSWORD")?;
            let request = AuthenticateRequest { name: name.into(), password: password.into() };
            let response: AuthenticateResponse = etcd.call("Auth/Authenticate", &request).await?;
            etcd.token = Some(response.token);
        }
        Ok(etcd)
    }

    /// Calls a method such as `KV/Range`.
    pub(super) async fn call<R: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<R> {
        let mut body = vec![0];
        body.extend(u32::try_from(request.encoded_len())?.to_be_bytes());
        request.encode(&mut body)?;
        let mut request = Request::post(format!("{}/etcdserverpb.{method}", self.url))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        if let Some(token) = &self.token {
            request = request.header("token", token);
        }
        let request = request.body(body.into())?;
        let exchange = async {
            let (head, body) = self.sender.clone().send_request(request).await?.into_parts();
            body.collect().await.map(|body| (head.headers, body))
        };
        let (headers, body) =
            timeout(self.timeout, exchange).await.context(NO_ANSWER)?.context(NO_GRPC)?;
        let status = Status::from_header_map(body.trailers().unwrap_or(&headers));
        let status = status.context(NO_GRPC)?;
        match status.code() {
            Code::Ok => Ok(R::decode(body.to_bytes().get(PREFIX_LEN..).context(NO_GRPC)?)?),
            Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated => {
                bail!("{}. Log in as root, with --source-user or --source-cert", status.message())
            }
            _ => bail!("{}", status.message()),
        }
    }
}

async fn dial(options: &Options) -> Result<Sender> {
    let url: Uri = options.source.parse()?;
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let own = options.source_cert.as_deref().zip(options.source_key.as_deref());
    let config = match (url.scheme_str(), &options.source_ca) {
        (Some("https"), Some(ca)) => Some(tls::Client::load(ca, own)?.http_config()),
        (Some("http"), None) => None,
        _ => bail!("an https URL and --source-ca need each other"),
    };
    let tcp = TcpStream::connect((host, url.port_u16().unwrap_or(2379))).await?;
    tcp.set_nodelay(true)?;
    let Some(mut config) = config else { return begin_http2(tcp).await };
    config.alpn_protocols = vec![b"h2".to_vec()];
    let tls = TlsConnector::from(Arc::new(config)).connect(host.to_owned().try_into()?, tcp);
    begin_http2(tls.await.context("TLS has failed: check --source-ca and --source-cert")?).await
}

async fn begin_http2(
    socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<Sender> {
    let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(socket));
    let (sender, connection) = handshake.await.context(NO_GRPC)?;
    tokio::spawn(connection);
    Ok(sender)
}
