//! Issues and checks the cursors of the [sequence](crate::sequence).

use super::Log;
use crate::{
    ChangedKeys, RangeQuery, SequenceCursor, StoreError, UntrackedError,
    sequence::{CursorHistory, HISTORY_ROW},
    stamp::Stamp,
};
use std::sync::Arc;

impl Log {
    pub(super) async fn take_cursor(self: Arc<Self>) -> Result<Option<SequenceCursor>, StoreError> {
        let _taking = self.taking_cursor.lock().await;
        let view = &self.serving.view;
        let number = view.sequence_number() + 1;
        if !view.has_only_runs() || number > Stamp::NUMBER_MAX {
            return Ok(None);
        }

        let cursor = SequenceCursor { incarnation: self.incarnation, number };
        let mut history = self.cursor_history().await?;
        history.push(cursor);
        let lsn = view.advance_sequence(number, history.encode(), |lsn, changes| {
            self.queue.lock().push(self.batch(lsn, changes));
        })?;
        self.write.notify_one();

        // After a crash, the store would stamp later items with a lower number than that of a cursor which was not durable.
        self.until_durable(lsn).await?;
        Ok(Some(cursor))
    }

    pub(super) async fn changed_keys(
        self: Arc<Self>,
        query: RangeQuery,
        since: SequenceCursor,
    ) -> Result<Result<ChangedKeys, UntrackedError>, StoreError> {
        if !self.serving.view.has_only_runs() {
            return Ok(Err(UntrackedError::Unsupported));
        }
        if !self.cursor_history().await?.has_issued(since) {
            return Ok(Err(UntrackedError::UnknownCursor));
        }

        let since = Stamp::of_number(since.number);
        self.read_past_corruption(true, move |log| log.serving.changed_keys(query.clone(), since)).await
    }

    async fn cursor_history(self: &Arc<Self>) -> Result<CursorHistory, StoreError> {
        let mut rows = self.read_past_corruption(false, |log| log.serving.read(vec![HISTORY_ROW])).await?;
        Ok(CursorHistory::decode(&rows.pop().flatten().unwrap_or_default()))
    }
}
