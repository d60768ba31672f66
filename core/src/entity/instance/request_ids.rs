//! An instance's lookup of stored replies, and its writes of their pages.

use super::{EntityInstance, REGISTER_TIMEOUT};
use crate::{
    Cluster,
    entity::replies::{REPLY_PAGES, ReplyPage, StoredReply},
    register::{RegisterError, Registers},
    request::RequestError,
    vnode::handle::service_code,
};
use futures_util::future::try_join_all;
use rondel_proto::boxed;
use rustc_hash::FxHashMap;
use std::time::Duration;

const READS_AT_ONCE: usize = 16;
const ENABLE_PAUSE: Duration = Duration::from_secs(10);

/// The sorted prefixes of the call ids in each page of the record, as far as the instance has read or written them.
#[derive(Default)]
pub(super) struct PageIndex(FxHashMap<u64, Box<[u64]>>);

impl PageIndex {
    pub(super) fn bytes(&self) -> usize {
        self.0.values().map(|prefixes| size_of_val(&**prefixes)).sum()
    }

    fn insert(&mut self, page: u64, replies: &[StoredReply]) {
        let mut prefixes: Box<[u64]> = replies.iter().map(|reply| prefix(reply.call_id)).collect();
        prefixes.sort_unstable();
        self.0.insert(page, prefixes);
    }

    fn may_have(&self, page: u64, call_id: u128) -> bool {
        self.0.get(&page).is_none_or(|prefixes| prefixes.binary_search(&prefix(call_id)).is_ok())
    }
}

impl EntityInstance {
    /// Returns the reply to an earlier call with this id. Without one, it fails unless there is room for another.
    #[boxed]
    pub(super) async fn stored_reply(&mut self, call_id: u128) -> Result<Option<StoredReply>, RegisterError> {
        if let Some(found) = self.record.replies.latest.iter().find(|reply| reply.call_id == call_id) {
            return Ok(Some(found.clone()));
        }

        let pages = self.record.replies.pages.iter().rev().map(|page| page.id);
        let pages: Vec<u64> = pages.filter(|page| self.page_index.may_have(*page, call_id)).collect();
        let registers = self.pages();
        for pages in pages.chunks(READS_AT_ONCE) {
            let keys = pages.iter().map(|page| ReplyPage::key(*page, &self.mailbox.address.key));
            let reads: Vec<_> = keys.map(|key| registers.get(key)).collect();
            for (page, found) in pages.iter().zip(try_join_all(reads).await?) {
                // A page never expires before the time of its replies is over.
                let replies = found.map(|found| found.value.replies).unwrap_or_default();
                self.page_index.insert(*page, &replies);
                if let Some(found) = replies.into_iter().find(|reply| reply.call_id == call_id) {
                    return Ok(Some(found));
                }
            }
        }

        // A refused call writes nothing, so no commit would make room.
        if self.record.replies.is_full() {
            self.expire_replies();
        }
        if self.record.replies.is_full() {
            return Err(RequestError::Overloaded.into());
        }
        Ok(None)
    }

    /// Keeps the record small before its commit.
    #[boxed]
    pub(super) async fn shed_replies(&mut self) {
        self.expire_replies();
        if !self.record.is_finalized {
            return self.record.replies.trim_to_v1();
        }
        if self.record.replies.is_empty() || !pages_are_enabled(&self.node) {
            return;
        }

        // If the write of the page or of the record fails, the replies stay in the record, and the page expires unused.
        let Some(page) = self.record.replies.next_page(self.mailbox.kind.request_id_retention) else {
            return;
        };
        let id = self.node.env().random_u64();
        let key = ReplyPage::key(id, &self.mailbox.address.key);
        if self.pages().create(key, &page).await.is_ok() {
            self.record.replies.link(id, &page);
            self.page_index.insert(id, &page.replies);
        }
    }

    fn expire_replies(&mut self) {
        let exists = self.record.exists();
        let replies = &mut self.record.replies;
        let pages_before = replies.pages.len();
        replies.expire(exists, self.mailbox.kind.request_id_retention, self.node.env().read_clock());

        if replies.pages.len() < pages_before {
            self.page_index.0.retain(|id, _| replies.pages.iter().any(|page| page.id == *id));
        }
    }

    fn pages(&self) -> Registers<ReplyPage> {
        self.node.registers().timeout(REGISTER_TIMEOUT)
    }
}

/// Returns whether pages can be written. If not, it enables them in the background, which needs all members.
fn pages_are_enabled(node: &Cluster) -> bool {
    let code = service_code(REPLY_PAGES);
    if node.shared().topology().is_some_and(|topology| topology.register_services().contains(&code)) {
        return true;
    }

    if let Ok(permit) = node.entity_host().enabling_pages.clone().try_acquire_owned() {
        let node = node.clone();
        node.env().clone().spawn("entity-replies", async move {
            if let Err(error) = node.enable_register_types(&[REPLY_PAGES], "pages of replies").await {
                tracing::debug!(%error, "entities keep their replies in their records for now");
                node.env().sleep(ENABLE_PAUSE).await;
            }
            drop(permit);
        });
    }
    false
}

fn prefix(call_id: u128) -> u64 {
    u64::try_from(call_id >> u64::BITS).unwrap_or(0)
}
