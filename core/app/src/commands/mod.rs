//! Admin commands for a running node: their syntax, and how they are told apart from a program's own arguments.
//!
//! Except for four shortcuts, all are subcommands of `cluster`, which leaves other words free for the program.

mod availability;
mod backup;
mod execute;
mod feeds;
mod registers;
mod report;
pub(crate) mod slips;
mod tasks;
mod upgrades;

pub(crate) use execute::execute;

use crate::program::Program;
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand, value_parser};
use rondel_core::{
    consensus::{ChangeId, RingChange},
    node::CommandExecutor,
};

/// The first word of all commands that are not shortcuts.
pub(crate) const GROUP: &str = "cluster";
/// Commands of one word. With more words after them, they are the program's own arguments.
const SHORTCUTS: [&str; 4] = ["token", "status", "commit", "leave"];

/// Send a command to the node that runs on --data
#[derive(Parser, Debug, PartialEq, Eq)]
#[command(no_binary_name = true)]
pub(crate) enum Command {
    /// Show the state of each node
    Status,
    /// Print a token with which a node can join
    Token,
    /// Plan and commit in one step
    Commit,
    /// Decommission this node: hand off its data and stop it
    Leave,
    /// Manage members, backups, tasks, feeds and upgrades: see `cluster --help`
    #[command(subcommand)]
    Cluster(ClusterCommand),
}

#[derive(Subcommand, Debug, PartialEq, Eq)]
pub(crate) enum ClusterCommand {
    /// List the members, the slots that are moving, and the staged changes
    #[command(visible_alias = "status")]
    Members,
    /// Print a token for `--join`. The previous token becomes invalid
    Token,
    /// Preview the data movement for the staged changes and the joining nodes
    Plan,
    /// Commit the plan, unless the cluster has changed since it was made
    Commit {
        /// The plan's name [default: the latest plan]
        #[arg(value_parser = plan_id)]
        plan: Option<ChangeId>,
        /// Commit even if registers lose most of their replicas. Recent writes may be missing, and deleted values may
        /// return
        #[arg(long)]
        give_up_consistent: bool,
    },
    /// Discard all staged changes
    Clear,
    /// Stage the decommissioning of a member, which first hands off its data
    Leave {
        /// The member's name or id
        node: String,
        /// The member is permanently lost: rebuild from the other replicas. Writes that only it had are lost
        #[arg(long)]
        force: bool,
    },
    /// Stage the replacement of a member by another, which takes over all its slots
    Replace {
        /// The member that leaves
        old: String,
        /// The member that takes its place
        new: String,
        /// The old member is permanently lost: rebuild from the other replicas. Writes that only it had are lost
        #[arg(long)]
        force: bool,
    },
    /// Stage a change of a member's share of the data
    Capacity {
        /// The member's name or id
        node: String,
        /// Relative to the others: 200 is twice the default
        #[arg(value_parser = value_parser!(u32).range(1..=i64::from(CommandExecutor::CAPACITY_MAX)))]
        capacity: u32,
    },
    /// Stage a change of a member's zone
    Zone {
        /// The member's name or id
        node: String,
        /// The member's failure domain, such as its rack
        zone: String,
    },
    /// Stage a higher replication factor. It can never be lowered
    Replicas {
        /// The new number of replicas
        replicas: u8,
    },
    /// Stage a split of the ring into more partitions. It can never shrink
    Partitions {
        /// The new number of partitions: a power of two, up to 32768
        partitions: u32,
    },
    /// Stage a bound on the fallbacks of each partition, so that a failure concerns few members of a large cluster
    Fallbacks {
        /// The number of fallbacks, from 1 to 32, or `all`
        #[arg(value_parser = fallbacks, value_name = "FALLBACKS")]
        change: RingChange,
    },
    /// Stop waiting for the data of a member that was removed by force
    Forget {
        /// The removed member's name or id
        node: String,
    },
    /// Give up the state of a service that no member's program has any more, so that slots can move
    ForgetVnodes {
        /// The service's name
        service: String,
    },
    /// Restore consensus after the permanent loss of most voters
    Recover {
        /// Confirm that the unreachable members are permanently lost
        #[arg(long = "unsafe")]
        is_confirmed: bool,
    },
    /// Let restarted members vote while another voter is down, in a cluster with registers
    Confirm {
        /// Confirm that no member's data directory was restored from a snapshot or copy
        #[arg(long = "unsafe")]
        is_confirmed: bool,
    },
    /// Make registers available again after the permanent loss of most of their replicas
    AcceptLoss {
        /// Show what is lost, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Resolve a fork of the cluster state by keeping one member's branch
    ResolveFork {
        /// The member whose state the cluster keeps
        #[arg(long, value_name = "NODE")]
        keep: String,
        /// List what would be dropped, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Use the new formats of Rondel once all members run this program. Afterwards no node can go back to a program
    /// that was built with an earlier Rondel
    Finalize,
    /// Count the items that nodes with a stale data directory have quarantined
    SetAside {
        /// Restore the items: they are valid writes
        #[arg(long, conflicts_with = "discard")]
        restore: bool,
        /// Discard the items permanently: they had been deleted
        #[arg(long)]
        discard: bool,
    },
    #[command(flatten)]
    Availability(availability::AvailabilityCommand),
    /// List and delete change feeds, or skip a change
    #[command(subcommand)]
    Feed(feeds::FeedCommand),
    /// Create, verify and restore backups of all entities, tables, registers, tasks and durable vnodes
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// List, retry and cancel tasks, and the timers and sends of entities
    #[command(subcommand)]
    Task(tasks::TaskCommand),
    /// Show or commit the types that a new release has changed
    #[command(subcommand)]
    Upgrade(upgrades::UpgradeCommand),
}

impl Command {
    /// Whether the words of a command line are a command, rather than the program's own arguments.
    pub(crate) fn is_meant_by(words: &[String]) -> bool {
        match words {
            [word] if SHORTCUTS.contains(&word.as_str()) => true,
            _ => words.first().is_some_and(|word| word == GROUP),
        }
    }

    /// Whether the command may take any amount of time.
    pub(crate) fn is_long(&self) -> bool {
        matches!(
            self,
            Self::Cluster(
                ClusterCommand::Backup(_) | ClusterCommand::Task(_) | ClusterCommand::Availability(_)
            )
        )
    }

    /// The commands, as the program's help lists them.
    pub(crate) fn summary() -> String {
        let line = |command: &clap::Command| {
            format!("\n  {:8} {}", command.get_name(), command.get_about().cloned().unwrap_or_default())
        };
        let lines: String = Self::command().get_subcommands().map(line).collect();
        format!("Commands, for the node that runs on --data:{lines}")
    }

    /// Parses a command. A request for help is also returned as an error.
    pub(crate) fn of(program: &Program, words: &[String]) -> Result<Self, clap::Error> {
        let syntax = Self::command().bin_name(program.to_string());
        Self::from_arg_matches(&syntax.try_get_matches_from(words)?)
    }
}

fn cluster_syntax() -> clap::Command {
    ClusterCommand::augment_subcommands(clap::Command::new(GROUP))
}

fn plan_id(text: &str) -> Result<ChangeId, &'static str> {
    u128::from_str_radix(text, 16).map(ChangeId).map_err(|_| "give the name that `plan` has shown, or none")
}

fn fallbacks(text: &str) -> Result<RingChange, &'static str> {
    let count = (text != "all").then(|| text.parse()).transpose();
    count.map(RingChange::Fallbacks).map_err(|_| "give a number from 1 to 32, or `all`")
}
