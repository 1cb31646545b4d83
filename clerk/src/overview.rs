//! The status of a cluster, combined from that of its members.

mod clusters; // if nodes of several answer

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::UNIX_EPOCH;

use health::{Context, Finding, Severity, findings};
use raft::{ClusterId, Index, NodeId, Term};
use wire::client::status::MemberStatus;
use wire::{MemberRole, NodeStatus, RefusedReason, RoleName};

use crate::error::ClerkError;
use crate::reason::{Reason, Tried};

/// The overall state of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Verdict {
    /// There is a leader, and no member has a problem.
    Healthy,
    /// A majority follows a leader, but some member has a problem, or refuses requests.
    Degraded,
    /// The cluster serves, but this client does not reach its leader or a majority, so their health
    /// is unknown.
    Partial,
    /// No majority follows a leader: writes and reads wait.
    NoQuorum,
    /// Not all members have been up together yet, so the cluster does not serve.
    Forming,
    /// The endpoints belong to more than one cluster.
    TwoClusters,
    /// No server answers.
    Unreachable,
}

impl Verdict {
    /// Returns the verdict's name in JSON output.
    pub fn name(self) -> &'static str {
        match self {
            Verdict::Healthy => "healthy",
            Verdict::Degraded => "degraded",
            Verdict::Partial => "partial",
            Verdict::NoQuorum => "no-quorum",
            Verdict::Forming => "forming",
            Verdict::TwoClusters => "two-clusters",
            Verdict::Unreachable => "unreachable",
        }
    }
}

/// Why a member does not count towards the cluster's fault tolerance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Problem {
    /// The node does not answer. The reason is `None` if it has never announced an address.
    NoAnswer(Option<Reason>),
    /// The node answers, but is not a member.
    NotMember,
    /// The node follows another leader than the majority does.
    OtherLeader,
    /// The node's status shows a serious fault, of which this is the worst.
    Unfit(Finding),
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Problem::NoAnswer(Some(reason)) => reason.fmt(f),
            Problem::NoAnswer(None) => f.write_str("has never been up"),
            Problem::NotMember => f.write_str("not a member"),
            Problem::OtherLeader => f.write_str("follows another leader"),
            Problem::Unfit(finding) => finding.fmt(f),
        }
    }
}

/// One row of an overview: a member, or an endpoint that is not known to be one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Row {
    /// The node's entry in the member list, or `None` if it is not known to be a member.
    pub member: Option<MemberStatus>,
    /// The address that was asked, which is empty if the member has announced none.
    pub address: String,
    /// The node's status, or why there is none.
    pub answer: Result<Box<NodeStatus>, Option<Reason>>,
    /// The reason why the node does not count towards fault tolerance, if there is one.
    pub problem: Option<Problem>,
    /// The node's faults and warnings other than `problem`.
    pub findings: Vec<Finding>,
}

impl Row {
    fn new(
        member: Option<MemberStatus>,
        address: String,
        answer: Result<Box<NodeStatus>, Option<Reason>>,
    ) -> Row {
        Row { member, address, answer, problem: None, findings: Vec::new() }
    }

    /// Returns the node's status, if it has answered.
    pub fn status(&self) -> Option<&NodeStatus> {
        self.answer.as_deref().ok()
    }

    /// Returns the node's role in one word, or `-` if it is unknown.
    pub fn role(&self) -> &'static str {
        match &self.answer {
            Ok(status) => role_name(status.role),
            Err(Some(Reason::Refused { reason: RefusedReason::Loading, .. })) => "loading",
            Err(Some(Reason::Refused { reason: RefusedReason::Fresh, .. })) => "empty",
            Err(_) => "-",
        }
    }

    /// Returns whether the node is a voting member.
    pub fn is_voter(&self) -> bool {
        self.member.as_ref().is_some_and(|member| member.role == MemberRole::Voter)
    }

    /// Returns the node's name, or else its address.
    pub fn name(&self) -> &str {
        match (&self.member, &self.answer) {
            (Some(member), _) => &member.name,
            (None, Ok(status)) => &status.name,
            (None, Err(_)) => &self.address,
        }
    }

    fn id(&self) -> Option<NodeId> {
        self.member
            .as_ref()
            .map(|member| member.id)
            .or_else(|| self.status().map(|status| status.id))
    }

    /// Evaluates the node's status, and stores its faults in `problem` and `findings`. A member
    /// that has not applied the log index `goal` counts as lagging.
    fn judge(&mut self, leader: Option<NodeId>, goal: Option<Index>, absent: &[NodeId]) {
        self.problem = match &self.answer {
            Err(reason) => Some(Problem::NoAnswer(reason.clone())),
            Ok(_) if self.member.is_none() => Some(Problem::NotMember),
            Ok(status)
                if status.leader.is_some()
                    && leader.is_some_and(|leader| !follows(self, leader)) =>
            {
                Some(Problem::OtherLeader)
            }
            Ok(status) => {
                let entries_behind =
                    goal.map_or(0, |goal| goal.0.saturating_sub(status.applied_index.0));
                let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
                self.findings = findings(status, Context { entries_behind, absent, now_s });
                let is_unfit = self
                    .findings
                    .first()
                    .is_some_and(|worst| worst.rule.severity == Severity::Unfit);
                is_unfit.then(|| Problem::Unfit(self.findings.remove(0)))
            }
        };
    }

    /// Returns the findings that are more serious than warnings.
    fn failures(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|finding| finding.rule.severity < Severity::Warning)
    }
}

