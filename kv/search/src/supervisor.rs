//! Starts and stops a node's indexers as the definitions change. They share one thread, which exists only once the
//! cluster has an index.

use crate::{
    Definitions, IndexStatus,
    generations::Generations,
    index::{self, Context},
    rollout::Rollout,
    source::ConsistentVnode,
    spec::{Origin, PartSpec, Specs},
};
use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use rondel_core::{Cluster, env::BoxFuture, node::NodeState};
use rondel_dt::DtVnode;
use rondel_kv::KvVnode;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::sync::oneshot;

const METRICS_PERIOD: Duration = Duration::from_secs(1);
/// The pause before an indexer that has failed starts again.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// An indexer has no passes, so a run that lasts this long counts as a success.
const HEALTHY_AFTER: Duration = Duration::from_secs(60);

/// An indexer that has not ended yet.
struct Running {
    part: Arc<PartSpec>,
    /// Dropping it asks the indexer to end.
    stop: Option<oneshot::Sender<()>>,
}

pub(crate) fn start(cluster: Cluster, specs: Arc<Specs>, context: Arc<Context>) {
    let mut rollout = Rollout::announce(&cluster);
    cluster.env().worker("search-supervisor").spawn_essential(async move {
        let mut properties = cluster.properties_of(Definitions::SERVICE);
        if cluster.serving().await.is_err() {
            return;
        }
        if specs.current().is_empty() {
            // The last index may have been deleted while the node was down.
            index::remove_files_except(&context, BTreeSet::new()).await;
        } else if index::has_previous_format(&context).await {
            specs.reset_to_previous_format();
        }
        while specs.current().is_empty() {
            tokio::select! {
                biased;
                () = stopped(&cluster) => return,
                _ = properties.changed() => {}
            }
        }

        // The format is chosen first, since the supervisor removes the files of generations that it does not know.
        rollout.step(&specs, &context.registry);
        spawn_indexers(cluster.clone(), specs.clone(), context.clone());
        tokio::select! {
            biased;
            () = stopped(&cluster) => {}
            () = rollout.run(&specs, &context.registry) => {}
        }
    });
}

fn spawn_indexers(cluster: Cluster, specs: Arc<Specs>, context: Arc<Context>) {
    let env = cluster.env().clone();
    let supervisor = env.worker("search-supervisor").run_essential(async move {
        tokio::select! {
            biased;
            () = stopped(&cluster) => {}
            () = supervise(&cluster, &specs, &context) => {}
        }
    });
    env.spawn_thread("search-indexer", supervisor.map(drop));
}

async fn stopped(cluster: &Cluster) {
    drop(cluster.state().wait_for(|state| matches!(state, NodeState::Stopped | NodeState::Failed(_))).await);
}

async fn supervise(cluster: &Cluster, specs: &Specs, context: &Arc<Context>) {
    let mut properties = cluster.properties_of(Definitions::SERVICE);
    let mut running = BTreeMap::<String, Running>::new();
    let mut indexers = FuturesUnordered::new();
    let (mut published, mut has_files) = (BTreeSet::<String>::new(), None);
    loop {
        let current = specs.current();
        let parts = current.values().flatten().flat_map(Generations::all).flat_map(|spec| &spec.parts);
        let parts: BTreeMap<String, &Arc<PartSpec>> = parts.map(|part| (part.file_stem(), part)).collect();
        for (stem, indexer) in &mut running {
            let is_obsolete = match parts.get(stem) {
                Some(part) => part.version != indexer.part.version,
                // Its successors may begin with its segments.
                None => parts
                    .values()
                    .all(|part| part.index != indexer.part.index || context.registry.is_open(part)),
            };
            if is_obsolete {
                indexer.stop = None;
            }
        }
        // A part's files have one owner, so its next indexer starts when the previous one has ended.
        for (stem, part) in parts {
            running.entry(stem.clone()).or_insert_with(|| {
                let (stop, stopping) = oneshot::channel();
                indexers.push(run(cluster, context.clone(), part.clone(), stopping).map(|()| stem));
                Running { part: part.clone(), stop: Some(stop) }
            });
        }
        let stems: BTreeSet<String> = running.keys().cloned().collect();
        if has_files.replace(stems.clone()).as_ref() != Some(&stems) {
            context.registry.retain(&stems);
            index::remove_files_except(context, stems).await;
        }
        for name in std::mem::replace(&mut published, current.keys().cloned().collect()) {
            if !current.contains_key(&name) {
                context.metrics.publish(&IndexStatus { name, ..IndexStatus::default() });
            }
        }
        for status in context.registry.status(&current, context.env.now()) {
            context.metrics.publish(&status);
        }
        tokio::select! {
            biased;
            _ = properties.changed() => {}
            () = context.env.sleep_to_tick(METRICS_PERIOD) => {}
            Some(stem) = indexers.next() => drop(running.remove(&stem)),
        }
    }
}

/// Runs the indexer of a part until it is stopped or has failed.
fn run(
    cluster: &Cluster,
    context: Arc<Context>,
    part: Arc<PartSpec>,
    stop: oneshot::Receiver<()>,
) -> BoxFuture {
    let (env, index) = (context.env.clone(), part.index.clone());
    let indexer = match part.origin {
        Origin::Objects => {
            index::maintain(context, cluster.service::<KvVnode>().local_rows(), part, stop).boxed()
        }
        Origin::ConsistentObjects => {
            index::maintain(context, cluster.service::<ConsistentVnode>().local_rows(), part, stop).boxed()
        }
        Origin::Crdts => {
            index::maintain(context, cluster.service::<DtVnode>().local_rows(), part, stop).boxed()
        }
    };
    Box::pin(async move {
        let worker = env.worker("search-indexer");
        let mut has_ended = false;
        let run = async {
            let mut indexer = indexer;
            let outcome = match env.timeout(HEALTHY_AFTER, &mut indexer).await {
                Ok(outcome) => outcome,
                Err(_) => {
                    worker.report_success();
                    indexer.await
                }
            };

            has_ended = outcome.is_ok();
            if let Err(error) = outcome {
                tracing::warn!(index, %error, "indexing has failed, and starts again");
                worker.report_error(&format_args!("index {index}: {error}"));
            }
        };

        // The supervisor starts the next run, since the part's definition may have changed by then.
        let _ = worker.run_attempt(run).await;
        if !has_ended {
            env.sleep(RESTART_PAUSE).await;
        }
    })
}
