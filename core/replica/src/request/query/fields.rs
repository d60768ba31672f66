//! Keeps a query away from the nodes whose program has not indexed its field, as during a rolling upgrade.
//!
//! Such a node would answer with an empty page. Core can't list the fields of an index function, so the coordinator
//! sends a *witness*: one of its own items that has the field. The peer says whether its function gives the item that
//! field too. A coordinator without a witness asks the peer for evidence instead, and skips the peer if that settles
//! nothing. The peer counts if it has the same index function, has an entry in the field, or sends all its items and
//! none matches.

use super::{Asking, Serving, ask};
use crate::{
    dispatch::Shared,
    reply::{Failure, FailureCode, Outcome},
    store::{
        RangeQuery, RowKey, StoreError,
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
use rondel_proto::{
    Msg, Wire,
    id::{NodeId, Position},
    wire,
};
use std::{sync::atomic::Ordering::Relaxed, time::Instant};

/// The most items that a peer sends as evidence. Each query on an empty field costs as much during a rolling upgrade.
const EVIDENCE_ITEMS_MAX: usize = 1_000;
const EVIDENCE_BYTES_MAX: usize = 1 << 20;

/// Asks whether a node indexes an item under a field. The reply is a `bool`.
#[wire(crate = rondel_proto, released = none)]
struct Witness {
    field: Vec<u8>,
    key: Vec<u8>,
    /// The shape of the service's items, which changes when the cluster commits a layout.
    shape: u64,
    item: Vec<u8>,
}

/// Asks a node for [`FieldEvidence`].
#[wire(crate = rondel_proto, released = none)]
struct EvidenceRequest {
    field: Vec<u8>,
    shape: u64,
    /// The version and stamp of the sender's index.
    index_record: Vec<u8>,
}

#[wire(crate = rondel_proto, released = none)]
enum FieldEvidence {
    /// The node has the sender's index function, or an entry in the field.
    Indexed,
    /// The keys and items of all of the node's rows. If none of them has the field, an empty page is right.
    AllItems(Vec<(Vec<u8>, Vec<u8>)>),
    TooManyItems,
}

/// Whether a peer's page for a field would be complete.
enum FieldVerdict {
    Indexed,
    /// The peer holds no item with the field. That can change, so the verdict is not cached.
    NoMatches,
    NotIndexed,
    Unknown,
}

impl Asking<'_> {
    /// Refuses a peer that may hold matches which its program has not indexed.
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

        let verdict = match self.examine_peer(of, node, until).await {
            // An earlier release of Rondel can't tell.
            Err(failure) if failure.code == FailureCode::Unsupported => FieldVerdict::Indexed,
            verdict => verdict?,
        };
        let (lacks, remedy) = match verdict {
            FieldVerdict::Indexed => {
                run.inspect(|run| indexed.note_peer_field(service, *run, &query.field));
                return Ok(());
            }
            FieldVerdict::NoMatches => return Ok(()),
            FieldVerdict::NotIndexed => ("does not index", ""),
            FieldVerdict::Unknown => {
                ("may not index", ", or give an unchanged index the same version in both builds")
            }
        };

        let member = shared.topology().map(|topology| topology.name_of(node)).unwrap_or_default();
        let field = query.field.escape_ascii();
        let why =
            format!("the program of {member} {lacks} `{field}`: finish the rolling upgrade first{remedy}");
        Err(Failure::because(FailureCode::Refused, why))
    }

    async fn examine_peer(
        &self,
        of: &ErasedService,
        node: NodeId,
        until: Instant,
    ) -> Result<FieldVerdict, Failure> {
        let Self { shared, service, query, .. } = *self;
        let Some((entries_of, _)) = &of.entries else { return Ok(FieldVerdict::Indexed) };

        if let Some(witness) = self.witness.get_or_init(|| find_witness(shared, service, &query.field)).await
        {
            let reply = ask(shared, service, node, core_message::QUERY_FIELD, witness.clone(), until).await?;
            return Ok(if reply == true.encode() { FieldVerdict::Indexed } else { FieldVerdict::NotIndexed });
        }

        let request = EvidenceRequest {
            field: query.field.to_vec(),
            shape: of.layouts.shape(),
            index_record: of.index_record().into(),
        };
        let reply = ask(shared, service, node, core_message::QUERY_EVIDENCE, request.encode(), until).await?;
        let has_field =
            |(key, item): (Vec<u8>, Vec<u8>)| entries_of(&key, &item.into()).has_field(&query.field);
        Ok(match decode(reply)? {
            FieldEvidence::Indexed => FieldVerdict::Indexed,
            FieldEvidence::AllItems(items) => match items.into_iter().any(has_field) {
                true => FieldVerdict::NotIndexed,
                false => FieldVerdict::NoMatches,
            },
            FieldEvidence::TooManyItems => FieldVerdict::Unknown,
        })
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
pub fn serve_field(shared: &Shared, service: usize, body: Bytes) -> Outcome {
    let Witness { field, key, shape, item } = decode(body)?;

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

/// Answers an [`EvidenceRequest`].
pub async fn serve_evidence(shared: &Shared, service: usize, body: Bytes) -> Outcome {
    let EvidenceRequest { field, shape, index_record } = decode(body)?;
    let of = &shared.master.services[service];
    if of.index_record() == index_record {
        return Ok(FieldEvidence::Indexed.encode());
    }
    if shape != of.layouts.shape() {
        return Err(Failure::new(FailureCode::NotReady));
    }

    let all_items = RangeQuery {
        table: items_table(of.code),
        first: Position(0),
        last: Position(u64::MAX),
        after: None,
        rows_max: EVIDENCE_ITEMS_MAX,
        bytes_max: EVIDENCE_BYTES_MAX,
    };
    let slice = shared.store(of.storage).range(all_items).await;
    let slice = slice.map_err(|error| Failure::because(FailureCode::StoreFailed, error))?;

    // In the other order, the field's first item could arrive in between, and seem to be unindexed.
    if find_witness(shared, service, &field).await.is_some() {
        return Ok(FieldEvidence::Indexed.encode());
    }
    if !slice.end {
        return Ok(FieldEvidence::TooManyItems.encode());
    }

    let mut items = Vec::new();
    for (at, row) in slice.rows {
        let row = of.row(&at, &row, false).map_err(|_| Failure::new(FailureCode::Corrupt))?;
        if let Body::Item(item) = row.body {
            items.push((at.key.into(), item.into()));
        }
    }
    Ok(FieldEvidence::AllItems(items).encode())
}

/// Returns an encoded [`Witness`], if this node has indexed an item under the field.
async fn find_witness(shared: &Shared, service: usize, field: &[u8]) -> Option<Bytes> {
    let of = &shared.master.services[shared.in_use(service)];
    let (entries_of, _) = of.entries.as_ref()?;

    for shard in 0..shared.maintenance.indexed.shards(service).count() {
        // A damaged shard yields no witness, but another shard may.
        let Ok(Some(at)) = first_item(shared, service, shard, field, b"").await else { continue };
        let rows = shared.store(of.storage).read(vec![at.clone()]).await.unwrap_or_default();

        if let [Some(row)] = &rows[..]
            && let Ok(Row { body: Body::Item(item), .. }) = of.row(&at, row, false)
            && entries_of(&at.key, &item).has_field(field)
        {
            let shape = of.layouts.shape();
            return Some(
                Witness { field: field.to_vec(), key: at.key.into(), shape, item: item.into() }.encode(),
            );
        }
    }
    None
}

pub(super) fn decode<T: Wire>(bytes: Bytes) -> Result<T, Failure> {
    let message =
        Msg::<T>::from_bytes(bytes).map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?;
    Ok(message.to_owned())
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

    let entry = shared
        .store(of.storage)
        .live_entries(behind(of.code, start, 1), super::end_of(field), 0)
        .await?
        .rows
        .pop();
    let item =
        entry.filter(|(at, _)| at.key.starts_with(&prefix)).and_then(|(at, value)| item_of(&at.key, &value));
    Ok(item.map(|(position, key)| RowKey { table: items_table(of.code), position, key }))
}
