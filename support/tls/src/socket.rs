//! A socket with or without TLS.

use std::fmt;
use std::io::{self, ErrorKind, Read, Write};

use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::{Connection, Error};

use crate::certificate::Certificate;
use crate::refusal::Refusal;

/// The maximum number of bytes that are buffered during a handshake, or encrypted at once. The rest
/// stays with the caller.
const BUFFERED_LEN_MAX: usize = 64 << 10;

/// A connection with or without TLS. `S` is the TCP socket, blocking or not. Reading and writing
/// also advance the handshake.
///
/// After `write` has returned `WouldBlock`, the next call must begin with the same bytes: they may
/// be encrypted already. In return, all bytes that it has accepted after the handshake are in the
/// kernel: nothing is left to flush.
pub enum Socket<S> {
    /// A connection without TLS.
    Plain(S),
    /// A connection with TLS, or with a handshake that has failed.
    Tls(Box<Secured<S>>),
}

pub struct Secured<S> {
    socket: S,
    session: Connection,
    /// The number of the caller's bytes that were already encrypted, but whose ciphertext is not
    /// yet fully written to the TCP socket. The caller still counts them as unsent.
    encrypted_len: usize,
    /// Whether the last read has emptied the kernel's buffer.
    drained: bool,
    /// Whether any valid TLS data has arrived.
    heard: bool,
    received_len: usize,
    state: State,
    /// The first bytes, which were read to find out whether they are TLS. They come before those in
    /// the socket.
    first: Vec<u8>,
}

/// The TLS state of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// TLS is optional, and too few bytes have arrived to tell whether the other side uses it.
    Undecided,
    /// Everything is encrypted, after the handshake.
    Secured,
    /// TLS is optional, and the other side does not use it.
    Plain,
    /// The other side does not use TLS, and is told in plain text that it must. Input is read and
    /// dropped.
    NotSecured,
    /// The handshake or a record was invalid. The other side has got an alert. Pending output is
    /// not sent, because it would be unencrypted. Input is dropped, too.
    Failed,
}

/// Whether a connection begins with TLS; `None`: more bytes are needed. A record of a handshake
/// begins with 22, 3 and a minor version that is not 0. A plain kvraft connection begins with the
/// length of a short frame, whose third byte is 0.
fn is_tls(first: &[u8]) -> Option<bool> {
    match first {
        [] | [22] | [22, 3] => None,
        [22, 3, minor, ..] => Some(*minor != 0),
        _ => Some(false),
    }
}

impl<S> Socket<S> {
    pub(crate) fn with_session(socket: S, mut session: Connection) -> Socket<S> {
        session.set_buffer_limit(Some(BUFFERED_LEN_MAX));
        let state = State::Secured;
        let first = Vec::new();
        Socket::Tls(Box::new(Secured {
            socket,
            session,
            encrypted_len: 0,
            drained: false,
            heard: false,
            received_len: 0,
            state,
            first,
        }))
    }

    /// Makes TLS optional for an accepted socket. The first bytes of the other side decide.
    #[must_use]
    pub fn or_plain(mut self) -> Socket<S> {
        if let Socket::Tls(secured) = &mut self {
            secured.state = State::Undecided;
        }
        self
    }

    /// Returns the TCP socket.
    pub fn tcp(&self) -> &S {
        match self {
            Socket::Plain(socket) => socket,
            Socket::Tls(secured) => &secured.socket,
        }
    }

    /// Returns the TCP socket, so that it can be registered with a poller. Reading or writing it
    /// would break the session.
    pub fn tcp_mut(&mut self) -> &mut S {
        match self {
            Socket::Plain(socket) => socket,
            Socket::Tls(secured) => &mut secured.socket,
        }
    }

    /// Whether the next read would find nothing, given that the last one did not fill its buffer.
    /// Always true without TLS.
    pub fn is_drained(&self) -> bool {
        match self {
            Socket::Plain(_) => true,
            Socket::Tls(secured) => secured.drained,
        }
    }

    /// Whether TLS handshake bytes are waiting to be written. If so, call `flush` once the socket
    /// is writable.
    pub fn is_unflushed(&self) -> bool {
        matches!(
            self,
            Socket::Tls(secured) if secured.state == State::Secured && secured.session.wants_write()
        )
    }

    /// Returns the number of bytes whose ciphertext waits for the socket to be writable.
    pub fn encrypted_len(&self) -> usize {
        if let Socket::Tls(secured) = self { secured.encrypted_len } else { 0 }
    }

    /// Whether the connection uses TLS.
    pub fn is_encrypted(&self) -> bool {
        matches!(self, Socket::Tls(secured) if secured.state == State::Secured)
    }

    /// Returns the certificate of the other side, if it has shown one.
    pub fn certificate(&self) -> Option<Certificate<'_>> {
        Certificate::parse(self.chain().first()?)
    }

    pub(crate) fn chain(&self) -> &[CertificateDer<'static>] {
        let Socket::Tls(secured) = self else { return &[] };
        secured.session.peer_certificates().unwrap_or_default()
    }

    /// Returns the number of encrypted bytes that have arrived, those of the handshake included.
    pub fn received_len(&self) -> usize {
        if let Socket::Tls(secured) = self { secured.received_len } else { 0 }
    }

    /// Checks that the certificate of the other side contains this name. Without TLS the check
    /// passes.
    ///
    /// # Errors
    /// If the other side has shown no certificate, or one that is invalid or lacks the name.
    pub fn check_name(&self, name: &str) -> Result<(), Refusal> {
        let Socket::Tls(secured) = self else { return Ok(()) };
        if secured.state == State::Plain {
            return Ok(());
        }
        let certificate = secured
            .session
            .peer_certificates()
            .and_then(<[_]>::first)
            .ok_or(Error::NoCertificatesPresented)?;
        verify_server_name(&ParsedCertificate::try_from(certificate)?, &server_name(name)?)?;
        Ok(())
    }
}

