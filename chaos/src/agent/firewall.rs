//! Adds and removes the iptables rules of network faults on the host of a deployed node. Each rule
//! names a TCP port of the cluster, so no other traffic is affected. It also has a comment with its
//! fault's *tag*, a random number, so no other rule is ever removed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::exit::{Exit, Failure};
use crate::fault::effect::Effect;
use crate::host::programs;

/// One rule of iptables or ip6tables.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Rule {
    pub(crate) chain: Chain,
    /// The source address. `0.0.0.0` or `::` matches every address of its family.
    pub(crate) from: IpAddr,
    /// The destination address, of the same IP family as `from`.
    pub(crate) to: IpAddr,
    pub(crate) port: Port,
    pub(crate) action: Action,
}

/// Whether a rule is for the packets that arrive at this host, or for those that leave it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, strum::Display)]
#[strum(serialize_all = "UPPERCASE")]
pub(crate) enum Chain {
    Input,
    Output,
}

/// The TCP source or destination port that a firewall rule matches.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Port {
    Source(u16),
    Destination(u16),
}

/// What a firewall rule does with the packets that it matches.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Action {
    /// Count the packets, and let them pass.
    Count,
    Drop,
    /// Drop this fraction of the packets, from 0 to 1, at random.
    Lose(f64),
    /// Reject the packets with a TCP reset.
    Reset,
}

impl Rule {
    fn program(&self) -> &'static str {
        if self.from.is_ipv4() { "iptables" } else { "ip6tables" }
    }

    /// Returns the chain and the arguments of the rule, as `iptables-restore` takes them.
    fn words(&self, comment: &str) -> String {
        let mut line = format!("{} -p tcp", self.chain);
        for (flag, address) in [("-s", self.from), ("-d", self.to)] {
            if !address.is_unspecified() {
                let _ = write!(line, " {flag} {address}");
            }
        }
        let port = match self.port {
            Port::Source(port) => format!("--sport {port}"),
            Port::Destination(port) => format!("--dport {port}"),
        };
        let action = match self.action {
            Action::Count => String::new(),
            Action::Drop => " -j DROP".into(),
            Action::Lose(share) => {
                format!(" -m statistic --mode random --probability {share:.6} -j DROP")
            }
            // The resets themselves must pass the rule for the opposite direction.
            Action::Reset => " ! --tcp-flags RST RST -j REJECT --reject-with tcp-reset".into(),
        };
        format!("{line} -m comment --comment {comment} -m tcp {port}{action}")
    }
}

/// Inserts a fault's rules at the top of their chains, with `tag` in their comments. Fails if the
/// firewall cannot be listed, because the rules could then not be found again.
pub(super) fn add(tag: u64, rules: &[Rule]) -> Result<(), Failure> {
    let mut batches = BTreeMap::<_, String>::new();
    for (number, rule) in rules.iter().enumerate() {
        let line = format!("-I {}\n", rule.words(&format!("{}{number}", mark(tag))));
        batches.entry(rule.program()).or_default().push_str(&line);
    }
    let add =
        |(program, lines): (&&str, &String)| list(program, tag).and_then(|_| apply(program, lines));
    let added = batches.iter().try_for_each(add);
    added.map_err(|failure| Exit::Unsupported.with_message(failure))
}

/// Returns how many packets each of a fault's rules has matched, or `None` for a rule that is not
/// in the firewall.
pub(super) fn packets(tag: u64, rules: &[Rule]) -> Result<Vec<Option<u64>>, Failure> {
    let mut packets = vec![None; rules.len()];
    for program in programs_of(rules) {
        for listed in list(program, tag)? {
            if let Some(count) = packets.get_mut(listed.number) {
                *count = Some(listed.packets);
            }
        }
    }
    Ok(packets)
}

/// Removes those of a fault's rules that are in the firewall, and checks that none is left.
pub(super) fn remove(tag: u64, rules: &[Rule]) -> Result<(), Failure> {
    for program in programs_of(rules) {
        let Ok(listed) = list(program, tag) else {
            return remove_unlisted(tag, rules);
        };
        let lines = String::from_iter(listed.iter().map(|listed| format!("-D {}\n", listed.rule)));
        if !lines.is_empty() {
            apply(program, &lines)?;
        }
        if let Some(left) = list(program, tag)?.first() {
            return Err(Exit::Io.with_message(format!("this rule is still there: {}", left.rule)));
        }
    }
    Ok(())
}

