//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytesize::ByteSize;
use clap::{ArgGroup, Args, Parser, Subcommand};
use clerk::internal::adaptive_if_default;
use hyper::Uri;
use wire::address::{Address, AddressError};
use wire::limits::TXN_ITEMS_MAX;

use crate::limits::REQUEST_LEN_MAX;

const EXAMPLES: &str = "Examples:
  kvetcd --endpoints 127.0.0.1:7117
  etcdctl --endpoints 127.0.0.1:2379 put greeting hello

  kvetcd --listen 0.0.0.0:2379 --tls server-gateway.pem --advertise https://db1:2379 \\
      --endpoints db1,db2,db3 --cluster-tls client-gateway.pem

docs/guide/etcd.md translates etcd's options.

Exit codes: 0 stopped by a signal, 64 wrong usage, 70 internal error,
75 address in use or cluster replaced, 78 unusable setting";

/// Serves etcd's v3 API from a kvraft cluster, over gRPC and as JSON
#[derive(Parser, Debug)]
#[command(name = "kvetcd", version, after_help = EXAMPLES)]
#[command(group(ArgGroup::new("served").args(["tls", "tls_cert"])))]
#[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
pub(crate) struct Options {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,

    /// Where to serve etcd's clients, /health and /metrics
    #[arg(long, env = "KVETCD_LISTEN", value_name = "HOST:PORT", value_parser = listen)]
    #[arg(default_value = "127.0.0.1:2379")]
    pub(crate) listen: Address,
    /// The member list: the URL of this gateway, then those of the others [default: the address
    /// that the client has reached]
    #[arg(long, env = "KVETCD_ADVERTISE", value_name = "URL,...", value_delimiter = ',')]
    #[arg(value_parser = url)]
    pub(crate) advertise: Vec<String>,

    /// Serve with TLS. FILE has a certificate, its key, and the CA of the clients' certificates:
    /// `kvnode certs server` makes it
    #[arg(long, env = "KVETCD_TLS", value_name = "FILE")]
    tls: Option<PathBuf>,
    /// Instead of --tls: the certificate
    #[arg(long, env = "KVETCD_TLS_CERT", value_name = "FILE")]
    #[arg(requires_all = ["tls_key", "tls_ca"])]
    tls_cert: Option<PathBuf>,
    /// The private key of --tls-cert
    #[arg(long, env = "KVETCD_TLS_KEY", value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// With --tls-cert: the CA of the clients' certificates, and its revocation lists
    #[arg(long, env = "KVETCD_TLS_CA", value_name = "FILE", requires = "tls_cert")]
    tls_ca: Option<PathBuf>,
    /// Serve other machines without TLS
    #[arg(long, env = "KVETCD_INSECURE")]
    insecure: bool,

    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    /// Clients whose certificate has one of these names act as the gateway's own user
    #[arg(long, env = "KVETCD_LEND_TO", value_name = "NAME,...", value_delimiter = ',')]
    #[arg(requires = "served")]
    pub(crate) lend_to: Vec<String>,
    /// All clients without a token act as the gateway's own user. Only if --listen is on loopback
    #[arg(long, env = "KVETCD_LEND_TO_LOOPBACK")]
    pub(crate) lend_to_loopback: bool,

    /// How long a call is retried at the cluster. 5s grows up to 30s while the cluster is slow
    #[arg(long, env = "KVETCD_TIMEOUT", value_name = "TIME", value_parser = time)]
    #[arg(default_value = "5s")]
    pub(crate) timeout: Duration,
    /// How long a client may take to send a request or to read from a watch, and how long a
    /// reply waits for memory
    #[arg(long, env = "KVETCD_CLIENT_TIMEOUT", value_name = "TIME", value_parser = time)]
    #[arg(default_value = "30s")]
    pub(crate) client_timeout: Duration,
    /// How often an idle watcher with progress_notify is told the revision
    #[arg(long, env = "KVETCD_PROGRESS_INTERVAL", value_name = "TIME", value_parser = time)]
    #[arg(default_value = "5s")]
    pub(crate) progress_interval: Duration,
    /// Memory for requests, replies and watchers. A single larger reply may exceed it [default:
    /// about a quarter of the memory, and 1GiB at most]
    #[arg(long, env = "KVETCD_MAX_BUFFER_BYTES", value_name = "SIZE", value_parser = size)]
    pub(crate) max_buffer_bytes: Option<usize>,
    /// The most operations in each list of a transaction. All its lists together have 2048 at most
    #[arg(long, env = "KVETCD_MAX_TXN_OPS", value_name = "N", value_parser = txn_ops)]
    #[arg(default_value = "128")]
    pub(crate) max_txn_ops: usize,
    /// The longest request, after decompression. At most 1600KiB; a value has 1.5MiB at most
    #[arg(long, env = "KVETCD_MAX_REQUEST_BYTES", value_name = "SIZE", value_parser = request_size)]
    #[arg(default_value = "1536KiB")]
    pub(crate) max_request_bytes: usize,
    /// The version of etcd that clients are told. It changes no behaviour of the gateway
    #[arg(long, env = "KVETCD_ETCD_VERSION", value_name = "X.Y.Z", value_parser = version)]
    #[arg(default_value = "3.6.5")]
    pub(crate) etcd_version: String,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Copy all keys and leases from a running etcd, whose writers have stopped, into the cluster
    Import(crate::import::Options),
}

