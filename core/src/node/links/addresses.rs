//! Address announcements: tells a linked cluster where this cluster's nodes are, even while the link is paused.
//!
//! A cluster otherwise learns addresses only from answers to its own requests. It would lose track of the other cluster if
//! all nodes there were replaced during a pause or an outage.

use super::{EARLIER_LINEAGES, answering::refused, set_of};
use crate::{
    consensus::PropertySet,
    node::{ChangeError, Cluster, Node},
    replication::{
        client::LinkClient,
        message::{LinkAddresses, LinkAnswer, LinkEndpoint, LinkQuestion},
        record::{LinkRecord, LinkedCluster, endpoints_of},
    },
    reply::{Failure, FailureCode, Outcome},
    topology::{CopyMark, Topology},
    transport::PeerInfo,
};
use rondel_proto::{Message as _, Wire as _, id::Lineage};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Unchanged addresses are sent again, in case an older announcement has overtaken the last one.
const REPEAT_EVERY: Duration = Duration::from_secs(60);
const DEADLINE: Duration = Duration::from_secs(5);
/// The refusal by which a cluster learns that it is a copy.
const ORIGINAL_ANSWERS: &str = "this node still answers at its old address";

impl Node {
    /// Announces the addresses over the link `name` whenever they change. Never returns.
    pub(super) async fn announce_addresses(self: &Arc<Self>, name: &str, other: &LinkClient) {
        let mut announced: Option<((Lineage, Vec<LinkEndpoint>), Instant)> = None;
        loop {
            self.shared.env.sleep(LOOK_EVERY).await;
            let speaks = |topology: &Arc<Topology>| {
                self.speaks_for_links(topology) && self.has_committed_address(topology)
            };
            let Some(topology) = self.shared.topology().filter(speaks) else { continue };
            let (current, now) = ((topology.lineage, endpoints_of(&topology)), self.shared.env.now());
            if announced.as_ref().is_some_and(|(known, at)| *known == current && now < *at + REPEAT_EVERY) {
                continue;
            }
            let theirs = self.links().remove(name).and_then(|link| link.with).map(|with| with.doors);
            for door in theirs.iter().flatten() {
                let body =
                    |lineage, proof| LinkAddresses { lineage, proof, doors: current.1.clone() }.encode();
                let failure = other.request(door, LinkAddresses::ID, DEADLINE, body).await.err();
                if failure.as_ref().is_some_and(|failure| failure.detail == ORIGINAL_ANSWERS) {
                    tracing::error!(
                        link = name,
                        "this cluster is a copy of one that still runs; run `rondel doctor`"
                    );
                    // The next announcement repeats a failed change.
                    _ = self.set_copy_mark(Some(CopyMark::Suspected)).await;
                    break;
                }

                let code = failure.map(|failure| failure.code);
                if matches!(code, None | Some(FailureCode::Unsupported | FailureCode::Refused)) {
                    announced = Some((current, now));
                    break;
                }
            }
        }
    }

    /// Waits briefly for members that have moved, since a new link names their committed addresses.
    pub(super) async fn until_addresses_are_committed(&self) {
        let is_committed = |topology: Arc<Topology>| {
            let mut members = topology.members.iter();
            members.all(|(node, member)| {
                self.health.location_of(*node).for_requests().is_none_or(|addr| addr == member.addr)
            })
        };

        let until = self.shared.env.now() + DEADLINE;
        while !self.shared.topology().is_none_or(is_committed) && self.shared.env.now() < until {
            self.shared.env.sleep(LOOK_EVERY / 10).await;
        }
    }

    /// The receiver checks only the sender's own address, so a node that has moved must not announce its old one.
    fn has_committed_address(&self, topology: &Topology) -> bool {
        let advertised = self.health.location_of(self.shared.me).for_requests();
        advertised.zip(topology.members.get(&self.shared.me)).is_none_or(|(addr, me)| addr == me.addr)
    }

    /// Whether the sender has announced a new address for itself, while its certificate still serves at the old one.
    async fn is_copy(&self, from: &PeerInfo, link: &LinkRecord, told: &LinkAddresses) -> bool {
        let known =
            link.with.iter().flat_map(|with| &with.doors).find(|door| door.fingerprint == from.fingerprint);
        let Some(old) = known.filter(|door| !told.doors.contains(door)) else { return false };

        // A process with two addresses gives the new one in its map.
        let answer =
            LinkClient::new(&self.shared, &link.secret).ask(old, LinkQuestion::Map { known: 0 }).await;
        matches!(answer, Ok(LinkAnswer::Map(map)) if map.doors.contains(old))
    }

    /// Records the addresses of a linked cluster, and its lineage, which changes when that cluster is recovered.
    pub(in crate::node) async fn on_link_addresses(
        self: &Arc<Self>,
        from: &PeerInfo,
        told: LinkAddresses,
    ) -> Outcome {
        self.check_answers_links()?;
        let is_proved =
            |link: &LinkRecord| link.with.is_some() && link.secret.is_proved(&told.proof, &from.fingerprint);
        let link = self.links().into_iter().find(|(_, link)| is_proved(link));
        let (name, link) = link.ok_or_else(|| refused("it has no such link, or has ended it"))?;
        if self.is_copy(from, &link, &told).await {
            return Err(refused(ORIGINAL_ANSWERS));
        }

        // Most announcements repeat what is known, and need no majority.
        if link.with.as_ref().is_some_and(|with| with.lineage == told.lineage && with.doors == told.doors) {
            return Ok(().encode());
        }

        let undecided = |error: ChangeError| Failure::because(FailureCode::NotReady, error);
        if let Some(earlier) = link.with.map(|with| with.lineage).filter(|known| *known != told.lineage) {
            let lineages = Cluster(self.clone()).properties_of(EARLIER_LINEAGES);
            let note = |_: Option<&PropertySet>| Ok(Some(PropertySet::new(1, vec![1])));
            lineages.change(&set_of(earlier), note).await.map_err(undecided)?;
        }
        let update = |held: Option<&PropertySet>| {
            let Some(mut link) = held.and_then(LinkRecord::of).filter(is_proved) else {
                return Ok(held.cloned());
            };
            link.with = link.with.map(|with| LinkedCluster {
                lineage: told.lineage,
                doors: told.doors.clone(),
                ..with
            });
            Ok::<_, ChangeError>(Some(link.to_set()))
        };
        let updated = self.link_records().change(&name, update).await;
        updated.map(|()| ().encode()).map_err(undecided)
    }
}