/// Checks that a certificate can name this member or host.
///
/// # Errors
/// If `name` is neither a valid DNS name nor an IP address.
pub fn check_name(name: &str) -> Result<(), Refusal> {
    server_name(name).map(drop)
}

/// Converts a host or member name into the form that certificates are checked against.
pub(crate) fn server_name(name: &str) -> Result<ServerName<'static>, Refusal> {
    ServerName::try_from(name.to_owned()).map_err(|_| {
        Refusal(format!("no certificate can name {name:?}: with TLS, names must be valid in DNS"))
    })
}

impl<S: Read + Write> Socket<S> {
    /// Tells the other side that nothing follows. The caller then shuts the TCP socket down.
    pub fn finish(&mut self) {
        if let Socket::Tls(secured) = self
            && secured.state == State::Secured
        {
            secured.session.send_close_notify();
            let _ = secured.flush(); // close_notify is optional here: every frame has its length
        }
    }
}

impl<S: Read + Write> Read for Socket<S> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        match self {
            Socket::Plain(socket) => socket.read(bytes),
            Socket::Tls(secured) => secured.read(bytes),
        }
    }
}

impl<S: Read + Write> Write for Socket<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Socket::Plain(socket) => socket.write(bytes),
            Socket::Tls(secured) => secured.write(bytes),
        }
    }

    /// Writes pending handshake bytes.
    fn flush(&mut self) -> io::Result<()> {
        match self {
            Socket::Plain(_) => Ok(()),
            Socket::Tls(secured) => secured.flush(),
        }
    }
}

impl<S: Read + Write> Secured<S> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        while self.state == State::Undecided {
            let mut byte = [0];
            if self.socket.read(&mut byte)? == 0 {
                return Ok(0);
            }
            self.first.extend(byte);
            self.state = match is_tls(&self.first) {
                None => State::Undecided,
                Some(true) => State::Secured,
                Some(false) => State::Plain,
            };
        }
        if self.state != State::Secured {
            return Input {
                socket: &mut self.socket,
                drained: &mut self.drained,
                first: &mut self.first,
            }
            .read(bytes);
        }
        // This loop ends soon, because rustls accepts only a few records without content.
        loop {
            match self.session.reader().read(bytes) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // Every frame has its length, so a missing close_notify cannot hide a truncation.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(0),
                result => return result,
            }
            let mut input = Input {
                socket: &mut self.socket,
                drained: &mut self.drained,
                first: &mut self.first,
            };
            match self.session.read_tls(&mut input)? {
                0 => return Ok(0),
                len => self.received_len += len,
            }
            match self.session.process_new_packets() {
                Ok(_) => {
                    self.heard = true;
                    // If the socket is full, the rest goes with the next write or flush.
                    match self.flush() {
                        Err(error)
                            if !matches!(
                                error.kind(),
                                ErrorKind::WouldBlock | ErrorKind::Interrupted
                            ) =>
                        {
                            return Err(error);
                        }
                        _ => {}
                    }
                }
                Err(error) => return Err(self.fail(error).into()),
            }
        }
    }

    fn fail(&mut self, error: Error) -> Refusal {
        if matches!(error, Error::InvalidMessage(_)) && !self.heard {
            self.state = State::NotSecured;
            return Refusal::not_tls(matches!(self.session, Connection::Client(_)));
        }
        let _ = self.flush(); // the alert
        self.state = State::Failed;
        Refusal::from(error)
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.state {
            State::Secured => {}
            State::Undecided => return Err(ErrorKind::WouldBlock.into()),
            State::Plain | State::NotSecured => return self.socket.write(bytes),
            State::Failed => return Err(ErrorKind::BrokenPipe.into()),
        }
        if self.encrypted_len == 0 {
            self.flush()?;
            self.encrypted_len = self.session.writer().write(bytes)?;
            if self.encrypted_len == 0 {
                // The handshake is not finished, and the buffer that waits for it is full.
                return Err(ErrorKind::WouldBlock.into());
            }
        }
        self.flush()?;
        Ok(std::mem::take(&mut self.encrypted_len))
    }

    fn flush(&mut self) -> io::Result<()> {
        while self.session.wants_write() {
            if self.session.write_tls(&mut self.socket)? == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }
}

/// Reads from the TCP socket. Notes whether a read has emptied the kernel's buffer: then the caller
/// need not ask again before the next event.
struct Input<'a, S> {
    socket: &'a mut S,
    drained: &'a mut bool,
    first: &'a mut Vec<u8>,
}

impl<S: Read> Read for Input<'_, S> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if !self.first.is_empty() {
            let count = self.first.as_slice().read(bytes)?;
            self.first.drain(..count);
            *self.drained = false;
            return Ok(count);
        }
        let count = self.socket.read(bytes)?;
        *self.drained = count < bytes.len();
        Ok(count)
    }
}

impl<S: fmt::Debug> fmt::Debug for Socket<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = if matches!(self, Socket::Plain(_)) { "Plain" } else { "Tls" };
        f.debug_tuple(name).field(self.tcp()).finish()
    }
}
