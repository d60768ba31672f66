//! The persisted first round of each pruning, so that its grace period outlasts restarts.

use super::{Agreed, put_dots, take_dots};
use crate::{
    dispatch::Shared,
    store::{RowKey, StoreError, TableId, Write, row::entry_checksum},
    table_pages::TablePages,
    vnode::service::facts_table,
};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use rondel_proto::id::Ver;
use std::collections::BTreeMap;

const KEY_PREFIX: &[u8] = b"pruning/";

/// Stores or removes the record of an item. Losing the write only repeats a round.
pub(super) fn save(shared: &Shared, item: &RowKey, agreed: Option<&Agreed>) -> Result<(), StoreError> {
    let key = [KEY_PREFIX, &item.table.0.to_le_bytes(), &item.key].concat();
    let value = agreed.map(|agreed| {
        let mut value = BytesMut::new();
        value.put_u32_le(agreed.ver.0);
        value.put_u64_le(agreed.since_ms);
        put_dots(&mut value, &agreed.history);
        value.put_u64_le(entry_checksum(&key, &value));
        value.freeze()
    });

    let at = RowKey { table: facts_table(0), position: item.position, key: key.into() };
    shared.durable.apply_lazily(vec![Write { at, value }]).map(drop)
}

/// Loads all records. One that can't be trusted has no dots, so its item starts over.
pub(super) async fn load(shared: &Shared) -> Result<BTreeMap<RowKey, Option<Agreed>>, StoreError> {
    let mut pages = TablePages::all(facts_table(0)).with_page_size(1_024, 1 << 20);
    let mut records = BTreeMap::new();
    while let Some(rows) = pages.next_unpaced(&*shared.durable).await? {
        for (at, value) in &rows {
            let Some((table, key)) = at.key.strip_prefix(KEY_PREFIX).and_then(<[u8]>::split_first_chunk)
            else {
                continue;
            };
            let table = TableId(u32::from_le_bytes(*table));
            let item = RowKey { table, position: at.position, key: Bytes::copy_from_slice(key) };

            let agreed = decode(&at.key, value).filter(|agreed| shared.gc.uptime.has_seen(agreed.since_ms));
            records.insert(item, Some(agreed.unwrap_or_default()));
        }
    }
    Ok(records)
}

fn decode(key: &[u8], value: &Bytes) -> Option<Agreed> {
    let (fields, checksum) = value.split_last_chunk()?;
    let mut fields =
        (entry_checksum(key, fields) == u64::from_le_bytes(*checksum)).then(|| value.slice_ref(fields))?;

    let ver = Ver(fields.try_get_u32_le().ok()?);
    let since_ms = fields.try_get_u64_le().ok()?;
    Some(Agreed { ver, since_ms, again_ms: None, history: take_dots(&mut fields)? })
}
