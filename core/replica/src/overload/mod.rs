//! The bounds on what a node does because something is slow (docs/internals/networking.md).
//!
//! Every extra request is paid from a [`RetryBudget`](crate::env::RetryBudget). Beyond its capacity a node refuses new requests with a
//! [`LoadShedder`], and leaves hints for the peers that have a [backlog](PeerBacklogs).

mod backlog;

pub(crate) use crate::env::{LoadShedder, Ticket};
pub(crate) use backlog::{OverdueCopy, PeerBacklogs};

use futures_util::{StreamExt as _, stream};
use std::time::Duration;

/// The members that background work asks at once. Each may need a new connection.
const FAN_OUT_MAX: usize = 16;
/// The bytes that cost as much as the fixed part of a request.
const BYTES_PER_WEIGHT: usize = 4 << 10;

/// Returns the cost of a request with this many bytes, in units of a small request.
pub(crate) fn weight_of(bytes: usize) -> u32 {
    u32::try_from(bytes / BYTES_PER_WEIGHT).unwrap_or(u32::MAX).saturating_add(1)
}

/// Returns the time within which a hedge must be answered to get its tokens back: a second, or half of one for each mebibyte.
///
/// It is not the peer's measured delay, which grows in a cluster that is slow everywhere until every answer is in time.
pub(crate) fn prompt_answer_time(bytes: usize) -> Duration {
    Duration::from_millis(500) * u32::try_from(bytes.div_ceil(1 << 20)).unwrap_or(u32::MAX).max(2)
}

/// Runs requests to many members, a few at a time, and returns their outputs in any order.
pub fn fan_out<F: Future>(requests: impl Iterator<Item = F>) -> impl Future<Output = Vec<F::Output>> {
    stream::iter(Vec::from_iter(requests)).buffer_unordered(FAN_OUT_MAX).collect()
}
