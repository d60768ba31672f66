//! Cluster state survey: fetches the full state of each member, whichever lineage it follows.
//!
//! The transport treats a node of another lineage as a non-member. Each request therefore has its own connection, and
//! the responder authenticates the requester by its certificate.

use crate::{
    consensus::{Catchup, DecidedState, Member, Root, StatePull, StatePullReply},
    node::{
        Node,
        peers::control::{head, owned},
    },
    reply::{Failure, FailureCode, Outcome},
    transport::PeerInfo,
};
use futures_util::future::join_all;
use rondel_proto::{
    Wire as _,
    id::{Epoch, NodeId},
    message, wire,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// A member that takes longer to answer is left out.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// Asks for the responder's cluster state.
#[message(id = 51, reply = StateReply, crate = rondel_proto, released = none)]
pub(crate) struct AskState {
    /// The hash of the requester's state.
    known: Root,
}

/// The reply to [`AskState`].
#[wire(crate = rondel_proto, released = none)]
pub(crate) struct StateReply {
    /// `None` if the state equals the requester's.
    state: Option<DecidedState>,
    is_unconfirmed: bool,
    has_fork: bool,
    has_withdrawn: bool,
}

/// What one member has answered.
pub(in crate::node) struct Surveyed {
    pub(in crate::node) state: Arc<DecidedState>,
    pub(in crate::node) is_unconfirmed: bool,
    /// The member has recorded a fork, and does not vote.
    pub(super) has_fork: bool,
    pub(super) has_withdrawn: bool,
    /// The member runs a release that cannot adopt another branch.
    pub(super) is_earlier_release: bool,
}

/// The answers of all members that responded, including this node.
pub(in crate::node) struct Survey {
    pub(in crate::node) answers: BTreeMap<NodeId, Surveyed>,
    /// A running member withheld its state: it has an earlier release and another lineage, or does not know this node.
    pub(super) is_refused: bool,
}

impl Node {
    pub(in crate::node) async fn on_ask_state(
        &self,
        from: &PeerInfo,
        AskState { known }: AskState,
    ) -> Outcome {
        let state = self.consensus.driver.state();
        let is_sender = |member: &Member| member.fingerprint == from.fingerprint;
        if !state.topology.members.iter().any(is_sender) && !state.formers().any(|former| is_sender(&former))
        {
            return Err(Failure::new(FailureCode::NotAllowed));
        }
        let Surveyed { state, is_unconfirmed, has_fork, has_withdrawn, .. } = self.own_answer(state);
        let state = (state.root() != known).then(|| DecidedState::clone(&state));
        Ok(StateReply { state, is_unconfirmed, has_fork, has_withdrawn }.encode())
    }

    fn own_answer(&self, state: Arc<DecidedState>) -> Surveyed {
        let safeguards = self.consensus.safeguards.current();
        Surveyed {
            is_unconfirmed: self.is_unconfirmed(),
            has_fork: safeguards.fork_in(state.lineage).is_some(),
            has_withdrawn: self.shared.has_withdrawn(),
            is_earlier_release: false,
            state,
        }
    }

    /// Queries `members` concurrently. `own` is this node's state.
    pub(in crate::node) async fn survey(&self, own: &Arc<DecidedState>, members: &[Member]) -> Survey {
        let known = own.root();
        let others = members.iter().filter(|member| member.node != self.shared.me);
        let asked = others.map(async |member| (member.node, self.ask_state(own, known, member).await));
        let answers = BTreeMap::from([(self.shared.me, self.own_answer(own.clone()))]);
        let mut survey = Survey { answers, is_refused: false };
        for (node, answer) in join_all(asked).await {
            match answer {
                Ok(answer) => drop(survey.answers.insert(node, answer)),
                Err(code) => {
                    survey.is_refused |= matches!(code, FailureCode::Unsupported | FailureCode::NotAllowed)
                }
            }
        }
        survey
    }

    async fn ask_state(
        &self,
        own: &Arc<DecidedState>,
        known: Root,
        member: &Member,
    ) -> Result<Surveyed, FailureCode> {
        let addr = self.address_book().addr_of(member).ok_or(FailureCode::Unreachable)?;
        let visit = self.shared.transport.visit(addr, member.fingerprint);
        let reply = visit.ask(head::<AskState>(ANSWER_WITHIN), &[], AskState { known }.encode()).await;
        match reply.and_then(owned::<StateReply>) {
            Ok(StateReply { state, is_unconfirmed, has_fork, has_withdrawn }) => {
                let placement = state.iter().flat_map(|state| &state.topology.placement).next();
                placement
                    .map_or(Ok(()), |placement| placement.check())
                    .map_err(|_| FailureCode::BadRequest)?;
                let state = state.map_or_else(|| own.clone(), Arc::new);
                Ok(Surveyed { state, is_unconfirmed, has_fork, has_withdrawn, is_earlier_release: false })
            }
            Err(failure) if failure.code == FailureCode::Unsupported => {
                // No entry leads to the first state, so a pull from epoch 0 returns a snapshot.
                let pull = StatePull { lineage: own.lineage, epoch: Epoch(0) };
                let Ok(StatePullReply::Catchup(Catchup::Snapshot { state, .. })) =
                    self.ask(member.node, &pull).await
                else {
                    return Err(failure.code);
                };
                let state = Arc::from(state);
                Ok(Surveyed {
                    state,
                    is_unconfirmed: false,
                    has_fork: false,
                    has_withdrawn: false,
                    is_earlier_release: true,
                })
            }
            Err(failure) => Err(failure.code),
        }
    }
}
