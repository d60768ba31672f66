//! Bounded memory, with overflow to disk, for the data that a node exchanges with its clients.
//!
//! A client decides how fast its data moves, so no request may depend on memory that waits for another client. A [`Budget`]
//! therefore has two halves. *Buffer memory* may wait for a client; a request that finds none uses the [`Spool`] instead.
//! *Working memory* is held only while the node itself is at work, so requests can queue for it. Each client gets only a
//! share of that. Shares could not replace the spool, since all presigned URLs of a site have one user.
//!
//! A [`RowBudget`] is working memory for stored rows, whose size a request does not show.

mod budget;
mod crowd;
mod file;
mod meters;
mod rows;
mod shares;
mod spool;
mod turnstiles;

pub use budget::{Budget, Buffer, Reservation};
#[doc(hidden)]
pub use crowd::{Crowd, CrowdMember};
pub use file::SpoolFile;
#[doc(hidden)]
pub use meters::MemoryMetrics;
pub use rows::{RowBudget, RowBudgetError, RowCharge, RowRole};
pub use spool::{Spool, SpoolError};
pub use turnstiles::Turnstiles;
