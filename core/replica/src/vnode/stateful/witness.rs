//! A row in the node's store that vouches for a service's files, which the store knows nothing of otherwise.
//!
//! If the row exists and a slot has no record, the files are gone. Each write of the row also raises the store's batch
//! count, by which the members notice a data directory that has gone back in time.

use super::lane::StateLane;
use crate::{
    reply::Failure,
    store::{RowKey, Write},
    vnode::service::facts_table,
};
use bytes::Bytes;
use rondel_proto::id::Position;
use std::time::Duration;

/// A lane that keeps changing its vnodes writes the row at this interval.
const RENEW_EVERY: Duration = Duration::from_millis(250);

impl StateLane {
    /// Reads the row, before any lane of this run writes it.
    pub(super) async fn read_witness(&mut self) -> Result<(), Failure> {
        let key = self.witness_key();
        let host = self.host.clone();
        let read = move || async move {
            let rows = host.context.durable.read(vec![key]).await;
            rows.map(|rows| rows.iter().any(Option::is_some)).map_err(|error| host.failure(error))
        };
        self.board.had_files.get_or_try_init(read).await.map(drop)
    }

    /// Notes that a vnode or a record has changed. Nothing waits for the row, and a later change repeats a failed write.
    pub(super) fn renew_witness(&mut self) {
        let now = self.host.env().now();
        if self.witnessed_at.is_some_and(|at| now < at + RENEW_EVERY) {
            return;
        }

        let write = Write { at: self.witness_key(), value: Some(Bytes::from_static(&[1])) };
        if self.host.context.durable.apply(vec![write]).is_ok() {
            self.witnessed_at = Some(now);
        }
    }

    fn witness_key(&self) -> RowKey {
        RowKey {
            table: facts_table(self.host.of().code),
            position: Position(0),
            key: Bytes::from_static(b"vnodes"),
        }
    }
}
