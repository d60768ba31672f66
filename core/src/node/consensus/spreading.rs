//! Brings the other members up to this node's cluster state, and finds those that do not follow.
//!
//! A commit needs only a majority of the voters. Every other member goes on with its old settings until it has the entry.
//! So an operator's pause, limit or revocation waits for every member that is up. Otherwise a removed user could still
//! log in at a member whose disk hangs, after the command had succeeded.

use crate::{
    consensus::{DecidedReply, Refused},
    node::{ChangeError, Node, Operator},
};
use futures_util::future::join_all;
use rondel_proto::{
    boxed,
    id::{Epoch, NodeId},
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// How long a member may take to acknowledge entries. One that takes longer learns them by gossip.
const KNOWN_WITHIN: Duration = Duration::from_secs(3);
/// As [`KNOWN_WITHIN`], for a change that fails without the acknowledgement.
const PERSISTED_WITHIN: Duration = Duration::from_secs(5);
/// Must exceed the failure detector's time, or a member that has just died would count as lagging.
const APPLIED_WITHIN: Duration = Duration::from_secs(20);
/// The pause before a member is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The members that lack a change of the cluster state, sorted by name: see [`Operator::spread_state`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateSpread {
    /// These are up, but have not applied the change, for example because their disks hang.
    pub lagging: Vec<String>,
    /// These apply the change when they return. One that is only cut off keeps serving without it, and no member can tell.
    pub down: Vec<String>,
}

enum Delivery {
    Applied,
    Lagging,
    Down,
}

impl Operator<'_> {
    /// Waits up to about 20 seconds until every member that is up has applied all changes of the cluster state that have
    /// succeeded before this call. Returns the members that have not.
    #[boxed]
    pub async fn spread_state(self) -> StateSpread {
        let node = self.0;
        let env = &node.shared.env;
        let deadline = env.now() + APPLIED_WITHIN;

        // A voter may have committed this node's change, and then failed to send it here.
        let _ = env.timeout(KNOWN_WITHIN, self.cluster().catch_up()).await;
        let state = node.consensus.driver.state();
        let others = state.topology.members.iter().filter(|member| member.node != node.shared.me);
        let deliveries = others.clone().map(|member| node.deliver(member.node, state.epoch, deadline));
        let deliveries = join_all(deliveries).await;

        let mut spread = StateSpread::default();
        for (member, delivery) in others.zip(deliveries) {
            match delivery {
                Delivery::Applied => {}
                Delivery::Lagging => spread.lagging.push(member.name.clone()),
                Delivery::Down => spread.down.push(member.name.clone()),
            }
        }
        spread.lagging.sort();
        spread.down.sort();
        spread
    }
}

impl Node {
    /// Sends the entries after `since` to every member that is up, and waits briefly for the acknowledgements.
    #[boxed]
    pub(in crate::node) async fn until_known(self: &Arc<Self>, since: Epoch) {
        let peers = self.shared.peers();
        let up = peers.iter().filter(|(_, peer)| peer.up).map(|(node, _)| *node);
        join_all(up.map(|node| self.bring_up(node, since, KNOWN_WITHIN))).await;
    }

    /// Brings every member up to `epoch`, and fails with the names of those that do not confirm it.
    pub(in crate::node) async fn all_have_persisted(
        self: &Arc<Self>,
        epoch: Epoch,
        occasion: &str,
    ) -> Result<(), ChangeError> {
        let state = self.consensus.driver.state();
        let others = state.topology.members.iter().filter(|member| member.node != self.shared.me);
        let checks = others.map(|member| async move {
            (!self.has_persisted(member.node, epoch, PERSISTED_WITHIN).await).then_some(member.name.as_str())
        });
        let missing: Vec<&str> = join_all(checks).await.into_iter().flatten().collect();
        if missing.is_empty() {
            return Ok(());
        }
        Err(ChangeError::Refused(format!(
            "all members must be up {occasion}; these did not respond: {}",
            missing.join(", ")
        )))
    }

    /// Tries to bring a member up to `epoch` for as long as it is up, at most until `deadline`.
    async fn deliver(self: &Arc<Self>, member: NodeId, epoch: Epoch, deadline: Instant) -> Delivery {
        let env = &self.shared.env;
        while self.shared.peers().get(&member).is_some_and(|peer| peer.up) {
            if env.now() >= deadline {
                return Delivery::Lagging;
            }
            if self.has_persisted(member, epoch, KNOWN_WITHIN).await {
                return Delivery::Applied;
            }
            env.sleep(RETRY_PAUSE).await;
        }
        Delivery::Down
    }

    async fn has_persisted(self: &Arc<Self>, member: NodeId, epoch: Epoch, timeout: Duration) -> bool {
        let before = Epoch(epoch.0.saturating_sub(1));
        self.bring_up(member, before, timeout).await.is_some_and(|persisted| persisted >= epoch)
    }

    /// Sends a member the entries after `have`, and returns the epoch that it has then persisted and applied.
    async fn bring_up(self: &Arc<Self>, member: NodeId, mut have: Epoch, timeout: Duration) -> Option<Epoch> {
        // The second attempt starts from the epoch that the member has reported.
        for _ in 0..2 {
            let news = self.consensus.driver.news(have).await;
            match self.ask_within(member, &news, timeout).await.ok()? {
                DecidedReply::Persisted { epoch, .. } => return Some(epoch),
                DecidedReply::Refused(Refused::Behind { have: reported }) => have = reported,
                DecidedReply::Refused(_) => break,
            }
        }
        None
    }
}
