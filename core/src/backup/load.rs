//! Converts and writes the rows of a restore. Every write is idempotent.
//!
//! An item is merged into all its owners as it is, with its version vector: a coordinator's new dots would make a repeated
//! restore count twice. A register is created unless it exists.

use super::{RestoreError, SavedService, format::SavedRow, state, vnodes};
use crate::{
    Cluster,
    caspaxos::{Expectation, Payload, Swap, message},
    consensus::RestoreState,
    dispatch::{Operation, Outgoing},
    env::Backoff,
    register::{RegisterRecovery, scan::target},
    request::register,
    ring::{Occupant, SlotEntry},
    vnode::{
        BoxError,
        master::{absorb_body, core_message},
    },
};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, future::try_join_all, stream};
use rondel_proto::{
    Wire as _,
    frame::{Head, flags},
};
use std::{collections::BTreeSet, time::Duration};

/// Concurrent writes share their syncs.
const WRITES_AT_ONCE: usize = 128;
/// No longer than the timeout of hinted handoff, so that tombstone garbage collection outwaits an item in flight.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a row is retried, which outlasts the restart of a member.
const RETRY_FOR: Duration = Duration::from_secs(30);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));

/// A row in the shape that this program stores.
pub(super) struct ConvertedRow {
    key: Bytes,
    n: u8,
    expires_ms: Option<u64>,
    value: ConvertedValue,
}

enum ConvertedValue {
    Item(Bytes),
    Register(Payload),
}

impl ConvertedRow {
    /// The only place where a restore interprets a value's bytes.
    pub(super) fn new(
        cluster: &Cluster,
        service: SavedService<'_>,
        row: SavedRow,
    ) -> Result<Self, RestoreError> {
        let SavedRow { key, n, shape, bytes, expires_ms } = row;
        let of = service.of;
        let convert = || match RegisterRecovery::of(of) {
            Some(recovery) => (recovery.import)(cluster, shape, &bytes).map(ConvertedValue::Register),
            None => of
                .layouts
                .import(shape, bytes.into())
                .filter(|item| (of.check)(item).is_ok())
                .map(ConvertedValue::Item),
        };

        let value = of.layouts.guarded(convert).flatten();
        let value = value.ok_or(RestoreError::UnknownShape { service: of.name, shape })?;
        Ok(Self { key: key.into(), n, expires_ms, value })
    }
}

/// Writes for one attempt at a restore.
pub(super) struct Loader<'a> {
    pub(super) cluster: &'a Cluster,
    /// The state that this attempt has committed.
    pub(super) running: RestoreState,
}

impl Loader<'_> {
    pub(super) async fn load(
        &self,
        service: SavedService<'_>,
        rows: Vec<SavedRow>,
    ) -> Result<(), RestoreError> {
        self.catch_up().await?;
        if let Some(kind) = &service.of.stateful {
            self.check_current()?;
            let entries = rows.into_iter().map(|row| vnodes::entry_of(self.cluster, service, kind, row));
            let entries = entries.collect::<Result<Vec<_>, _>>()?;
            return vnodes::load(self.cluster, service, &entries).await.map_err(RestoreError::Interrupted);
        }

        stream::iter(rows)
            .map(Ok)
            .try_for_each_concurrent(WRITES_AT_ONCE, |row| self.load_row(service, row))
            .await
    }

    /// Fails if this node knows of a later attempt.
    pub(super) fn check_current(&self) -> Result<(), RestoreError> {
        if state::current(self.cluster) == Some(self.running) {
            Ok(())
        } else {
            Err(RestoreError::Superseded)
        }
    }

    /// Learns of a later attempt that has begun while this node was cut off.
    async fn catch_up(&self) -> Result<(), RestoreError> {
        let has_majority = self.cluster.catch_up().await;
        has_majority.then_some(()).ok_or_else(|| RestoreError::interrupted("most voters do not answer"))
    }

    async fn load_row(&self, service: SavedService<'_>, row: SavedRow) -> Result<(), RestoreError> {
        let row = ConvertedRow::new(self.cluster, service, row)?;
        let env = self.cluster.env();
        let give_up_at = env.now() + RETRY_FOR;
        let mut backoff = BACKOFF;

        loop {
            self.check_current()?;
            let written = match &row.value {
                ConvertedValue::Item(item) => self.merge_item(service, &row, item).await,
                ConvertedValue::Register(payload) => {
                    self.create_register(service, &row, payload.clone()).await
                }
            };
            if written.is_ok() || env.now() >= give_up_at {
                return written.map_err(RestoreError::Interrupted);
            }

            env.sleep(backoff.next_pause()).await;
            self.catch_up().await?;
        }
    }

    /// Needs all owners. No hint would record that one lacks the item, so scans would trust it.
    async fn merge_item(
        &self,
        service: SavedService<'_>,
        row: &ConvertedRow,
        item: &Bytes,
    ) -> Result<(), BoxError> {
        let shared = self.cluster.shared();
        let topology = &shared.topology_for_requests()?;
        let position = (service.of.position)(&row.key);
        let slots = topology.slots(topology.partition(position));
        let owners: BTreeSet<Occupant> =
            slots.slots.iter().take(row.n.into()).flat_map(SlotEntry::write_set).collect();

        let body = absorb_body(row.n, item);
        let deadline = shared.env.now() + WRITE_TIMEOUT;
        let writes = owners.into_iter().map(|owner| {
            let head = Head {
                flags: flags::REPAIR | flags::KNOWN,
                slots: slots.written_slots(owner, row.n.into()),
                ver: slots.ver,
                position,
                ..shared.head(service.index, core_message::ABSORB)
            };
            let outgoing = Outgoing { head, key: row.key.clone(), body: body.clone(), deadline };
            async move {
                let outcome = shared.ask_bulk(owner.node, service.index, outgoing).await;
                outcome
                    .map_err(|failure| format!("cannot write to {}: {failure}", topology.name_of(owner.node)))
            }
        });
        try_join_all(writes).await?;
        Ok(())
    }

    async fn create_register(
        &self,
        service: SavedService<'_>,
        row: &ConvertedRow,
        mut payload: Payload,
    ) -> Result<(), BoxError> {
        // A full time to live would bring back sessions and reservations that have ended since the backup.
        if let Some((expires_ms, ttl_ms)) = row.expires_ms.zip(payload.ttl_ms) {
            let left_ms = expires_ms.saturating_sub(self.cluster.env().passed_ms());
            if left_ms == 0 {
                return Ok(());
            }
            payload.ttl_ms = Some(left_ms.min(ttl_ms));
        }

        let swap = Swap { expected: Expectation::Absent, payload: Some(payload) };
        let create = Operation { message: message::SWAP, body: swap.encode(), frees_room: false };
        let target = target(self.cluster, service.index, row.key.clone(), row.n);
        // The reply does not matter: a value that exists is from this backup.
        register::update(self.cluster.shared(), &target, create).await?;
        Ok(())
    }
}
