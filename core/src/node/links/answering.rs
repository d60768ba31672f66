//! Cross-cluster replication, serving side: answers a remote cluster once it proves the secret of an offer or a link.

use super::OFFERED_FOR;
use crate::{
    consensus::PropertySet,
    gc::agreeing,
    membership::token::JoinSecret,
    node::{ChangeError, Node},
    replication::{
        live,
        message::{
            LinkAgree, LinkAgreed, LinkAnswer, LinkAsk, LinkAskMissed, LinkConfirm, LinkEndpoint, LinkFetch,
            LinkQuestion, hash_of,
        },
        record::{LinkRecord, LinkedCluster},
        scope::Scope,
        source::{self, LargeRows},
    },
    reply::{Failure, FailureCode, Outcome},
    transport::PeerInfo,
};
use bytes::Bytes;
use rondel_proto::{Msg, Wire as _, id::Lineage};
use std::sync::Arc;

impl Node {
    /// Answers a node of another cluster.
    pub(in crate::node) async fn on_link(self: &Arc<Self>, from: &PeerInfo, body: Bytes) -> Outcome {
        let ask = Msg::<LinkAsk>::from_bytes(body);
        let LinkAsk { lineage, proof, question } =
            ask.map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?.to_owned();
        self.check_answers_links()?;
        let proves = |link: &LinkRecord| link.secret.is_proved(&proof, &from.fingerprint);
        let links = self.links();
        if let LinkQuestion::Accept { secret, cluster, doors } = question {
            // Idempotent: a requester that missed the reply retries, possibly at another node.
            if links.values().any(|link| link.is_with(lineage) && link.secret.hash() == secret.hash()) {
                return Ok(LinkAnswer::Done.encode());
            }
            let offer = links.into_iter().find(|(_, link)| link.with.is_none() && proves(link));
            let (name, offer) =
                offer.ok_or_else(|| refused("there is no such offer, or it was already accepted"))?;
            let with = LinkedCluster { lineage, cluster, doors };
            return self.taken_up(&name, &offer, secret, with).await.map(|()| LinkAnswer::Done.encode());
        }
        let link = links.into_iter().find(|(_, link)| link.with.is_some() && proves(link));
        let (name, _) = link.ok_or_else(|| refused("it has no such link, or has ended it"))?;
        let answer = self.give(&name, question).await?;
        // A long poll or a slow read may have begun before a pause.
        if matches!(answer, LinkAnswer::Live(_) | LinkAnswer::Rows(_)) {
            self.check_not_paused(&name)?;
        }
        Ok(answer.encode())
    }

    /// Answers a remote cluster's garbage collection: reports which items may be collected, or collects them.
    pub(in crate::node) async fn on_agree(self: &Arc<Self>, from: &PeerInfo, body: Bytes) -> Outcome {
        let ask = Msg::<LinkAgree>::from_bytes(body);
        let ask = ask.map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?.to_owned();
        self.check_answers_links()?;
        let topology = self.shared.topology().filter(|_| !self.shared.gc.progress.is_in_doubt());
        let topology = topology.ok_or_else(|| Failure::new(FailureCode::NotServing))?;
        let knows = |link: &LinkRecord| {
            link.is_with(ask.lineage) && link.secret.is_proved(&ask.proof, &from.fingerprint)
        };
        let links = self.links();
        let Some((name, _)) = links.iter().find(|(_, link)| knows(link)) else {
            return Err(refused("it has no such link, or has ended it"));
        };
        self.check_not_paused(name)?;
        let yes = agreeing::serve(&self.shared, &topology, &self.links.neighbours, name, ask).await?;
        Ok(LinkAgreed { yes }.encode())
    }

    /// Tells a remote cluster which rows of a late reply this node would still send.
    pub(in crate::node) async fn on_link_confirm(
        self: &Arc<Self>,
        from: &PeerInfo,
        ask: LinkConfirm,
    ) -> Outcome {
        let (_, scope) = self.outbound_link(from, &ask.proof)?;
        let topology = self.shared.topology().ok_or_else(|| Failure::new(FailureCode::NotServing))?;
        let service = source::service(&self.shared, ask.service, ask.layout)?;
        let yes = source::confirm(&self.shared, &topology, service, ask.rows, &scope).await?;
        Ok(LinkAgreed { yes }.encode())
    }