// How to reach the nodes. A doc comment would replace the summary in `--help`.
#[derive(Args, Debug)]
#[command(group(
    ArgGroup::new("own").args(["cluster_tls", "cluster_cert", "token_file"]).multiple(true)
))]
pub(crate) struct ClusterOptions {
    /// Some nodes of the cluster
    #[arg(long, env = "KVETCD_ENDPOINTS", value_name = "HOST:PORT,...", value_delimiter = ',')]
    #[arg(value_parser = clerk::parse_endpoint, default_value = "127.0.0.1:7117")]
    pub(crate) endpoints: Vec<String>,
    /// Reach the nodes with TLS. FILE has this program's certificate, its key, and the CA of the
    /// nodes: `kvnode certs client` makes it
    #[arg(long, env = "KVETCD_CLUSTER_TLS", value_name = "FILE")]
    #[arg(conflicts_with_all = ["cluster_ca", "cluster_cert", "cluster_key"])]
    cluster_tls: Option<PathBuf>,
    /// Instead of --cluster-tls: the CA of the nodes
    #[arg(long, env = "KVETCD_CLUSTER_CA", value_name = "FILE", requires = "own")]
    cluster_ca: Option<PathBuf>,
    /// With --cluster-ca: this program's certificate
    #[arg(long, env = "KVETCD_CLUSTER_CERT", value_name = "FILE")]
    #[arg(requires_all = ["cluster_ca", "cluster_key"])]
    cluster_cert: Option<PathBuf>,
    /// The private key of --cluster-cert
    #[arg(long, env = "KVETCD_CLUSTER_KEY", value_name = "FILE", requires = "cluster_cert")]
    cluster_key: Option<PathBuf>,
    /// This program's token. The user of a gateway needs no role, unless its rights are lent
    #[arg(long, env = "KVETCD_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,
}

impl Options {
    /// Fails if other machines could reach the gateway without TLS or with `--lend-to-loopback`.
    /// `--insecure` permits the former.
    pub(crate) fn check_exposure(&self, is_loopback: bool) -> Result<()> {
        let listen = &self.listen;
        ensure!(
            is_loopback || self.insecure || self.served_files().is_some(),
            "other machines can reach --listen {listen}: add --tls FILE, which `kvnode certs \
             server NAME HOST` makes, or --insecure in a network that you trust"
        );
        ensure!(
            is_loopback || !self.lend_to_loopback,
            "other machines can reach --listen {listen}: replace --lend-to-loopback with --tls \
             FILE --lend-to NAME"
        );
        Ok(())
    }

    /// Returns the TLS files with which clients are served, or `None` without TLS.
    pub(crate) fn served_files(&self) -> Option<tls::Files> {
        self.tls.clone().map(tls::Files::in_one).or_else(|| {
            let cert = self.tls_cert.clone()?;
            let key = self.tls_key.clone()?;
            Some(tls::Files { cert, key, ca: self.tls_ca.clone()? })
        })
    }

    /// Returns the options of the clerk with which the gateway makes requests as its own user.
    pub(crate) fn clerk(&self) -> Result<clerk::Options> {
        Ok(self.cluster.clerk()?.with_timeout(adaptive_if_default(self.timeout)))
    }
}

impl ClusterOptions {
    /// Returns whether the gateway identifies itself to the nodes.
    pub(crate) fn has_credentials(&self) -> bool {
        self.cluster_tls.is_some() || self.cluster_cert.is_some() || self.token_file.is_some()
    }

    /// Returns clerk options with the TLS files and the token file that these flags name. Fails if
    /// the TLS files cannot be loaded.
    pub(crate) fn clerk(&self) -> Result<clerk::Options> {
        let [ca, cert, key] = [&self.cluster_ca, &self.cluster_cert, &self.cluster_key]
            .map(|file| file.as_deref().or(self.cluster_tls.as_deref()));
        Ok(clerk::Options::default()
            .with_tls(ca.map(|ca| tls::Client::load(ca, cert.zip(key))).transpose()?)
            .with_token_file(self.token_file.clone()))
    }
}

fn listen(text: &str) -> Result<Address, AddressError> {
    Address::with_default_port(text, 2379)
}

pub(crate) fn url(text: &str) -> Result<String> {
    let is_valid =
        |url: Uri| matches!(url.scheme_str(), Some("http" | "https")) && url.path() == "/";
    ensure!(text.parse().is_ok_and(is_valid), "write a URL such as https://db1:2379");
    Ok(text.trim_end_matches('/').to_owned())
}

pub(crate) fn time(text: &str) -> Result<Duration> {
    let time = cli::parse_duration(text)?;
    ensure!((10..=86_400_000).contains(&time.as_millis()), "choose a time from 10ms to 24h");
    Ok(time)
}

fn size(text: &str) -> Result<usize> {
    let size = ByteSize(cli::parse_size(text).map_err(anyhow::Error::msg)?);
    ensure!(ByteSize::mib(16) <= size, "choose a size of at least 16MiB");
    Ok(size.0.try_into()?)
}

fn request_size(text: &str) -> Result<usize> {
    let size = cli::parse_size(text).map_err(anyhow::Error::msg)?.try_into()?;
    ensure!(
        (1024..=REQUEST_LEN_MAX).contains(&size),
        "choose 1024 to {REQUEST_LEN_MAX} bytes, which is the limit of the nodes"
    );
    Ok(size)
}

fn txn_ops(text: &str) -> Result<usize> {
    let count = text.parse()?;
    ensure!(
        (1..=TXN_ITEMS_MAX).contains(&count),
        "choose 1 to {TXN_ITEMS_MAX}, which is the limit of the nodes"
    );
    Ok(count)
}

fn version(text: &str) -> Result<String> {
    let are_numbers = text.split('.').map(|part| part.parse::<u16>().is_ok());
    ensure!(are_numbers.eq([true; 3]), "write three numbers, such as 3.5.24");
    Ok(text.to_owned())
}
