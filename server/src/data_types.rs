//! Conversion between CRDTs and Riak's Protocol Buffers messages, from which Riak's JSON is derived too.

use crate::{
    limits,
    operations::{Error, UpdateOutcome},
};
use bytes::Bytes;
use rondel_dt::{Change, Context, Fetched, Field, Kind, MapChange, Value};
use rondel_proto::riak::{
    RiakError,
    messages::{DataType, *},
};
use std::collections::{BTreeMap, BTreeSet};

/// Converts a client's operation to a change.
pub(crate) fn change(op: DtOp) -> Result<Change, RiakError> {
    let DtOp { counter_op, set_op, map_op, hll_op, gset_op } = op;
    let changes = [
        counter_op.map(counter_change),
        set_op.map(set_change),
        map_op.map(|op| map_change(op).map(Change::Map)).transpose()?,
        hll_op.map(|op| Change::Hll(op.adds)),
        gset_op.map(|op| Change::Gset(op.adds)),
    ];
    let mut changes = changes.into_iter().flatten();
    match (changes.next(), changes.next()) {
        (Some(only), None) => Ok(only),
        _ => Err(RiakError::invalid("an update has exactly one operation")),
    }
}

fn counter_change(op: CounterOp) -> Change {
    Change::Counter(op.increment.unwrap_or(1))
}

fn set_change(op: SetOp) -> Change {
    Change::Set { add: op.adds, remove: op.removes }
}

fn map_change(op: MapOp) -> Result<MapChange, RiakError> {
    let remove = op.removes.into_iter().map(field).collect::<Result<_, _>>()?;
    let update = op.updates.into_iter().map(field_change).collect::<Result<_, _>>()?;
    Ok(MapChange { remove, update })
}

