//! Applies the steps of a rewind: conditional writes from a key's content in one backup to that in another.

use super::{Backups, RESTORED_AT_ONCE, RestoreError, Row, RowContent};
use crate::services::DataTypes;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use rondel_core::vnode::Vnode as _;
use rondel_dt::DtVnode;
use rondel_kv::{KeyRewind, KvVnode};
use rondel_proto::boxed;
use serde::{Deserialize, Serialize};

/// What all steps of one request share.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RewindOptions {
    /// See [`KeyRewind::at_ms`].
    pub at_ms: u64,
    /// See [`KeyRewind::undoes_ms`].
    pub undoes_ms: Option<u64>,
    /// Whether an attempt long ago may have applied the steps. A register that it created may have been deleted since,
    /// without a trace, and is not created again.
    #[serde(default)]
    pub is_in_doubt: bool,
    /// See [`KeyRewind::is_first`].
    #[serde(default)]
    pub is_first: bool,
}

impl Backups {
    /// Rewinds each key from the first row of its pair to the second. An empty item stands for an absent key. Returns for
    /// each whether it was rewound, now or earlier. If not, a client has written it since, and it is unchanged.
    #[boxed]
    pub async fn rewind_all(
        &self,
        steps: &[[Row; 2]],
        options: RewindOptions,
    ) -> Vec<Result<bool, RestoreError>> {
        let rewinds: Vec<_> = steps.iter().map(|[from, to]| self.rewind(from, to, options).boxed()).collect();
        stream::iter(rewinds).buffered(RESTORED_AT_ONCE).collect().await
    }

    async fn rewind(&self, from: &Row, to: &Row, options: RewindOptions) -> Result<bool, RestoreError> {
        if (from.holds, &from.row) != (to.holds, &to.row) {
            return Err(RestoreError::Bad("its two rows have different keys".into()));
        }
        self.check_consistency_of(to)?;

        let RewindOptions { at_ms, undoes_ms, is_in_doubt, is_first } = options;
        let mut rewind =
            KeyRewind { from: from.item.clone(), to: to.item.clone(), at_ms, undoes_ms, is_first };
        let (service, key) = to.service_and_key();
        if service == KvVnode::NAME.as_bytes() {
            return Ok(self.registry.kv().rewind(key, &rewind).await?);
        }
        if service == DtVnode::NAME.as_bytes() {
            return DataTypes::new(self.registry.cluster(), self.registry.kv().buckets().clone())
                .rewind(key, &rewind)
                .await;
        }

        // From its own target, a step succeeds only if it has been applied.
        let from = if is_in_doubt && from.item.is_empty() { to } else { from };
        rewind.from = from.item.clone();
        if to.is_consistent() {
            return Ok(self.registry.kv().rewind_consistent(key, &rewind).await?);
        }

        let item = |row: &Row| match row.content(at_ms) {
            None => Ok(None),
            Some(RowContent::Item(item)) => Ok(Some(item)),
            Some(_) => Err(RestoreError::Bad("its item is malformed".into())),
        };
        match to.table_name() {
            Some(table) => self.rewind_item(table, item(from)?, item(to)?, is_first).await,
            None => {
                Err(RestoreError::Bad(format!("the service `{}` can't be rewound", service.escape_ascii())))
            }
        }
    }
}
