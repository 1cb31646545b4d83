//! A connection to etcd, for gRPC calls with one request and one response. etcd's JSON API would be
//! simpler, but it can be turned off, and refuses users who log in with a certificate.

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use hyper::Uri;
use hyper_util::rt::TokioIo;
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use super::{Options, p521};
use crate::messages::{AuthenticateRequest, AuthenticateResponse};

const NO_ANSWER: &str = "no answer within --timeout";
const NO_GRPC: &str = "no answer in gRPC: check the port, http or https, and --source-cert";

/// How often one call logs in again. A token may expire before its call has reached etcd.
const LOGINS_MAX: usize = 3;
/// The end of etcd's error for a token from before a change of its users or roles.
const OUTDATED_TOKEN: &str = "revision of auth store is old";

pub(super) struct Etcd {
    channel: Channel,
    /// The name and password of `--source-user`.
    user: Option<AuthenticateRequest>,
    token: Mutex<Option<String>>,
    timeout: Duration,
}

impl Etcd {
    /// Connects to the etcd that is being imported, and logs in if `--source-user` is set.
    pub(super) async fn connect(options: &Options) -> Result<Etcd> {
        let channel = timeout(options.timeout, dial(options)).await.context(NO_ANSWER)??;
        let split = |user: &String| {
            let (name, password) =
                user.split_once(':').context("write --source-user as NAME:PASSWORD")?;
            anyhow::Ok(AuthenticateRequest { name: name.into(), password: password.into() })
        };
        let etcd = Etcd {
            channel,
            user: options.source_user.as_ref().map(split).transpose()?,
            token: Mutex::default(),
            timeout: options.timeout,
        };
        etcd.log_in(None).await?;
        Ok(etcd)
    }

    /// Gets a token in place of `expired`, unless another call has done that already.
    async fn log_in(&self, expired: Option<&str>) -> Result<()> {
        let mut token = self.token.lock().await;
        if let Some(user) = self.user.as_ref().filter(|_| token.as_deref() == expired) {
            let response = self.send("Auth/Authenticate", user, None).await?;
            let response: AuthenticateResponse = response.map_err(explain)?;
            *token = Some(response.token);
        }
        Ok(())
    }

    /// Calls a method such as `KV/Range`, and logs in again if the token has expired.
    pub(super) async fn call<R: Message + Default + 'static>(
        &self,
        method: &str,
        request: &(impl Message + Clone + 'static),
    ) -> Result<R> {
        let mut logins_left = LOGINS_MAX;
        loop {
            let token = self.token.lock().await.clone();
            match self.send(method, request, token.as_deref()).await? {
                Err(status) if is_expired(&status) && logins_left > 0 => {
                    logins_left -= 1;
                    self.log_in(token.as_deref()).await?;
                }
                response => return response.map_err(explain),
            }
        }
    }

    /// Makes one call. The inner error is etcd's answer, and the outer one says why there is none.
    async fn send<R: Message + Default + 'static>(
        &self,
        method: &str,
        request: &(impl Message + Clone + 'static),
        token: Option<&str>,
    ) -> Result<Result<R, Status>> {
        let path = format!("/etcdserverpb.{method}").parse()?;
        let mut request = Request::new(request.clone());
        if let Some(token) = token {
            request.metadata_mut().insert("token", token.parse()?);
        }
        let mut client = Grpc::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        let exchange = async {
            client.ready().await.context(NO_GRPC)?;
            match client.unary(request, path, ProstCodec::new()).await {
                Ok(response) => Ok(Ok(response.into_inner())),
                // Only a status that tonic has made from another error has a source.
                Err(status) if status.source().is_some() => Err(explain(status).context(NO_GRPC)),
                Err(status) => Ok(Err(status)),
            }
        };
        timeout(self.timeout, exchange).await.context(NO_ANSWER)?
    }
}

fn is_expired(status: &Status) -> bool {
    status.code() == Code::Unauthenticated || status.message().ends_with(OUTDATED_TOKEN)
}

fn explain(status: Status) -> anyhow::Error {
    match status.code() {
        Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated => {
            anyhow!("{}. Log in as root, with --source-user or --source-cert", status.message())
        }
        _ => anyhow!("{}", status.message()),
    }
}

