//! The read of marked keys: finds the state to deliver, or a witness of its acknowledgement.
//!
//! A state is delivered only once a quorum has it, or a later one, on disk. Where replicas differ, the coordinator merges
//! them and writes the result back, so a key that changes faster than it can be read is still delivered.

use super::{
    Coordinator, FeedError, Poll, REPORT_LIFETIME, RawChange, Receipt,
    message::{Action, KeyDeferral, KeyQuery},
    tally::{Tally, Wanted},
    token::ReceiptExtension,
};
use crate::{
    consensus::FORMAT_OF_DELIVERY,
    dispatch::Outgoing,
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
use std::{collections::BTreeMap, time::Instant};

/// An item that expires within this time is delivered as expired. A table deletes an entry by making it expire at once,
/// on a node whose clock may be ahead, and no later change would report that.
const CLOCK_SKEW_MS: u64 = 1_000;
/// The version of a key that has no row, because it was never written or its tombstone was collected.
pub(super) const ABSENT_VERSION: u64 = u64::MAX;

/// The outcome for one key.
pub(super) enum Resolution {
    Changed(RawChange),
    /// The state is acknowledged, or not yet due.
    Withheld,
    /// The key needs another read.
    Postponed,
    /// Too few of the key's owners have responded.
    Unavailable,
}

/// A key's version and item, or why the read has none to return.
type KeyState = Result<(u64, Option<Bytes>), NoState>;

/// See [`Resolution`].
enum NoState {
    Withheld,
    Postponed,
    Unavailable,
}

impl From<NoState> for Resolution {
    fn from(reason: NoState) -> Self {
        match reason {
            NoState::Withheld => Self::Withheld,
            NoState::Postponed => Self::Postponed,
            NoState::Unavailable => Self::Unavailable,
        }
    }
}

pub(super) fn no_majority() -> FeedError {
    FeedError::Unavailable("too few owners of a pending key are up".into())
}

impl Coordinator<'_> {
    /// Returns a key's unacknowledged state, if it has one.
    pub(crate) async fn pending_change(&self, key: &[u8]) -> Result<Option<RawChange>, FeedError> {
        self.read_key(key, Wanted::Pending).await
    }

    /// Returns the unacknowledged state that a receipt is for, if the key still has it.
    pub(crate) async fn change_of(&self, receipt: &Receipt) -> Result<Option<RawChange>, FeedError> {
        self.check_receipts(std::iter::once(receipt))?;
        let change = self.pending_change(&receipt.key).await?;
        Ok(change.filter(|change| change.receipt.version == receipt.version))
    }

    pub(super) async fn read_key(&self, key: &[u8], wanted: Wanted) -> Result<Option<RawChange>, FeedError> {
        let item = self.item(Bytes::copy_from_slice(key))?;
        match self.resolve(&[item], &Poll::default(), wanted).await.pop() {
            Some(Resolution::Changed(change)) => Ok(Some(change)),
            Some(Resolution::Withheld) => Ok(None),
            _ => Err(no_majority()),
        }
    }

    /// Returns the `wanted` states of keys, without a listing. It leaves out those that it can't read now.
    pub(crate) async fn read_states(&self, keys: &[Bytes], poll: &Poll, wanted: Wanted) -> Vec<RawChange> {
        let items: Vec<RowKey> = keys.iter().filter_map(|key| self.item(key.clone()).ok()).collect();
        let change =
            |resolution| if let Resolution::Changed(change) = resolution { Some(change) } else { None };
        self.resolve(&items, poll, wanted).await.into_iter().filter_map(change).collect()
    }

    /// Resolves keys with the item of one replica, and those that this does not settle with the items of all.
    pub(super) async fn resolve(&self, items: &[RowKey], poll: &Poll, wanted: Wanted) -> Vec<Resolution> {
        let mut resolutions = self.round(items, poll, wanted, false).await;

        let is_postponed = |index: &usize| matches!(resolutions[*index], Resolution::Postponed);
        let postponed: Vec<usize> = (0..items.len()).filter(is_postponed).collect();
        let again: Vec<RowKey> = postponed.iter().map(|index| items[*index].clone()).collect();
        for (index, resolution) in postponed.into_iter().zip(self.round(&again, poll, wanted, true).await) {
            resolutions[index] = resolution;
        }
        resolutions
    }

    #[boxed]
    async fn round(&self, items: &[RowKey], poll: &Poll, wanted: Wanted, all_items: bool) -> Vec<Resolution> {
        if items.is_empty() {
            return Vec::new();
        }

        let deadline = self.shared.env.now() + REPORT_LIFETIME;
        let reports = self.reports(items, all_items).await;
        let now_ms = self.shared.env.unix_ms();

        let mut acknowledged = Vec::new();
        let mut missed = Vec::new();
        let mut decisions = Vec::with_capacity(items.len());
        for (item, reports) in items.iter().zip(reports) {
            let tally = Tally::new(self.slots(item), reports, poll.n_vals.as_ref());
            let tally = tally.wanting(wanted, now_ms);

            let mut is_wanted = wanted == Wanted::Current;
            for version in tally.marked_versions() {
                is_wanted |= !tally.is_withheld(version);
                if tally.is_acknowledged(version) {
                    acknowledged.push((item.clone(), version));
                } else if let Some(deferral) = tally.missed_deferral(version) {
                    missed.push(KeyDeferral::without_error(item, version, deferral));
                }
            }
            decisions.push(self.decide(item, tally, is_wanted, poll.expiries, deadline));
        }

        let resolutions = join_all(decisions).await;
        self.clear(&acknowledged).await;
        self.defer_marks(missed).await;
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
        is_wanted: bool,
        expiries: bool,
        deadline: Instant,
    ) -> Resolution {
        if !tally.has_quorum() {
            return Resolution::Unavailable;
        }
        if !is_wanted {
            return Resolution::Withheld;
        }

        let agreed = tally.agreed_version().filter(|version| !tally.is_withheld(*version));
        let mut holders = tally.reports.iter().filter(|(_, report)| report.version == agreed);
        let state = match agreed.zip(holders.find_map(|(_, report)| report.item.clone())) {
            _ if tally.reports_absence() => Ok((ABSENT_VERSION, None)),
            _ if self.of().holds_registers() => self.read_register(item, &tally, deadline).await,
            Some((version, state)) => Ok((version, Some(state))),
            None => self.write_back(item, &tally, deadline).await,
        };

        match state {
            // The read of a register is linearizable, and so does not rest on the reports.
            _ if self.shared.env.now() > deadline && !self.of().holds_registers() => Resolution::Unavailable,
            Ok((version, state)) => Resolution::Changed(self.change(item, &tally, version, state, expiries)),
            Err(unresolved) => unresolved.into(),
        }
    }

    /// Merges the reported items, and sends the result to the owners that lack it.
    #[boxed]
    async fn write_back(&self, item: &RowKey, tally: &Tally<'_>, deadline: Instant) -> KeyState {
        let (version, state) = self.merge(item, tally).ok_or(NoState::Postponed)?;

        // A majority must have the merged state before it is delivered, or a later read could deliver an older one.
        let body = absorb_body(tally.n, &state);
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

        // The repaired replicas get marks of this version, which the next pass clears or defers.
        if tally.is_withheld(version) {
            return Err(NoState::Withheld);
        }

        let mut repaired = Vec::new();
        while !tally.is_quorum(&|node| tally.holds(node, version) || repaired.contains(&node)) {
            repaired.extend(writes.next().await.ok_or(NoState::Unavailable)?);
        }
        Ok((version, Some(state)))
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
    async fn read_register(&self, item: &RowKey, tally: &Tally<'_>, deadline: Instant) -> KeyState {
        let target = Target::new(self.service, item.clone(), tally.n, deadline);
        let found = register::read(self.shared, &target).await.map_err(|_| NoState::Unavailable)?;

        let state = found.map(|found| found.encode());
        let version = state.as_ref().and_then(register_version);
        if let Some(version) = version.filter(|version| !tally.is_withheld(*version)) {
            return Ok((version, state));
        }

        // A marked replica has a value that is outdated or was not chosen. A round replaces it or chooses it.
        match register::expire(self.shared, &target, None).await {
            Ok(()) => Err(NoState::Postponed),
            Err(_) => Err(NoState::Unavailable),
        }
    }

    fn change(
        &self,
        item: &RowKey,
        tally: &Tally<'_>,
        version: u64,
        state: Option<Bytes>,
        expiries: bool,
    ) -> RawChange {
        let issued_ms = self.shared.env.unix_ms();
        let deferral = tally.deferral_of(version).unwrap_or_default();
        let mut extension =
            ReceiptExtension { round: deferral.round, attempts: deferral.attempts, expiry_ms: 0 };
        let mut shown_version = version;
        let mut shown = state.clone().and_then(|state| self.of().shown(state, issued_ms + CLOCK_SKEW_MS));

        let reports_expiry = expiries && self.topology.format() >= FORMAT_OF_DELIVERY;
        match state.filter(|_| reports_expiry).and_then(|state| self.of().expiry_ms(&state)) {
            Some(expiry_ms) if expiry_ms > issued_ms => extension.expiry_ms = expiry_ms,
            // The row has not changed, but a consumer that skips known versions must see the delete.
            Some(_) => {
                shown_version = !version;
                shown = None;
            }
            None => {}
        }

        RawChange {
            key: item.key.clone(),
            version: shown_version,
            receipt: Receipt { feed: self.feed.id, version, issued_ms, key: item.key.clone(), extension },
            attempts: deferral.attempts,
            sequence: None,
            item: shown,
        }
    }
}