    /// Sends a remote cluster the rows that it lacks, up to the first large one.
    pub(in crate::node) async fn on_link_fetch(self: &Arc<Self>, from: &PeerInfo, ask: LinkFetch) -> Outcome {
        let (name, scope) = self.outbound_link(from, &ask.proof)?;
        let topology = self.shared.topology().ok_or_else(|| Failure::new(FailureCode::NotServing))?;
        let service = source::service(&self.shared, ask.service, ask.layout)?;

        let range = (ask.first, ask.last);
        let fetched =
            source::rows(&self.shared, &topology, service, range, ask.digests, &scope, LargeRows::Name)
                .await?;
        self.check_not_paused(&name)?;
        Ok(fetched.encode())
    }

    /// Tells a remote cluster where this node may lack writes.
    pub(in crate::node) async fn on_link_ask_missed(
        self: &Arc<Self>,
        from: &PeerInfo,
        ask: &LinkAskMissed,
    ) -> Outcome {
        self.outbound_link(from, &ask.proof)?;
        let topology = self.shared.topology().ok_or_else(|| Failure::new(FailureCode::NotServing))?;
        Ok(source::missed(&self.shared, &topology).await.encode())
    }

    /// Returns the name and the filter of the link whose secret the requester proves, if it sends data now.
    fn outbound_link(
        self: &Arc<Self>,
        from: &PeerInfo,
        proof: &[u8; 32],
    ) -> Result<(String, Scope), Failure> {
        self.check_answers_links()?;
        let proves =
            |link: &LinkRecord| link.with.is_some() && link.secret.is_proved(proof, &from.fingerprint);
        let link = self.links().into_iter().find(|(_, link)| proves(link));
        let (name, _) = link.ok_or_else(|| refused("it has no such link, or has ended it"))?;

        self.check_not_paused(&name)?;
        let terms = self.link_terms(&name);
        if !terms.gives {
            return Err(refused("it sends no data over this link"));
        }
        let carries = self.links.carries.get().ok_or_else(|| Failure::new(FailureCode::NotServing))?;
        Ok((name, Scope::new(carries, &terms.only)))
    }

    fn check_not_paused(self: &Arc<Self>, name: &str) -> Result<(), Failure> {
        if self.link_terms(name).is_paused { Err(refused("the link is paused there")) } else { Ok(()) }
    }

    pub(super) fn check_answers_links(&self) -> Result<(), Failure> {
        if !self.answers_members() {
            return Err(Failure::new(FailureCode::NotServing));
        }
        let held = "the other cluster may be a copy, and waits for its operator: run `rondel doctor` there";
        self.shared.check_links().map_err(|_| Failure::because(FailureCode::NotReady, held))
    }

    pub(super) fn check_age(&self, offer: &LinkRecord) -> Result<(), Failure> {
        match u128::from(self.shared.env.unix_ms().saturating_sub(offer.offered_ms)) > OFFERED_FOR.as_millis()
        {
            true => Err(refused("the offer is more than a day old: make a new one")),
            false => Ok(()),
        }
    }

    async fn taken_up(
        self: &Arc<Self>,
        name: &str,
        offer: &LinkRecord,
        secret: JoinSecret,
        with: LinkedCluster,
    ) -> Result<(), Failure> {
        self.check_age(offer)?;
        if let Some((name, _)) = self.links().iter().find(|(_, link)| link.is_with(with.lineage)) {
            return Err(refused(&format!("it has a link to this cluster already, `{name}`")));
        }
        let before = offer.to_set().properties;
        let record = LinkRecord { secret, offered_ms: offer.offered_ms, with: Some(with) }.to_set();
        let take_up = |held: Option<&PropertySet>| match held {
            Some(held) if held.properties == before => Ok(Some(record.clone())),
            _ => Err(ChangeError::Refused("the offer was already accepted".to_owned())),
        };
        self.link_records().change(name, take_up).await.map_err(|error| refused(&error.to_string()))
    }

