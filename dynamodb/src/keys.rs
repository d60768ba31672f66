//! The keys of rows, and their positions on the ring. Stored data depends on all of this, so it never changes.
//!
//! | row or term | bytes |
//! |---|---|
//! | item | table id, hash of the partition key, partition key, sort key |
//! | term of a local index | table id, index id, hash of the partition key, partition key, index sort key |
//! | pointer of a global index | as that term with the index's own partition key, then the item's key and its length |
//! | head of a shard | table id, stream id, shard |
//! | segment | as its head, then the batch number |
//!
//! Keys sort as their values do. An *item collection*, the items that share a partition key, lies in one partition,
//! unless the lowest bit of the table's or index's id spreads it over the ring. `dynamodb/schemas.lock` pins keys,
//! positions and shapes.

use crate::{
    KeySchema, KeyType, STREAM_SHARDS, SecondaryIndex,
    model::{AttributeValue, Item},
};
use bytes::Bytes;
use rondel_core::{
    env::Env,
    proto::{id::Position, position::GROUP_BITS},
    request::IndexEntry,
    ring::position_of,
};

/// The index field whose term is the row's own key.
pub(crate) const BY_KEY: &[u8] = b"key";
pub(crate) const ID_BYTES: usize = 8;
const HASH_BYTES: usize = 4;

/// Returns a random id for a table or an index. Its lowest bit tells a position function how to place the rows.
pub(crate) fn new_id(env: &Env, is_spread: bool) -> u64 {
    env.random_u64() & !1 | u64::from(is_spread)
}

/// Returns the bytes with which the rows of an index or a stream begin.
pub(crate) fn prefix(table: u64, part: u64) -> Vec<u8> {
    [table.to_be_bytes(), part.to_be_bytes()].concat()
}

/// Returns the number at the start of `bytes`, such as the table id of a key.
pub(crate) fn leading_number(bytes: &[u8]) -> u64 {
    bytes.first_chunk().copied().map_or(0, u64::from_be_bytes)
}

pub(crate) fn trailing_number(bytes: &[u8]) -> u64 {
    bytes.last_chunk().copied().map_or(0, u64::from_be_bytes)
}

pub(crate) fn of_deleted_table(name: &str, id: u64) -> String {
    format!("{name}/{id:016x}")
}

/// Appends a partition key to `prefix`. Its hash comes first, so that a segment of a scan is a range.
pub(crate) fn of_collection<'a>(
    prefix: &[u8],
    partition: impl IntoIterator<Item = &'a AttributeValue>,
) -> Vec<u8> {
    let mut encoded = Vec::new();
    partition.into_iter().for_each(|value| value.encode_key(&mut encoded));
    [prefix, &position_of(&[&encoded]).0.to_be_bytes()[..HASH_BYTES], &encoded].concat()
}

/// Returns the key of an item's row. The item must have valid key attributes.
pub(crate) fn of_item(table: u64, keys: &KeySchema, item: &Item) -> Vec<u8> {
    with_attributes(&table.to_be_bytes(), keys, item)
}

/// Returns the key attributes in the key of an item's row.
pub(crate) fn attributes_of(keys: &KeySchema, item_key: &[u8]) -> Option<Item> {
    let mut rest = item_key.get(ID_BYTES + HASH_BYTES..)?;
    let mut item = Item::new();
    for attribute in keys.attributes() {
        let value = match attribute.kind {
            KeyType::Number => AttributeValue::take_number_key(&mut rest)?,
            KeyType::Binary => AttributeValue::Binary(AttributeValue::take_bytes_key(&mut rest)?),
            KeyType::String => {
                AttributeValue::String(AttributeValue::take_bytes_key(&mut rest)?.try_into().ok()?)
            }
        };
        item.insert(attribute.name.clone(), value);
    }
    rest.is_empty().then_some(item)
}

/// Returns an item's term in a local index, or the key of its pointer in a global one, if it has a valid index key.
pub(crate) fn in_index(index: &SecondaryIndex, item_key: &[u8], item: &Item) -> Option<Vec<u8>> {
    index.keys.check_item(item).ok()?;
    let mut key = with_attributes(&prefix(leading_number(item_key), index.id), &index.keys, item);
    if index.is_global() {
        key.extend(item_key);
        key.extend(u16::try_from(item_key.len()).ok()?.to_be_bytes());
    }
    Some(key)
}

