//! A first map phase that reads its bucket in storage order, and then looks up the keys that the scan has left out.

use crate::{
    JobError,
    job::{Inputs, Job, Work},
    json::{Key, Values},
    key_filter::KeyFilter,
    map::{Map, MapScanned, join_outputs},
    phases::{Execution, Flow},
    reduce::BuiltInReduce::{CountInputs, PlistSum, SetUnion, Sort, Sum},
};
use futures_util::{StreamExt as _, TryStreamExt as _, future::ready, stream};
use rondel_access::Permission::{Get, ListKeys, MapReduce};
use rondel_core::pipe::{StageScan, Unscanned};
use rondel_kv::Bucket;
use std::sync::Arc;

impl Job {
    /// Returns the bucket if the job takes all of its keys, in any order. A key filter may select few of them, and
    /// promises that the others are not read.
    pub(crate) fn bucket_to_scan(&self) -> Option<&Bucket> {
        let Inputs::Bucket(bucket, filter) = &self.inputs else { return None };
        let is_ordered = self.is_ordered.unwrap_or_else(|| self.reveals_order());
        (filter.is_empty() && !is_ordered).then_some(bucket)
    }

    /// Whether the results may depend on the order of the inputs.
    fn reveals_order(&self) -> bool {
        let mut phases = self.phases.iter();
        let reader =
            phases.find(|phase| phase.keep || !matches!(phase.work, Work::Map(_) | Work::MapScript(_)));
        !matches!(
            reader.map(|phase| &phase.work),
            Some(Work::Reduce(CountInputs | PlistSum | SetUnion | Sort | Sum))
        )
    }
}

impl Execution {
    /// Maps all objects of a bucket, in any order.
    pub(crate) fn map_bucket(self: &Arc<Self>, bucket: Bucket, map: Map) -> Flow<Values> {
        stream::once(BucketMap { execution: self.clone(), bucket, map }.start()).try_flatten().boxed()
    }
}

struct BucketMap {
    execution: Arc<Execution>,
    bucket: Bucket,
    map: Map,
}

/// The bucket properties that a scan depends on.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ScanProps {
    keeps_siblings: bool,
    least_n_val: u8,
}

impl BucketMap {
    async fn start(self) -> Result<Flow<Values>, JobError> {
        let node = &self.execution.node;
        self.execution.open(&self.bucket, &[MapReduce, ListKeys])?;
        let Some(prefix) = node.client.prefix_to_scan(&self.bucket).await else {
            return Ok(self.look_up(None));
        };

        let props = self.authorize()?;
        let stage = MapScanned { map: self.map.clone(), keeps_siblings: props.keeps_siblings };
        let scan = node.stages.scanned.scan(prefix, props.least_n_val, &stage);

        let flows = stream::try_unfold(Some((self, scan)), move |state| async move {
            let Some((this, mut scan)) = state else { return Ok::<_, JobError>(None) };
            Ok(match this.next_values(&mut scan, props).await? {
                Some(values) => Some((stream::once(ready(Ok(values))).boxed(), Some((this, scan)))),
                None => scan.into_unscanned().map(|unscanned| (this.look_up(Some(unscanned)), None)),
            })
        });
        Ok(flows.try_flatten().boxed())
    }

    /// Checks the permissions, and returns the current properties.
    fn authorize(&self) -> Result<ScanProps, JobError> {
        let (props, least_n_val) = self.execution.open(&self.bucket, &[MapReduce, ListKeys, Get])?;
        Ok(ScanProps { keeps_siblings: props.keeps_siblings(), least_n_val })
    }

    /// Returns `None` once the scan has ended, or the properties with which it began have changed.
    async fn next_values(
        &self,
        scan: &mut StageScan<MapScanned>,
        props: ScanProps,
    ) -> Result<Option<Values>, JobError> {
        if self.authorize()? != props {
            return Ok(None);
        }
        let Some(outputs) = scan.next().await? else { return Ok(None) };

        let objects = outputs.iter().map(|(objects, _)| objects).sum();
        let (bytes, values) = join_outputs(outputs.iter().map(|(_, output)| output));
        self.execution.requester.count_bytes(bytes);
        self.execution.node.scripts.metrics().scanned_keys.increment(objects);
        self.execution.admit(objects).await;
        Ok(Some(values))
    }

    /// Lists the bucket, and maps its keys: all, or only those in `unscanned`.
    fn look_up(&self, unscanned: Option<Unscanned>) -> Flow<Values> {
        let client = self.execution.node.client.clone();
        let retain = move |mut keys: Vec<Key>| {
            if let Some(unscanned) = &unscanned {
                // An invalid key stays, so that the map phase reports it.
                keys.retain(|key| {
                    client
                        .buckets()
                        .row(&key.bucket, &key.key)
                        .ok()
                        .is_none_or(|row| unscanned.contains(&row))
                });
            }
            keys
        };

        let keys = self.execution.keys(Inputs::Bucket(self.bucket.clone(), KeyFilter::default()));
        self.execution.map(&self.map, self.execution.admit_pages(keys.map_ok(retain).boxed()))
    }
}
