//! The typed side of pipes: registers stages, and turns a stream of inputs into one of outputs.
//!
//! Only the coordinator knows of a pipe. An owner answers one batch at a time and keeps nothing, so a lost node costs one
//! request, and the coordinator cancels by asking no more. The cost is that a reduction runs on one node.

mod memory;
pub mod owner;
mod page;
pub mod range;
mod scan;

pub use scan::{StageScan, Unscanned};

use super::{IndexQuery, RequestError, Service, decode};
use crate::{
    dispatch::{RawInput, RawOutputs, StageFn, StageId},
    pipe::{Input, Loaded, Stage, StageRunner},
    reply::{Failure, FailureCode},
    vnode::{Refusal, Vnode, handle::MessageSchema},
};
use bytes::Bytes;
use futures_util::{
    Stream, StreamExt as _, TryStreamExt as _,
    future::ready,
    stream::{self, BoxStream},
};
use page::{Page, Route};
use rondel_proto::{Message, Msg, Wire};
use std::{fmt, marker::PhantomData, sync::Arc};

/// The most inputs in a page of a pipe.
pub const PAGE_INPUTS_MAX: usize = 1_000;
/// A page ends after this many bytes of keys and data.
const PAGE_BYTES_MAX: usize = 1 << 20;
/// The number of pages that are requested concurrently.
const PAGES_AT_ONCE: usize = 4;

/// A stage that is registered on this node. Cheap to clone.
pub struct StageHandle<V: Vnode, S> {
    service: Service<V>,
    id: StageId,
    run: Arc<StageFn>,
    is_patient: bool,
    of: PhantomData<fn() -> S>,
}

impl<V: Vnode, S> Clone for StageHandle<V, S> {
    fn clone(&self) -> Self {
        Self { service: self.service.clone(), run: self.run.clone(), ..*self }
    }
}

impl<V: Vnode, S: Message> fmt::Debug for StageHandle<V, S> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "StageHandle({}, {})", V::NAME, S::NAME)
    }
}

impl<V: Vnode> Service<V> {
    /// Registers a stage on this node, and returns its handle. See [`pipe`](crate::pipe).
    ///
    /// Call it on every node at startup. For the keys of a node that lacks the stage, the coordinator reads the items
    /// and runs the stage itself, which is correct but slower.
    pub fn stage<S: Stage<V>>(&self) -> StageHandle<V, S> {
        self.stage_with(Pure::<S>(PhantomData))
    }

    /// As [`Service::stage`], for a runner. It replaces an earlier runner of the same stage.
    ///
    /// The node keeps the runner, so the runner must not hold a `Cluster` or a [`Service`].
    pub fn stage_with<R: StageRunner<V>>(&self, runner: R) -> StageHandle<V, R::Stage> {
        let MessageSchema { id: message, shape, .. } = MessageSchema::of::<R::Stage>();
        let id = StageId { service: self.shared.master.services[self.index].code, message, shape };
        let runner = Arc::new(runner);
        let run: Arc<StageFn> = Arc::new(move |stage, inputs, combines| {
            Box::pin(run_typed::<V, R>(runner.clone(), stage, inputs, combines))
        });
        self.shared.stages.register(id, run.clone());
        StageHandle { service: self.clone(), id, run, is_patient: false, of: PhantomData }
    }

    /// Returns all matches of a secondary index query as the inputs of a pipe. An input's data is the matching term, and
    /// a key appears once for each term that matches.
    pub fn query_inputs(&self, query: IndexQuery) -> BoxStream<'static, Result<Vec<Input>, RequestError>> {
        let pages = stream::try_unfold((self.clone(), Some(query)), async |(service, query)| {
            let Some(query) = query else { return Ok(None) };
            let page = service.query(&query).await?;
            let (n, after) = (query.n, page.entries.last().cloned());
            let next = (page.more && after.is_some()).then_some(IndexQuery { after, ..query });
            let inputs = page.entries.into_iter().map(|entry| Input { key: entry.key, data: entry.term, n });
            Ok(Some((inputs.collect(), (service, next))))
        });
        pages.boxed()
    }
}