/// The number of a cluster's voters, and of those that are up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VoterCount {
    /// The number of voting members.
    pub voters: usize,
    /// The number of voters without a problem or, if there is no leader, of those that answer.
    pub up: usize,
}

/// The status of each node, or why there is none, by address.
pub type Answers = BTreeMap<String, Result<Box<NodeStatus>, Option<Reason>>>;

/// The status of a whole cluster, combined from the answers of its nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Overview {
    /// The id of the cluster, or `None` if no server answers.
    pub cluster_id: Option<ClusterId>,
    /// The overall health of the cluster.
    pub verdict: Verdict,
    /// The leader of the highest term, if a majority follows it.
    pub leader: Option<NodeId>,
    /// The members in the order of their ids, followed by the other endpoints.
    pub rows: Vec<Row>,
}

impl Overview {
    /// Builds the overview of the cluster behind `endpoints`, from answers that may come from
    /// several clusters.
    pub(crate) fn behind(endpoints: &[String], mut answers: Answers, goal: Option<Index>) -> Self {
        clusters::keep_one(&mut answers, endpoints);
        let mut failures = endpoints.iter().filter_map(|one| answers.get(one)?.clone().err()?);
        let has_other = failures.any(|reason| reason.is_other_cluster());
        let mut overview = Overview::new(answers, goal);
        if has_other && overview.verdict < Verdict::Forming {
            overview.verdict = Verdict::TwoClusters;
        }
        overview
    }

    /// Checks that all endpoints belong to one cluster.
    ///
    /// # Errors
    /// [`ClerkError::Refused`] if they do not. It says which endpoint belongs to which cluster.
    pub fn check_one_cluster(&self) -> Result<(), ClerkError> {
        if self.verdict != Verdict::TwoClusters {
            return Ok(());
        }
        let tried = self.rows.iter().filter_map(|row| {
            let reason = match &row.answer {
                Ok(status) => Reason::NotReady {
                    message: format!("belongs to {}", clusters::name_of(status)),
                },
                Err(reason) => reason.clone()?,
            };
            Some(Tried { address: row.address.clone(), reason })
        });
        Err(ClerkError::two_clusters(tried.collect()))
    }

    /// Combines the status replies of one cluster's nodes. Members that have not applied the log
    /// index `goal` count as lagging.
    pub fn new(answers: Answers, goal: Option<Index>) -> Overview {
        // The node with the newest state has the latest list of members.
        let newest = answers
            .values()
            .flatten()
            .max_by_key(|status| (status.formed, status.applied_index))
            .cloned();
        let mut answered: BTreeMap<NodeId, (String, Box<NodeStatus>)> = BTreeMap::new();
        let mut silent = BTreeMap::new();
        for (address, answer) in answers {
            match answer {
                Ok(status) => {
                    answered.entry(status.id).or_insert((address, status));
                }
                Err(reason) => {
                    silent.insert(address, reason);
                }
            }
        }
        let mut members: Vec<MemberStatus> =
            newest.iter().flat_map(|newest| newest.members.clone()).collect();
        members.sort_by_key(|member| member.id);
        let mut rows: Vec<Row> = Vec::new();
        for member in members {
            let (address, answer) = match answered.remove(&member.id) {
                Some((address, status)) => (address, Ok(status)),
                None => {
                    (member.client_addr.clone(), Err(silent.remove(&member.client_addr).flatten()))
                }
            };
            rows.push(Row::new(Some(member), address, answer));
        }
        rows.extend(
            answered.into_values().map(|(address, status)| Row::new(None, address, Ok(status))),
        );
        rows.extend(
            silent.into_iter().map(|(address, reason)| Row::new(None, address, Err(reason))),
        );
        let leader = leader_of(&rows);
        let is_absent = |row: &&Row| {
            row.status().is_none_or(|status| status.leader.is_none() || !status.refused.is_empty())
        };
        let absent: Vec<NodeId> = rows.iter().filter(is_absent).filter_map(Row::id).collect();
        for row in &mut rows {
            row.judge(leader, goal, &absent);
        }
        Overview {
            cluster_id: newest.map(|newest| newest.cluster_id),
            verdict: verdict_of(&rows, leader),
            leader,
            rows,
        }
    }

