//! The CRDT workloads: sets of versions, and the maps of [`tally`], in which each update increments a counter and adds its
//! version to two sets.

use super::{Failure, Profile, Quorum, Reading, Receipt, Update, Workload, parse_key};
use crate::sim::{
    combined::{
        backup::Backup,
        feeds::{FeedSource, contains},
        ledger::{Key, Semantics, Version, Versions},
        node::Node,
        site::CheckResult,
        swarm::DataKind,
    },
    tally,
};
use async_trait::async_trait;
use rondel_backup::RowContent;
use rondel_core::{
    feed::{FeedDefinition, FeedError, RawChange},
    proto::Msg,
    request::{Options, RequestOrigin},
    vnode::Vnode as _,
};
use rondel_dt::{Change, Context, DtVnode, Facts, Fetched, Kind, UpdateOptions, Value};
use rondel_kv::{Bucket, Reads, Writes};

pub(in crate::sim::combined) const MAPS: &str = "maps";

pub(super) struct Crdts {
    bucket: &'static str,
    kind: Kind,
}

impl Crdts {
    pub(super) fn maps() -> Self {
        Self { bucket: MAPS, kind: Kind::Map }
    }

    pub(super) fn sets() -> Self {
        Self { bucket: "sets", kind: Kind::Set }
    }

    fn key(&self, key: Key) -> rondel_dt::Key {
        rondel_dt::Key::new("default", self.bucket, key.to_string()).expect("the names are short")
    }

    fn bucket(&self) -> Bucket {
        Bucket::new(self.bucket).expect("the name is not empty")
    }

    /// Returns the options of a read, which follow from the bucket's properties as in a listener.
    fn reads(&self, node: &Node, quorum: Quorum) -> Result<Options, Failure> {
        let props = node.kv.buckets().props(&self.bucket()).map_err(Failure::refused)?;
        Ok(Reads { r: quorum.replicas(), pr: quorum.owners(), ..Reads::default() }.of_core(&props)?)
    }

    fn writes(&self, node: &Node, quorum: Quorum) -> Result<Options, Failure> {
        let props = node.kv.buckets().props(&self.bucket()).map_err(Failure::refused)?;
        let writes = Writes {
            w: quorum.owners(),
            pw: quorum.owners(),
            node_confirms: quorum.nodes(),
            ..Writes::default()
        };
        Ok(writes.of_core(&props)?)
    }

    /// Takes the steps of a listener for a delete without a context.
    async fn delete_what_is_found(
        &self,
        node: &Node,
        key: &rondel_dt::Key,
        quorum: Quorum,
    ) -> Result<Receipt, Failure> {
        let origin = RequestOrigin::current();
        let found =
            node.dt.fetch(key, self.kind, self.reads(node, quorum)?).await.map_err(Failure::refused)?;
        let options = self.writes(node, quorum)?;

        if let Some(Fetched { context, .. }) = found {
            if context.has_fence_of(&origin) {
                return Ok(Receipt::DeletedOrAbsent);
            }
            let asked = UpdateOptions {
                context: Some(context),
                options: options.clone(),
                ..UpdateOptions::default()
            };
            node.dt.delete(key, asked).await.map_err(|error| Failure::Unknown(error.to_string()))?;
        }

        node.dt.fence_retry(&origin, key, options).await?;
        Ok(Receipt::DeletedOrAbsent)
    }

    fn stored_versions(&self, facts: Option<Msg<Facts>>) -> Result<Versions, Failure> {
        Ok(reading(facts.and_then(|facts| Fetched::from_facts(&facts, self.kind)))?.versions)
    }
}

