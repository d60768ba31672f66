//! The pointers of global indexes. A query reads the item behind each, so a surplus pointer is harmless. A missing one is not.
//!
//! A pointer holds the highest token at which its item is known to have had it. So a late removal can't undo a later addition.
//!
//! An item that moves within its collection always has a pointer there. The new one is added first, and the old one is only
//! *retired*: it stays until the queries that have passed the new place must have reached the old one.
//!
//! A write notes each pointer that its item gains or loses. A courier reads the item at some token, adds the noted
//! pointers that it has, only then removes the others unless their tokens are higher, and finally removes the notes up
//! to that token. A query cleans up the surplus pointers that it meets. `xtask/models/src/pointers.rs` checks these
//! rules.

use crate::{
    REQUESTS_AT_ONCE, TableError, TableStore,
    item_row::{ItemRow, TrimOutbox},
    keys::{self, BY_KEY, ID_BYTES},
};
use bytes::Bytes;
use futures_util::future::try_join_all;
use rondel_core::{
    Cluster, message,
    proto::{Msg, boxed, id::Position},
    register::{Alter, Draft, LostWrite, Operations, Register, RegisterError, SalvageOutcome, Versioned},
    vnode::{Index, Refusal},
    wire,
};
use std::{collections::BTreeSet, time::Duration};

/// How long a retired pointer stays.
pub(crate) const POINTER_LINGER: Duration = Duration::from_secs(3);
/// The bit that marks a retired pointer, in a finalized cluster. Tokens stay far below it.
const RETIRED: u64 = 1 << 63;

#[wire(released = none)]
pub(crate) struct PointerRow {
    pub(crate) item_token: u64,
}

/// States whether the item had this pointer at a token. The reply is whether the pointer is new.
#[message(id = 1, reply = bool, released = none)]
pub(crate) struct SetPointer {
    pub(crate) is_present: bool,
    pub(crate) item_token: u64,
}

/// States that the item had another pointer in the same collection at a token.
#[message(id = 2, reply = (), released = none)]
struct RetirePointer {
    item_token: u64,
}

impl Register for PointerRow {
    const NAME: &'static str = "ddb-pointers";
    const INDEX_VERSION: u32 = 1;
    const IS_BUILT_IN: bool = true;
    const IS_OPTIONAL: bool = true;

    fn operations(on: &mut Operations<Self>) {
        on.add::<SetPointer>().add::<RetirePointer>();
    }

    fn ttl(&self) -> Option<Duration> {
        (self.item_token & RETIRED != 0).then_some(POINTER_LINGER)
    }

    fn position(key: &[u8]) -> Position {
        keys::position(key, 2)
    }

    fn prefix_len(_: &[u8]) -> usize {
        2 * ID_BYTES
    }

    fn index(key: &[u8], row: &Msg<Self>, out: &mut Index) {
        out.add(BY_KEY, key);
        if row.item_token.to_native() & RETIRED != 0 {
            out.exclude_from_totals();
        }
    }

    /// The backfill after a loss writes the pointers again.
    async fn salvage(_: &Cluster, _: LostWrite<Self>) -> Result<SalvageOutcome, RegisterError> {
        Ok(SalvageOutcome::Superseded)
    }
}

impl Alter<PointerRow> for SetPointer {
    fn alter(message: &Msg<Self>, draft: &mut Draft<'_, PointerRow>) -> Result<bool, Refusal> {
        let Self { is_present, item_token } = message.to_owned();
        let held = draft.value().map(|row| row.item_token.to_native() & !RETIRED);

        if is_present && held < Some(item_token) {
            draft.set(&PointerRow { item_token });
        } else if !is_present && held <= Some(item_token) {
            draft.delete();
        }
        Ok(is_present && held.is_none())
    }
}

impl Alter<PointerRow> for RetirePointer {
    fn alter(message: &Msg<Self>, draft: &mut Draft<'_, PointerRow>) -> Result<(), Refusal> {
        // A pointer that is retired already compares as higher, and keeps its time.
        let item_token = message.item_token.to_native();
        if draft.value().is_some_and(|row| row.item_token.to_native() <= item_token) {
            draft.set(&PointerRow { item_token: item_token | RETIRED });
        }
        Ok(())
    }
}

