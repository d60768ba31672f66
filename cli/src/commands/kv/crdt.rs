//! Gives a CRDT a value by the update that leads there from its present one, so that a repetition counts nothing twice.

use bytes::Bytes;
use rondel_client::{Connection, ConnectionError};
use rondel_import::{CrdtFields, CrdtValue};
use rondel_proto::riak::{
    QuorumArg,
    messages::{CounterOp, DtFetchReq, DtOp, DtUpdateReq, FlagOp, GSetOp, MapField, MapOp, MapUpdate, SetOp},
};
use std::collections::BTreeSet;

/// The increments that lead from one end of 64 bits to the other.
const STEPS_MAX: usize = 3;

/// Makes one attempt, and returns the value that the key had. Without `replace`, a key that has a value stays as it is.
pub(super) async fn assign(
    connection: &mut Connection,
    fetch: &DtFetchReq,
    (value, replace): (&CrdtValue, bool),
    (attempt, w): (u32, Option<u32>),
) -> Result<Option<CrdtValue>, ConnectionError> {
    // An update that has failed may have reached one replica, and a counter would get it twice.
    let r = if attempt > 1 { QuorumArg::All } else { QuorumArg::Quorum };
    let read = DtFetchReq { r: Some(r.to_wire()), notfound_ok: None, ..fetch.clone() };
    let mut found = connection.fetch(&read).await?;
    let first = CrdtValue::fetched(found.clone());

    for _ in 0..STEPS_MAX {
        let context = found.context.clone();
        let held = CrdtValue::fetched(found);
        if held.as_ref().is_some_and(|held| held == value || !replace) {
            break;
        }

        let update = field_update(held.as_ref(), value);
        let is_complete = !is_saturated(&update);
        let op = operation(update, value);
        let DtFetchReq { bucket, key, r#type, timeout, .. } = fetch.clone();
        connection
            .update(&DtUpdateReq {
                bucket,
                key: Some(key),
                r#type,
                context,
                op,
                w,
                timeout,
                ..DtUpdateReq::default()
            })
            .await?;
        if is_complete {
            break;
        }
        found = connection.fetch(&DtFetchReq { r: Some(QuorumArg::All.to_wire()), ..read.clone() }).await?;
    }
    Ok(first)
}

/// Whether an increment may be too small, because the difference of two counters exceeds 64 bits.
fn is_saturated(update: &MapUpdate) -> bool {
    let is_at_limit =
        update.counter_op.as_ref().is_some_and(|op| [i64::MIN, i64::MAX].contains(&op.increment()));
    is_at_limit || update.map_op.iter().flat_map(|op| &op.updates).any(is_saturated)
}

fn operation(MapUpdate { counter_op, set_op, map_op, .. }: MapUpdate, value: &CrdtValue) -> DtOp {
    match value {
        CrdtValue::Gset(_) => {
            DtOp { gset_op: set_op.map(|SetOp { adds, .. }| GSetOp { adds }), ..DtOp::default() }
        }
        _ => DtOp { counter_op, set_op, map_op: map_op.map(|op| *op), ..DtOp::default() },
    }
}

/// Returns the update of a field, without its name.
fn field_update(held: Option<&CrdtValue>, value: &CrdtValue) -> MapUpdate {
    let mut update = MapUpdate::default();
    match (held, value) {
        (Some(CrdtValue::Counter(held)), CrdtValue::Counter(count)) => {
            update.counter_op = Some(CounterOp { increment: Some(count.saturating_sub(*held)) });
        }
        (_, CrdtValue::Counter(count)) => update.counter_op = Some(CounterOp { increment: Some(*count) }),
        (
            Some(CrdtValue::Set(held) | CrdtValue::Gset(held)),
            CrdtValue::Set(elements) | CrdtValue::Gset(elements),
        ) => {
            update.set_op = Some(set_update(held, elements));
        }
        (_, CrdtValue::Set(elements) | CrdtValue::Gset(elements)) => {
            update.set_op = Some(set_update(&BTreeSet::new(), elements))
        }
        (Some(CrdtValue::Map(held)), CrdtValue::Map(fields)) => {
            update.map_op = Some(map_update(held, fields).into())
        }
        (_, CrdtValue::Map(fields)) => update.map_op = Some(map_update(&CrdtFields::new(), fields).into()),
        (_, CrdtValue::Register(bytes)) => update.register_op = Some(bytes.clone()),
        (_, CrdtValue::Flag(is_on)) => {
            update.flag_op = Some(if *is_on { FlagOp::Enable } else { FlagOp::Disable }.into())
        }
    }
    update
}

fn set_update(held: &BTreeSet<Bytes>, elements: &BTreeSet<Bytes>) -> SetOp {
    SetOp {
        adds: elements.difference(held).cloned().collect(),
        removes: held.difference(elements).cloned().collect(),
    }
}

fn map_update(held: &CrdtFields, fields: &CrdtFields) -> MapOp {
    let field = |(name, kind): &(Bytes, _)| MapField { name: name.clone(), r#type: i32::from(*kind) };
    let changed = fields.iter().filter(|(name, value)| held.get(name) != Some(value));
    MapOp {
        removes: held.keys().filter(|name| !fields.contains_key(name)).map(field).collect(),
        updates: changed
            .map(|(name, value)| MapUpdate { field: field(name), ..field_update(held.get(name), value) })
            .collect(),
    }
}
