//! The read of marked keys: finds the state to deliver, or a witness of its acknowledgement.
//!
//! A state is delivered only once a quorum has it, or a later one, on disk. Where replicas differ, the coordinator merges
//! them and writes the result back, so a key that changes faster than it can be read is still delivered.

use super::{
    Coordinator, FeedError, REPORT_LIFETIME, RawChange, Receipt,
    message::{Action, KeyQuery},
    tally::Tally,
};
use crate::{
    dispatch::Outgoing,
    mutant::FeedMutant,
    request::register::{self, Target},
    store::RowKey,
    vnode::{
        Absorbed, ReplicaReport,
        marks::register_version,
        master::{absorb_body, core_message},
    },
};
use bytes::Bytes;
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use rondel_proto::{
    Wire, boxed,
    frame::{Head, flags},
    id::NodeId,
};
use std::{collections::BTreeMap, ops::RangeInclusive, time::Instant};

/// An item that expires within this time is delivered as expired. A table deletes an entry by making it expire at once,
/// on a node whose clock may be ahead, and no later change would report that.
const CLOCK_SKEW_MS: u64 = 1_000;

/// The outcome for one key.
pub(super) enum Resolution {
    Changed(RawChange),
    Acknowledged,
    /// The key needs another read.
    Postponed,
    /// Too few of the key's owners have responded.
    Unavailable,
}

pub(super) fn no_majority() -> FeedError {
    FeedError::Unavailable("too few owners of a pending key are up".into())
}

