//! Runs the protocol scripts in `tests/scripts/*`: commands, and then the events and messages of
//! every node. `UPDATE_GOLDENFILES=1 cargo test -p kvraft-raft` writes the expected output; read
//! the difference before you commit it.

use std::error::Error;
use std::str::FromStr;

use goldenscript::{ArgumentConsumer, Command, Context};
use raft::*;

use crate::cluster::{Cluster, Envelope, Start, config, notation};

/// Executes the commands of a script. Nodes are written `n1`, and most commands take several.
///
/// ```text
/// cluster 3 [seed=N] [heartbeat=N] [append_bytes=N] [inflight=N] [uncommitted_bytes=N]
///     [unsaved_bytes=N] [n1="1 1 2x3, t5, i2" ...]   terms of the entries, term, commit index
/// campaign n1                                   starts an election
/// elect n1                                      the same, and delivers all messages
/// tick n1 .. [ticks=N] [gap=N]                  ticks one by one, or several at once
/// tick_all [ticks=N]                            ticks every node, with deliveries
/// propose n1 [count=N] [bytes=N]; read n1 N; step_down n1
/// lost n1 leader=n2; unreachable n1 peer=n2; turn n1 ..; settle
/// deliver [from=n1] [to=n2] [max=N]             delivers the messages now in flight
/// drop|repeat [from=n1] [to=n2]; reverse        loses, duplicates or reorders them
/// snapshot n1 ..; compact n1 [to=i2]            by default, of everything applied
/// fetch n3 ..; install n3 ..                    the snapshot that the leader has offered
/// cut n1 n2; isolate n1; heal
/// crash n1 [save=lost|done] [installing=yes]; restart n1
/// hold n1; finish n1                            keeps saves pending, or completes them
/// status [n1 ..]; log [n1 ..]; progress n1      a command in parentheses is not shown
/// ```
struct Runner {
    cluster: Cluster,
}

impl goldenscript::Runner for Runner {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let mut output = self.execute(&command.name, &mut args)?;
        args.reject_next()?;
        for line in self.cluster.trace.drain(..) {
            output.push_str(&line);
            output.push('\n');
        }
        Ok(output)
    }
}

