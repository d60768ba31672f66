//! Voting eligibility: whether this node may vote in consensus (docs/protocols.md §3).
//!
//! A voter that was restored from an older disk has forgotten promises. Once the node detects that, it is
//! *unconfirmed*: it takes part only in unanimous ballots, until it has seen an empty entry of its own committed. No
//! earlier run of it can have voted on the entries after that one.

use super::{Cluster, Node};
use crate::{
    liveness::Status,
    mutant::RecoveryMutant,
    sequence::{Accept, AcceptReply, Prepare, PrepareReply, Voting},
};
use rondel_proto::{id::Lineage, message};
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

/// A [`Prepare`] of a ballot that needs all voters.
#[message(id = 46, reply = PrepareReply, crate = rondel_proto, released = none)]
pub(super) struct UnanimousPrepare {
    pub(super) prepare: Prepare,
}

/// An [`Accept`] of a ballot that needs all voters.
#[message(id = 47, reply = AcceptReply, crate = rondel_proto, released = none)]
pub(super) struct UnanimousAccept {
    pub(super) accept: Accept,
}

/// The in-memory state that determines whether this node may vote.
pub(super) struct Franchise {
    /// The node has asked the other members whether its data directory was rolled back.
    is_checked: watch::Sender<bool>,
    /// Another process uses this node's identity.
    is_duplicate: AtomicBool,
    /// A member has answered the rollback check, or no check was needed.
    is_vouched_for: AtomicBool,
}

impl Franchise {
    pub(super) fn new(needs_check: bool) -> Self {
        Self {
            is_checked: watch::Sender::new(!needs_check),
            is_duplicate: AtomicBool::new(false),
            is_vouched_for: AtomicBool::new(!needs_check),
        }
    }

    pub(super) fn set_checked(&self) {
        self.is_checked.send_replace(true);
    }

    pub(super) fn set_duplicate(&self) {
        self.is_duplicate.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_duplicate(&self) -> bool {
        self.is_duplicate.load(Ordering::Relaxed)
    }

    pub(super) fn set_vouched_for(&self) {
        self.is_vouched_for.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_vouched_for(&self) -> bool {
        self.is_vouched_for.load(Ordering::Relaxed)
    }
}

impl Cluster {
    /// Whether this node abstains from consensus because its data directory was rolled back. That ends by itself once a
    /// majority of the other voters, or all voters, are up.
    #[must_use]
    pub fn is_unconfirmed(&self) -> bool {
        self.0.safeguards.current().is_unconfirmed
    }
}

impl Node {
    /// The ballots in which this node takes part while it follows `lineage`.
    pub(super) fn voting(&self, lineage: Lineage) -> Voting {
        let (safeguards, franchise) = (self.safeguards.current(), &self.franchise);
        if safeguards.fork_in(lineage).is_some() {
            Voting::Never
        } else if self.shared.mutants.has_recovery(RecoveryMutant::VoteWhenRolledBack) {
            Voting::Always
        } else if !*franchise.is_checked.borrow() || franchise.is_duplicate() {
            Voting::Never
        } else if safeguards.is_unconfirmed {
            Voting::IfUnanimous
        } else {
            Voting::Always
        }
    }

    /// Waits briefly for the rollback check at startup, so that a proposer need not retry.
    pub(super) async fn until_checked(&self) {
        let mut is_checked = self.franchise.is_checked.subscribe();
        if !*is_checked.borrow() {
            let checked = async { is_checked.wait_for(|is_checked| *is_checked).await.is_ok() };
            let _ = self.shared.env.timeout(CHECKED_WITHIN, checked).await;
        }
    }

    /// Records that this node may have forgotten votes. Returns false if the disk has failed.
    pub(super) async fn become_unconfirmed(&self) -> bool {
        self.change_safeguards(|safeguards| safeguards.is_unconfirmed = true).await
    }

    /// Confirms this node whenever it is unconfirmed, for as long as it runs.
    pub(super) async fn run_confirmation(self: Arc<Self>) {
        let mut safeguards = self.safeguards.subscribe();
        while safeguards.wait_for(|safeguards| safeguards.is_unconfirmed).await.is_ok() {
            self.until_checked().await;
            if self.confirm().await {
                self.change_safeguards(|safeguards| safeguards.is_unconfirmed = false).await;
                tracing::info!(node = %self.shared.me, "this node may vote again");
            } else {
                self.shared.env.sleep(CONFIRM_AGAIN).await;
            }
        }
    }

    async fn confirm(self: &Arc<Self>) -> bool {
        let (state, statuses) = (self.sequence.state().await, self.health.statuses());
        if self.voting(state.lineage) == Voting::Never {
            return false;
        }
        let all_answer = state.voters.iter().all(|voter| statuses.get(&voter.node) != Some(&Status::Dead));
        self.sequence.decide_empty_entry(self, false).await
            || all_answer && self.sequence.decide_empty_entry(self, true).await
    }
}