impl<V: Vnode, S: Message> StageHandle<V, S> {
    /// Sends keys through the stage, and returns one output for each, in their order and in pages. An error is the
    /// stream's last item, and means that outputs are missing.
    pub fn pipe<E: From<RequestError> + Send + 'static>(
        &self,
        inputs: impl Stream<Item = Result<Vec<Input>, E>> + Send + 'static,
        stage: &S,
    ) -> BoxStream<'static, Result<Vec<S::Reply>, E>> {
        self.start(inputs, stage, false)
    }

    /// As [`StageHandle::pipe`], but each node [combines](Stage::combine) its outputs before it sends them.
    pub fn pipe_combined<E: From<RequestError> + Send + 'static>(
        &self,
        inputs: impl Stream<Item = Result<Vec<Input>, E>> + Send + 'static,
        stage: &S,
    ) -> BoxStream<'static, Result<Vec<S::Reply>, E>> {
        self.start(inputs, stage, true)
    }

    /// Returns a handle whose pipes wait for overloaded owners without a limit, for a caller with a timeout of its own.
    #[doc(hidden)]
    #[must_use]
    pub fn patient(self) -> Self {
        Self { is_patient: true, ..self }
    }

    fn route(&self, stage: &S, combines: bool) -> Arc<Route> {
        Arc::new(Route {
            shared: self.service.shared.clone(),
            service: self.service.index,
            id: self.id,
            run: self.run.clone(),
            stage: stage.encode(),
            combines,
            is_patient: self.is_patient,
        })
    }

    fn start<E: From<RequestError> + Send + 'static>(
        &self,
        inputs: impl Stream<Item = Result<Vec<Input>, E>> + Send + 'static,
        stage: &S,
        combines: bool,
    ) -> BoxStream<'static, Result<Vec<S::Reply>, E>> {
        let route = self.route(stage, combines);
        let pages = inputs.map_ok(|inputs| stream::iter(paginate(inputs).into_iter().map(Ok))).try_flatten();
        // Only a page's first round runs ahead of the reader, which bounds the outputs that wait.
        let begun = pages.map(move |inputs: Result<Vec<Input>, E>| {
            let route = route.clone();
            async move { Ok::<_, E>(Page::begin(route, inputs?).await?) }
        });
        let rest = |page: Page| {
            stream::try_unfold(page, async |mut page| {
                let Some(outputs) = page.next().await? else { return Ok(None) };
                let outputs = outputs.into_iter().map(|output| Ok(decode::<S::Reply>(output)?.to_owned()));
                Ok::<_, E>(Some((outputs.collect::<Result<Vec<_>, RequestError>>()?, page)))
            })
        };
        let outputs = begun.buffered(PAGES_AT_ONCE).map_ok(rest).try_flatten();
        let until_error = |has_failed: &mut bool, page: Result<Vec<S::Reply>, E>| {
            ready((!std::mem::replace(has_failed, page.is_err())).then_some(page))
        };
        outputs.scan(false, until_error).fuse().boxed()
    }
}

/// Splits inputs into pages.
fn paginate(inputs: Vec<Input>) -> Vec<Vec<Input>> {
    let (mut pages, mut bytes) = (Vec::<Vec<Input>>::new(), 0);
    for input in inputs {
        let size = input.key.len() + input.data.len();
        match pages.last_mut() {
            Some(page) if page.len() < PAGE_INPUTS_MAX && bytes + size <= PAGE_BYTES_MAX => {
                bytes += size;
                page.push(input);
            }
            _ => {
                bytes = size;
                pages.push(vec![input]);
            }
        }
    }
    pages
}

async fn run_typed<V: Vnode, R: StageRunner<V>>(
    runner: Arc<R>,
    stage: Bytes,
    inputs: Vec<RawInput>,
    combines: bool,
) -> Result<RawOutputs, Failure> {
    let stage = Msg::from_bytes(stage).map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?;
    let mut loaded = Vec::with_capacity(inputs.len());
    for RawInput { key, data, item } in inputs {
        let item = item.map(Msg::from_bytes).transpose();
        loaded.push(Loaded {
            key,
            data,
            item: item.map_err(|bad| Failure::because(FailureCode::Corrupt, bad))?,
        });
    }
    let outputs = runner.run(&stage, &loaded).await?;
    let inputs = outputs.len();
    if !(1..=loaded.len()).contains(&inputs) {
        let why = format!("the stage returned {inputs} outputs for {} inputs", loaded.len());
        return Err(Refusal::Because(why).into());
    }
    let outputs = if combines { runner.combine(&stage, outputs) } else { outputs };
    Ok(RawOutputs { inputs, outputs: outputs.iter().map(Wire::encode).collect() })
}

/// The runner of a [`Stage`].
struct Pure<S>(PhantomData<fn() -> S>);

impl<V: Vnode, S: Stage<V>> StageRunner<V> for Pure<S> {
    type Stage = S;

    async fn run(&self, stage: &Msg<S>, inputs: &[Loaded<V::Item>]) -> Result<Vec<S::Reply>, Refusal> {
        inputs.iter().map(|input| S::run(stage, input)).collect()
    }

    fn combine(&self, stage: &Msg<S>, outputs: Vec<S::Reply>) -> Vec<S::Reply> {
        S::combine(stage, outputs)
    }
}
