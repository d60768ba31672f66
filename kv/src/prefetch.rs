//! Prefetching: reads many small objects of a bucket with one request per owner, through a [pipe](rondel_core::pipe).
//!
//! A prefetched object is as current as a quorum read's. Prefetching never fails: it returns no object for a key that it
//! can't read cheaply, and the caller then gets that key. So errors, large objects and unusual quorums have one
//! implementation, in [`Client::get`].
//!
//! If the order of the keys does not matter, [`Client::scan_objects`] is faster for a large bucket.

use crate::{client::Client, get::Fetched, object::Object, vnode::KvVnode};
use bytes::Bytes;
use futures_util::{
    Stream, StreamExt as _,
    stream::{self, BoxStream},
};
use rondel_buckets::{Bucket, Props};
use rondel_core::{
    message,
    node::MemberState,
    pipe::{Input, Loaded, Stage},
    proto::Msg,
    request::RequestError,
    vnode::Refusal,
};
use std::{time::Duration, vec};

/// The largest stored object that is prefetched. It bounds the memory of the outputs that wait for their reader.
const OBJECT_BYTES_MAX: usize = 16 << 10;
/// Prefetching stops once it has missed more than this many keys, if they are also the majority: the owners would read
/// most objects twice.
const MISSES_MAX: usize = 16;
/// Prefetching stops if a batch takes longer. Stages run at low priority, so gets are faster on a saturated CPU.
const BATCH_TIMEOUT: Duration = Duration::from_millis(250);

/// A key, with its live object if that was prefetched. `None` says nothing about the key.
pub type Prefetched = (Bytes, Option<Fetched>);

/// Stage that returns a stored object, or no bytes if there is none or it is too large.
#[message(id = 2, reply = Vec<u8>, released = none)]
pub(crate) struct Prefetch {
    pub(crate) bytes_max: u64,
}

impl Stage<KvVnode> for Prefetch {
    fn run(stage: &Msg<Self>, input: &Loaded<Object>) -> Result<Vec<u8>, Refusal> {
        let stored = input.item.as_ref().map(Msg::bytes);
        let small = stored.filter(|stored| stored.len() as u64 <= stage.bytes_max.to_native());
        Ok(small.map_or_else(Vec::new, |stored| stored.to_vec()))
    }
}

impl Client {
    /// Streams all of `keys` in their order and in batches, each with its object if that can be read in bulk. Use
    /// [`Client::get`] for the others. Prefetching performs no read repair.
    ///
    /// Nothing is prefetched while a member is down, or from a bucket that is consistent, holds CRDTs, has had its
    /// `n_val` raised, or asks more of a read than a majority.
    pub fn prefetch(
        &self,
        bucket: &Bucket,
        keys: Vec<Bytes>,
    ) -> impl Stream<Item = Vec<Prefetched>> + Send + use<> {
        let pipe = self.start_pipe(bucket, &keys);
        let run = Prefetching { client: self.clone(), keys: keys.into_iter(), pipe, hits: 0, misses: 0 };
        stream::unfold(run, async |mut run| Some((run.next().await?, run)))
    }

    fn start_pipe(&self, bucket: &Bucket, keys: &[Bytes]) -> Option<Pipe> {
        let (props, least_n_val) = self.buckets.props_to_read(bucket).ok()?;
        // With a member down, a pipe falls back to quorum reads, with less concurrency than the caller's gets.
        let are_all_up = self.cluster.status().members.iter().all(|member| member.state == MemberState::Up);
        if !are_all_up || least_n_val != props.n_val || !is_read_by_majority(&props) {
            return None;
        }
        let input = |key: &Bytes| {
            let mut input = Input::new(self.buckets.row(bucket, key).ok()?);
            input.n = Some(props.n_val);
            Some(input)
        };
        let inputs = stream::iter([Ok(keys.iter().map(input).collect::<Option<_>>()?)]);
        let outputs = self.prefetch.pipe(inputs, &Prefetch { bytes_max: OBJECT_BYTES_MAX as u64 });
        Some(Pipe { outputs, keeps_siblings: props.keeps_siblings() })
    }
}

/// Whether a bucket holds mergeable objects, and any majority of replicas satisfies its reads.
pub(crate) fn is_read_by_majority(props: &Props) -> bool {
    let n = props.n_val;
    let is_plain = props.datatype.is_none() && !props.is_consistent();
    is_plain && props.r.of(n) <= n / 2 + 1 && props.pr.of(n) == 0 && props.node_confirms <= 1
}

struct Pipe {
    outputs: BoxStream<'static, Result<Vec<Vec<u8>>, RequestError>>,
    keeps_siblings: bool,
}

struct Prefetching {
    client: Client,
    /// The keys that have not been returned.
    keys: vec::IntoIter<Bytes>,
    /// `None` once prefetching has stopped.
    pipe: Option<Pipe>,
    hits: usize,
    misses: usize,
}

impl Prefetching {
    async fn next(&mut self) -> Option<Vec<Prefetched>> {
        if self.keys.as_slice().is_empty() {
            return None;
        }
        let Some(objects) = self.next_objects().await else {
            self.pipe = None;
            return Some(self.keys.by_ref().map(|key| (key, None)).collect());
        };
        let hits = objects.iter().flatten().count();
        self.hits += hits;
        self.misses += objects.len() - hits;
        if self.misses > MISSES_MAX.max(self.hits) {
            self.pipe = None;
        }
        Some(objects.into_iter().zip(self.keys.by_ref()).map(|(object, key)| (key, object)).collect())
    }

    /// Returns the objects of the next keys, or `None` if the pipe has stopped, failed or timed out.
    async fn next_objects(&mut self) -> Option<Vec<Option<Fetched>>> {
        let Pipe { outputs, keeps_siblings } = self.pipe.as_mut()?;
        let batch = self.client.env.timeout(BATCH_TIMEOUT, outputs.next()).await.ok()??;
        let batch = batch.inspect_err(|error| tracing::debug!(%error, "a prefetch has failed")).ok()?;
        let now_ms = self.client.now_ms();
        let live = |stored: Vec<u8>| {
            let stored = Some(stored).filter(|stored| !stored.is_empty())?;
            let object = Msg::from_bytes(stored.into()).ok()?;
            Fetched::from_object(&object, now_ms, *keeps_siblings).filter(|fetched| !fetched.is_deleted())
        };
        Some(batch.into_iter().map(live).collect())
    }
}
