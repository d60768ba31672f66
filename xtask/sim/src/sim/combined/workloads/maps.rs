//! The CRDT workload: the maps of [`tally`], in which each update increments a counter and adds its version to two sets.

use super::{Failure, Profile, Quorum, Reading, Receipt, Update, Workload, parse_key};
use crate::sim::{
    combined::{
        backup::Backup,
        feeds::{FeedSource, contains},
        ledger::{Key, Semantics, Versions},
        node::Node,
        site::CheckResult,
    },
    tally,
};
use async_trait::async_trait;
use parking_lot::Mutex;
use rondel_core::{
    feed::{FeedDefinition, FeedError, RawChange},
    proto::Msg,
    request::Options,
    vnode::Vnode as _,
};
use rondel_dt::{Context, DtVnode, Fetched, Kind, UpdateOptions, Value};
use std::collections::BTreeMap;

pub(in crate::sim::combined) const BUCKET: &str = "maps";

/// The maps that clients delete during updates. The counters of the others are always exact.
const RACED_KEYS: [Key; 2] = [1, 3];

#[derive(Default)]
pub(super) struct Maps {
    /// The updates that deletes of each raced map have covered.
    deleted: Mutex<BTreeMap<Key, Versions>>,
}

impl Maps {
    /// Returns the updates in a map. Each is atomic, so the counter and both sets must agree.
    fn reading(&self, key: Key, found: Option<Fetched>) -> Result<Reading, Failure> {
        let Some(Fetched { value: Value::Map(fields), context }) = found else {
            return Ok(Reading::default());
        };
        let contents = tally::said(fields);
        let amount = |version: &u32| i128::from(tally::amount(*version));
        let surplus = contents.counted - contents.made.iter().map(amount).sum::<i128>();

        // An actor that increments during a delete keeps its whole share, with the amounts of the deleted updates.
        let deleted = self.deleted.lock().get(&key).cloned().unwrap_or_default();
        let lowest: i128 = deleted.iter().map(|version| amount(version).min(0)).sum();
        let highest: i128 = deleted.iter().map(|version| amount(version).max(0)).sum();

        if !(lowest..=highest).contains(&surplus) || contents.left != contents.made {
            return Err(Failure::Wrong(format!("no set of updates gives {contents:?}")));
        }
        Ok(Reading { versions: contents.made, context: Some(context.to_bytes()), ..Reading::default() })
    }
}

#[async_trait]
impl Workload for Maps {
    fn profile(&self) -> Profile {
        Profile {
            name: BUCKET,
            semantics: Semantics::Accumulating,
            n_val: 3,
            has_blind_puts: true,
            has_queries: false,
        }
    }

    async fn create(&self, _: &Node) -> CheckResult {
        Ok(())
    }

    async fn read(&self, node: &Node, key: Key, quorum: Quorum) -> Result<Reading, Failure> {
        self.reading(key, node.dt.fetch(&map_key(key), Kind::Map, options(quorum)).await?)
    }

    async fn write(&self, node: &Node, update: Update, quorum: Quorum) -> Result<Receipt, Failure> {
        let key = map_key(update.key);
        let mut options = options(quorum);
        options.nodes = quorum.nodes().unwrap_or(options.nodes);

        let written = match update.version {
            Some(version) => {
                let updated =
                    node.dt.map(key).with_options(options).update(tally::change(version), None).await;
                updated.map(|_| Receipt::Stored(None))
            }
            None => {
                let Reading { versions, context, .. } = update.read.unwrap_or_default();
                if self.allows_racing_deletes(update.key) {
                    self.deleted.lock().entry(update.key).or_default().extend(versions);
                }

                let context =
                    context.map(|bytes| Context::from_bytes(&bytes)).transpose().map_err(Failure::wrong)?;
                let options = UpdateOptions { context, options, ..UpdateOptions::default() };
                node.dt.delete(&key, options).await.map(|()| Receipt::DeletedOrAbsent)
            }
        };
        match written {
            Ok(receipt) => Ok(receipt),
            Err(error) if error.nothing_was_done() => Err(Failure::refused(error)),
            Err(error) => Err(Failure::Unknown(error.to_string())),
        }
    }

    fn is_repeatable(&self, _: &Update) -> bool {
        false
    }

    fn allows_racing_deletes(&self, key: Key) -> bool {
        RACED_KEYS.contains(&key)
    }

    async fn list(&self, node: &Node, _: Option<u32>) -> Result<Vec<Key>, Failure> {
        let mut pages = node.dt.keys(b"default", BUCKET.as_bytes(), 3, None).map_err(Failure::refused)?;
        let mut names = Vec::new();
        while let Some(page) = pages.next().await {
            names.extend(page?);
        }
        names.iter().map(|name| parse_key(name)).collect()
    }

    fn feed_source(&self) -> Option<&dyn FeedSource> {
        Some(self)
    }

    fn backed_up(&self, backup: &Backup, key: Key) -> Result<Versions, Failure> {
        let facts = backup.item(BUCKET, key).map(Msg::from_bytes).transpose().map_err(Failure::wrong)?;
        Ok(self.reading(key, facts.and_then(|facts| Fetched::from_facts(&facts, Kind::Map)))?.versions)
    }
}

impl FeedSource for Maps {
    fn definition(&self) -> FeedDefinition {
        let mut definition = FeedDefinition::new(DtVnode::NAME);
        definition.prefix = rondel_kv::Bucket::new(BUCKET).expect("the name is not empty").prefix();
        definition
    }

    fn versions_in(&self, change: &RawChange) -> Result<Versions, Failure> {
        let key = parse_key(&change.key[self.definition().prefix.len()..])?;
        let facts = change.item().map_err(Failure::wrong)?;
        Ok(self.reading(key, facts.and_then(|facts| Fetched::from_facts(&facts, Kind::Map)))?.versions)
    }

    fn follows(&self, later: &RawChange, earlier: &RawChange) -> Result<bool, FeedError> {
        contains::<DtVnode>(later, earlier)
    }
}

fn options(quorum: Quorum) -> Options {
    quorum.owners().map_or_else(Options::default, |need| Options { need, owners: need, ..Options::default() })
}

fn map_key(key: Key) -> rondel_dt::Key {
    rondel_dt::Key::new("default", BUCKET, key.to_string()).expect("the names are short")
}
