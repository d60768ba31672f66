//! Writes of registers that an accepted loss has dropped, and that survive in a row outside their owners.
//!
//! Such a row may be the write's last replica, so a member quarantines it. Only an operator brings it back, as a new,
//! conditional write. If it were handed off instead, a lock could read as free after the loss, and be held again when
//! some node happened to return.
//!
//! Accepting a loss raises the partition's version, and with it all later tokens, by far more than other changes do. So a
//! row's ballot and token show whether it predates a loss. A mistake makes a node keep a row that it could have deleted.

use crate::{
    caspaxos::Item,
    dispatch::Shared,
    request::register::{self, RegisterError, Target},
    store::{RowKey, StoreError, Write},
    vnode::service::quarantine_table,
};
use bytes::Bytes;
use rondel_proto::Msg;
use std::{sync::Arc, time::Duration};

/// How far an accepted loss raises a partition's version. Its tokens jump by 2⁴⁰, beyond any that lost writes had.
pub const VERSIONS_SKIPPED: u32 = 256;
/// Versions this far apart are taken to span a loss. The margin allows for changes that only lost voters had committed.
pub const LOSS_VERSIONS_MIN: u32 = VERSIONS_SKIPPED / 2;
/// Tokens this far apart are taken to span a loss.
const LOSS_TOKENS_MIN: u64 = (LOSS_VERSIONS_MIN as u64) << 32;
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// A register's row that does not count as a replica: a stray, a quarantined row, or a row of a removed node.
pub struct DetachedRegister {
    pub(crate) service: usize,
    pub at: RowKey,
    pub n: u8,
    pub item: Msg<Item>,
}

impl DetachedRegister {
    /// Returns `None` if `item` is not the item of a register.
    pub fn decode(service: usize, at: RowKey, n: u8, item: Bytes) -> Option<Self> {
        Some(Self { service, at, n, item: Msg::from_bytes(item).ok()? })
    }

    /// Reads the register from a majority of its owners.
    pub async fn read_current(&self, shared: &Arc<Shared>) -> Result<Option<Item>, RegisterError> {
        let deadline = shared.env.now() + READ_TIMEOUT;
        let target = Target::new(self.service, self.at.clone(), self.n, deadline);
        register::read(shared, &target).await
    }

    /// Whether the row has a value, and its partition has accepted a loss since the row was written.
    pub(crate) fn predates_loss(&self, shared: &Shared) -> bool {
        let written = Item::ballot_of(&self.item).ver;
        let current = shared.topology().map(|topology| topology.ver(topology.partition(self.at.position)));
        Item::read_value(&self.item, |_, _| ()).is_some()
            && current.is_none_or(|ver| ver.0.saturating_sub(written) >= LOSS_VERSIONS_MIN)
    }

    /// Whether a loss may have dropped the row's write from the history of the `current` item.
    pub fn is_lost(&self, shared: &Shared, current: Option<&Item>) -> bool {
        let token = self.item.token.to_native();
        let successors = token..token.saturating_add(LOSS_TOKENS_MIN);
        let has_successor = current.is_some_and(|current| {
            successors.contains(&current.token)
                || current.recent.iter().any(|write| successors.contains(&write.token))
        });
        self.predates_loss(shared) && !has_successor
    }

    /// Copies the row into quarantine. The write-ahead log orders the copy before a later removal of the row.
    pub(crate) fn quarantine(&self, shared: &Shared) -> Result<(), StoreError> {
        let service = &shared.master.services[self.service];
        let at = RowKey { table: quarantine_table(service.code), ..self.at.clone() };
        let value = Some(service.layouts.aside(self.n, self.item.bytes()));
        shared.durable.apply(vec![Write { at, value }]).map(drop)
    }
}
