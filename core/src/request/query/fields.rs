//! Keeps a query away from the nodes whose program has not indexed its field, as during a rolling upgrade.
//!
//! Such a node would answer with an empty page. Core can't list the fields of an index function, so the coordinator sends
//! a *witness*: one of its own items that has the field. The peer says whether its function gives the item that field too.

use super::{Asking, Serving, ask};
use crate::{
    dispatch::Shared,
    reply::{Failure, FailureCode, Outcome},
    store::{
        RowKey, StoreError,
        row::{Body, Row},
    },
    vnode::{
        ErasedService,
        entries::{INTERNAL_FIELDS, UNDECODABLE, UNINDEXED, behind, bound, item_of},
        master::core_message,
        schema::values::NotUpgradedError,
        service::items_table,
    },
};
use bytes::Bytes;
use rondel_proto::{Msg, Wire as _, id::NodeId, wire};
use std::{sync::atomic::Ordering::Relaxed, time::Instant};

/// Asks whether a node indexes an item under a field. The reply is a `bool`.
#[wire(crate = rondel_proto, released = none)]
struct Witness {
    field: Vec<u8>,
    key: Vec<u8>,
    /// The shape of the service's items, which changes when the cluster commits a layout.
    shape: u64,
    item: Vec<u8>,
}

impl Asking<'_> {
    /// Refuses a peer that is known not to index the query's field.
    pub(super) async fn check_field(&self, node: NodeId, until: Instant) -> Result<(), Failure> {
        let Self { shared, service, query, .. } = *self;
        let of = &shared.master.services[shared.in_use(service)];
        if node == shared.me || !of.index.is_checked || query.field.starts_with(INTERNAL_FIELDS) {
            return Ok(());
        }

        let indexed = &shared.maintenance.indexed;
        let run = shared.transport.run_of(node);
        if run.is_some_and(|run| indexed.peer_has_field(service, run, &query.field)) {
            return Ok(());
        }
        let Some(witness) = self.witness.get_or_try_init(|| self.find_witness(of)).await? else {
            return Ok(());
        };

        let has_field =
            match ask(shared, service, node, core_message::QUERY_FIELD, witness.clone(), until).await {
                // An earlier release of Rondel can't tell.
                Err(failure) if failure.code == FailureCode::Unsupported => true,
                reply => reply? == true.encode(),
            };
        if !has_field {
            let member = shared.topology().map(|topology| topology.name_of(node)).unwrap_or_default();
            let field = query.field.escape_ascii();
            let why =
                format!("the program of {member} does not index `{field}`: finish the rolling upgrade first");
            return Err(Failure::because(FailureCode::Refused, why));
        }

        if let Some(run) = run {
            indexed.note_peer_field(service, run, &query.field);
        }
        Ok(())
    }

    /// Returns an encoded [`Witness`], if this node has an item with the field.
    async fn find_witness(&self, of: &ErasedService) -> Result<Option<Bytes>, Failure> {
        let Some((entries_of, _)) = &of.entries else { return Ok(None) };
        let indexed = &self.shared.maintenance.indexed;
        let shards = 0..indexed.shards(self.service).count();
        let is_built = shards.clone().all(|shard| indexed.has(self.service, shard));
        let field = &self.query.field;

        for shard in shards {
            // A damaged shard yields no witness, and is no reason to distrust the peer.
            let Ok(Some(at)) = first_item(self.shared, self.service, shard, field, b"").await else {
                continue;
            };
            let rows = self.shared.store(of.storage).read(vec![at.clone()]).await.unwrap_or_default();

            if let [Some(row)] = &rows[..]
                && let Ok(Row { body: Body::Item(item), .. }) = of.row(&at, row, false)
                && entries_of(&at.key, &item).has_field(field)
            {
                let shape = of.layouts.shape();
                return Ok(Some(
                    Witness { field: field.to_vec(), key: at.key.into(), shape, item: item.into() }.encode(),
                ));
            }
        }

        match is_built {
            true => Ok(None),
            false => Err(Failure::because(FailureCode::Refused, "this node is still building its index")),
        }
    }
}

impl Serving<'_> {
    /// Refuses the query if this node stores an item whose entries its program can't compute.
    pub(super) async fn check_decodable(&self) -> Result<(), Failure> {
        let of = &self.shared.master.services[self.service];
        if !of.index.has_met_undecodable.load(Relaxed) || self.ask.after.starts_with(INTERNAL_FIELDS) {
            return Ok(());
        }

        for shard in 0..self.shared.maintenance.indexed.shards(self.service).count() {
            let marked = first_item(self.shared, self.service, shard, UNINDEXED, UNDECODABLE).await;
            if let Some(at) = marked.map_err(|error| Failure::because(FailureCode::StoreFailed, error))? {
                let cause = NotUpgradedError::Unreadable { service: of.name };
                return Err(Failure::because(
                    FailureCode::Refused,
                    format!("key `{}`: {cause}", at.key.escape_ascii()),
                ));
            }
        }
        Ok(())
    }
}

/// Answers a [`Witness`].
pub(crate) fn serve_field(shared: &Shared, service: usize, body: Bytes) -> Outcome {
    let witness =
        Msg::<Witness>::from_bytes(body).map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?;
    let Witness { field, key, shape, item } = witness.to_owned();

    let of = &shared.master.services[service];
    if shape != of.layouts.shape() {
        return Err(Failure::new(FailureCode::NotReady));
    }
    Ok(of
        .entries
        .as_ref()
        .is_some_and(|(entries_of, _)| entries_of(&key, &item.into()).has_field(&field))
        .encode())
}

/// Returns the first item of a shard that has an entry in `field`, with a term that starts with `term`.
async fn first_item(
    shared: &Shared,
    service: usize,
    shard: usize,
    field: &[u8],
    term: &[u8],
) -> Result<Option<RowKey>, StoreError> {
    let of = &shared.master.services[service];
    let prefix = bound(field, term);
    let start = (shared.maintenance.indexed.shards(service).range(shard).0, prefix.clone());

    let entry = shared.store(of.storage).range(behind(of.code, start, 1)).await?.rows.pop();
    let item =
        entry.filter(|(at, _)| at.key.starts_with(&prefix)).and_then(|(at, value)| item_of(&at.key, &value));
    Ok(item.map(|(position, key)| RowKey { table: items_table(of.code), position, key }))
}
