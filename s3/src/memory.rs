//! What a chunk costs in the store's [memory budget](rondel_spool::Budget), as multiples of its size.

use crate::head::HeadKey;

/// A buffer counts twice, for the connection's own buffers.
pub(crate) const BUFFER_FACTOR: usize = 2;
/// The working memory of a chunk write: the item, the replicas' message and the row, which can outlive the quorum. The
/// margin also limits the chunks in flight, behind which small writes wait for the log.
pub(crate) const WRITE_FACTOR: usize = 10;
/// The working memory of a chunk read: the row and its reply.
pub(crate) const READ_FACTOR: usize = 2;

/// Returns the name under which the transfers of a bucket get their share of the budget and the spool.
pub(crate) fn share_of(head: &HeadKey) -> String {
    format!("S3 bucket {}", head.bucket())
}
