//! The fast path of a quorum read, for a partition whose owners are distinct, up and not moving.
//!
//! It sends the requests that a [`Reading`] would send, and accepts one outcome: R owners hold the same item, and no hint
//! holder needs to be consulted. After anything else, a `Reading` takes over the requests and their responses. So the rules
//! for absent, stale, slow and failed replicas stay in one place.

use super::{
    Incoming, RawFound, ReadAllowance, ReadSpec, Reading, ReplicaRequest, hedge::PROBE_EVERY, rank_of,
};
use crate::{
    dispatch::{Inbox, Reach, Shared},
    quorum::{Achieved, Quorum},
    ring::Partition,
    topology::Topology,
    vnode::{Digest, fetch, master::FoundItem},
};
use bytes::Bytes;
use rondel_proto::{frame::flags, id::NodeId};
use smallvec::SmallVec;
use std::{sync::Arc, time::Instant};

/// A read whose requests have been sent.
pub(super) struct FastRead {
    partition: Partition,
    /// The owners that were asked, each with the mask of its slot. The first returns the item, and the others digests.
    owners: SmallVec<(NodeId, u16), 2>,
    sent_at: Instant,
    answers: Inbox<Incoming>,
    /// The first owner's item and its digest, if that is this node. It then is not among the `answers`.
    own: Option<(Bytes, Digest)>,
}

impl FastRead {
    /// Asks the best R owners. Returns `None`, and sends nothing, unless any R owners would meet the quorum.
    pub(super) fn begin(
        shared: &Arc<Shared>,
        topology: &Topology,
        spec: &ReadSpec,
        reach: &Reach,
    ) -> Option<Self> {
        let Quorum { n, need, durable, owners, nodes, .. } = spec.quorum;
        if need > n || durable.max(owners).max(nodes).max(1) > need {
            return None;
        }
        let (partition, sent_at) = (topology.partition(spec.at.position), shared.env.now());
        let mut ranked = SmallVec::<_, 4>::new();
        for (slot, entry) in topology.slots(partition).slots.get(..n.into())?.iter().enumerate() {
            let node = entry.owner.node;
            if !entry.is_stable() || !reach.up(node) || ranked.iter().any(|(_, _, other)| *other == node) {
                return None;
            }
            ranked.push((rank_of(shared, reach, spec.service, node, sent_at), 1_u16 << slot, node));
        }
        ranked.sort_unstable();
        let owners = ranked.into_iter().take(need.into()).map(|(_, slots, node)| (node, slots)).collect();
        let mut read = Self { partition, owners, sent_at, answers: Inbox::default(), own: None };
        if read.has_hint_holders(shared) {
            return None;
        }
        let limit = ReadAllowance::initial(shared, spec.service).limit;
        for (index, (node, slots)) in read.owners.iter().copied().enumerate() {
            let flags = if index == 0 { 0 } else { flags::DIGEST };
            let reply = read.answers.reply_to(index);
            let request = spec.fetch(shared, topology.ver(partition), slots, flags, limit);
            if index > 0 || node != shared.me {
                shared.send(node, spec.service, request, reply);
            } else if let Some(FoundItem { item, digest, reply }) =
                shared.start_on_self(spec.service, request, reply)
            {
                // Encoding would copy the item, and lose its digest. The responder only traces and counts the call.
                reply.send(Ok(item.clone()));
                read.answers.pop();
                read.own = Some((item, digest));
            }
        }
        Some(read)
    }

    /// Returns the item if the owners agree on it before any of them is due for a hedge.
    pub(super) async fn agreement(&self, shared: &Shared, spec: &ReadSpec) -> Option<RawFound> {
        let delay =
            self.owners.iter().map(|(node, _)| shared.read_score(*node, spec.service).hedge_delay()).min()?;
        let own_item = self.own.as_ref().map(|(item, _)| item);
        let responses = self.answers.until(|answers| inspect(own_item, answers, self.owners.len()));
        let responses =
            shared.env.timeout_at(spec.deadline.min(self.sent_at + delay.min(PROBE_EVERY)), responses).await;
        let Ok(Responses::Regular { item, of_others }) = responses else { return None };

        // Another replica may have an item that decodes.
        let service = &shared.master.services[spec.service];
        let digest = match self.own {
            Some((_, digest)) => (service.check)(&item).map(|()| digest).ok()?,
            None => (service.digest)(&spec.at.key, &item).ok()?,
        };
        if of_others.is_some_and(|theirs| theirs != digest) || self.has_hint_holders(shared) {
            return None;
        }
        let need = spec.quorum.need;
        let achieved = Achieved { slots: need, nodes: need, owners: need };
        Some(RawFound {
            item: Some(item),
            digest: Some(digest),
            service: spec.service,
            achieved,
            outlined_bytes: None,
        })
    }

