//! `kvnode init --join`: a new member asks any other for its id and for the members' addresses.
//! Everything else comes with the log. `kvnode run --peer` greets members in the same way.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use tls::Socket;
use wire::address::Address;
use wire::limits::WELCOME_BODY_LEN_MAX;
use wire::{DecodeError, Frame, FrameBuffer, Hello, Invitation, RefusedReason};

use crate::exit::{Exit, Failure};

/// The timeout for connecting to a member, and for each read of its answer.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// How long a refused request to join is retried, because a member may learn of the new member a
/// little later than the operator does.
const LEARN_MAX: Duration = Duration::from_secs(1);

/// The advice that is appended when a member refuses a join for a reason that may only mean that it
/// has not yet applied the latest membership change.
const IT_MAY_LAG: &str = "\n  If you have already done that, this member may be behind: \
                          give --join the leader's address";

/// Asks the members at these addresses until one gives an invitation: the cluster id, node id and
/// member list with which the node `name` joins. With TLS the certificate of each member must
/// contain the name that is paired with its address.
pub(crate) fn invitation(
    members: &[(Address, String)],
    name: &str,
    tls: Option<&tls::Client>,
) -> Result<Invitation, Failure> {
    let begun = Instant::now();
    loop {
        let mut refusal = None;
        let mut silent = Vec::new();
        for (member, named) in members {
            match greet(
                member,
                named,
                &Hello::Join { name: name.to_owned() },
                tls,
                wire::decode_invitation,
            ) {
                Ok((Ok(Invitation { origin: None, .. }), _)) => {
                    refusal = Some(format!(
                        "{member} refuses: this cluster was never complete: `kvnode init \
                         --cluster` makes its first members"
                    ))
                }
                Ok((Ok(invitation), _)) => return Ok(invitation),
                Ok((Err(refused), _)) => {
                    let advice = match refused.reason {
                        RefusedReason::NotAMember | RefusedReason::WrongDisk => IT_MAY_LAG,
                        _ => "",
                    };
                    refusal = Some(format!("{member} refuses: {}{advice}", refused.message))
                }
                Err(error) => silent.push(format!("{member}: {error:#}")),
            }
        }
        match refusal {
            // sleeps because there is no notification when a member learns of the new one
            Some(_) if begun.elapsed() < LEARN_MAX => std::thread::sleep(LEARN_MAX / 20),
            Some(refusal) => return Err(Exit::Config.with_message(refusal)),
            None => {
                let silent = silent.join("; ");
                let message = format!(
                    "--join: no member answers ({silent}). Name a running one, by its address for \
                     clients or nodes"
                );
                return Err(Exit::Io.with_message(message));
            }
        }
    }
}

/// Connects to `member`, trying each IP address of its host name in turn. If all fail, the error
/// lists these addresses, each with its failure.
fn connect(member: &Address) -> anyhow::Result<TcpStream> {
    let mut errors = Vec::new();
    for socket in tls::look_up_all(member).map_err(anyhow::Error::msg)? {
        match TcpStream::connect_timeout(&socket, ANSWER_MAX) {
            Ok(stream) => return Ok(stream),
            Err(error) if member.literal().is_some() => return Err(error.into()),
            Err(error) => errors.push(format!("{}: {error}", socket.ip())),
        }
    }
    errors.sort(); // name servers change the order, and each new text would be logged
    anyhow::bail!(errors.join(", "))
}

/// Connects to a member, greets it and decodes its answer. With TLS its certificate must name
/// `named`.
pub(crate) fn greet<T>(
    member: &Address,
    named: &str,
    hello: &Hello,
    tls: Option<&tls::Client>,
    decode: impl Fn(Frame<'_>) -> Result<T, DecodeError>,
) -> anyhow::Result<(T, Socket<TcpStream>)> {
    let stream = connect(member)?;
    stream.set_read_timeout(Some(ANSWER_MAX))?;
    let mut stream = match tls {
        Some(tls) => tls.connect(stream, named)?,
        None => Socket::Plain(stream),
    };
    let mut greeting = Vec::new();
    wire::encode_hello(hello, &mut greeting);
    stream.write_all(&greeting)?;
    let mut buffer = FrameBuffer::new(WELCOME_BODY_LEN_MAX);
    loop {
        if let Some(frame) = buffer.next()? {
            return Ok((decode(frame)?, stream));
        }
        let count = stream.read(buffer.space())?;
        anyhow::ensure!(count > 0, "it closed the connection: is it a node of kvraft?");
        buffer.filled(count);
    }
}
