//! The memory of a read.
//!
//! A read first asks only for a small row. If a replica has a larger one, the read waits for its memory while it holds
//! nothing, and starts over.

use super::{RequestError, meter};
use crate::{
    dispatch::{Shared, request_trace::RequestTrace},
    vnode::row_memory::RowLimit,
};
use rondel_spool::{RowCharge, RowRole};
use std::{cell::RefCell, sync::Arc, time::Instant};

tokio::task_local! {
    static KEPT: RefCell<Option<RowCharge>>;
    static GATE: Arc<dyn RowGate>;
}

/// Decides whether a client may read a large row, once its size is known.
pub trait RowGate: Send + Sync {
    /// Returns false to fail the read as [overloaded](RequestError::Overloaded). It must not block.
    fn admit(&self, row_bytes: usize) -> bool;
}

/// Runs `work`, whose reads ask `gate` before they load a row of over 128 KiB.
pub fn with_row_gate<F: Future>(gate: Arc<dyn RowGate>, work: F) -> impl Future<Output = F::Output> {
    GATE.scope(gate, work)
}

/// Runs `work`, and keeps the memory of its latest read charged until it ends. Otherwise the charge ends with the read.
///
/// Use it for work that holds a row while it waits for an update. Other reads wait for that memory, so `work` must not
/// wait for a client, or read concurrently.
pub fn keep_row_memory<F: Future>(work: F) -> impl Future<Output = F::Output> {
    KEPT.scope(RefCell::new(None), work)
}

/// As [`keep_row_memory`], and returns the charge, so that it can also cover the response to a client.
#[doc(hidden)]
pub async fn take_row_memory<F: Future>(work: F) -> (F::Output, Option<RowCharge>) {
    keep_row_memory(async { (work.await, KEPT.with(RefCell::take)) }).await
}

/// The size of the rows that a read may fetch, and the memory for them.
pub(super) struct ReadAllowance {
    pub(super) limit: RowLimit,
    charge: Option<RowCharge>,
    /// Whether the wait for memory has taken some of the read's time.
    pub(super) has_waited: bool,
    /// The size of the row, if the read fetches only its outline.
    pub(super) outlined_bytes: Option<usize>,
}

impl ReadAllowance {
    const UNLIMITED: Self =
        Self { limit: RowLimit::NONE, charge: None, has_waited: false, outlined_bytes: None };

    /// Returns the allowance of a read's first attempt.
    pub(super) fn initial(shared: &Shared, service: usize) -> Self {
        // A stream knows the sizes of its chunks, and has reserved the memory for them.
        match shared.master.services[service].has_large_items {
            true => Self::UNLIMITED,
            false => Self { limit: RowLimit::SMALL, ..Self::UNLIMITED },
        }
    }

    /// Returns the allowance for the outline of a large row. Only the replicas need memory for the row.
    pub(super) fn for_outline(row_bytes: usize) -> Result<Self, RequestError> {
        pass_gate(row_bytes)?;
        Ok(Self { outlined_bytes: Some(row_bytes), ..Self::UNLIMITED })
    }

    /// Waits for the memory to read a large row. The caller must have dropped its earlier allowance.
    pub(super) async fn for_row(
        shared: &Shared,
        row_bytes: usize,
        deadline: Instant,
    ) -> Result<Self, RequestError> {
        pass_gate(row_bytes)?;

        // Waiting for more while holding some could deadlock.
        let _ = KEPT.try_with(RefCell::take);
        let budget = shared.master.row_budget();
        let at_once = budget.try_charge(RowRole::Reader, meter::client(), row_bytes);
        let has_waited = at_once.is_none();
        let charge = match at_once {
            Some(charge) => charge,
            None => wait_for_charge(shared, RowRole::Reader, row_bytes, deadline).await?,
        };

        let _ = KEPT.try_with(|kept| kept.replace(Some(charge.clone())));
        Ok(Self { limit: RowLimit::of(&charge), charge: Some(charge), has_waited, outlined_bytes: None })
    }

    pub(super) fn is_charged(&self) -> bool {
        self.charge.is_some()
    }
}

fn pass_gate(row_bytes: usize) -> Result<(), RequestError> {
    let is_admitted = GATE.try_with(|gate| gate.admit(row_bytes)).unwrap_or(true);
    if is_admitted { Ok(()) } else { Err(RequestError::Overloaded) }
}

/// Waits until the current request's client gets the memory for a large row.
pub(super) async fn wait_for_charge(
    shared: &Shared,
    role: RowRole,
    row_bytes: usize,
    deadline: Instant,
) -> Result<RowCharge, RequestError> {
    // A write that began just before its deadline would have an unknown outcome.
    let now = shared.env.now();
    let until = now + deadline.saturating_duration_since(now) / 4 * 3;

    let charge = shared.master.row_budget().charge(role, meter::client(), row_bytes, until);
    RequestTrace::queued(&shared.env, charge).await.map_err(|_| RequestError::Overloaded)
}
