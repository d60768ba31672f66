//! Measures the stored bytes that a client's request reads and writes (docs/internals/request-handling.md).
//!
//! The meter is task-local, so no layer between a listener and core can forget to pass it on.

use bytes::{Buf as _, Bytes};
use std::{cell::Cell, future::poll_fn, pin::Pin};

/// The least that a read or write of one row counts, for its lookup and its messages.
const ROW_BYTES_MIN: usize = 256;
const SIZE_BYTES: usize = size_of::<u32>();

tokio::task_local! {
    static TOUCHED: Cell<u64>;
}

/// Runs `work`, and reports the bytes of the rows and index entries that its requests read or write.
///
/// A row counts once, however many replicas it has, and with at least 256 bytes. `report` is called as the work proceeds, so
/// cancelled work counts too. Tasks that `work` spawns must [report back](count_touched), and a nested call hides its bytes from the outer one.
pub fn measure_rows<F: Future + Unpin>(
    mut work: F,
    mut report: impl FnMut(u64),
) -> impl Future<Output = F::Output> {
    poll_fn(move |context| {
        let poll = || (Pin::new(&mut work).poll(context), TOUCHED.with(Cell::get));
        let (outcome, bytes) = TOUCHED.sync_scope(Cell::new(0), poll);
        if bytes > 0 {
            report(bytes);
        }
        outcome
    })
}

pub fn is_measured() -> bool {
    TOUCHED.try_with(|_| ()).is_ok()
}

pub(crate) fn count_row(bytes: usize) {
    count_touched(bytes.max(ROW_BYTES_MIN) as u64);
}

/// Adds to the current [measurement](measure_rows), if there is one, the bytes that a spawned task has touched for it.
pub fn count_touched(bytes: u64) {
    let _ = TOUCHED.try_with(|touched| touched.update(|sum| sum.saturating_add(bytes)));
}

/// Returns a coordinator's reply with the size of its row in front.
pub(crate) fn with_row_size(reply: &[u8], row_bytes: usize) -> Bytes {
    let size = u32::try_from(row_bytes).unwrap_or(u32::MAX);
    [&size.to_le_bytes(), reply].concat().into()
}

/// Removes the size from the result of [`with_row_size`].
pub(crate) fn take_row_size(reply: &mut Bytes) -> Option<usize> {
    (reply.len() >= SIZE_BYTES).then(|| reply.get_u32_le() as usize)
}