impl TableStore {
    /// Delivers the notes of an item.
    pub(crate) async fn deliver_pointers(&self, key: &[u8]) -> Result<(), TableError> {
        match self.rows::<ItemRow>()?.get(key).await? {
            Some(row) => self.update_pointers(key, &row, &[]).await,
            None => Ok(()),
        }
    }

    /// Adds or removes the pointers that a version of an item has noted, and `more`. Then removes these notes.
    #[boxed]
    pub(crate) async fn update_pointers(
        &self,
        key: &[u8],
        row: &Versioned<ItemRow>,
        more: &[Vec<u8>],
    ) -> Result<(), TableError> {
        let pointers: BTreeSet<_> = row.value.notes.iter().map(|note| &note.pointer).chain(more).collect();
        let is_own = |pointer: &&Vec<u8>| row.value.pointers.contains(pointer);
        let gained = Vec::from_iter(pointers.iter().copied().filter(is_own));
        let lost = Vec::from_iter(pointers.iter().copied().filter(|pointer| !is_own(pointer)));

        for pointers in gained.chunks(REQUESTS_AT_ONCE) {
            let additions: Vec<_> =
                pointers.iter().map(|pointer| self.set_pointer(pointer, true, row.token)).collect();
            try_join_all(additions).await?;
        }
        for pointers in lost.chunks(REQUESTS_AT_ONCE) {
            let remove = |pointer| self.remove_pointer(pointer, &row.value.pointers, row.token);
            let removals: Vec<_> = pointers.iter().map(|pointer| remove(pointer)).collect();
            try_join_all(removals).await?;
        }

        if !row.value.notes.is_empty() {
            self.rows::<ItemRow>()?
                .frees_room()
                .alter(key, &TrimOutbox { stream: None, token: row.token })
                .await?;
        }
        Ok(())
    }

    /// Removes a surplus pointer in the background. If that fails or is skipped, the next query tries again.
    pub(crate) fn clean_up_pointer(&self, pointer: Bytes) {
        let Ok(permit) = self.0.outbox.cleanups.clone().try_acquire_owned() else { return };
        let store = self.clone();
        self.env().spawn("dynamodb-pointer", async move {
            _ = store.remove_if_surplus(&pointer).await;
            drop(permit);
        });
    }

    pub(crate) async fn remove_if_surplus(&self, pointer: &[u8]) -> Result<(), TableError> {
        // The pointer is read first. If the item gains it after the second read, its token rises above this one.
        let held = self.rows::<PointerRow>()?.get(pointer).await?;
        let Some(held) = held.filter(|held| held.value.item_token & RETIRED == 0) else { return Ok(()) };
        let row = self.rows::<ItemRow>()?.get(keys::behind_pointer(pointer)).await?;
        let row = row.map(|row| row.value).unwrap_or_default();

        // Until the notes are delivered, this may be the only pointer to the item.
        if !row.notes.is_empty() || row.pointers.iter().any(|own| own == pointer) {
            return Ok(());
        }
        self.remove_pointer(pointer, &row.pointers, held.value.item_token).await
    }

    /// Removes a pointer of an item that has the `current` ones.
    async fn remove_pointer(
        &self,
        pointer: &[u8],
        current: &[Vec<u8>],
        item_token: u64,
    ) -> Result<(), TableError> {
        if self.cluster().is_finalized() && current.iter().any(|own| keys::share_collection(own, pointer)) {
            return Ok(self
                .rows::<PointerRow>()?
                .frees_room()
                .alter(pointer, &RetirePointer { item_token })
                .await?);
        }
        self.set_pointer(pointer, false, item_token).await
    }

    async fn set_pointer(&self, pointer: &[u8], is_present: bool, item_token: u64) -> Result<(), TableError> {
        let rows = if is_present { self.rows::<PointerRow>()? } else { self.rows()?.frees_room() };
        if rows.alter(pointer, &SetPointer { is_present, item_token }).await? {
            self.sample_collection(keys::behind_pointer(pointer), Some(pointer));
        }
        Ok(())
    }
}