    /// Returns the client addresses of all members that a node knows.
    pub fn known_addresses(status: &NodeStatus) -> impl Iterator<Item = &str> {
        status
            .members
            .iter()
            .map(|member| member.client_addr.as_str())
            .filter(|address| !address.is_empty())
    }

    /// Counts the voters, and those of them that are up.
    pub fn voters(&self) -> VoterCount {
        let voters = || self.rows.iter().filter(|row| row.is_voter());
        let up = voters().filter(|row| {
            if self.leader.is_some() { row.problem.is_none() } else { row.answer.is_ok() }
        });
        VoterCount { voters: voters().count(), up: up.count() }
    }

    /// Returns how many more members may fail before writes stop.
    pub fn can_lose(&self) -> usize {
        let VoterCount { voters, up } = self.voters();
        up.saturating_sub(voters / 2 + 1)
    }

    /// Returns the highest term known to any node.
    pub fn term(&self) -> Option<Term> {
        self.rows.iter().filter_map(Row::status).map(|status| status.term).max()
    }

    /// Returns the name of a member.
    pub fn name_of(&self, id: NodeId) -> String {
        self.rows
            .iter()
            .find(|row| row.id() == Some(id))
            .map_or_else(|| id.to_string(), |row| row.name().to_string())
    }

    /// Returns the leader's commit index, if there is a leader.
    pub fn committed(&self) -> Option<Index> {
        self.rows
            .iter()
            .filter_map(Row::status)
            .find(|status| Some(status.id) == self.leader)
            .map(|status| status.commit_index)
    }

    /// Returns the members with a problem, and the reasons.
    pub fn tried(&self) -> Vec<Tried> {
        let tried = self.rows.iter().filter_map(|row| {
            let reason = match row.problem.as_ref()? {
                Problem::NoAnswer(Some(reason)) => reason.clone(),
                problem => Reason::NotReady { message: problem.to_string() },
            };
            let address = if row.address.is_empty() { row.name() } else { &row.address };
            Some(Tried { address: address.into(), reason })
        });
        tried.collect()
    }

    /// Returns the message with which a node has refused this client permanently, if no node has
    /// told its status.
    pub fn refusal(&self) -> Option<&str> {
        self.rows.iter().filter(|_| self.verdict == Verdict::Unreachable).find_map(|row| match &row
            .answer
        {
            Err(Some(reason @ Reason::Refused { message, .. })) if reason.is_refusal() => {
                Some(message.as_str())
            }
            _ => None,
        })
    }

    /// Returns the status of the key history at the node with the newest state, or `None` if no
    /// node answers.
    pub fn history(&self) -> Option<wire::HistoryStatus> {
        let statuses = self.rows.iter().filter_map(Row::status);
        statuses.max_by_key(|status| status.applied_index).map(|status| status.setup.history)
    }