/// Returns the key of the item that a pointer leads to.
pub(crate) fn behind_pointer(pointer: &[u8]) -> &[u8] {
    let Some((rest, len)) = pointer.split_last_chunk() else { return pointer };
    &rest[rest.len().saturating_sub(u16::from_be_bytes(*len).into())..]
}

/// Whether two pointers are in the same index, and have the same hash of their partition keys.
pub(crate) fn share_collection(pointer: &[u8], other: &[u8]) -> bool {
    pointer.get(..2 * ID_BYTES + HASH_BYTES) == other.get(..2 * ID_BYTES + HASH_BYTES)
}

/// Returns a row's entry in [`BY_KEY`].
pub(crate) fn entry(key: Vec<u8>) -> IndexEntry {
    let key = Bytes::from(key);
    IndexEntry { term: key.clone(), key }
}

/// Returns the ids and the hash that the rows of one collection share, unless the last of the `ids` spreads them.
pub(crate) fn group(key: &[u8], ids: usize) -> Option<&[u8]> {
    key.get(..ids * ID_BYTES + HASH_BYTES).filter(|group| group[ids * ID_BYTES - 1] & 1 == 0)
}

/// Returns the position of an item, whose key begins with one id, or of a pointer, whose key begins with two.
pub(crate) fn position(key: &[u8], ids: usize) -> Position {
    let own = position_of(&[key]);
    let low_bits = u64::MAX >> GROUP_BITS;
    group(key, ids).map_or(own, |group| Position(position_of(&[group]).0 & !low_bits | own.0 & low_bits))
}

/// Returns the shard of an item's stream records, which is also that of its courier.
pub(crate) fn shard_of(item_key: &[u8]) -> u8 {
    position(item_key, 1).0.to_be_bytes()[0] >> (u8::BITS - STREAM_SHARDS.ilog2())
}

/// Returns the first position of a shard's items.
pub(crate) fn shard_position(shard: u8) -> Position {
    Position(u64::from(shard % STREAM_SHARDS) << (u64::BITS - STREAM_SHARDS.ilog2()))
}

fn with_attributes(prefix: &[u8], keys: &KeySchema, item: &Item) -> Vec<u8> {
    let mut key =
        of_collection(prefix, keys.partition.iter().filter_map(|attribute| item.get(&attribute.name)));
    keys.sort
        .iter()
        .filter_map(|attribute| item.get(&attribute.name))
        .for_each(|value| value.encode_key(&mut key));
    key
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KeyAttribute;

    #[test]
    fn the_key_of_a_row_yields_the_attributes_that_it_was_made_of() {
        let numbers =
            ["0", "1", "-1", "-1.5", "10", "0.001", "-1E-130", "9.99E+125", "1234567890123456789.0123456789"];
        let numbers = numbers.map(|text| (KeyType::Number, AttributeValue::Number(text.parse().unwrap())));
        let texts = ["a", "\0", "a\0\u{1}", "\u{fc}"]
            .map(|text| (KeyType::String, AttributeValue::String(text.into())));
        let bytes = [&[0][..], &[0, 255, 0], &[255]]
            .map(|bytes| (KeyType::Binary, AttributeValue::Binary(bytes.into())));
        let values = [&numbers[..], &texts, &bytes].concat();

        for (partition, sort) in
            values.iter().flat_map(|first| values.iter().map(move |second| (first, second)))
        {
            let attribute = |name: &str, kind| vec![KeyAttribute { name: name.into(), kind }];
            let schema = KeySchema { partition: attribute("p", partition.0), sort: attribute("s", sort.0) };
            let item = Item::from([("p".into(), partition.1.clone()), ("s".into(), sort.1.clone())]);

            let key = of_item(7, &schema, &item);
            assert_eq!(attributes_of(&schema, &key), Some(item));
            assert_eq!(attributes_of(&schema, &key[..key.len() - 1]), None);
        }
    }
}
