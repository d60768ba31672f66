//! The search workload: objects in an indexed bucket, which are listed by full-text queries.

use super::{DOCUMENTS, Failure, Objects, Profile, Quorum, Reading, Receipt, Update, Workload, parse_key};
use crate::sim::combined::{
    backup::Backup,
    ledger::{Key, Versions},
    node::Node,
    site::{CheckResult, Site, eventually, failed},
    swarm::DataKind,
};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use rondel_backup::RowContent;
use rondel_core::{local::LocalRow, proto::id::Position, testing::Spoil};
use rondel_kv::KvVnode;
use rondel_search::{Error, QueryText, Request, WINDOW_MAX};
use serde_json::json;
use std::collections::BTreeSet;

const INDEX: &str = "library";
/// The field with a hit's key.
const KEY_FIELD: &str = "_yz_rk";

pub(super) struct Documents(Objects);

impl Documents {
    pub(super) fn new() -> Self {
        Self(Objects::new(DOCUMENTS, DataKind::Search, 3))
    }

    /// Checks that each index has exactly its node's rows, and answers as a rebuilt one does.
    async fn check_indexes(&self, site: &Site) -> CheckResult {
        let control = &site.run.control;
        let numbers = site.cluster.nodes();
        for number in &numbers {
            let node = site.node(*number).await?;
            // Garbage collection still removes tombstones, so both sides must be read while nothing is queued.
            eventually(control, async || {
                match node.search.indexed_rows(INDEX) == self.stored_rows(&node).await? {
                    true => Ok(()),
                    false => Err(format!("the index of node {number} differs from its rows")),
                }
            })
            .await?;
        }

        let ranked = request("body_t:all group_i:1".into());
        let search =
            async || site.first_node().await?.search.query(&ranked).await.map_err(failed("a search"));
        let before = eventually(control, search).await?;
        site.kill(&numbers);
        for number in &numbers {
            control
                .disk(*number)
                .spoil(Spoil::Remove, |path| path.parent().is_some_and(|it| it.ends_with("search")));
        }
        site.start(&numbers);
        site.settle().await?;
        match eventually(control, search).await? {
            after if after == before => Ok(()),
            after => Err(format!("rebuilt indexes answer {after:?} instead of {before:?}")),
        }
    }

    /// Returns the key and digest of each row of the indexed bucket on a node, sorted.
    async fn stored_rows(&self, node: &Node) -> CheckResult<Vec<(Bytes, u64)>> {
        let rows = node.cluster.service::<KvVnode>().local_rows();
        let mut stored = Vec::new();
        let mut after = None;
        loop {
            let page = rows.list(Position(0)..=Position(u64::MAX), after.as_ref()).await;
            let page = page.map_err(failed("listing rows"))?;
            for row in page.rows.iter().filter(|row| row.key.starts_with(&self.0.bucket.prefix())) {
                if let LocalRow::Item { digest, .. } =
                    rows.read(&row.key).await.map_err(failed("reading a row"))?
                {
                    stored.push((row.key.clone(), digest));
                }
            }
            if page.is_last {
                stored.sort();
                return Ok(stored);
            }
            after = page.rows.last().cloned();
        }
    }
}

#[async_trait]
impl Workload for Documents {
    fn profile(&self) -> Profile {
        self.0.profile()
    }

    async fn create(&self, node: &Node) -> CheckResult {
        node.search
            .definitions()
            .create_index(INDEX, None, None)
            .await
            .map_err(failed("creating an index"))?;
        self.0.set_props(node, json!({ "search_index": INDEX })).await
    }

    async fn read(&self, node: &Node, key: Key, quorum: Quorum) -> Result<Reading, Failure> {
        self.0.read(node, key, quorum).await
    }

    async fn write(&self, node: &Node, update: Update, quorum: Quorum) -> Result<Receipt, Failure> {
        self.0.write(node, update, quorum).await
    }

    async fn list(&self, node: &Node, group: Option<u32>) -> Result<Vec<Key>, Failure> {
        let query = group.map_or_else(|| "body_t:all".into(), |group| format!("group_i:{group}"));
        let response = node.search.query(&request(query)).await.map_err(|error| match error {
            Error::Unavailable(_) => Failure::refused(error),
            _ => Failure::wrong(error),
        })?;
        if response.found != response.documents.len() as u64 {
            return Err(Failure::Wrong(format!("the count differs from the hits: {response:?}")));
        }

        // Each matching sibling is a hit.
        let names = response.documents.iter().flatten().filter(|(field, _)| field == KEY_FIELD);
        let names: BTreeSet<_> = names.map(|(_, name)| name.as_str().unwrap_or_default()).collect();
        names.into_iter().map(|name| parse_key(name.as_bytes())).collect()
    }

    fn backed_up(&self, backup: &Backup, key: Key) -> Result<Versions, Failure> {
        self.0.backed_up(backup, key)
    }

    fn saved(&self, content: &RowContent, data: &[u8]) -> Result<Versions, Failure> {
        self.0.saved(content, data)
    }

    fn audit<'a>(&'a self, site: &'a Site) -> LocalBoxFuture<'a, CheckResult> {
        Box::pin(self.check_indexes(site))
    }
}

/// Returns a request for the keys and scores of all matches.
fn request(q: String) -> Request {
    Request {
        index: INDEX.into(),
        text: QueryText { q, ..QueryText::default() },
        fields: vec![KEY_FIELD.into(), "score".into()],
        rows: WINDOW_MAX,
        ..Request::default()
    }
}
