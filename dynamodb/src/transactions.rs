//! Transactions over the items of any tables. They run the same operation as a single write does.

use crate::{
    EncodedWrite, ItemWrite, Table, TableError, TableStore, WriteError, WrittenItem,
    catalog::ATTEMPTS_MAX,
    item_row::ItemRow,
    model::{EncodedItem, Item},
    store::REQUEST_TIMEOUT,
    write::WriteReply,
};
use rondel_core::{
    proto::boxed,
    register::RegisterError,
    transaction::{Cancellation, Committed, READ_BYTES_MAX, Step, TransactionError},
};
use std::{sync::Arc, time::Duration};

/// What DynamoDB allows for the items of a transaction.
const ITEMS_BYTES_MAX: usize = 4 << 20;

/// A write in one attempt at a transaction.
struct WriteStep {
    table: Arc<Table>,
    key: Vec<u8>,
    step: Step<WriteReply>,
}

impl TableStore {
    /// Applies all writes or none. `idempotency` is a token, which commits once in ten minutes, and the fingerprint of its
    /// request. The result is `None` if an earlier request with the token has committed.
    ///
    /// # Errors
    /// [`TableError::Cancelled`], [`TableError::Transaction`].
    #[boxed]
    pub async fn transact_write(
        &self,
        writes: &[(Arc<Table>, ItemWrite)],
        idempotency: Option<(&[u8], &[u8])>,
    ) -> Result<Option<Vec<WrittenItem>>, TableError> {
        let written = self.transact_write_encoded(writes, idempotency).await?;
        Ok(written.map(|written| written.iter().map(EncodedWrite::decode).collect()))
    }

    /// As [`TableStore::transact_write`], without decoding.
    ///
    /// # Errors
    /// As [`TableStore::transact_write`].
    #[boxed]
    pub async fn transact_write_encoded(
        &self,
        writes: &[(Arc<Table>, ItemWrite)],
        idempotency: Option<(&[u8], &[u8])>,
    ) -> Result<Option<Vec<EncodedWrite>>, WriteError> {
        let mut delay = Duration::ZERO;
        for (table, write) in writes {
            delay = delay.max(self.write_delay(&write.validate(table)?)?);
        }
        self.pause(delay).await;

        for _ in 0..ATTEMPTS_MAX {
            let mut transaction = self.cluster().transaction().timeout(REQUEST_TIMEOUT);
            if let Some((token, fingerprint)) = idempotency {
                transaction = transaction.idempotency_token([b"\xffdynamodb/", token].concat(), fingerprint);
            }

            let mut steps = Vec::new();
            for (table, write) in writes {
                let table = self.current(table).await?;
                let key = write.validate(&table)?;
                let message = write.to_message(&table);
                let step = transaction.alter(&self.rows_for(&message)?, &key, &message);
                steps.push(WriteStep { table, key, step });
            }

            let cancellation = match transaction.commit().await {
                Ok(committed) => {
                    return self
                        .finish_commit(&steps, &committed)
                        .await
                        .map_err(|_| TableError::from(TransactionError::Unknown).into());
                }
                Err(TransactionError::Cancelled(cancellation)) => cancellation,
                Err(error) => {
                    return Err(self
                        .explain(error, steps.into_iter().map(|write| write.key).collect())
                        .await
                        .into());
                }
            };
            match steps.iter().find(|write| matches!(cancellation.reply(write.step), Some(WriteReply::Stale)))
            {
                Some(stale) => drop(self.reload(&stale.table).await?),
                None => return Err(self.cancelled(&steps, &cancellation).await?),
            }
        }
        Err(TableError::DEFINITION_CHANGING.into())
    }

    /// Reads items as of one moment.
    ///
    /// # Errors
    /// [`TableError`]. A retry is always safe.
    #[boxed]
    pub async fn transact_get(&self, reads: &[(Arc<Table>, Item)]) -> Result<Vec<Option<Item>>, TableError> {
        let items = self.transact_get_encoded(reads).await?;
        Ok(items.iter().map(|item| item.as_ref().map(EncodedItem::decode)).collect())
    }

    /// As [`TableStore::transact_get`], without decoding.
    ///
    /// # Errors
    /// [`TableError`]. A retry is always safe.
    #[boxed]
    pub async fn transact_get_encoded(
        &self,
        reads: &[(Arc<Table>, Item)],
    ) -> Result<Vec<Option<EncodedItem>>, TableError> {
        let rows = self.rows::<ItemRow>()?;
        let keys = reads.iter().map(|(table, key)| table.item_key(key)).collect::<Result<Vec<_>, _>>()?;
        let mut read = self.cluster().read_together().timeout(REQUEST_TIMEOUT);
        let steps: Vec<_> = keys.iter().map(|key| read.get(&rows, key)).collect();
        let values = match read.run().await {
            Ok(values) => values,
            Err(error) => return Err(self.explain(error, keys).await),
        };

        let mut items = vec![None; reads.len()];
        for (index, step) in steps.into_iter().enumerate() {
            let Some(row) = values.get(step)? else { continue };
            self.ensure_indexed(&reads[index].0, &keys[index], row.value.version).await?;
            items[index] = row.value.into_item()?;
        }
        Ok(items)
    }

    async fn finish_commit(
        &self,
        steps: &[WriteStep],
        committed: &Committed,
    ) -> Result<Option<Vec<EncodedWrite>>, WriteError> {
        let mut written = Vec::new();
        for WriteStep { table, key, step } in steps {
            match committed.reply(*step) {
                Some(reply) => written.push(self.finish_write(table, key, reply).await??),
                // The earlier request may have ended before it could upgrade its items. A read does that.
                None => drop(self.read_item(table, key).await?),
            }
        }
        Ok((!committed.is_repeated()).then_some(written))
    }

    async fn cancelled(
        &self,
        steps: &[WriteStep],
        cancellation: &Cancellation,
    ) -> Result<WriteError, TableError> {
        let mut reasons = Vec::new();
        let mut items = Vec::new();
        for WriteStep { table, key, step } in steps {
            if let Some(why) = cancellation.refusal(step.index()) {
                return Err(RegisterError::Refused(why.into()).into());
            }
            let refused = match cancellation.reply(*step) {
                Some(reply) => self.finish_write(table, key, reply).await?.err(),
                None => None,
            };
            let (reason, item) = refused.map(|refused| (refused.reason, refused.item)).unzip();
            reasons.push(reason);
            items.push(item.flatten());
        }
        Ok(WriteError { error: TableError::Cancelled(reasons), items })
    }

    /// Outboxes count towards the bytes that a transaction may lock. If the items alone fit, a later retry can succeed.
    async fn explain(&self, error: TransactionError, keys: Vec<Vec<u8>>) -> TableError {
        if !matches!(error, TransactionError::TooLarge { max: READ_BYTES_MAX, .. }) {
            return error.into();
        }

        // An outbox may be gone by now, so its absence proves nothing.
        match self.may_fit(keys).await {
            Ok(true) => TableError::Throttled("the items' earlier changes have not reached their stream yet"),
            Ok(false) => error.into(),
            Err(unreadable) => unreadable,
        }
    }

    async fn may_fit(&self, keys: Vec<Vec<u8>>) -> Result<bool, TableError> {
        let mut bytes = 0;
        for key in keys {
            let Some(row) = self.rows::<ItemRow>()?.get(key).await? else { continue };
            if row.value.has_outbox() {
                return Ok(true);
            }
            bytes += row.value.attributes.map_or(0, |attributes| attributes.len());
        }
        Ok(bytes <= ITEMS_BYTES_MAX)
    }
}
