//! The requests that the oracle judges. The ledger checks their responses, as it does everywhere.

use super::oracle::{AvailabilityOracle, JudgedRequest, MAJORITY, RequestKind};
use crate::sim::{
    combined::{
        client::{Client, Contract},
        ledger::{Freshness, Key},
        node::Node,
        site::{CheckResult, Site},
        workloads::{CONSISTENT, DOCUMENTS, KEYS, MAPS, PLAIN, Quorum, s3},
    },
    plan::small,
};
use futures_util::future::{try_join_all, try_join3};
use rondel_core::env::Rng;
use std::sync::Arc;

/// The clients of one entry node.
pub(super) struct JudgedClients<'a> {
    pub(super) site: &'a Site,
    pub(super) oracle: &'a AvailabilityOracle<'a>,
    pub(super) node: Arc<Node>,
}

impl JudgedClients<'_> {
    /// Sends requests of every kind at once.
    pub(super) async fn use_everything(&self, mut rng: Rng) -> CheckResult {
        let keys = self.use_keys(rng.fork());
        try_join3(keys, self.list(rng), self.transact()).await.map(drop)
    }

    /// Sends the requests for single keys, which are cheap to simulate.
    pub(super) async fn use_keys(&self, mut rng: Rng) -> CheckResult {
        use RequestKind::*;

        let mut buckets = [PLAIN, MAPS, DOCUMENTS];
        rng.shuffle(&mut buckets);
        let (primaries, owners) =
            if rng.chance(0.7) { (Quorum::Owners, MAJORITY) } else { (Quorum::AllOwners, 3) };
        let uses = [
            (buckets[0], Quorum::Default, [SloppyRead, SloppyWrite], 0),
            (buckets[1], primaries, [PrimaryRead, PrimaryWrite], owners),
            (CONSISTENT, Quorum::Default, [Consistent; 2], MAJORITY),
            (s3::BUCKET, Quorum::Default, [S3; 2], MAJORITY),
        ];

        // Two keys stay untouched, so that these writes do not mask a loss.
        let key = small(&mut rng, KEYS - 2);
        let overwrites = uses.into_iter().filter_map(|(bucket, quorum, kinds, owners)| {
            Some(self.overwrite(
                self.client(bucket, quorum)?,
                key,
                kinds.map(|kind| self.request(kind, owners)),
            ))
        });
        try_join3(try_join_all(overwrites), self.use_table(), self.call_entity(rng)).await.map(drop)
    }

    async fn use_table(&self) -> CheckResult {
        if !self.site.run.scenario.has_registers {
            return Ok(());
        }
        let request = self.request(RequestKind::Table, MAJORITY);
        self.oracle.judge(request, Box::pin(self.site.use_resting_item(self.node.number))).await.map(drop)
    }

    async fn call_entity(&self, mut rng: Rng) -> CheckResult {
        if !self.site.run.scenario.has_registers {
            return Ok(());
        }
        let request = self.request(RequestKind::Entity, MAJORITY);
        self.oracle
            .judge(request, Box::pin(self.site.call_entity(self.node.number, &mut rng)))
            .await
            .map(drop)
    }

    /// Reads a key that may be absent, writes it, and reads it back.
    async fn overwrite(
        &self,
        client: Client<'_>,
        key: Key,
        [read, write]: [JudgedRequest; 2],
    ) -> CheckResult {
        let found = self.oracle.judge(read, client.read(key)).await?.ok();
        if found.is_none() && !client.workload.profile().has_blind_puts {
            return Ok(());
        }

        let has_live_value = self.oracle.judge(write, client.put(key, found)).await?.is_ok();
        self.oracle.judge(JudgedRequest { has_live_value, ..read }, client.read(key)).await.map(drop)
    }

    async fn list(&self, mut rng: Rng) -> CheckResult {
        let group = Some(small(&mut rng, 2));
        let of_registers = if rng.chance(0.5) {
            (RequestKind::Listing, s3::BUCKET, None)
        } else {
            (RequestKind::Query, CONSISTENT, group)
        };
        let listings = [
            (RequestKind::Listing, PLAIN, None),
            (RequestKind::Query, PLAIN, group),
            (RequestKind::Search, DOCUMENTS, group),
            of_registers,
        ];

        let listings = listings.map(async |(kind, bucket, group)| {
            let Some(client) = self.client(bucket, Quorum::Default) else { return Ok(()) };
            self.oracle.judge(self.request(kind, MAJORITY), client.list(group)).await.map(drop)
        });
        try_join_all(listings).await.map(drop)
    }

    async fn transact(&self) -> CheckResult {
        let Some(bank) = self.site.bank() else { return Ok(()) };
        let entry = [self.node.number];
        let request = self.request(RequestKind::Transaction, MAJORITY);
        self.oracle.judge(request, Box::pin(bank.through(&entry).transfer())).await.map(drop)
    }

    /// Returns a client of a bucket, if the run has that bucket.
    fn client(&self, bucket: &str, quorum: Quorum) -> Option<Client<'_>> {
        let freshness =
            if self.oracle.is_whole(self.node.number) { Freshness::Current } else { Freshness::Sloppy };
        let contract = Contract { quorum, freshness, ..Contract::DEFAULT };
        self.site.clients(&self.node, contract).find(|client| client.workload.profile().name == bucket)
    }

    fn request(&self, kind: RequestKind, owners: usize) -> JudgedRequest {
        JudgedRequest { kind, entry: self.node.number, owners, has_live_value: false }
    }
}