impl Coordinator<'_> {
    /// Returns a key's unacknowledged state, if it has one.
    pub(crate) async fn pending_change(&self, key: &[u8]) -> Result<Option<RawChange>, FeedError> {
        let item = self.item(Bytes::copy_from_slice(key))?;
        match self.resolve(&[item], None).await.pop() {
            Some(Resolution::Changed(change)) => Ok(Some(change)),
            Some(Resolution::Acknowledged) => Ok(None),
            _ => Err(no_majority()),
        }
    }

    /// Resolves keys with the item of one replica, and those that this does not settle with the items of all.
    pub(super) async fn resolve(
        &self,
        items: &[RowKey],
        n_vals: Option<&RangeInclusive<u8>>,
    ) -> Vec<Resolution> {
        let mut resolutions = self.round(items, n_vals, false).await;

        let is_postponed = |index: &usize| matches!(resolutions[*index], Resolution::Postponed);
        let postponed: Vec<usize> = (0..items.len()).filter(is_postponed).collect();
        let again: Vec<RowKey> = postponed.iter().map(|index| items[*index].clone()).collect();
        for (index, resolution) in postponed.into_iter().zip(self.round(&again, n_vals, true).await) {
            resolutions[index] = resolution;
        }
        resolutions
    }

    #[boxed]
    async fn round(
        &self,
        items: &[RowKey],
        n_vals: Option<&RangeInclusive<u8>>,
        all_items: bool,
    ) -> Vec<Resolution> {
        if items.is_empty() {
            return Vec::new();
        }

        let deadline = self.shared.env.now() + REPORT_LIFETIME;
        let reports = self.reports(items, all_items).await;

        let mut acknowledged = Vec::new();
        let mut decisions = Vec::with_capacity(items.len());
        for (item, reports) in items.iter().zip(reports) {
            let tally = Tally::new(self.slots(item), reports, n_vals, self.shared.mutants);
            let (done, pending): (Vec<u64>, Vec<u64>) =
                tally.marked_versions().into_iter().partition(|version| tally.is_acknowledged(*version));
            acknowledged.extend(done.into_iter().map(|version| (item.clone(), version)));
            decisions.push(self.decide(item, tally, !pending.is_empty(), deadline));
        }

        let resolutions = join_all(decisions).await;
        self.clear(&acknowledged).await;
        resolutions
    }

    /// Returns the reports of each key's live owners, which get one request each.
    async fn reports(&self, items: &[RowKey], all_items: bool) -> Vec<Vec<(NodeId, ReplicaReport)>> {
        let mut queries = BTreeMap::<NodeId, Vec<KeyQuery>>::new();
        let mut indexes = BTreeMap::<NodeId, Vec<usize>>::new();
        for (index, item) in items.iter().enumerate() {
            let owners = self.owners(item);
            let source = owners.iter().map(|(node, _)| *node).min_by_key(|node| *node != self.shared.me);
            for (node, slots) in owners {
                let with_item = !self.of().holds_registers() && (all_items || source == Some(node));
                let query =
                    KeyQuery { key: item.key.to_vec(), ver: self.slots(item).ver.0, slots, with_item };
                queries.entry(node).or_default().push(query);
                indexes.entry(node).or_default().push(index);
            }
        }

        let requests = queries.into_iter().map(|(node, batch)| (node, Action::Report(batch))).collect();
        let mut reports = vec![Vec::new(); items.len()];
        for (node, batch) in self.gather::<Vec<Option<Vec<u8>>>>(requests).await {
            for (index, report) in indexes[&node].iter().zip(batch) {
                let report = report.and_then(|report| ReplicaReport::decode(report.into()));
                reports[*index].extend(report.map(|report| (node, report)));
            }
        }
        reports
    }

    async fn decide(
        &self,
        item: &RowKey,
        tally: Tally<'_>,
        is_pending: bool,
        deadline: Instant,
    ) -> Resolution {
        if !tally.has_quorum() {
            return Resolution::Unavailable;
        }
        if !is_pending {
            return Resolution::Acknowledged;
        }
        if self.of().holds_registers() {
            return self.read_register(item, &tally, deadline).await;
        }

        let agreed = tally.agreed_version().filter(|version| !tally.is_acknowledged(*version));
        let mut holders = tally.reports.iter().filter(|(_, report)| report.version == agreed);
        let resolution = match agreed.zip(holders.find_map(|(_, report)| report.item.clone())) {
            Some((version, state)) => self.changed(item, version, state),
            None => self.write_back(item, &tally, deadline).await,
        };
        if self.shared.env.now() <= deadline { resolution } else { Resolution::Unavailable }
    }

    /// Merges the reported items, and sends the result to the owners that lack it.
    #[boxed]
    async fn write_back(&self, item: &RowKey, tally: &Tally<'_>, deadline: Instant) -> Resolution {
        let Some((version, state)) = self.merge(item, tally) else { return Resolution::Postponed };
        if self.shared.mutants.breaks(FeedMutant::MergeWithoutRepair) && !tally.is_acknowledged(version) {
            return self.changed(item, version, state);
        }

        let body = absorb_body(tally.n, &state, None);
        let mut writes = FuturesUnordered::new();
        for (node, slots) in tally.lacking(version) {
            let head = Head {
                flags: flags::REPAIR,
                slots,
                ver: self.slots(item).ver,
                position: item.position,
                ..self.shared.head(self.service, core_message::ABSORB)
            };
            let message = Outgoing { head, key: item.key.clone(), body: body.clone(), deadline };
            let written = self.shared.ask(node, self.service, message);
            writes.push(async move { written.await.ok().map(|_| node) });
        }

        // The repaired replicas get marks of this version, which the next pass clears.
        if tally.is_acknowledged(version) {
            return Resolution::Acknowledged;
        }

        let mut repaired = Vec::new();
        while !tally.is_quorum(&|node| tally.holds(node, version) || repaired.contains(&node)) {
            let Some(written) = writes.next().await else { return Resolution::Unavailable };
            repaired.extend(written);
        }
        self.changed(item, version, state)
    }

    /// Returns the merge of all reported rows with its version, or `None` if a report lacks its item.
    fn merge(&self, item: &RowKey, tally: &Tally<'_>) -> Option<(u64, Bytes)> {
        let mut rows =
            tally.reports.iter().map(|(_, report)| report).filter(|report| report.version.is_some());
        let mut state = rows.next()?.item.clone()?;
        for row in rows {
            if let Absorbed::Changed(merged) = (self.of().merge)(&state, row.item.as_ref()?).ok()? {
                state = merged;
            }
        }
        Some(((self.of().digest)(&item.key, &state).ok()?.0, state))
    }

    /// Reads a register like any client, since a replica's value may never have been chosen.
    #[boxed]
    async fn read_register(&self, item: &RowKey, tally: &Tally<'_>, deadline: Instant) -> Resolution {
        let target = Target { service: self.service, at: item.clone(), n: tally.n, deadline };
        let Ok(found) = register::read(self.shared, &target).await else { return Resolution::Unavailable };

        let state = found.map(|found| found.encode());
        let version = state.as_ref().and_then(|state| register_version(state, self.shared.mutants));
        if let Some((version, state)) = version.filter(|version| !tally.is_acknowledged(*version)).zip(state)
        {
            return self.changed(item, version, state);
        }

        // A marked replica has a value that is outdated or was not chosen. A round replaces it or chooses it.
        match register::expire(self.shared, &target, None).await {
            Ok(()) => Resolution::Postponed,
            Err(_) => Resolution::Unavailable,
        }
    }

    fn changed(&self, item: &RowKey, version: u64, state: Bytes) -> Resolution {
        let issued_ms = self.shared.env.unix_ms();
        let receipt = Receipt { feed: self.feed.id, version, issued_ms, key: item.key.clone() };
        let shown = self.of().shown(state, issued_ms + CLOCK_SKEW_MS);
        Resolution::Changed(RawChange { key: item.key.clone(), version, receipt, item: shown })
    }
}