impl Runner {
    fn execute(
        &mut self,
        name: &str,
        args: &mut ArgumentConsumer<'_>,
    ) -> Result<String, Box<dyn Error>> {
        let mut output = String::new();
        match name {
            "cluster" => self.cluster = build(args)?,
            "campaign" => {
                for node in nodes(args)? {
                    self.cluster.input(node, Raft::campaign);
                    self.cluster.turn(node);
                }
            }
            "elect" => self.cluster.elect(node(args)?),
            "tick" => {
                let ticks = number(args, "ticks", 1)?;
                let gap = number(args, "gap", 1)?;
                for node in nodes(args)? {
                    for _ in 0..ticks {
                        self.cluster.tick(node, gap);
                    }
                }
            }
            "tick_all" => {
                for _ in 0..number(args, "ticks", 1)? {
                    self.cluster.tick_all();
                }
            }
            "propose" => {
                let count = number(args, "count", 1)?;
                let bytes = number(args, "bytes", 10)?;
                let node = node(args)?;
                for _ in 0..count {
                    output.push_str(&match self.cluster.input(node, |raft| raft.propose(bytes)) {
                        Ok(id) => format!("n{node} proposes {id}\n"),
                        Err(error) => format!("n{node} refuses: {error:?}\n"),
                    });
                }
            }
            "read" => {
                let node = node(args)?;
                let read = args.next_pos().ok_or("which read?")?.parse()?;
                if let Err(error) = self.cluster.read(node, read) {
                    output.push_str(&format!("n{node} refuses r{read}: {error:?}\n"));
                }
            }
            "step_down" => self.cluster.input(node(args)?, Raft::step_down),
            "lost" => {
                let leader = key_node(args, "leader")?.ok_or("leader=?")?;
                for node in nodes(args)? {
                    self.cluster.input(node, |raft| raft.leader_lost(NodeId(leader)));
                }
            }
            "unreachable" => {
                let peer = key_node(args, "peer")?.ok_or("peer=?")?;
                self.cluster.input(node(args)?, |raft| raft.peer_unreachable(NodeId(peer)));
            }
            "turn" => {
                for node in nodes(args)? {
                    self.cluster.turn(node);
                }
            }
            "settle" => self.cluster.settle(),
            "deliver" => {
                let (chosen, kept) = self.choose(args)?;
                self.cluster.queue = kept.into();
                for envelope in chosen {
                    self.cluster.deliver(envelope);
                }
            }
            "drop" => {
                let (chosen, kept) = self.choose(args)?;
                self.cluster.queue = kept.into();
                for envelope in chosen {
                    output.push_str(&format!(
                        "{} -> {} {} (dropped)\n",
                        envelope.from, envelope.to, envelope.message
                    ));
                }
            }
            "repeat" => {
                let (chosen, _) = self.choose(args)?;
                self.cluster.queue.extend(chosen);
            }
            "reverse" => self.cluster.queue.make_contiguous().reverse(),
            "cut" => self.cluster.cut(node(args)?, node(args)?),
            "isolate" => {
                for node in nodes(args)? {
                    self.cluster.isolate(node);
                }
            }
            "heal" => self.cluster.heal(),
            "crash" => {
                let save_survives = args.take_key("save") == Some("done");
                if args.take_key("installing") == Some("yes") {
                    for node in nodes(args)? {
                        self.cluster.crash_installing(node);
                    }
                }
                for node in nodes(args)? {
                    if save_survives {
                        self.cluster.crash_after_save(node);
                    } else {
                        self.cluster.crash(node);
                    }
                }
            }
            "restart" => {
                for node in nodes(args)? {
                    self.cluster.restart(node);
                }
            }
            "snapshot" => {
                for node in nodes(args)? {
                    self.cluster.take_snapshot(node);
                }
            }
            "compact" => {
                let to =
                    args.take_key("to").map(|to| to.trim_start_matches('i').parse()).transpose()?;
                let node = node(args)?;
                let to = to.map_or_else(|| self.cluster.raft(node).snapshot().index, Index);
                self.cluster.compact(node, to);
            }
            "fetch" => {
                for node in nodes(args)? {
                    if !self.cluster.fetch(node) {
                        output.push_str(&format!("n{node} has nothing to fetch\n"));
                    }
                }
            }
            "install" => {
                for node in nodes(args)? {
                    if !self.cluster.install(node) {
                        output.push_str(&format!("n{node} has nothing to install\n"));
                    }
                }
            }
            "hold" => {
                for node in nodes(args)? {
                    self.cluster.hold_saves(node);
                }
            }
            "finish" => {
                for node in nodes(args)? {
                    self.cluster.finish_save(node);
                }
            }
            "status" => {
                for node in self.nodes_or_all(args)? {
                    output.push_str(&notation(self.cluster.raft(node)));
                    output.push_str(if self.cluster.is_up(node) { "\n" } else { " (down)\n" });
                }
            }
            "log" => {
                for node in self.nodes_or_all(args)? {
                    let entries = self.cluster.raft(node).log().from(Index(1));
                    let entries: Vec<String> =
                        entries.map(|entry| entry.id().to_string()).collect();
                    let base = self.cluster.raft(node).log().base();
                    let base = if base == EntryId::default() {
                        String::new()
                    } else {
                        format!(" (up to {base})")
                    };
                    output.push_str(format!("n{node}:{base} {}", entries.join(" ")).trim_end());
                    output.push('\n');
                }
            }
            "progress" => {
                for (peer, progress) in self.cluster.raft(node(args)?).progress() {
                    let pace = match (progress.is_replicating(), progress.needs_snapshot()) {
                        (true, _) => "replicate",
                        (_, true) => "snapshot",
                        _ => "probe",
                    };
                    let matched = progress.match_index();
                    let next = progress.next_index();
                    let inflight = progress.inflight_appends();
                    output.push_str(&format!(
                        "{peer}: {pace}, match {matched}, next {next}, {inflight} in flight\n"
                    ));
                }
            }
            other => return Err(format!("no such command: {other}").into()),
        }
        Ok(output)
    }

