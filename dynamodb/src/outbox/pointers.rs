//! The pointers of global indexes. A query reads the item behind each, so a surplus pointer is harmless. A missing one is not.
//!
//! A pointer holds the highest token at which its item is known to have had it. So a late removal can't undo a later addition.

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
use std::collections::BTreeSet;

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

impl Register for PointerRow {
    const NAME: &'static str = "ddb-pointers";
    const INDEX_VERSION: u32 = 1;
    const IS_BUILT_IN: bool = true;
    const IS_OPTIONAL: bool = true;

    fn operations(on: &mut Operations<Self>) {
        on.add::<SetPointer>();
    }

    fn position(key: &[u8]) -> Position {
        keys::position(key, 2)
    }

    fn prefix_len(_: &[u8]) -> usize {
        2 * ID_BYTES
    }

    fn index(key: &[u8], _: &Msg<Self>, out: &mut Index) {
        out.add(BY_KEY, key);
    }

    /// The backfill after a loss writes the pointers again.
    async fn salvage(_: &Cluster, _: LostWrite<Self>) -> Result<SalvageOutcome, RegisterError> {
        Ok(SalvageOutcome::Superseded)
    }
}

impl Alter<PointerRow> for SetPointer {
    fn alter(message: &Msg<Self>, draft: &mut Draft<'_, PointerRow>) -> Result<bool, Refusal> {
        let Self { is_present, item_token } = message.to_owned();
        let held = draft.value().map(|row| row.item_token.to_native());

        if is_present && held < Some(item_token) {
            draft.set(&PointerRow { item_token });
        } else if !is_present && held <= Some(item_token) {
            draft.delete();
        }
        Ok(is_present && held.is_none())
    }
}

impl TableStore {
    /// Adds or removes the pointers that a version of an item has noted, and `more`. Then removes these notes.
    #[boxed]
    pub(crate) async fn update_pointers(
        &self,
        key: &[u8],
        row: &Versioned<ItemRow>,
        more: &[Vec<u8>],
    ) -> Result<(), TableError> {
        let pointers: BTreeSet<_> = row.value.notes.iter().map(|note| &note.pointer).chain(more).collect();
        for pointers in Vec::from_iter(pointers).chunks(REQUESTS_AT_ONCE) {
            let updates: Vec<_> = pointers
                .iter()
                .map(|pointer| self.set_pointer(pointer, row.value.pointers.contains(pointer), row.token))
                .collect();
            try_join_all(updates).await?;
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
        let Some(held) = self.rows::<PointerRow>()?.get(pointer).await? else { return Ok(()) };
        let row = self.rows::<ItemRow>()?.get(keys::behind_pointer(pointer)).await?;

        if row.is_some_and(|row| row.value.pointers.iter().any(|own| own == pointer)) {
            return Ok(());
        }
        self.set_pointer(pointer, false, held.value.item_token).await
    }

    async fn set_pointer(&self, pointer: &[u8], is_present: bool, item_token: u64) -> Result<(), TableError> {
        let rows = if is_present { self.rows::<PointerRow>()? } else { self.rows()?.frees_room() };
        if rows.alter(pointer, &SetPointer { is_present, item_token }).await? {
            self.sample_collection(keys::behind_pointer(pointer), Some(pointer));
        }
        Ok(())
    }
}
