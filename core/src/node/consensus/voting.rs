//! Voting eligibility: whether this node may vote in consensus.
//!
//! A voter that was restored from an older disk has forgotten promises. Suppose that A and B commit an entry while C is
//! down, A stops, and B is rolled back. B and C could then commit another entry for the same epoch. So a starting node
//! asks the members what they know of its earlier runs, and abstains until it and those that have answered include a
//! majority of the voters. If they know more than its disk records, it is *unconfirmed*: it takes part only in unanimous
//! ballots, until it has seen an empty entry of its own committed. No earlier run of it can have voted on the entries
//! after that one.
//!
//! Detection misses a rollback that none of those members knows of, and registers would not survive the resulting fork: two
//! placements could share a partition version, and two majorities choose values for one key. So in a cluster that uses
//! registers, every restarted node is unconfirmed. That is safe while fewer than half of the voters are rolled back,
//! and thus not with a single voter. Registers are served meanwhile, but if one of three voters is down and another
//! restarts, the cluster state can't change until the first returns or an operator confirms the second.

use crate::{
    cause::NOTHING_CHANGED,
    consensus::{Accept, AcceptReply, Prepare, PrepareReply, Voting},
    liveness::Status,
    node::{ChangeError, Node, Operator},
};
use futures_util::future::join_all;
use rondel_proto::{
    id::{Lineage, NodeId},
    message, wire,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::watch;

/// How long a request for a vote waits for the rollback check at startup. Shorter than the request's deadline.
const CHECKED_WITHIN: Duration = Duration::from_millis(1_500);
/// The pause between two attempts at confirmation. Each attempt delays other proposals for a moment.
const CONFIRM_AGAIN: Duration = Duration::from_secs(2);

/// How long a change waits for this node to be confirmed after a restart.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(12);

/// Asks a member whether it is confirmed, or passes on an operator's confirmation.
#[message(id = 56, reply = Confirmation, crate = rondel_proto, released = none)]
pub(crate) struct Confirm {
    is_dry_run: bool,
}

/// A member's state before a [`Confirm`].
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq)]
pub(crate) enum Confirmation {
    Confirmed,
    Restarted,
    RolledBack,
}

/// A [`Prepare`] of a ballot that needs all voters.
#[message(id = 46, reply = PrepareReply, crate = rondel_proto, released = none)]
pub(crate) struct UnanimousPrepare {
    pub(crate) prepare: Prepare,
}

/// An [`Accept`] of a ballot that needs all voters.
#[message(id = 47, reply = AcceptReply, crate = rondel_proto, released = none)]
pub(crate) struct UnanimousAccept {
    pub(crate) accept: Accept,
}

/// The in-memory state that determines whether this node may vote.
pub(crate) struct VotingEligibility {
    /// A majority of the voters has told this node whether its data directory was rolled back.
    is_checked: watch::Sender<bool>,
    /// Another process uses this node's identity.
    is_duplicate: AtomicBool,
    /// A member has answered the rollback check, or no check was needed.
    is_vouched_for: AtomicBool,
    /// No earlier run of this node can have voted on the next entry.
    is_confirmed: watch::Sender<bool>,
}

impl VotingEligibility {
    pub(crate) fn new(needs_check: bool, is_first_run: bool) -> Self {
        Self {
            is_checked: watch::Sender::new(!needs_check),
            is_duplicate: AtomicBool::new(false),
            is_vouched_for: AtomicBool::new(!needs_check),
            is_confirmed: watch::Sender::new(is_first_run),
        }
    }

    pub(crate) fn set_checked(&self) {
        self.is_checked.send_replace(true);
    }

    pub(crate) fn set_duplicate(&self) {
        self.is_duplicate.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_duplicate(&self) -> bool {
        self.is_duplicate.load(Ordering::Relaxed)
    }

    pub(crate) fn set_vouched_for(&self) {
        self.is_vouched_for.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_vouched_for(&self) -> bool {
        self.is_vouched_for.load(Ordering::Relaxed)
    }
}

impl Operator<'_> {
    /// Whether this node abstains from consensus, because it was [rolled back](Operator::is_rolled_back) or has just
    /// restarted in a cluster with registers. That ends by itself once a majority of confirmed voters, or all voters,
    /// are up.
    #[must_use]
    pub fn is_unconfirmed(self) -> bool {
        self.0.is_unconfirmed()
    }

    /// Whether this node has found that its data directory was rolled back, and is not confirmed yet.
    #[must_use]
    pub fn is_rolled_back(self) -> bool {
        self.0.consensus.safeguards.current().is_unconfirmed
    }

    /// Lets the restarted members vote without waiting for the voters that are down, and returns them.
    ///
    /// The caller asserts that **no member's data directory was restored from an older copy.** Otherwise the cluster
    /// state may fork, and registers may lose writes.
    ///
    /// # Errors
    /// [`ChangeError::Refused`] if a member is known to be rolled back. No member is confirmed then.
    pub async fn confirm_voters(self) -> Result<Vec<NodeId>, ChangeError> {
        let node = self.0;
        let state = self.0.consensus.driver.state();
        let mut members = node.members_up(&state);
        members.push(node.shared.me);
        let name = |member: NodeId| state.member(member).map_or("a member", |member| member.name.as_str());
        let mut restarted = Vec::new();
        for is_dry_run in [true, false] {
            let message = &Confirm { is_dry_run };
            let answers = members.iter().map(|&member| async move {
                match member == node.shared.me {
                    true => Ok(node.on_confirm(message)),
                    false => node.ask(member, message).await,
                }
            });
            for (&member, answer) in members.iter().zip(join_all(answers).await) {
                match answer {
                    Ok(Confirmation::RolledBack) => {
                        return Err(ChangeError::Refused(format!(
                            "the data directory of {} was rolled back, so it must not vote: start the voters that \
                             are down, or run `rondel cluster recover` if they are permanently lost",
                            name(member)
                        )));
                    }
                    Ok(Confirmation::Restarted) if !is_dry_run => restarted.push(member),
                    Err(failure) if state.registers().is_some() => {
                        return Err(ChangeError::Undecided(format!(
                            "{} did not respond: {failure}",
                            name(member)
                        )));
                    }
                    _ => {}
                }
            }
        }
        Ok(restarted)
    }
}

impl Node {
    /// The ballots in which this node takes part while it follows `lineage`.
    pub(crate) fn voting(&self, lineage: Lineage) -> Voting {
        let safeguards = self.consensus.safeguards.current();
        let eligibility = &self.consensus.eligibility;

        // A voter that was rolled back or cloned may have forgotten a vote, and could help to decide an epoch twice.
        if safeguards.fork_in(lineage).is_some()
            || !*eligibility.is_checked.borrow()
            || eligibility.is_duplicate()
        {
            Voting::Never
        } else if safeguards.is_unconfirmed {
            Voting::IfUnanimous
        } else if self.is_trusted() {
            Voting::Always
        } else {
            Voting::UnlessRegisters
        }
    }