/// Removes a fault's rules one by one, ignoring missing ones, when the firewall cannot be listed.
/// Listing may have broken after the rules were added, or may have kept them from being added.
fn remove_unlisted(tag: u64, rules: &[Rule]) -> Result<(), Failure> {
    for (number, rule) in rules.iter().enumerate() {
        let words = rule.words(&format!("{}{number}", mark(tag)));
        let args = |action| ["--wait", "10", action].into_iter().chain(words.split(' '));
        match programs::run(rule.program(), args("-D"), "") {
            Err(error) if !error.to_string().contains("matching rule") => {
                return Err(failed(error));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Sums up how many packets a fault has cut, lost and reset. `packets` has the number of packets
/// that each of `rules` has matched.
pub(super) fn effect(rules: &[Rule], packets: &[Option<u64>]) -> Effect {
    let mut effect = Effect::default();
    for (rule, packets) in rules.iter().zip(packets) {
        let packets = packets.unwrap_or(0);
        match rule.action {
            Action::Count => {}
            Action::Drop => effect.packets_cut += packets,
            Action::Lose(_) => effect.packets_lost += packets,
            Action::Reset => effect.packets_reset += packets,
        }
    }
    effect
}

/// Returns which of `iptables` and `ip6tables` are both needed for `rules` and installed. A missing
/// program cannot have added any rule.
fn programs_of(rules: &[Rule]) -> BTreeSet<&'static str> {
    let is_installed = |program: &&str| programs::tool(&format!("{program}-restore")).is_some();
    BTreeSet::from_iter(rules.iter().map(Rule::program)).into_iter().filter(is_installed).collect()
}

/// Returns the prefix of the iptables comments that mark the rules of the fault with this tag. In
/// each comment, the index of the rule follows.
fn mark(tag: u64) -> String {
    format!("chaos:{tag:016x}:")
}

/// Applies `lines`, which insert or delete rules, atomically with `iptables-restore` or
/// `ip6tables-restore`, depending on `program`. All other rules stay as they are.
fn apply(program: &str, lines: &str) -> Result<(), Failure> {
    let input = format!("*filter\n{lines}COMMIT\n");
    let output = programs::run(&format!("{program}-restore"), ["--wait=10", "--noflush"], &input);
    output.map(drop).map_err(failed)
}

/// One of a fault's rules, as parsed from the output of `iptables-save`.
#[derive(PartialEq, Debug)]
struct Listed {
    number: usize,
    packets: u64,
    /// The rule's chain and arguments, in the form in which `-D` deletes it.
    rule: String,
}

fn list(program: &str, tag: u64) -> Result<Vec<Listed>, Failure> {
    let output = programs::run(&format!("{program}-save"), ["--counters"], "").map_err(failed)?;
    if output.contains("`filter' is incompatible") {
        return Err(Exit::Unsupported.with_message(format!(
            "{program} cannot list the table `filter`, because nft has put rules there: move those \
             to a table of another name or of the family inet"
        )));
    }
    Ok(output.lines().filter_map(|line| parse(line, &mark(tag))).collect())
}

fn parse(line: &str, mark: &str) -> Option<Listed> {
    // [12:720] -A INPUT -p tcp -m comment --comment "chaos:000000000000001f:3" -j DROP
    let (counters, rule) = line.strip_prefix('[')?.split_once("] -A ")?;
    let (_, number) = rule.split_once(mark)?;
    let number = number.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok()?;
    let packets = counters.split(':').next()?.parse().ok()?;
    Some(Listed { number, packets, rule: rule.to_owned() })
}

fn failed(error: std::io::Error) -> Failure {
    let advice = match error.kind() {
        std::io::ErrorKind::NotFound => ": install the package iptables",
        _ => "",
    };
    Exit::Io.with_message(format!("its firewall: {error}{advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listed_firewall_rule_belongs_to_a_fault_only_if_its_comment_has_the_tag_of_that_fault() {
        let ours = "[12:720] -A INPUT -m comment --comment \"chaos:000000000000001f:3\" -j DROP";
        let rule = "INPUT -m comment --comment \"chaos:000000000000001f:3\" -j DROP".to_owned();
        assert_eq!(parse(ours, &mark(0x1f)), Some(Listed { number: 3, packets: 12, rule }));
        assert_eq!(parse(ours, &mark(0x2f)), None);
        assert_eq!(parse("[3:180] -A INPUT -s 10.0.0.9/32 -j DROP", &mark(0x1f)), None);
    }

    #[test]
    fn the_iptables_arguments_of_a_rule_name_its_tcp_port_and_omit_an_unspecified_address() {
        let rule = Rule {
            chain: Chain::Input,
            from: [0, 0, 0, 0].into(),
            to: [10, 0, 0, 2].into(),
            port: Port::Destination(7117),
            action: Action::Drop,
        };
        let expected =
            "INPUT -p tcp -d 10.0.0.2 -m comment --comment x -m tcp --dport 7117 -j DROP";
        assert_eq!(rule.words("x"), expected);
    }
}
