//! Decides when a change of the cluster state stops waiting for voters, and names those that it lacks.

use super::driver::ATTEMPT_MAX;
use crate::{
    consensus::{DecidedState, Member},
    node::Node,
};
use rondel_proto::{boxed, id::NodeId};
use std::{sync::Arc, time::Duration};

/// How long a proposer waits for voters that are down, but may be starting.
const START_WAIT: Duration = Duration::from_secs(3);

/// Why no majority of the voters can commit a change.
#[derive(Debug, thiserror::Error)]
pub(super) enum VoterShortage {
    #[error("most of the voters are down ({})", .0.join(", "))]
    Down(Vec<String>),
    #[error(
        "too few voters can vote (down: {}; restarted, and not confirmed by the others: {}; see `rondel doctor`)",
        down.join(", "),
        unconfirmed.join(", ")
    )]
    Unconfirmed { down: Vec<String>, unconfirmed: Vec<String> },
}

impl Node {
    /// Returns why it is futile to wait any longer. Even dead voters get one attempt, since they may just have returned.
    #[boxed]
    pub(super) async fn lasting_voter_shortage(&self, waited: Duration) -> Option<VoterShortage> {
        let state = self.consensus.driver.state();
        let patience = if self.is_majority_gone(&state) { ATTEMPT_MAX } else { START_WAIT };
        if waited < patience {
            return None;
        }

        let down = self.voters_lost(&state);
        if !down.is_empty() {
            return Some(VoterShortage::Down(down));
        }

        // A voter that is starting may yet confirm the others.
        let up = self.members_up(&state);
        let is_starting = |node| node != self.shared.me && !up.contains(&node) && !self.is_gone(node);
        if state.voters.iter().any(|voter| is_starting(voter.node)) {
            return None;
        }
        self.find_abstentions(&state).await
    }

    pub(super) fn is_majority_gone(&self, state: &DecidedState) -> bool {
        !state.is_majority(state.voters.iter().filter(|voter| !self.is_gone(voter.node)).count())
    }

    /// Asks the voters that are up whether too many of them abstain. An unconfirmed voter counts only if all voters are up.
    pub(super) async fn find_abstentions(&self, state: &Arc<DecidedState>) -> Option<VoterShortage> {
        let up = self.members_up(state);
        let voters = state.topology.members.iter().filter(|member| state.is_voter(member.occupant()));
        let (here, down): (Vec<Member>, Vec<Member>) =
            voters.cloned().partition(|voter| voter.node == self.shared.me || up.contains(&voter.node));
        if here.len() == state.voters.len() {
            return None;
        }

        let survey = self.survey(state, &here).await;
        let (unconfirmed, voting): (Vec<Member>, Vec<Member>) = here
            .into_iter()
            .partition(|voter| survey.answers.get(&voter.node).is_some_and(|answer| answer.is_unconfirmed));

        let names = |members: Vec<Member>| members.into_iter().map(|member| member.name).collect();
        (!state.is_majority(voting.len()))
            .then(|| VoterShortage::Unconfirmed { down: names(down), unconfirmed: names(unconfirmed) })
    }

    fn is_gone(&self, node: NodeId) -> bool {
        self.shared.peers().get(&node).is_some_and(|peer| peer.is_gone(START_WAIT, self.shared.env.now()))
    }
}
