//! Pipes: functions that run on the nodes that hold their keys.
//!
//! A [`Stage`] is a function of one item. [`Service::stage`](crate::request::Service::stage) registers it, and
//! [`StageHandle::pipe`] sends a stream of keys through it. The result is a stream too, so stages are chained with
//! ordinary combinators, and a reduction is ordinary code behind the last stage.
//!
//! * **Each input yields exactly one output,** in the order of the inputs, also while nodes fail and partitions move.
//!   Otherwise the stream ends with an error.
//! * **A stage sees an item that is as current as a quorum read's.** An owner runs it only if it has every acknowledged
//!   write. Otherwise the coordinator reads the item from a majority of its owners, and runs the stage itself.
//! * **The reader sets the pace.** Nothing is requested while it does not poll, and dropping the stream cancels it.
//!
//! For a large share of all items, [`StageHandle::scan`] is faster, because it reads them in storage order.
//!
//! A stage may run more than once for a key, so it must have no side effects. `core/app/examples/words.rs` counts words.

use crate::vnode::{Refusal, Vnode};
use bytes::Bytes;
use futures_util::{Stream, stream};
use rondel_proto::{Message, Msg, Wire};

pub use crate::dispatch::{JobLost, JobThreads};
pub use crate::request::pipe::{PAGE_INPUTS_MAX, StageHandle, StageScan, Unscanned};

/// A function that runs on the owner of an item. The message holds its parameters, and its reply is the output for one
/// key. A stage's id must differ from those of the service's other stages.
#[doc(alias = "map")]
#[doc(alias = "MapReduce")]
pub trait Stage<V: Vnode>: Message {
    /// Computes the output for one key. It must be pure.
    ///
    /// # Errors
    /// A refusal ends the pipe with [`RequestError::Refused`](crate::request::RequestError::Refused).
    fn run(stage: &Msg<Self>, input: &Loaded<V::Item>) -> Result<Self::Reply, Refusal>;

    /// Shortens the outputs of several keys on the node that computed them. Only
    /// [`StageHandle::pipe_combined`] and scans call it.
    #[doc(alias = "pre-reduce")]
    fn combine(stage: &Msg<Self>, outputs: Vec<Self::Reply>) -> Vec<Self::Reply> {
        let _ = stage;
        outputs
    }
}

/// Like a [`Stage`], for a function that takes its inputs in batches, has state on each node, or must wait.
pub trait StageRunner<V: Vnode>: Send + Sync + 'static {
    /// The stage's parameters. The reply is the output for one key.
    type Stage: Message;

    /// Returns the outputs of the first inputs, at least one. Return early once they are large: the remaining inputs
    /// are passed again.
    fn run(
        &self,
        stage: &Msg<Self::Stage>,
        inputs: &[Loaded<V::Item>],
    ) -> impl Future<Output = Result<Vec<<Self::Stage as Message>::Reply>, Refusal>> + Send;

    /// As [`Stage::combine`].
    fn combine(
        &self,
        stage: &Msg<Self::Stage>,
        outputs: Vec<<Self::Stage as Message>::Reply>,
    ) -> Vec<<Self::Stage as Message>::Reply> {
        let _ = stage;
        outputs
    }
}

/// A key on its way into a pipe.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Input {
    /// The key of the item.
    pub key: Bytes,
    /// Bytes that the stage receives with the item.
    pub data: Bytes,
    /// The item's replication factor, or a lower one. The default is that of other requests.
    pub n: Option<u8>,
}

impl Input {
    /// Returns an input without data.
    pub fn new(key: impl Into<Bytes>) -> Self {
        Self { key: key.into(), data: Bytes::new(), n: None }
    }
}

/// An input with its item, as a stage receives it.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Loaded<I: Wire> {
    /// The key of the item.
    pub key: Bytes,
    /// The input's [data](Input::data).
    pub data: Bytes,
    /// The item, or `None` if the key has none.
    pub item: Option<Msg<I>>,
}

/// Returns a list of keys as the inputs of a pipe.
pub fn keys<K: Into<Bytes>, L: IntoIterator<Item = K>>(
    keys: L,
) -> impl Stream<Item = Result<Vec<Input>, crate::request::RequestError>> + Send + use<K, L> {
    stream::iter([Ok(keys.into_iter().map(Input::new).collect())])
}
