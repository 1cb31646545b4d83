//! Bootstrap addresses (`--peer`) say where other members are now, for a start after all have
//! moved. This node greets each address until it is answered. The answer names the member, and the
//! greeting tells it where this node is: from then on the links of both connect them, and they tell
//! the other members.
//!
//! Each greeting blocks, so it runs on a thread of its own, which ends with the answer.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use node::limits::BOOTSTRAP_RETRY_US;
use wire::address::Address;
use wire::{Hello, PeerHello, Refused, RefusedReason};

use crate::commands::join::greet;
use crate::exit::{Exit, Failure, OrExit};

#[derive(Default)]
pub(crate) struct Bootstrap {
    addresses: Vec<Address>,
    answers: Option<Receiver<Answer>>,
    /// The last problem that was logged for each address. It is not logged again with every
    /// attempt.
    logged: Vec<(Address, String)>,
}

struct Answer {
    address: Address,
    outcome: anyhow::Result<Result<PeerHello, Refused>>,
}

impl Bootstrap {
    pub(crate) fn new(addresses: Vec<Address>) -> Bootstrap {
        Bootstrap { addresses, ..Bootstrap::default() }
    }

    /// Starts a thread for each bootstrap address, which greets it until it answers. With
    /// `or_plain`, every second attempt is made without TLS.
    pub(crate) fn greet(
        &mut self,
        hello: &Hello,
        tls: Option<&tls::Client>,
        or_plain: bool,
    ) -> Result<(), Failure> {
        let (sender, answers) = channel();
        for address in std::mem::take(&mut self.addresses) {
            let hello = hello.clone();
            let tls = tls.cloned();
            let sender = sender.clone();
            let greet =
                move || greet_until_answered(&address, &hello, tls.as_ref(), or_plain, &sender);
            std::thread::Builder::new()
                .name("bootstrap".to_owned())
                .spawn(greet)
                .or_exit(Exit::Io, || "cannot start a thread")?;
        }
        self.answers = Some(answers);
        Ok(())
    }

    /// Logs the answers that have arrived, and passes each member's greeting to `accept`. Returns
    /// whether any member was accepted.
    pub(crate) fn take_answers(
        &mut self,
        mut accept: impl FnMut(&PeerHello) -> Result<(), Refused>,
    ) -> bool {
        let mut any = false;
        while let Some(Answer { address, outcome }) =
            self.answers.as_ref().and_then(|answers| answers.try_recv().ok())
        {
            let outcome =
                outcome.map(|answer| answer.and_then(|hello| accept(&hello).map(|()| hello)));
            match outcome {
                Ok(Ok(hello)) => {
                    tracing::info!("--peer {address}: {} answers", hello.name);
                    any = true;
                }
                Ok(Err(refused)) => match wrong_address(&refused) {
                    Some(what) => {
                        self.log_once(&address, format!("{what}; it is ignored from now on"), "")
                    }
                    None => self.log_once(&address, refused.message, ""),
                },
                Err(error) => self.log_once(
                    &address,
                    "no answer yet".to_owned(),
                    &format!(": {error:#}; trying again"),
                ),
            }
        }
        any
    }

    /// Logs a problem unless it was the last one logged for this address. `details` are not
    /// compared.
    fn log_once(&mut self, address: &Address, problem: String, details: &str) {
        if !self.logged.iter().any(|(logged, last)| (logged, last) == (address, &problem)) {
            tracing::warn!("--peer {address}: {problem}{details}");
            self.logged.retain(|(logged, _)| logged != address);
            self.logged.push((address.clone(), problem));
        }
    }
}

fn greet_until_answered(
    address: &Address,
    hello: &Hello,
    tls: Option<&tls::Client>,
    or_plain: bool,
    answers: &Sender<Answer>,
) {
    for attempt in 0.. {
        let tls = tls.filter(|_| !or_plain || attempt % 2 == 0);
        let outcome = greet(address, &address.host(), hello, tls, wire::decode_peer_welcome)
            .and_then(|(answer, socket)| {
                if let Ok(hello) = &answer {
                    socket.check_name(&hello.name)?;
                }
                Ok(answer)
            });
        let is_last = match &outcome {
            Ok(Ok(_)) => true,
            Ok(Err(refused)) => wrong_address(refused).is_some(),
            Err(_) => false,
        };
        // The receiver is gone when the node stops.
        if answers.send(Answer { address: address.clone(), outcome }).is_err() || is_last {
            return;
        }
        // sleeps because there is no notification when the address begins to answer
        std::thread::sleep(Duration::from_micros(BOOTSTRAP_RETRY_US));
    }
}

/// Returns why the address cannot belong to another member, if the refusal shows that.
fn wrong_address(refused: &Refused) -> Option<&'static str> {
    match refused.reason {
        RefusedReason::WrongCluster => Some("this address belongs to another cluster"),
        RefusedReason::WrongNode => Some("this is the address of this node itself"),
        RefusedReason::NotHello => Some("this address is for clients, not for nodes"),
        // The links to the members say why, if it is true.
        RefusedReason::NotAMember | RefusedReason::Invited => {
            Some("the node at this address does not count this one as a member")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_does_not_answer_is_logged_once() {
        let (sender, answers) = channel();
        let mut bootstrap = Bootstrap { answers: Some(answers), ..Bootstrap::default() };
        let address: Address = "h:1".parse().expect("an address");
        for why in ["timed out", "connection refused"] {
            sender
                .send(Answer { address: address.clone(), outcome: Err(anyhow::anyhow!(why)) })
                .expect("it is received");
            assert!(!bootstrap.take_answers(|_| Ok(())));
            assert_eq!(bootstrap.logged, [(address.clone(), "no answer yet".to_owned())], "{why}");
        }
    }
}