    /// Waits briefly for the rollback check at startup, so that a proposer need not retry.
    pub(crate) async fn until_checked(&self) {
        let mut is_checked = self.consensus.eligibility.is_checked.subscribe();
        if !*is_checked.borrow() {
            let checked = async { is_checked.wait_for(|is_checked| *is_checked).await.is_ok() };
            let _ = self.shared.env.timeout(CHECKED_WITHIN, checked).await;
        }
    }

    /// Records that this node may have forgotten votes. Returns false if the disk has failed.
    pub(crate) async fn become_unconfirmed(&self) -> bool {
        self.change_safeguards(|safeguards| safeguards.is_unconfirmed = true).await
    }

    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.consensus.safeguards.current().is_unconfirmed || self.is_unconfirmed_for_registers()
    }

    fn is_unconfirmed_for_registers(&self) -> bool {
        !self.is_trusted() && self.shared.topology().is_some_and(|topology| topology.registers().is_some())
    }

    /// Whether this run may vote even in a cluster with registers.
    fn is_trusted(&self) -> bool {
        *self.consensus.eligibility.is_confirmed.borrow()
    }

    /// Records that no earlier run of this node can have voted on the next entry.
    pub(crate) async fn set_confirmed(&self) {
        self.consensus.eligibility.is_confirmed.send_replace(true);
        self.change_safeguards(|safeguards| safeguards.is_unconfirmed = false).await;
    }

    pub(crate) fn on_confirm(&self, message: &Confirm) -> Confirmation {
        if self.consensus.safeguards.current().is_unconfirmed || self.consensus.eligibility.is_duplicate() {
            return Confirmation::RolledBack;
        }
        if !self.is_unconfirmed_for_registers() {
            return Confirmation::Confirmed;
        }
        if !message.is_dry_run {
            tracing::warn!(node = %self.shared.me, "an operator has confirmed that this node was not rolled back");
            self.consensus.eligibility.is_confirmed.send_replace(true);
        }
        Confirmation::Restarted
    }

    /// Waits until this node is confirmed, if the cluster uses registers. A change needs the same voters as that does.
    pub(crate) async fn until_confirmed_for_registers(&self) -> Result<(), ChangeError> {
        if !self.is_unconfirmed_for_registers() || self.fork().is_some() {
            return Ok(());
        }
        let mut is_confirmed = self.consensus.eligibility.is_confirmed.subscribe();
        let confirmed = async { is_confirmed.wait_for(|is_confirmed| *is_confirmed).await.is_ok() };
        self.shared.env.timeout(CONFIRMED_WITHIN, confirmed).await.map(drop).map_err(|_| {
            ChangeError::Undecided(format!(
                "too few confirmed voters are up. Start the members that are down or, if no data directory was \
                 restored, run `rondel cluster confirm`{NOTHING_CHANGED}"
            ))
        })
    }

    /// Confirms this node whenever it is unconfirmed, for as long as it runs.
    pub(crate) async fn run_confirmation(self: Arc<Self>) {
        let (mut safeguards, mut topologies) =
            (self.consensus.safeguards.subscribe(), self.shared.topologies());
        loop {
            if !self.is_unconfirmed() {
                tokio::select! {
                    biased;
                    _ = safeguards.changed() => {}
                    _ = topologies.changed(), if !self.is_trusted() => {}
                }
                continue;
            }
            self.until_checked().await;
            if self.confirm().await {
                self.set_confirmed().await;
                tracing::info!(node = %self.shared.me, "this node may vote again");
            } else {
                self.shared.env.sleep(CONFIRM_AGAIN).await;
            }
        }
    }

    async fn confirm(self: &Arc<Self>) -> bool {
        let (state, statuses) = (self.consensus.driver.state(), self.health.statuses());
        if self.voting(state.lineage) == Voting::Never {
            return false;
        }
        let all_answer = state.voters.iter().all(|voter| statuses.get(&voter.node) != Some(&Status::Dead));
        // With registers, the other voters have often restarted too, and only a unanimous ballot can succeed.
        let is_unanimous_first = state.registers().is_some();
        for is_unanimous in [is_unanimous_first, !is_unanimous_first] {
            if (all_answer || !is_unanimous)
                && self.consensus.driver.decide_empty_entry(self, is_unanimous).await
            {
                return true;
            }
        }
        false
    }
}