    /// Splits the messages in transit into those that a script command selects and the rest. It
    /// selects at most `max` messages, by sender and receiver.
    fn choose(
        &self,
        args: &mut ArgumentConsumer<'_>,
    ) -> Result<(Vec<Envelope>, Vec<Envelope>), Box<dyn Error>> {
        let from = key_node(args, "from")?;
        let to = key_node(args, "to")?;
        let mut max = number(args, "max", usize::MAX)?;
        let is_chosen = |envelope: &Envelope| {
            let is_between = from.is_none_or(|id| id == envelope.from.0)
                && to.is_none_or(|id| id == envelope.to.0);
            let is_chosen = is_between && max > 0;
            max -= usize::from(is_chosen);
            is_chosen
        };
        Ok(self.cluster.queue.iter().cloned().partition(is_chosen))
    }

    fn nodes_or_all(&self, args: &mut ArgumentConsumer<'_>) -> Result<Vec<u64>, Box<dyn Error>> {
        let named = nodes(args)?;
        Ok(if named.is_empty() { self.cluster.ids() } else { named })
    }
}

fn build(args: &mut ArgumentConsumer<'_>) -> Result<Cluster, Box<dyn Error>> {
    let count: u64 = args.next_pos().ok_or("how many nodes?")?.parse()?;
    let seed = number(args, "seed", 0)?;
    let heartbeat_ticks = number(args, "heartbeat", 1)?;
    let append_bytes_max = number(args, "append_bytes", 1 << 20)?;
    let inflight_appends_max = number(args, "inflight", 64)?;
    let uncommitted_bytes_max = number(args, "uncommitted_bytes", 16 << 20)?;
    let unsaved_bytes_max = number(args, "unsaved_bytes", 16 << 20)?;
    let mut starts = Vec::new();
    for id in 1..=count {
        let start = args.take_key(&format!("n{id}")).map_or(Ok(Start::default()), parse_start)?;
        let config = config(id, seed + id);
        starts.push((
            Config {
                heartbeat_ticks,
                append_bytes_max,
                inflight_appends_max,
                uncommitted_bytes_max,
                unsaved_bytes_max,
                ..config
            },
            start,
        ));
    }
    Ok(Cluster::build(count, starts))
}

/// Parses a node's initial state, such as `1 1 2x3, t5, i2`: the terms of its entries (three of
/// term 2), then its term and commit index.
fn parse_start(text: &str) -> Result<Start, Box<dyn Error>> {
    let [log, term, commit] = text.split(", ").collect::<Vec<_>>()[..] else {
        return Err("a start is written TERMS, tN, iN".into());
    };
    let mut terms = Vec::new();
    for word in log.split_whitespace() {
        let (term, count) = word.split_once('x').unwrap_or((word, "1"));
        terms.extend(std::iter::repeat_n(term.parse::<u64>()?, count.parse()?));
    }
    let number = |text: &str, letter| {
        Ok::<u64, Box<dyn Error>>(
            text.strip_prefix(letter).ok_or("terms are written t1, indexes i1")?.parse()?,
        )
    };
    Ok(Start {
        term: number(term, 't')?,
        voted_for: None,
        log: terms,
        commit: number(commit, 'i')?,
    })
}

fn parse_node(text: &str) -> Result<u64, Box<dyn Error>> {
    Ok(text.strip_prefix('n').ok_or("nodes are written n1")?.parse()?)
}

fn node(args: &mut ArgumentConsumer<'_>) -> Result<u64, Box<dyn Error>> {
    parse_node(args.next_pos().ok_or("which node?")?)
}

fn nodes(args: &mut ArgumentConsumer<'_>) -> Result<Vec<u64>, Box<dyn Error>> {
    std::iter::from_fn(|| args.next_pos()).map(parse_node).collect()
}

fn key_node(args: &mut ArgumentConsumer<'_>, key: &str) -> Result<Option<u64>, Box<dyn Error>> {
    args.take_key(key).map(parse_node).transpose()
}