    async fn give(self: &Arc<Self>, name: &str, question: LinkQuestion) -> Result<LinkAnswer, Failure> {
        let terms = self.link_terms(name);
        if terms.is_paused && !matches!(question, LinkQuestion::End) {
            return Err(refused("the link is paused there"));
        }
        if !terms.gives && !matches!(question, LinkQuestion::End | LinkQuestion::Map { .. }) {
            return Err(refused("it sends no data over this link"));
        }
        let not_serving = || Failure::new(FailureCode::NotServing);
        let scope = self.links.carries.get().map(|carries| Scope::new(carries, &terms.only));
        let scope = || scope.ok_or_else(not_serving);
        let (shared, topology) = (&self.shared, self.shared.topology().ok_or_else(not_serving)?);
        Ok(match question {
            LinkQuestion::Accept { .. } => return Err(Failure::new(FailureCode::BadRequest)),
            LinkQuestion::End => {
                self.end_link(name).await.map_err(|error| Failure::because(FailureCode::NotReady, error))?;
                LinkAnswer::Done
            }
            LinkQuestion::Map { known } => {
                let map = source::map(shared, &topology, self.settings_hash());
                if hash_of(&map) == known { LinkAnswer::Done } else { LinkAnswer::Map(map) }
            }
            LinkQuestion::Live => live::give(shared, name, &scope()?).await,
            LinkQuestion::Settings => {
                let scope = scope()?;
                let is_carried = |set: &PropertySet| {
                    set.name.split_once('/').is_some_and(|(service, name)| scope.has_set(service, name))
                };
                LinkAnswer::Settings(self.carried_settings().into_iter().filter(is_carried).collect())
            }
            LinkQuestion::Sums { service, layout, of, known } => {
                let service = source::service(shared, service, layout)?;
                let sums = source::sums(shared, &topology, service, &of);
                if hash_of(&sums) == known { LinkAnswer::Done } else { LinkAnswer::Sums(sums) }
            }
            LinkQuestion::Rows { service, layout, first, last, digests } => {
                let service = source::service(shared, service, layout)?;
                let scope = scope()?;
                let rows =
                    source::rows(shared, &topology, service, (first, last), digests, &scope, LargeRows::Send);
                LinkAnswer::Rows(rows.await?.rows)
            }
        })
    }

    /// Returns the hash of the replicated property sets.
    pub(super) fn settings_hash(&self) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new();
        for set in self.carried_settings() {
            hasher.update(&set.hash());
        }
        hasher.finalize().into()
    }

    /// Returns the property sets that are replicated with the data.
    fn carried_settings(&self) -> Vec<PropertySet> {
        let Some(carries) = self.links.carries.get() else { return Vec::new() };
        // The policy may read the catalog too, so it must not run while the catalog is borrowed.
        let catalog = self.catalog.borrow().clone();
        let export = |set: &PropertySet| {
            let (service, name) = set.name.split_once('/').unwrap_or_default();
            let is_carried = !set.is_removed()
                && carries.settings().contains(&service)
                && carries.carries_set(service, name, set);
            is_carried.then(|| carries.export_set(service, set))
        };
        catalog.iter().filter_map(export).collect()
    }

    /// Records the current addresses of a remote cluster.
    pub(super) async fn learn_doors(
        self: &Arc<Self>,
        name: &str,
        lineage: Lineage,
        cluster: &str,
        doors: &[LinkEndpoint],
    ) -> Result<(), ChangeError> {
        let learn = |held: Option<&PropertySet>| {
            let Some(link) = held.and_then(LinkRecord::of).filter(|link| link.is_with(lineage)) else {
                return Ok(held.cloned());
            };
            let with = LinkedCluster { lineage, cluster: cluster.to_owned(), doors: doors.to_vec() };
            Ok(Some(LinkRecord { with: Some(with), ..link }.to_set()))
        };
        self.link_records().change(name, learn).await
    }
}

pub(super) fn refused(why: &str) -> Failure {
    Failure::because(FailureCode::Refused, why)
}
