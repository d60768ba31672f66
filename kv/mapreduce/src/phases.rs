//! The execution of a job: a chain of streams, one for each phase, which the last one drives.

use crate::{
    Event, JobError, JobId, MapReduce, Requester,
    job::{Job, Phase, Source, Work},
    jobs::Progress,
    json::{Key, Values, quoted},
    map::{Map, MapFunction, MapOutput, join_outputs},
    permissions::UsedPermissions,
    reduce::{BuiltInReduce, Reducer},
    workers::Invocation,
};
use futures_util::{
    FutureExt as _, StreamExt as _, TryStreamExt as _,
    future::ready,
    stream::{self, BoxStream},
};
use rondel_access::Permission::Get;
use rondel_core::env::BoxFuture;
use rondel_kv::GetOptions;
use rondel_script::CODE_BYTES_MAX;
use std::sync::{Arc, atomic::Ordering::Relaxed};
use tokio::sync::mpsc;

/// A job that is running.
pub(crate) struct Execution {
    pub(crate) node: MapReduce,
    pub(crate) requester: Arc<dyn Requester>,
    pub(crate) permissions: UsedPermissions,
    pub(crate) id: JobId,
    /// The time that the clocks of its scripts show.
    pub(crate) now_ms: u64,
    pub(crate) progress: Arc<Progress>,
    pub(crate) events: mpsc::Sender<Event>,
}

/// Some inputs of a phase.
pub(crate) enum Page {
    Keys(Vec<Key>),
    Values(Values),
}

pub(crate) type Flow<T> = BoxStream<'static, Result<T, JobError>>;

impl Page {
    fn into_values(self) -> Values {
        match self {
            Self::Values(values) => values,
            Self::Keys(keys) => {
                let mut values = Values::default();
                keys.iter().for_each(|key| key.append_to(&mut values));
                values
            }
        }
    }
}

impl Execution {
    pub(crate) async fn run(self: Arc<Self>, job: Job) -> Result<(), JobError> {
        let mut to_scan = job.bucket_to_scan().cloned();
        let Job { inputs, phases, .. } = job;
        let mut flow = self.admit_pages(self.keys(inputs));
        if phases.is_empty() {
            flow = self.outputs(0, true, flow.map_ok(Page::into_values).boxed());
        }
        let mut follows_field = false;
        // No input is read before all functions have compiled, since the streams are lazy.
        for (number, Phase { work, arg, keep }) in (0..).zip(phases) {
            let is_field = matches!(work, Work::Map(MapFunction::Field));
            let scanned = to_scan.take();
            let map = |function, arg, inputs| {
                let map = Map { job: self.id.0, phase: number, now_ms: self.now_ms, function, arg };
                match scanned {
                    Some(bucket) => self.map_bucket(bucket, map),
                    None => self.map(&map, inputs),
                }
            };
            let outputs = match work {
                Work::Map(function) => map(function, arg, flow),
                Work::MapScript(source) => {
                    let (code, _) = self.compile(number, source, &arg).await?;
                    map(MapFunction::Script(code), arg, flow)
                }
                Work::Reduce(BuiltInReduce::CountInputs) if follows_field => {
                    self.reduce(number, Reducer::built_in(BuiltInReduce::CountFields), flow)
                }
                Work::Reduce(function) => self.reduce(number, Reducer::built_in(function), flow),
                Work::ReduceScript(source) => {
                    let (code, invocation) = self.compile(number, source, &arg).await?;
                    // A slice of a slice would be wrong.
                    let is_once = asks_for_one_call(&arg) || code == b"Riak.reduceSlice";
                    self.reduce(number, Reducer::script(self.node.scripts.clone(), invocation, is_once), flow)
                }
            };
            flow = self.outputs(number, keep, outputs);
            follows_field = is_field;
        }
        flow.try_for_each(|_| ready(Ok(()))).await
    }

    /// Passes each page of input keys through [`Self::admit`].
    pub(crate) fn admit_pages(self: &Arc<Self>, pages: Flow<Vec<Key>>) -> Flow<Page> {
        let execution = self.clone();
        pages.and_then(move |keys| execution.admit(keys.len() as u64).map(|()| Ok(Page::Keys(keys)))).boxed()
    }

    /// Counts input keys, and waits until the node has capacity for the client's next page.
    pub(crate) fn admit(&self, keys: u64) -> BoxFuture {
        self.progress.keys.fetch_add(keys, Relaxed);
        self.node.scripts.metrics().keys.increment(keys);
        self.requester.count_keys(keys);
        self.requester.turn()
    }

