//! Charges the large items of a stage's call to the node's memory budget.

use super::{owner::CALL_BYTES_MAX, page::BATCH_DEADLINE};
use crate::{
    dispatch::Shared,
    reply::{Failure, FailureCode},
};
use rondel_spool::{RowCharge, RowRole};

/// All stages have one share of the readers' memory.
const CLIENT: u32 = 2;

/// Returns the result of `load`, with a charge if it exceeds what a call of small items takes. It loads again after a wait.
pub(super) async fn load_charged<T, F: Future<Output = Result<T, Failure>>>(
    shared: &Shared,
    load: impl Fn() -> F,
    bytes_of: fn(&T) -> usize,
) -> Result<(T, Option<RowCharge>), Failure> {
    let loading = shared.stages.loads.acquire().await;
    let loaded = load().await?;
    let bytes = bytes_of(&loaded);
    if bytes <= 2 * CALL_BYTES_MAX {
        return Ok((loaded, None));
    }

    // A stage that passes its items to a script makes twice as many copies as a read.
    let budget = shared.master.row_budget();
    if let Some(charge) = budget.try_charge(RowRole::Reader, CLIENT, 2 * bytes) {
        return Ok((loaded, Some(charge)));
    }

    drop((loaded, loading));
    let charge =
        budget.charge(RowRole::Reader, CLIENT, 2 * bytes, shared.env.now() + BATCH_DEADLINE / 2).await;
    let charge = charge.map_err(|_| Failure::new(FailureCode::Overloaded))?;
    Ok((load().await?, Some(charge)))
}
