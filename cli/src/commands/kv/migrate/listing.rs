//! The union of several listings of a bucket, in parts that fit into memory.

use crate::commands::kv::keys::KeyWriter;
use bytes::Bytes;
use std::{collections::BTreeMap, io};

/// The number of parts. A state file counts them.
const PARTS: u8 = 64;

/// The listings that have a key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ListedBy(u8);

impl ListedBy {
    /// Riak lists one replica of each key, and chooses anew for each listing.
    pub(super) const RIAK: [Self; 3] = [Self(1), Self(2), Self(4)];
    pub(super) const RONDEL: Self = Self(8);

    pub(super) fn has(self, listing: Self) -> bool {
        self.0 & listing.0 != 0
    }

    /// Whether only some of Riak's listings have the key.
    pub(super) fn is_disputed(self) -> bool {
        Self::RIAK.iter().any(|listing| self.has(*listing) != self.has(Self::RIAK[0]))
    }
}

/// Temporary files, each with the keys of one part.
#[derive(Default)]
pub(super) struct Listings(BTreeMap<u8, KeyWriter>);

impl Listings {
    /// Adds a listing, and returns its number of keys.
    pub(super) fn add(
        &mut self,
        by: ListedBy,
        keys: impl Iterator<Item = io::Result<Bytes>>,
    ) -> anyhow::Result<u64> {
        let mut count = 0;
        for key in keys {
            let key = key?;
            let part = match self.0.entry(blake3::hash(&key).as_bytes()[0] % PARTS) {
                std::collections::btree_map::Entry::Occupied(part) => part.into_mut(),
                std::collections::btree_map::Entry::Vacant(part) => part.insert(KeyWriter::new()?),
            };
            part.put(&[&[by.0], &key[..]].concat())?;
            count += 1;
        }
        Ok(count)
    }

    /// Returns each key once, with its part, in the order of the parts.
    pub(super) fn into_keys(self) -> impl Iterator<Item = io::Result<(u8, Bytes, ListedBy)>> {
        self.0.into_iter().flat_map(|(part, file)| {
            let (keys, error) =
                union_of(file).map_or_else(|error| (BTreeMap::new(), Some(error)), |keys| (keys, None));
            keys.into_iter().map(move |(key, by)| Ok((part, key, by))).chain(error.map(Err))
        })
    }
}

fn union_of(file: KeyWriter) -> io::Result<BTreeMap<Bytes, ListedBy>> {
    let mut keys = BTreeMap::<Bytes, ListedBy>::new();
    for tagged in file.finish()? {
        let tagged = tagged?;
        keys.entry(tagged.slice(1..)).or_default().0 |= tagged[0];
    }
    Ok(keys)
}
