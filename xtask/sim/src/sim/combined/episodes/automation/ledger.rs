//! Keys that are written once, so that no later write can mask a loss.

use crate::sim::combined::{
    driver::plain,
    node::spawn_request,
    site::{CheckResult, Site, eventually, failed},
};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rondel_kv::{Content, GetOptions, Need, PutOptions};
use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

const WRITE_EVERY: Duration = Duration::from_millis(700);

pub(super) struct KeyLedger<'a> {
    site: &'a Site,
    /// The keys whose writes were acknowledged, each with the node that did so.
    acknowledged: RefCell<Vec<(String, u32)>>,
}

impl<'a> KeyLedger<'a> {
    pub(super) fn new(site: &'a Site) -> Self {
        Self { site, acknowledged: RefCell::default() }
    }

    pub(super) fn keys(&self) -> Vec<String> {
        self.acknowledged.borrow().iter().map(|(key, _)| key.clone()).collect()
    }

    /// Writes new keys through random nodes until `is_over`.
    pub(super) async fn keep_writing(&self, is_over: &Cell<bool>) {
        let control = &self.site.run.control;
        let mut rng = control.rng("keys");
        let mut writes = FuturesUnordered::new();

        while !is_over.get() {
            if let Some(node) = self.site.any_serving(&mut rng) {
                let key = format!("key-{}", self.site.run.next_version());
                let number = node.number;
                let client = node.kv.clone();
                let written = spawn_request(&node.cluster, async move {
                    let bucket = plain();
                    let put =
                        client.put(&bucket, Some(key.as_bytes()), Content::text(&key), PutOptions::default());
                    put.await.map(|_| (key, number))
                });
                writes.push(written);
            }
            control.sleep(WRITE_EVERY).await;
        }

        while let Some(outcome) = writes.next().await {
            let is_acknowledged = matches!(outcome, Ok(Ok(_)));
            self.site.run.count_request(is_acknowledged);
            self.acknowledged.borrow_mut().extend(outcome.into_iter().flatten());
        }
    }

    /// Checks that `site` has every acknowledged key.
    pub(super) async fn audit(&self, site: &Site) -> CheckResult {
        let node = site.first_node().await?;
        let acknowledged = self.acknowledged.borrow().clone();
        if acknowledged.is_empty() {
            return Err("no write was acknowledged".into());
        }

        for (key, by) in acknowledged {
            let found = eventually(&site.run.control, async || {
                let options = GetOptions { r: Some(Need::All), ..GetOptions::default() };
                node.kv.get(&plain(), key.as_bytes(), options).await.map_err(failed("a read"))
            })
            .await?;

            let mut siblings = found.iter().flat_map(|found| &found.siblings);
            if !siblings.any(|sibling| sibling.content.value == key.as_bytes()) {
                return Err(format!("{key} is lost, although node {by} has acknowledged it"));
            }
        }
        Ok(())
    }
}
