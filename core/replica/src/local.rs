//! Data that each node derives from its own rows, such as a search index, and coverage queries over it.
//!
//! [`Service::local_rows`](crate::request::Service::local_rows) reads the rows of this node, and tells a [`Follower`]
//! of every change: client writes, hinted and ownership handoff, repair, garbage collection and restores. The sums of
//! the hash tree leaves show, after a restart, where derived data is out of date.
//!
//! [`Service::coverage`](crate::request::Service::coverage) registers a [`Responder`]. [`CoverageHandle::ask`] then puts
//! a question to nodes that together have every acknowledged write. A responder that has processed all changes
//! reported before the question therefore misses none.

use crate::{
    ring::Bits,
    vnode::{Refusal, Vnode},
};
use rondel_proto::{Message, Msg};

pub use crate::{
    request::{
        coverage::{CoverageHandle, CoverageOptions, Covered},
        local::{Following, ListedRow, LocalRow, LocalRows, RowPage},
    },
    vnode::notify::followers::Follower,
};

/// Answers coverage queries from the data of one node. It runs on a [job thread](crate::pipe::JobThreads).
#[doc(alias = "coverage query")]
pub trait Responder<V: Vnode>: Send + Sync + 'static {
    /// The question. Its id must differ from those of the service's other questions.
    type Question: Message;

    /// Answers for exactly the partitions of `scope`. The node may have rows of other partitions, which must not count.
    ///
    /// A refusal ends the query with [`RequestError::Refused`](crate::request::RequestError::Refused).
    fn answer(
        &self,
        question: &Msg<Self::Question>,
        scope: &Scope,
    ) -> impl Future<Output = Result<Answer<<Self::Question as Message>::Reply>, Refusal>> + Send;
}

/// The partitions for which a node answers.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Scope {
    /// The size of the ring.
    pub bits: Bits,
    /// The indexes of the partitions, in ascending order.
    pub partitions: Vec<u16>,
}

/// A node's answer to a coverage query.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "a node answers or it does not")]
pub enum Answer<T> {
    /// The reply for the whole scope.
    Ready(T),
    /// The node can't answer for some partitions now, so the coordinator asks their other owners.
    Lacking {
        /// The indexes of those partitions.
        partitions: Vec<u16>,
        /// The reason, which the error names if no owner can answer.
        why: String,
    },
}
