//! Discovery among simulated machines, in place of their admin listeners.

use crate::sim::combined::{node::spawn_request, site::Site};
use futures_util::future::BoxFuture;
use rondel_core::{
    Cluster,
    membership::{
        JoinToken,
        discovery::{EmptyNode, PeerAnswer, PeerSurvey},
    },
    node::{Builder, PeerDirectory},
    prelude::BoxError,
};
use std::sync::Weak;

/// The peers of a machine that joins an existing cluster.
pub(super) struct SitePeers {
    site: Weak<Site>,
    machine: u32,
    name: String,
}

impl SitePeers {
    pub(super) fn new(site: Weak<Site>, machine: u32, builder: &Builder) -> Self {
        Self { site, machine, name: builder.name().into() }
    }

    fn reach(&self, peer: u32) -> Option<Cluster> {
        let site = self.site.upgrade()?;
        site.cluster.running(peer).filter(|_| !site.run.control.net().is_cut(self.machine, peer))
    }
}

impl PeerDirectory for SitePeers {
    fn may_found(&self) -> bool {
        false
    }

    fn announce(&self, _: Option<EmptyNode>) {}

    fn survey(&self) -> BoxFuture<'_, PeerSurvey> {
        let peers = self.site.upgrade().map(|site| site.all_but(&[self.machine])).unwrap_or_default();
        let answer = |peer: &u32| match self.reach(*peer) {
            Some(_) => (peer.to_string(), PeerAnswer::Occupied),
            None => (peer.to_string(), PeerAnswer::Silent("connection refused".into())),
        };
        let survey = PeerSurvey { hosts: peers.len(), answers: peers.iter().map(answer).collect() };
        Box::pin(async { survey })
    }

    fn join_token<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<JoinToken, BoxError>> {
        Box::pin(async {
            let member = self.reach(address.parse()?).ok_or("connection refused")?;
            let name = self.name.clone();
            let issuer = member.clone();

            let token =
                spawn_request(&member, async move { issuer.operator().new_join_token_for(&name).await });
            drop(member);
            Ok(token.await??.parse()?)
        })
    }
}
