"""The connections to the nodes: URLs, TLS, the token, and which node to ask next."""

import ipaddress
import os
import ssl
from collections.abc import Iterable, Mapping

import urllib3
from urllib3.connection import HTTPSConnection
from urllib3.exceptions import (
    ClosedPoolError,
    ConnectTimeoutError,
    LocationParseError,
    NewConnectionError,
)

File = str | os.PathLike[str]

DEFAULT_URL = "http://127.0.0.1:7317"

# The idle connections that are kept for each node. Further threads connect for each request.
IDLE_CONNECTIONS_MAX = 128

NETWORK_ERRORS = (urllib3.exceptions.HTTPError, OSError)

# The network errors that occur before any byte of a request is sent.
NOT_SENT = (ConnectTimeoutError, NewConnectionError, ClosedPoolError)


class Nodes:
    """The nodes or proxies of one cluster. All threads use the same one until it fails."""

    def __init__(
        self,
        urls: str | Iterable[str] | None,
        token: str | None,
        *,
        ca: File | None,
        cert: File | None,
        key: File | None,
        token_without_tls: bool,
    ) -> None:
        if urls is None:
            urls = os.environ.get("KVRAFT_URLS", DEFAULT_URL)
        self.urls = [parse_url(url) for url in (urls.split(",") if isinstance(urls, str) else urls)]
        if not self.urls:
            raise ValueError(f"name at least one URL, such as {DEFAULT_URL}")
        plain = [url for url in self.urls if url.scheme == "http"]
        if plain and (ca or cert):
            raise ValueError(f"{plain[0]} has no TLS, so write https:// to use ca and cert")
        self._tls = tls_context(ca, cert, key) if key or len(plain) < len(self.urls) else None
        self._headers = authorization(token or os.environ.get("KVRAFT_TOKEN"))
        remote = [url for url in plain if not is_loopback(url)]
        if self._headers and remote and not token_without_tls:
            raise ValueError(
                f"the token would travel unencrypted to {remote[0]}: write https://, "
                "or allow that with token_without_tls=True"
            )
        self.current = 0
        """The index of the node to ask first."""
        self._replace_pools()

    def request(
        self,
        node: int,
        method: str,
        target: str,
        body: bytes | None,
        headers: Mapping[str, str],
        *,
        timeout: float,
        streams: bool,
    ) -> urllib3.BaseHTTPResponse:
        """Sends a request once to the node with this index. Raises one of NETWORK_ERRORS."""
        if self._pid != os.getpid():
            # After a fork, two processes would read each other's responses.
            self._replace_pools()
        return self._pools[node].urlopen(
            method,
            (self.urls[node].path or "") + target,
            body,
            {**self._headers, **headers},
            retries=False,
            redirect=False,
            assert_same_host=False,
            timeout=timeout,
            preload_content=not streams,
        )

    def leave(self, node: int) -> int:
        """Makes later requests avoid a node that has failed, and returns the node after it."""
        following = (node + 1) % len(self.urls)
        if self.current == node:
            self.current = following
        return following

    def close(self) -> None:
        """Closes the idle connections. A later request opens a new one."""
        pools = self._pools
        self._replace_pools()
        for pool in pools:
            pool.close()

    def _replace_pools(self) -> None:
        self._pools = [self._new_pool(url) for url in self.urls]
        self._pid = os.getpid()

    def _new_pool(self, url: urllib3.util.Url) -> urllib3.HTTPConnectionPool:
        if url.scheme == "http":
            return urllib3.connection_from_url(url.url, maxsize=IDLE_CONNECTIONS_MAX)
        pool = urllib3.connection_from_url(
            url.url, maxsize=IDLE_CONNECTIONS_MAX, ssl_context=self._tls
        )
        pool.ConnectionCls = TlsConnection
        return pool


class TlsConnection(HTTPSConnection):
    """A connection whose failed handshake cannot be taken for a lost response."""

    def connect(self) -> None:
        try:
            super().connect()
        except OSError as error:
            raise NewConnectionError(self, "the TLS handshake has failed") from error


def root_cause(error: BaseException) -> BaseException:
    """Returns the error of the socket or of TLS that urllib3 has wrapped, or else `error`."""
    inner = error.__cause__ or next((arg for arg in error.args if isinstance(arg, Exception)), None)
    return error if inner is None else root_cause(inner)


def is_tls_mismatch(error: BaseException) -> bool:
    """Returns whether one side has rejected the other's TLS, which waiting does not cure."""
    closed = ssl.SSLEOFError | ssl.SSLZeroReturnError | ssl.SSLSyscallError
    return isinstance(error, ssl.SSLError) and not isinstance(error, closed)


def parse_url(text: str) -> urllib3.util.Url:
    if "@" in text:
        raise ValueError("a URL cannot have a user or a password: pass a token instead")
    wrong = ValueError(f"{text!r} is not a URL such as {DEFAULT_URL}")
    try:
        url = urllib3.util.parse_url(text.strip().rstrip("/"))
    except LocationParseError:
        raise wrong from None
    if url.scheme not in ("http", "https") or not url.host or url.query or url.fragment:
        raise wrong
    return url


def is_loopback(url: urllib3.util.Url) -> bool:
    try:
        return ipaddress.ip_address(str(url.host).strip("[]")).is_loopback
    except ValueError:
        return url.host == "localhost"


def authorization(token: str | None) -> dict[str, str]:
    """Returns the header for a token, which may be the whole text of a token's file."""
    if not token:
        return {}
    token = token.removeprefix("\ufeff").strip()
    if not (token and token.isascii() and token.isprintable()):
        raise ValueError("the token must be one line of ASCII text")
    return {"Authorization": f"Bearer {token}"}


def tls_context(ca: File | None, cert: File | None, key: File | None) -> ssl.SSLContext:
    """Returns settings that trust `ca`, or else `SSL_CERT_FILE` and the CAs of the system."""
    if key and not cert:
        raise ValueError("key is the private key of cert, so give both")
    try:
        context = ssl.create_default_context(cafile=ca)
    except OSError as error:
        raise ValueError(f"cannot load the CA from {ca}: {error}") from error
    if cert:
        try:
            context.load_cert_chain(cert, key)
        except OSError as error:
            files = f"{cert} and {key}" if key else cert
            raise ValueError(
                f"cannot load a certificate with its key from {files}: {error}"
            ) from error
    return context
