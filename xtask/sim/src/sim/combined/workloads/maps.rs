//! The CRDT workload: the maps of [`tally`], in which each update increments a counter and adds its version to two sets.

use super::{Failure, Profile, Quorum, Reading, Update, Workload, parse_key};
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
use rondel_core::{
    feed::{FeedDefinition, FeedError, RawChange},
    proto::Msg,
    request::Options,
    vnode::Vnode as _,
};
use rondel_dt::{Context, DtVnode, Fetched, Kind, UpdateOptions, Value};

pub(in crate::sim::combined) const BUCKET: &str = "maps";

pub(super) struct Maps;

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
        reading(node.dt.fetch(&map_key(key), Kind::Map, options(quorum)).await?)
    }

    async fn write(&self, node: &Node, update: Update, quorum: Quorum) -> Result<Option<u64>, Failure> {
        let key = map_key(update.key);
        let mut options = options(quorum);
        options.nodes = quorum.nodes().unwrap_or(options.nodes);

        let written = match update.version {
            Some(version) => {
                node.dt.map(key).with_options(options).update(tally::change(version), None).await.map(drop)
            }
            None => {
                let context = update.read.and_then(|read| read.context);
                let context =
                    context.map(|bytes| Context::from_bytes(&bytes)).transpose().map_err(Failure::wrong)?;
                node.dt.delete(&key, UpdateOptions { context, options, ..UpdateOptions::default() }).await
            }
        };
        match written {
            Ok(()) => Ok(None),
            Err(error) if error.nothing_was_done() => Err(Failure::refused(error)),
            Err(error) => Err(Failure::Unknown(error.to_string())),
        }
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
        Ok(reading(facts.and_then(|facts| Fetched::from_facts(&facts, Kind::Map)))?.versions)
    }
}

impl FeedSource for Maps {
    fn definition(&self) -> FeedDefinition {
        let mut definition = FeedDefinition::new(DtVnode::NAME);
        definition.prefix = rondel_kv::Bucket::new(BUCKET).expect("the name is not empty").prefix();
        definition
    }

    fn versions_in(&self, change: &RawChange) -> Result<Versions, Failure> {
        let facts = change.item().map_err(Failure::wrong)?;
        Ok(reading(facts.and_then(|facts| Fetched::from_facts(&facts, Kind::Map)))?.versions)
    }

    fn follows(&self, later: &RawChange, earlier: &RawChange) -> Result<bool, FeedError> {
        contains::<DtVnode>(later, earlier)
    }
}

/// Returns the updates in a map. Each is atomic, so the counter and both sets must agree.
fn reading(found: Option<Fetched>) -> Result<Reading, Failure> {
    let Some(Fetched { value: Value::Map(fields), context }) = found else { return Ok(Reading::default()) };
    let contents = tally::said(fields);
    let sum: i128 = contents.made.iter().map(|version| i128::from(tally::amount(*version))).sum();
    if contents.counted != sum || contents.left != contents.made {
        return Err(Failure::Wrong(format!("no set of updates gives {contents:?}")));
    }
    Ok(Reading { versions: contents.made, context: Some(context.to_bytes()) })
}

fn options(quorum: Quorum) -> Options {
    quorum.owners().map_or_else(Options::default, |need| Options { need, owners: need, ..Options::default() })
}

fn map_key(key: Key) -> rondel_dt::Key {
    rondel_dt::Key::new("default", BUCKET, key.to_string()).expect("the names are short")
}
