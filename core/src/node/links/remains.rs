//! What the cleanup of the cluster state needs from links.

use super::{LinkError, OFFERED_FOR};
use crate::{
    consensus::PropertySet,
    node::Operator,
    replication::{
        client::LinkClient,
        message::{LinkAnswer, LinkQuestion},
        record::{LinkRecord, linked},
    },
    reply::{Failure, FailureCode},
};
use std::{collections::BTreeSet, time::Duration};

impl Operator<'_> {
    /// Returns the [names](PropertySet::name) of the property sets that links would create here if they were missing.
    ///
    /// # Errors
    /// [`LinkError`]: a link is paused, or its cluster does not answer.
    pub async fn sets_of_linked_clusters(self) -> Result<BTreeSet<String>, LinkError> {
        let mut names = BTreeSet::new();
        for link in linked(&*self.0.topology_for_links()?).into_iter().filter(|link| link.terms.takes) {
            let failed = |failure| LinkError::of_request(&failure, &link.with.doors);
            if link.terms.is_paused {
                return Err(failed(Failure::because(FailureCode::Refused, "the link is paused")));
            }

            let other = LinkClient::new(&self.0.shared, &link.secret);
            match other.ask_any(&link.with.doors, || LinkQuestion::Settings).await.map_err(failed)? {
                LinkAnswer::Settings(sets) => names.extend(sets.into_iter().map(|set| set.name)),
                _ => return Err(failed(Failure::new(FailureCode::BadRequest))),
            }
        }
        Ok(names)
    }

    /// Returns the property sets of the link offers that expired over a day ago.
    #[must_use]
    pub fn expired_link_offers(self) -> Vec<PropertySet> {
        let Some(topology) = self.0.shared.topology() else { return Vec::new() };
        let is_expired = |record: LinkRecord| {
            let age = Duration::from_millis(self.0.shared.env.passed_ms().saturating_sub(record.offered_ms));
            record.with.is_none() && age > OFFERED_FOR * 2
        };

        let offers = topology.links().iter().filter(|set| LinkRecord::of(set).is_some_and(is_expired));
        let terms = offers.clone().filter_map(|offer| topology.link_terms(offer.name.split_once('/')?.1));
        offers.chain(terms).cloned().collect()
    }
}
