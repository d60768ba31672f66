//! Finalizing: the one step that ends a downgrade to the previous release (docs/operating/upgrading.md).
//!
//! A cluster is finalized once its state has [`FORMAT_OF_FINALIZE`]. Until then no node writes or sends a format that
//! the previous release can't read.
//!
//! An older state is raised to the previous release's newest format without an operator, since no peer is older than that
//! release. The protocols of still earlier releases end with that step.
//!
//! A new cluster is finalized by the entry that forms it, unless an initial member runs an earlier release. The founder
//! puts a marker into the first state, and the entry that admits such a member removes it. Earlier releases ignore the
//! marker, but the first of their nodes is always admitted by a node of this release.

use crate::{
    consensus::{
        AnyDelta, Change, DecidedState, Delta, FORMAT_OF_DELIVERY, FORMAT_OF_FINALIZE, KeyRouting,
        PropertySet,
    },
    membership::forming::Candidate,
    node::{ChangeError, Cluster, Node, Operator},
};
use std::{sync::Arc, time::Duration};

const MARKER: &str = "rondel-founding/finalize";
const RAISE_PAUSE: Duration = Duration::from_secs(10);

impl Node {
    /// Raises the state to the newest format of the previous release, once every member has reported that it reads it.
    pub(in crate::node) async fn leave_earlier_formats(self: Arc<Self>) {
        while let Err(error) = self.raise_format(FORMAT_OF_DELIVERY).await {
            // A member that is down has a finding of its own.
            tracing::debug!(%error, "cannot raise the format of the cluster state yet");
            self.shared.env.sleep(RAISE_PAUSE).await;
        }
    }
}

impl Cluster {
    /// Whether this node knows that the cluster is [finalized](Operator::finalize), so that it may use the formats of
    /// this release. Other members may learn of that a moment earlier or later.
    #[must_use]
    pub fn is_finalized(&self) -> bool {
        self.shared().topology().is_some_and(|topology| topology.is_finalized())
    }
}

impl Operator<'_> {
    /// Completes an upgrade: the cluster begins to use the formats of this release, and no node can go back to an
    /// earlier one. It does nothing in a finalized cluster.
    ///
    /// # Errors
    /// [`ChangeError::Refused`] names the members that run an earlier release, or are down and have not reported
    /// theirs.
    #[rondel_proto::boxed]
    pub async fn finalize(self) -> Result<(), ChangeError> {
        self.0.raise_format(FORMAT_OF_FINALIZE).await
    }

    /// Whether the cluster is not finalized, although every member has reported this release or a later one.
    #[must_use]
    pub fn can_finalize(self) -> bool {
        let node = self.0;
        let Some(topology) = node.shared.topology().filter(|topology| !topology.is_finalized()) else {
            return false;
        };

        let facts = node.health.facts();
        let format_of = |member| match member == node.shared.me {
            true => Some(node.hello.format),
            false => facts.get(&member).map(|facts| facts.format),
        };
        topology.members.keys().all(|member| format_of(*member) >= Some(FORMAT_OF_FINALIZE))
    }
}

/// Returns the property set that makes a new cluster begin finalized.
pub(in crate::node) fn marker() -> PropertySet {
    PropertySet {
        name: MARKER.to_owned(),
        n_val: 1,
        routing: KeyRouting::Whole,
        routing_bytes: 0,
        properties: Vec::new(),
    }
}

/// Returns the delta that must accompany the admission of `candidate`, if any.
pub(in crate::node) fn on_admission(state: &DecidedState, candidate: &Candidate) -> Option<Delta> {
    let is_earlier = candidate.format_max < FORMAT_OF_FINALIZE;
    (is_earlier && has_marker(state)).then(|| Delta::PutProperties(PropertySet::removed(MARKER.to_owned())))
}

/// Returns the deltas that must follow those that form the cluster.
pub(in crate::node) fn on_forming(state: &DecidedState) -> Vec<AnyDelta> {
    let mut deltas = Vec::new();
    if has_marker(state) {
        if state.format < FORMAT_OF_FINALIZE {
            deltas.push(Delta::RaiseFormat(FORMAT_OF_FINALIZE).into());
        }
        deltas.push(Change::DropProperties(MARKER.to_owned()).into());
    }
    deltas
}

fn has_marker(state: &DecidedState) -> bool {
    state.properties(MARKER).is_some_and(|set| !set.is_removed())
}