async fn dial(options: &Options) -> Result<Channel> {
    let url: Uri = options.source.parse()?;
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let own = options.source_cert.as_deref().zip(options.source_key.as_deref());
    let config = match (url.scheme_str(), &options.source_ca) {
        (Some("https"), Some(ca)) => Some(tls::foreign_config(ca, own, *p521::ALGORITHMS)?),
        (Some("http"), None) => None,
        _ => bail!("an https URL and --source-ca need each other"),
    };
    let tcp = TcpStream::connect((host, url.port_u16().unwrap_or(2379))).await?;
    tcp.set_nodelay(true)?;
    let Some(mut config) = config else { return begin_http2(url, tcp).await };
    config.alpn_protocols = vec![b"h2".to_vec()];
    let tls = TlsConnector::from(Arc::new(config)).connect(host.to_owned().try_into()?, tcp);
    begin_http2(url, tls.await.map_err(explain_tls)?).await
}

fn explain_tls(error: std::io::Error) -> anyhow::Error {
    let reason = match error.downcast::<tokio_rustls::rustls::Error>() {
        Ok(error) => tls::Refusal::from(error).0.replace("file of --tls", "file of --source-ca"),
        Err(error) => error.to_string(),
    };
    anyhow!(
        "TLS has failed: {}. Check --source-ca and --source-cert",
        reason.replace("--tls", "--source-cert")
    )
}

/// Makes a channel of one socket. It does not connect again after that has closed.
async fn begin_http2(
    url: Uri,
    socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<Channel> {
    let mut socket = Some(TokioIo::new(socket));
    let connector = tower::service_fn(move |_| {
        std::future::ready(socket.take().ok_or("the connection has closed"))
    });
    Endpoint::from(url).connect_with_connector(connector).await.context(NO_GRPC)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::Relaxed;

    use futures_util::future::try_join_all;
    use http_body_util::{BodyExt as _, Full};
    use hyper::body::{Bytes, Incoming};
    use hyper::server::conn::http2::Builder;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioExecutor;

    use super::*;

    /// Connects to a mock of etcd whose tokens count from 1, and which refuses those below
    /// `first_valid` with `refusal`.
    async fn mock(first_valid: usize, refusal: Status) -> Etcd {
        let login_count = AtomicUsize::new(0);
        let respond = move |request: hyper::Request<Incoming>| {
            let token = request.headers().get("token").map(|token| token.to_str().unwrap());
            let (token, status) = match token.map(|token| token.parse::<usize>().unwrap()) {
                None => (login_count.fetch_add(1, Relaxed) + 1, Status::ok("")),
                Some(token) if token < first_valid => (token, refusal.clone()),
                Some(token) => (token, Status::ok("")),
            };
            let message = AuthenticateResponse { header: None, token: token.to_string() };
            let prefix = vec![0, 0, 0, 0, u8::try_from(message.encoded_len()).unwrap()];
            let body = Full::<Bytes>::from([prefix, message.encode_to_vec()].concat());
            let mut trailers = hyper::HeaderMap::new();
            status.add_header(&mut trailers).unwrap();
            let response = hyper::Response::new(body.with_trailers(async { Some(Ok(trailers)) }));
            std::future::ready(Ok::<_, !>(response))
        };
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        let server = Builder::new(TokioExecutor::new());
        tokio::spawn(server.serve_connection(TokioIo::new(theirs), service_fn(respond)));
        Etcd {
            channel: begin_http2(Uri::from_static("http://localhost"), ours).await.unwrap(),
            user: Some(AuthenticateRequest::default()),
            token: Mutex::default(),
            timeout: Duration::from_secs(600),
        }
    }

    /// Makes several calls at once, and returns the tokens with which they have succeeded.
    async fn accepted_tokens(etcd: Etcd) -> Result<Vec<String>> {
        etcd.log_in(None).await?;
        let calls = (0..3).map(|_| etcd.call::<AuthenticateResponse>("KV/Range", &()));
        Ok(try_join_all(calls).await?.into_iter().map(|response| response.token).collect())
    }

    #[tokio::test]
    async fn calls_whose_token_has_expired_share_one_new_login() {
        for refusal in [Status::unauthenticated(""), Status::invalid_argument(OUTDATED_TOKEN)] {
            assert_eq!(accepted_tokens(mock(2, refusal).await).await.unwrap(), ["2"; 3]);
        }
    }

    #[tokio::test]
    async fn a_call_fails_if_etcd_refuses_every_new_token() {
        let etcd = mock(usize::MAX, Status::unauthenticated("invalid auth token")).await;
        assert!(
            accepted_tokens(etcd).await.unwrap_err().to_string().contains("invalid auth token")
        );
    }
}
