//! Finds the items of an import that have the primary key of an earlier, different one. The table could keep only one of them.

use rondel_dynamodb_model::EncodedItem;
use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
};

/// The keys that are remembered, in about 300 MB. Later items are still compared with these.
const KEYS_MAX: usize = 7_000_000;

pub(super) struct SeenKeys {
    key_names: Vec<String>,
    /// The hash of each item, by two hashes of its key.
    items: BTreeMap<[u64; 2], u64>,
}

impl SeenKeys {
    pub(super) fn new(key_names: Vec<String>) -> Self {
        Self { key_names, items: BTreeMap::new() }
    }

    /// Notes an encoded item, and returns why it can't be imported, if it collides.
    pub(super) fn check(&mut self, item: &[u8]) -> Option<String> {
        let is_key = |name: &str| self.key_names.iter().any(|key| key == name);
        let key = EncodedItem::new(item.to_vec()).ok()?.only(is_key);
        // The cluster names the attribute that is missing.
        if key.is_empty() || key.decode().len() < self.key_names.len() {
            return None;
        }

        let key = key.into_bytes();
        let key = [0, 1].map(|seed| hash(&(seed, &key)));
        let item = hash(&item);
        let earlier = match self.items.len() < KEYS_MAX {
            true => *self.items.entry(key).or_insert(item),
            false => *self.items.get(&key)?,
        };
        (earlier != item).then(|| {
            format!(
                "an earlier item has the same primary key ({}), so this one was dropped",
                self.key_names.join(", ")
            )
        })
    }
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_dynamodb_model::{encode_item, item_from_json};
    use serde_json::json;

    #[test]
    fn only_another_item_under_the_same_key_collides() {
        let mut seen = SeenKeys::new(vec!["id".into()]);
        let items = [
            json!({ "id": { "N": "1" }, "line": { "N": "1" } }),
            json!({ "id": { "N": "1" }, "line": { "N": "1" } }),
            json!({ "id": { "N": "1.0" }, "line": { "N": "2" } }),
            json!({ "id": { "N": "2" }, "line": { "N": "2" } }),
            json!({ "line": { "N": "3" } }),
            json!({ "line": { "N": "4" } }),
        ];
        let collides = items.map(|item| seen.check(&encode_item(&item_from_json(&item).unwrap())).is_some());
        assert_eq!(collides, [false, false, true, false, false, false]);
    }
}