fn number<T: FromStr<Err: Error + 'static>>(
    args: &mut ArgumentConsumer<'_>,
    key: &str,
    default: T,
) -> Result<T, Box<dyn Error>> {
    Ok(args.take_key(key).map_or(Ok(default), str::parse)?)
}

fn run(script: &str) {
    let path = format!("{}/tests/scripts/{script}", env!("CARGO_MANIFEST_DIR"));
    goldenscript::run(&mut Runner { cluster: Cluster::new(1) }, path).unwrap();
}

macro_rules! scripts {
    ($($script:ident)*) => {
        $(#[test] fn $script() { run(stringify!($script)); })*

        #[test]
        fn every_file_in_the_scripts_directory_is_listed_as_a_test() {
            let mut listed: Vec<String> = vec![$(stringify!($script).to_string()),*];
            let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripts"))
                .unwrap();
            let mut written: Vec<String> =
                files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
            listed.sort();
            written.sort();
            assert_eq!(listed, written, "every script needs a file and a line here");
        }
    };
}

scripts! {
    acknowledgement_is_sent_only_after_its_save
    appends_are_pipelined_within_a_window
    broken_connection_goes_back_to_probing
    commit_index_is_sent_with_the_next_append
    compaction_of_entries_in_flight_causes_a_snapshot_only_if_they_are_lost
    node_that_crashes_during_an_install_restarts_from_the_snapshot
    diverged_log_is_repaired_in_few_round_trips
    first_election_starts_with_pre_votes_after_a_timeout
    first_election_costs_few_messages
    follower_behind_the_base_installs_a_snapshot
    follower_needs_a_snapshot_after_its_next_entries_are_compacted
    follower_read_fails_without_an_answer
    follower_reads_by_asking_its_leader
    follower_that_has_the_entries_needs_no_snapshot
    isolated_follower_disturbs_no_leader_when_it_returns
    isolated_leader_appends_but_cannot_commit
    isolated_leader_steps_down
    large_entry_is_sent_alone
    late_rejection_is_recognised
    new_leader_that_has_the_entries_cancels_a_snapshot_transfer
    leader_commits_without_its_own_disk
    leader_with_one_of_two_followers_continues
    leaders_own_copy_counts_only_after_its_save
    loss_of_a_node_other_than_the_leader_starts_no_election
    lost_acknowledgement_is_repeated
    lost_acknowledgement_of_a_snapshot_is_repeated
    lost_append_is_detected_by_a_heartbeat
    lost_leader_is_replaced_within_a_few_ticks
    lost_leader_that_still_sends_heartbeats_is_kept
    many_proposals_are_sent_in_one_append
    new_leader_offers_its_own_snapshot
    offer_of_a_snapshot_is_repeated
    older_entry_is_not_committed_by_counting
    overloaded_follower_ignores_appends
    own_vote_counts_only_after_its_save
    paused_follower_counts_at_most_one_heartbeat_interval
    paused_leader_asks_its_followers_before_it_steps_down
    proposals_during_a_save_are_bounded_to_one_more_save
    read_fails_when_leadership_ends
    read_reply_for_an_earlier_incarnation_does_not_count
    read_waits_for_a_majority
    read_waits_for_the_first_commit_of_a_term
    reads_ask_the_quickest_majority_until_the_next_tick
    rejections_skip_whole_terms
    repeated_and_reordered_appends_do_no_harm
    restarted_node_loads_its_snapshot_and_applies_later_entries
    restarted_node_applies_entries_known_to_be_committed
    single_node_leads_at_once
    snapshot_may_be_installed_without_a_leader
    stale_leader_learns_the_new_term
    stale_snapshot_offer_is_answered_with_the_new_term
    too_many_uncommitted_bytes_are_refused
    unsent_acknowledgement_of_an_overwritten_entry_is_dropped
    vote_is_sent_only_after_its_save
    votes_compare_the_base_of_an_empty_log
    without_a_majority_quick_elections_end_after_six_attempts
}