    /// Returns the cluster's overall health and its cause in one line.
    pub fn headline(&self) -> String {
        let verdict = self.verdict.name();
        let VoterCount { voters, up } = self.voters();
        let term = self.term().unwrap_or_default();
        match self.verdict {
            Verdict::Healthy | Verdict::Degraded => {
                let leader =
                    self.leader.map_or_else(|| "none".into(), |leader| self.name_of(leader));
                format!(
                    "{verdict}: {up}/{voters} voters, leader {leader}, term {}, can lose {}",
                    term.0,
                    self.can_lose()
                )
            }
            Verdict::Partial => format!(
                "{verdict}: the cluster serves, but only {up}/{voters} voters answer this client, \
                 term {}",
                term.0
            ),
            Verdict::NoQuorum => format!(
                "{verdict}: {up}/{voters} voters, no leader that a majority follows, term {}",
                term.0
            ),
            Verdict::Forming => {
                let announced: BTreeSet<NodeId> = self
                    .rows
                    .iter()
                    .filter_map(Row::status)
                    .flat_map(|status| {
                        status
                            .members
                            .iter()
                            .filter(|member| member.announced)
                            .map(|member| member.id)
                    })
                    .collect();
                let is_missing = |row: &&Row| {
                    row.id().is_some_and(|id| !announced.contains(&id)) && row.answer.is_err()
                };
                let missing: Vec<&str> =
                    self.rows.iter().filter(is_missing).map(Row::name).collect();
                let missing =
                    if missing.is_empty() { "its first leader".into() } else { missing.join(", ") };
                format!("{verdict}: {up}/{voters} voters, waits for {missing}")
            }
            Verdict::TwoClusters => {
                let addresses = |is_listed: fn(&&Row) -> bool| {
                    let rows = self.rows.iter().filter(is_listed);
                    rows.map(|row| &*row.address).collect::<Vec<_>>().join(", ")
                };
                format!(
                    "{verdict}: {up}/{voters} voters of one at {}, and another at {}",
                    addresses(|row| row.answer.is_ok()),
                    addresses(
                        |row| matches!(&row.answer, Err(Some(why)) if why.is_other_cluster())
                    )
                )
            }
            Verdict::Unreachable if self.refusal().is_some() => {
                format!("{verdict}: this client is refused")
            }
            Verdict::Unreachable if self.rows.iter().any(|row| row.role() != "-") => {
                format!("{verdict}: no node serves yet")
            }
            Verdict::Unreachable => format!("{verdict}: nobody answers"),
        }
    }

    /// Returns the problems of all members, and then their other findings, each with the name of
    /// its member.
    pub fn problems(&self) -> impl Iterator<Item = String> {
        let problems = self
            .rows
            .iter()
            .filter_map(|row| Some(format!("{}: {}", row.name(), row.problem.as_ref()?)));
        problems.chain(self.rows.iter().flat_map(|row| {
            row.findings.iter().map(|finding| format!("{}: {finding}", row.name()))
        }))
    }

    /// Returns the headline and all problems in one line.
    pub fn summary(&self) -> String {
        std::iter::once(self.headline()).chain(self.problems()).collect::<Vec<_>>().join("; ")
    }
}

/// Returns a role's name in JSON output.
pub fn role_name(role: RoleName) -> &'static str {
    match role {
        RoleName::Follower => "follower",
        RoleName::PreCandidate => "pre-candidate",
        RoleName::Candidate => "candidate",
        RoleName::Leader => "leader",
        RoleName::Learner => "learner",
    }
}

/// Returns whether this member follows `leader` or is it.
fn follows(row: &Row, leader: NodeId) -> bool {
    row.status().is_some_and(|status| status.id == leader || status.leader == Some(leader))
}

/// Returns the leader of the highest term, if a majority of all voters follows it in that term. A
/// leader that was cut off may still report itself for a moment, but has no majority.
fn leader_of(rows: &[Row]) -> Option<NodeId> {
    let voters = || rows.iter().filter(|row| row.is_voter());
    let leader = voters()
        .filter_map(Row::status)
        .filter(|status| status.role == RoleName::Leader)
        .max_by_key(|status| status.term)?;
    let in_its_term = |row: &&Row| row.status().is_some_and(|status| status.term == leader.term);
    let followers = voters().filter(in_its_term).filter(|row| follows(row, leader.id));
    (followers.count() > voters().count() / 2).then_some(leader.id)
}

fn verdict_of(rows: &[Row], leader: Option<NodeId>) -> Verdict {
    let statuses = || rows.iter().filter_map(Row::status);
    match leader {
        _ if statuses().next().is_none() => Verdict::Unreachable,
        _ if !statuses().any(|status| status.formed) => Verdict::Forming,
        None => Verdict::NoQuorum,
        Some(_)
            if rows
                .iter()
                .filter(|row| row.member.is_some())
                .all(|row| row.problem.is_none() && row.failures().next().is_none()) =>
        {
            Verdict::Healthy
        }
        Some(_) => Verdict::Degraded,
    }
}