fn field(field: MapField) -> Result<Field, RiakError> {
    let kind = match MapFieldType::try_from(field.r#type) {
        Ok(MapFieldType::Counter) => Kind::Counter,
        Ok(MapFieldType::Set) => Kind::Set,
        Ok(MapFieldType::Register) => Kind::Register,
        Ok(MapFieldType::Flag) => Kind::Flag,
        Ok(MapFieldType::Map) => Kind::Map,
        Err(_) => return Err(RiakError::invalid(format!("no field of a map has the type {}", field.r#type))),
    };
    Ok(Field { name: field.name, kind })
}

fn field_change(update: MapUpdate) -> Result<(Bytes, Change), RiakError> {
    let Field { name, kind } = field(update.field)?;
    let change = match kind {
        Kind::Counter => update.counter_op.map(counter_change),
        Kind::Set => update.set_op.map(set_change),
        Kind::Register => update.register_op.map(Change::Register),
        Kind::Flag => update
            .flag_op
            .and_then(|op| FlagOp::try_from(op).ok())
            .map(|op| Change::Flag(op == FlagOp::Enable)),
        Kind::Map => update.map_op.map(|op| map_change(*op).map(Change::Map)).transpose()?,
        Kind::Gset | Kind::Hll => None,
    };
    let missing = || {
        RiakError::invalid(format!("the update of `{}` has no operation of a {kind}", name.escape_ascii()))
    };
    let change = change.ok_or_else(missing)?;
    Ok((name, change))
}

/// Builds the response to a fetch.
pub(crate) fn fetched(kind: Kind, fetched: Option<Fetched>, with_context: bool) -> DtFetchResp {
    let r#type = match kind {
        Kind::Counter => DataType::Counter,
        Kind::Set => DataType::Set,
        Kind::Gset => DataType::Gset,
        Kind::Hll => DataType::Hll,
        Kind::Map | Kind::Register | Kind::Flag => DataType::Map,
    };
    let mut answer = DtFetchResp { r#type: r#type as i32, ..DtFetchResp::default() };
    if let Some(fetched) = fetched {
        answer.context = context(&fetched, with_context);
        answer.value = Some(value(fetched.value));
    }
    answer
}

/// Builds the response to an update: the key if the server generated it, and the value if it was requested.
pub(crate) fn updated(
    UpdateOutcome { made: key, value: changed }: UpdateOutcome,
    with_context: bool,
) -> DtUpdateResp {
    let Some(fetched) = changed else { return DtUpdateResp { key, ..DtUpdateResp::default() } };
    let context = context(&fetched, with_context);
    let DtValue { counter_value, set_value, map_value, hll_value, gset_value } = value(fetched.value);
    DtUpdateResp { key, context, counter_value, set_value, map_value, hll_value, gset_value }
}

/// Parses a client's causal context. An empty one counts as absent.
pub(crate) fn context_of(bytes: Option<&[u8]>) -> Result<Option<Context>, Error> {
    limits::check_context(bytes.unwrap_or_default())?;
    let bytes = bytes.filter(|bytes| !bytes.is_empty());
    bytes.map(Context::from_bytes).transpose().map_err(|bad| Error::Bad(bad.to_string()))
}

/// Returns the value of a counter.
pub(crate) fn counter(fetched: Option<&Fetched>) -> Option<i64> {
    match fetched?.value {
        Value::Counter(count) => Some(in_64_bits(count)),
        _ => None,
    }
}

/// Returns the causal context if it is wanted. As in Riak, only types that support removal have one.
fn context(fetched: &Fetched, wanted: bool) -> Option<Bytes> {
    (wanted && matches!(fetched.value, Value::Set(_) | Value::Map(_))).then(|| fetched.context.to_bytes())
}

fn value(value: Value) -> DtValue {
    let mut message = DtValue::default();
    match value {
        Value::Counter(count) => message.counter_value = Some(in_64_bits(count)),
        Value::Set(set) => message.set_value = elements(set),
        Value::Gset(set) => message.gset_value = elements(set),
        Value::Map(fields) => message.map_value = entries(fields),
        Value::Hll(count) => message.hll_value = Some(count),
        // Registers and flags exist only inside maps.
        Value::Register(_) | Value::Flag(_) => {}
    }
    message
}

fn elements(set: BTreeSet<Bytes>) -> Vec<Bytes> {
    set.into_iter().collect()
}

fn entries(fields: BTreeMap<Field, Value>) -> Vec<MapEntry> {
    fields.into_iter().filter_map(|(field, value)| entry(field, value)).collect()
}

/// Returns `None` for a field type that Riak's messages can't express.
fn entry(field: Field, value: Value) -> Option<MapEntry> {
    let mut entry = MapEntry::default();
    let r#type = match value {
        Value::Counter(count) => {
            entry.counter_value = Some(in_64_bits(count));
            MapFieldType::Counter
        }
        Value::Set(set) => {
            entry.set_value = elements(set);
            MapFieldType::Set
        }
        Value::Register(text) => {
            entry.register_value = Some(text);
            MapFieldType::Register
        }
        Value::Flag(on) => {
            entry.flag_value = Some(on);
            MapFieldType::Flag
        }
        Value::Map(fields) => {
            entry.map_value = entries(fields);
            MapFieldType::Map
        }
        Value::Gset(_) | Value::Hll(_) => return None,
    };
    entry.field = MapField { name: field.name, r#type: r#type as i32 };
    Some(entry)
}

/// Clamps a count to 64 bits. Concurrent increments can exceed the bound, and an error would wrongly suggest that
/// nothing was counted.
fn in_64_bits(count: i128) -> i64 {
    let nearest = count.clamp(i64::MIN.into(), i64::MAX.into());
    i64::try_from(nearest).expect("it lies between the two")
}

/// Builds the response to an object read of a CRDT: its metadata only.
pub(crate) fn head(fetched: &Fetched) -> RpbGetResp {
    let content_type = Some(content_type(&fetched.value));
    RpbGetResp {
        content: vec![RpbContent { content_type, ..RpbContent::default() }],
        vclock: Some(fetched.context.to_bytes()),
        unchanged: None,
    }
}

fn content_type(value: &Value) -> Bytes {
    Bytes::from_static(match value.kind() {
        Kind::Counter => b"application/riak_counter",
        Kind::Set => b"application/riak_set",
        Kind::Gset => b"application/riak_gset",
        Kind::Hll => b"application/riak_hyperloglog",
        Kind::Map | Kind::Register | Kind::Flag => b"application/riak_map",
    })
}

/// Riak's module for the type of a field.
pub(crate) fn module(kind: Kind) -> &'static str {
    match kind {
        Kind::Counter => "riak_dt_emcntr",
        Kind::Set => "riak_dt_orswot",
        Kind::Register => "riak_dt_lwwreg",
        Kind::Flag => "riak_dt_od_flag",
        Kind::Map => "riak_dt_map",
        Kind::Gset => "riak_dt_gset",
        Kind::Hll => "riak_kv_hll",
    }
}