    /// Runs a computation within the client's fair share.
    pub(crate) async fn compute<T: Send + 'static>(
        &self,
        work: impl Fn() -> T + Send + Sync + 'static,
    ) -> Result<T, JobError> {
        Ok(self.node.scheduler.run(self.id.client(), work).await?)
    }

    /// Fetches a function's code if it is stored, and checks that it compiles.
    async fn compile(
        &self,
        phase: u32,
        source: Source,
        arg: &str,
    ) -> Result<(Vec<u8>, Invocation), JobError> {
        let invalid = |why: String| JobError::Invalid(format!("phase {phase}: {why}"));
        let code = match source {
            Source::Inline(code) => code.into_bytes(),
            Source::Stored(bucket, key) => {
                self.open(&bucket, &[Get])?;
                let found = self.node.client.get(&bucket, &key, GetOptions::default()).await?;
                let mut siblings = found.map(|found| found.siblings).unwrap_or_default();
                siblings.retain(|sibling| !sibling.is_deleted());
                let name = quoted(String::from_utf8_lossy(&key));
                match siblings.pop() {
                    None => return Err(invalid(format!("the function {name} is not found"))),
                    Some(_) if !siblings.is_empty() => {
                        return Err(invalid(format!("the function {name} has siblings")));
                    }
                    Some(only) if only.content.value.len() > CODE_BYTES_MAX => {
                        return Err(invalid(format!(
                            "the function {name} has more than {CODE_BYTES_MAX} bytes"
                        )));
                    }
                    Some(only) => only.content.value,
                }
            }
        };
        let invocation = Invocation::of_phase(self.id.0, phase, &code, arg, self.now_ms);
        self.node.scripts.call(&invocation, Vec::new()).await.map_err(|error| invalid(error.why))?;
        Ok((code, invocation))
    }

    pub(crate) fn map(self: &Arc<Self>, map: &Map, inputs: Flow<Page>) -> Flow<Values> {
        let phase = map.phase;
        let execution = self.clone();
        let inputs = inputs.and_then(move |page| {
            let execution = execution.clone();
            async move {
                let keys = match page {
                    Page::Keys(keys) => Ok(keys),
                    Page::Values(values) => execution.compute(move || values.keys()).await?,
                };
                let keys =
                    keys.map_err(|why| JobError::in_phase(phase, format!("an input is no key: {why}")))?;
                execution.pipe_inputs(keys)
            }
        });
        let requester = Arc::clone(&self.requester);
        let joined = move |outputs: Vec<MapOutput>| {
            let (bytes, values) = join_outputs(&outputs);
            requester.count_bytes(bytes);
            values
        };
        self.node.stages.by_key.pipe(inputs.try_flatten(), map).map_ok(joined).boxed()
    }

    /// Sends a phase's outputs to the client if it is kept, and passes them on.
    fn outputs(self: &Arc<Self>, phase: u32, keep: bool, outputs: Flow<Values>) -> Flow<Page> {
        let pages = stream::try_unfold((self.clone(), outputs), move |(execution, mut outputs)| async move {
            let Some(values) = outputs.try_next().await? else {
                execution.progress.phase.fetch_max(phase + 1, Relaxed);
                return Ok(None);
            };

            // The check follows the wait for a slow client, during which a permission may be revoked.
            let slot = match keep && !values.is_empty() {
                true => Some(execution.events.clone().reserve_owned().await.map_err(|_| JobError::Stopped)?),
                false => None,
            };
            execution.permissions.recheck()?;
            if let Some(slot) = slot {
                slot.send(Event::Results { phase, values: values.clone().into_array().into() });
            }
            Ok(Some((Page::Values(values), (execution, outputs))))
        });
        pages.boxed()
    }

    fn reduce(&self, phase: u32, reducer: Reducer, inputs: Flow<Page>) -> Flow<Values> {
        let client = self.id.client();
        let start = Some((reducer, inputs, self.node.scheduler.clone()));
        let outputs = stream::try_unfold(start, move |state| async move {
            let Some((reducer, mut inputs, scheduler)) = state else { return Ok(None) };
            let step = match inputs.try_next().await? {
                Some(page) => {
                    let pushed = reducer.push(page.into_values(), &scheduler, client).await;
                    pushed.map(|(outputs, reducer)| (outputs, Some((reducer, inputs, scheduler))))
                }
                None => reducer.finish(&scheduler, client).await.map(|outputs| (outputs, None)),
            };
            step.map(Some).map_err(|why| JobError::in_phase(phase, why))
        });
        outputs.boxed()
    }
}

/// Whether the argument of a reduce phase has Riak's option `reduce_phase_only_1`.
fn asks_for_one_call(arg: &str) -> bool {
    #[derive(serde::Deserialize)]
    struct Options {
        reduce_phase_only_1: bool,
    }

    arg.starts_with('{')
        && serde_json::from_str(arg).is_ok_and(|options: Options| options.reduce_phase_only_1)
}
