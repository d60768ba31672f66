//! Measures the stored bytes that a client's request reads and writes.
//!
//! The meter is task-local, so no layer between a listener and core can forget to pass it on.

use bytes::{Buf as _, Bytes};
use std::{cell::Cell, future::poll_fn, pin::Pin};

/// The least that a read or write of one row counts, for its lookup and its messages.
const ROW_BYTES_MIN: usize = 256;
const SIZE_BYTES: usize = size_of::<u32>();

tokio::task_local! {
    static METER: Meter;
}

struct Meter {
    touched: Cell<u64>,
    client: u32,
}

/// Runs `work`, and reports the bytes of the rows and index entries that its requests read or write.
///
/// A row counts once, however many replicas it has, and with at least 256 bytes. `report` is called as the work proceeds, so
/// cancelled work counts too. Tasks that `work` spawns must [report back](count_touched), and a nested call hides its bytes from the outer one.
pub fn measure_rows<F: Future + Unpin>(work: F, report: impl FnMut(u64)) -> impl Future<Output = F::Output> {
    measure_rows_for(0, work, report)
}

/// As [`measure_rows`], for the client with this number. Each client has a share of the memory for large rows. All work
/// that names no client shares that of number 0.
pub fn measure_rows_for<F: Future + Unpin>(
    client: u32,
    mut work: F,
    mut report: impl FnMut(u64),
) -> impl Future<Output = F::Output> {
    poll_fn(move |context| {
        let poll = || (Pin::new(&mut work).poll(context), METER.with(|meter| meter.touched.get()));
        let (outcome, bytes) = METER.sync_scope(Meter { touched: Cell::new(0), client }, poll);
        if bytes > 0 {
            report(bytes);
        }
        outcome
    })
}

pub fn is_measured() -> bool {
    METER.try_with(|_| ()).is_ok()
}

/// Returns the number of the current request's client.
pub(crate) fn client() -> u32 {
    METER.try_with(|meter| meter.client).unwrap_or(0)
}

pub(crate) fn count_row(bytes: usize) {
    count_touched(bytes.max(ROW_BYTES_MIN) as u64);
}

/// Adds to the current [measurement](measure_rows), if there is one, the bytes that a spawned task has touched for it.
pub fn count_touched(bytes: u64) {
    let _ = METER.try_with(|meter| meter.touched.update(|sum| sum.saturating_add(bytes)));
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