    /// Passes the requests and responses to a new `reading` of the same topology and peer statuses.
    pub(super) fn hand_over(self, reading: &mut Reading) {
        if let Some((item, _)) = &self.own {
            self.answers.push(Incoming::Answer(0, Ok(fetch::item_answer(item))));
        }
        reading.answers = self.answers;
        for (index, (node, slots)) in self.owners.into_iter().enumerate() {
            let ask = reading.tally.choose_one(|ask| ask.node != node);
            let request = ReplicaRequest::new(ask, node, slots, self.sent_at);
            reading.asked.push(ReplicaRequest { item_due: index == 0, ..request });
        }
    }

    /// Returns whether a [`Reading`] would consult a hint holder that the owners' responses do not name.
    fn has_hint_holders(&self, shared: &Shared) -> bool {
        let holders = shared.hint_holders();
        let is_just_back =
            |node| shared.peers().get(&node).is_some_and(|peer| peer.is_just_back(self.sent_at));
        self.owners.iter().any(|(node, slots)| {
            shared.handoff.hints.has_for(self.partition, *slots) || holders.of(*node).any(is_just_back)
        })
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Responses {
    /// The first owner's item, and the digest that all others have sent.
    Regular { item: Bytes, of_others: Option<Digest> },
    /// A failure, an absent key, a lost range, a staleness report, or differing digests.
    Irregular,
}

/// Classifies the responses to `asked` requests. Returns `None` while that depends on those still missing.
fn inspect(own_item: Option<&Bytes>, answers: &[Incoming], asked: usize) -> Option<Responses> {
    let (mut item, mut of_others) = (None, None);
    for answer in answers {
        let Incoming::Answer(index, Ok(body)) = answer else { return Some(Responses::Irregular) };
        match (index, &body[..]) {
            (0, [fetch::ITEM, ..]) => item = Some(body),
            (1.., [fetch::DIGEST, digest @ ..]) => {
                match digest.try_into().map(u64::from_le_bytes).map(Digest) {
                    Ok(digest) if of_others.is_none_or(|other| other == digest) => of_others = Some(digest),
                    _ => return Some(Responses::Irregular),
                }
            }
            _ => return Some(Responses::Irregular),
        }
    }
    if answers.len() + usize::from(own_item.is_some()) < asked {
        return None;
    }
    let item = own_item.cloned().or_else(|| item.map(|body| body.slice(1..)))?;
    Some(Responses::Regular { item, of_others })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::{Failure, FailureCode};

    fn response(index: usize, kind: u8, rest: &[u8]) -> Incoming {
        Incoming::Answer(index, Ok([&[kind], rest].concat().into()))
    }

    fn digest(index: usize, digest: u64) -> Incoming {
        response(index, fetch::DIGEST, &digest.to_le_bytes())
    }

    #[test]
    fn equal_responses_count_only_once_all_have_arrived() {
        let mut answers = Vec::from([digest(2, 7), response(0, fetch::ITEM, b"item")]);
        assert_eq!(inspect(None, &answers, 3), None);
        answers.push(digest(1, 7));
        let regular = Responses::Regular { item: "item".into(), of_others: Some(Digest(7)) };
        assert_eq!(inspect(None, &answers, 3), Some(regular));
    }

    #[test]
    fn the_own_item_counts_as_one_response() {
        let item = Bytes::from("item");
        assert_eq!(inspect(Some(&item), &[], 2), None);
        let regular = Responses::Regular { item: item.clone(), of_others: Some(Digest(7)) };
        assert_eq!(inspect(Some(&item), &[digest(1, 7)], 2), Some(regular));
    }

    #[test]
    fn any_other_response_ends_the_fast_path_at_once() {
        for other in [
            digest(1, 8),
            digest(0, 7),
            response(0, fetch::ABSENT, b""),
            response(0, fetch::ITEM_IN_GAP, b"item"),
            response(0, fetch::LACKING, &[1, 0, fetch::ITEM]),
            response(1, fetch::DIGEST_IN_GAP, &7_u64.to_le_bytes()),
            response(1, fetch::DIGEST, &[7]),
            Incoming::Answer(1, Ok(Bytes::new())),
            Incoming::Answer(1, Err(Failure::new(FailureCode::Stale))),
        ] {
            assert_eq!(inspect(None, &[digest(2, 7), other], 3), Some(Responses::Irregular));
        }
    }
}
