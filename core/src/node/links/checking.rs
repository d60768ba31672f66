//! The safety check before two clusters are linked. Each side describes the origin of its data, and judges the other's
//! description: see [`Carries::describe_provenance`](crate::node::Carries::describe_provenance).

use super::{EARLIER_LINEAGES, ENDED_LINKS, LinkError, answering::refused};
use crate::{
    membership::JoinToken,
    node::{ChangeError, Node, Operator, peers::control::owned},
    replication::{
        client::LinkClient,
        message::{LinkCheck, LinkChecked, LinkEndpoint},
        record::LinkRecord,
    },
    reply::{Failure, FailureCode, Outcome},
    transport::PeerInfo,
    vnode::BoxError,
};
use rondel_proto::{Message as _, Wire as _, id::Lineage};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// The other cluster scans a sample of its data before it answers.
const DEADLINE: Duration = Duration::from_secs(20);

impl Operator<'_> {
    /// Returns the lineages under which this cluster's data may have been backed up: its own, those from before a
    /// recovery, and those of the clusters to which it is or was linked.
    pub async fn related_lineages(self) -> BTreeSet<Lineage> {
        let node = self.0;
        let state = node.consensus.driver.state();
        let mut related = BTreeSet::from([state.lineage]);
        related.extend(state.ancestor.iter().map(|ancestor| ancestor.lineage));
        related.extend(&node.consensus.safeguards.current().earlier_lineages);
        related.extend(node.links().into_values().filter_map(|link| Some(link.with?.lineage)));
        for sets in
            [ENDED_LINKS, EARLIER_LINEAGES].map(|service| self.cluster().properties_of(service).current())
        {
            related
                .extend(sets.iter().filter_map(|(name, _)| u128::from_str_radix(name, 16).ok()).map(Lineage));
        }
        related
    }
}

impl Node {
    /// Checks that this cluster's data can be merged with that of the cluster that has issued `token`.
    pub(super) async fn check_link(
        &self,
        token: &JoinToken,
        doors: &[LinkEndpoint],
    ) -> Result<(), LinkError> {
        let Some(carries) = self.links.carries.get() else { return Ok(()) };
        let unsafe_link = |why: BoxError| LinkError::Change(ChangeError::Refused(why.to_string()));
        let ours = carries.describe_provenance().await.map_err(unsafe_link)?;
        let (other, mut last) =
            (LinkClient::new(&self.shared, token.secret()), Failure::new(FailureCode::Unreachable));
        let mut has_earlier_release = false;
        for door in doors {
            let check = |_, proof| LinkCheck { proof, provenance: ours.clone() }.encode();
            let theirs = match other.request(door, LinkCheck::ID, DEADLINE, check).await.and_then(owned) {
                Ok(LinkChecked { hazard: Some(hazard), .. }) => return Err(unsafe_link(hazard.into())),
                Ok(LinkChecked { provenance, .. }) => provenance,
                Err(failure) if failure.code == FailureCode::Unsupported => {
                    has_earlier_release = true;
                    continue;
                }
                Err(failure) if failure.code == FailureCode::Refused => {
                    return Err(LinkError::of_request(&failure, doors));
                }
                Err(failure) => {
                    last = failure;
                    continue;
                }
            };
            return carries.verify_provenance(&ours, Some(&theirs)).await.map_err(unsafe_link);
        }
        match has_earlier_release {
            true => carries.verify_provenance(&ours, None).await.map_err(unsafe_link),
            false => Err(LinkError::of_request(&last, doors)),
        }
    }

    /// Answers a cluster that is about to accept an offer.
    pub(in crate::node) async fn on_link_check(
        self: &Arc<Self>,
        from: &PeerInfo,
        check: LinkCheck,
    ) -> Outcome {
        let carries = self.links.carries.get().filter(|_| self.answers_members());
        let carries = carries.ok_or_else(|| Failure::new(FailureCode::NotServing))?;
        let is_proved =
            |link: &LinkRecord| link.with.is_none() && link.secret.is_proved(&check.proof, &from.fingerprint);
        let offer = self.links().into_values().find(is_proved);
        self.check_age(&offer.ok_or_else(|| refused("there is no such offer, or it was already accepted"))?)?;
        let checked = match carries.describe_provenance().await {
            Ok(provenance) => {
                let hazard = carries.verify_provenance(&provenance, Some(&check.provenance)).await.err();
                LinkChecked { provenance, hazard: hazard.map(|why| why.to_string()) }
            }
            Err(why) => LinkChecked { provenance: Vec::new(), hazard: Some(why.to_string()) },
        };
        Ok(checked.encode())
    }
}