#[async_trait]
impl Workload for Crdts {
    fn profile(&self) -> Profile {
        Profile {
            name: self.bucket,
            bucket_type: Some("default"),
            data: if self.kind == Kind::Map { DataKind::Maps } else { DataKind::Sets },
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
        reading(node.dt.fetch(&self.key(key), self.kind, self.reads(node, quorum)?).await?)
    }

    async fn write(&self, node: &Node, update: Update, quorum: Quorum) -> Result<Receipt, Failure> {
        let key = self.key(update.key);
        let options = self.writes(node, quorum)?;

        let written = match update.version {
            Some(version) => {
                let change = match self.kind {
                    Kind::Map => Change::Map(tally::change(version)),
                    _ => Change::Set { add: vec![version.to_string().into()], remove: Vec::new() },
                };
                let options = UpdateOptions { options, ..UpdateOptions::default() };
                node.dt.update(&key, &change, options).await.map(|_| Receipt::Stored(None))
            }
            None => {
                let context = update.read.and_then(|read| read.context);
                let Some(context) = context else {
                    return self.delete_what_is_found(node, &key, quorum).await;
                };
                let context = Context::from_bytes(&context).map_err(Failure::wrong)?;
                let options = UpdateOptions { context: Some(context), options, ..UpdateOptions::default() };
                node.dt.delete(&key, options).await.map(|()| Receipt::DeletedOrAbsent)
            }
        };
        match written {
            Ok(receipt) => Ok(receipt),
            Err(error) if error.nothing_was_done() => Err(Failure::refused(error)),
            Err(error) => Err(Failure::Unknown(error.to_string())),
        }
    }

    fn is_repeatable(&self, update: &Update) -> bool {
        update.is_delete_without_context()
    }

    async fn list(&self, node: &Node, _: Option<u32>) -> Result<Vec<Key>, Failure> {
        let n_val = node.kv.buckets().least_n_val(&self.bucket()).map_err(Failure::refused)?;
        let mut pages =
            node.dt.keys(b"default", self.bucket.as_bytes(), n_val, None).map_err(Failure::refused)?;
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
        let facts = backup.item(self.bucket, key).map(Msg::from_bytes).transpose();
        self.stored_versions(facts.map_err(Failure::wrong)?)
    }

    fn saved(&self, content: &RowContent, _: &[u8]) -> Result<Versions, Failure> {
        let RowContent::Crdt(facts) = content else {
            return Err(Failure::Wrong(format!("a CRDT is saved as {content:?}")));
        };
        Ok(facts.value(self.kind).map(contents).transpose()?.unwrap_or_default().0)
    }
}

impl FeedSource for Crdts {
    fn definition(&self) -> FeedDefinition {
        let mut definition = FeedDefinition::new(DtVnode::NAME);
        definition.prefix = self.bucket().prefix();
        definition
    }

    fn versions_in(&self, change: &RawChange) -> Result<Versions, Failure> {
        self.stored_versions(change.item().map_err(Failure::wrong)?)
    }

    fn follows(&self, later: &RawChange, earlier: &RawChange) -> Result<bool, FeedError> {
        contains::<DtVnode>(later, earlier)
    }
}

fn reading(found: Option<Fetched>) -> Result<Reading, Failure> {
    let Some(Fetched { value, context }) = found else { return Ok(Reading::default()) };
    let (versions, remainder) = contents(value)?;
    Ok(Reading { versions, remainder, context: Some(context.to_bytes()), ..Reading::default() })
}

/// Returns the updates in a value, and what its counter has beyond them. Each update is atomic, so a map's sets must agree.
fn contents(value: Value) -> Result<(Versions, i128), Failure> {
    match value {
        Value::Set(elements) => {
            let parse = |element: &[u8]| str::from_utf8(element).ok()?.parse().ok();
            let versions: Option<Versions> = elements.iter().map(|element| parse(element)).collect();
            Ok((versions.ok_or_else(|| Failure::Wrong(format!("no client has added {elements:?}")))?, 0))
        }
        Value::Map(fields) => {
            let contents = tally::said(fields);
            if contents.left != contents.made {
                return Err(Failure::Wrong(format!("no set of updates gives {contents:?}")));
            }
            let remainder = contents.counted - contents.made.iter().map(amount).sum::<i128>();
            Ok((contents.made, remainder))
        }
        other => Err(Failure::Wrong(format!("no client has written {other:?}"))),
    }
}

fn amount(version: &Version) -> i128 {
    tally::amount(*version).into()
}
