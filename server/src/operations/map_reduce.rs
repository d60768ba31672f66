//! MapReduce jobs. A job may read many buckets, so it checks the client's permissions on each as its keys arrive.

use super::{On, Parts, Permission, Principal, Server, error::Error};
use crate::{
    NodeServices,
    admission::{Metered as _, RequestContext, client_name},
    guard::Guard,
};
use bytes::Bytes;
use futures_util::StreamExt as _;
use rondel_access::Denied;
use rondel_core::env::BoxFuture;
use rondel_kv::Bucket;
use rondel_mapreduce::{Event, MapReduce, Requester};
use rondel_proto::riak::{Code, RiakError};
use std::sync::Arc;

/// A job that has started.
pub(crate) struct RunningJob {
    /// The phases whose results the job returns.
    pub(crate) kept_phases: Vec<u32>,
    pub(crate) events: Parts<Event>,
}

struct JobClient {
    guard: Guard,
    who: Principal,
    /// Bills the input keys and their values, whether or not the job returns anything.
    inputs: RequestContext,
}

/// Returns a node's MapReduce engine, or Riak's error for a node on which it is disabled.
pub(crate) fn engine(node: &NodeServices) -> Result<&MapReduce, Error> {
    node.map_reduce.as_deref().ok_or_else(|| RiakError::not_served(Code::RpbMapRedReq).into())
}

impl Server {
    /// Admits, parses and starts a job. Parsing may be expensive, so the rate limit applies before it.
    pub(crate) async fn start_job(&self, who: &Principal, json: Bytes) -> Result<RunningJob, Error> {
        let engine = engine(&self.node)?;
        let request = self.guard.admit_unparsed(who)?;
        request.count_received(json.len() as u64);

        let _turn = request.turn().await;
        let job = request.run(engine.parse_as(&client_name(who), json)).await??;
        request.authorize(&[Permission::MapReduce], On::Bucket(job.bucket()))?;

        let kept_phases = job.kept_phases();
        let inputs = self.guard.admit_step(who, &[], On::Bucket(job.bucket()))?.with_limits_of(&request);
        let client = JobClient { guard: self.guard.clone(), who: who.clone(), inputs };
        let events = engine.start(job, Arc::new(client))?;
        let events: Parts<Event> = Box::pin(events.map(|event| event.map_err(Error::from)));
        Ok(RunningJob { kept_phases, events: events.metered(request) })
    }
}

impl Requester for JobClient {
    fn user(&self) -> Option<&str> {
        self.who.user()
    }

    fn client(&self) -> String {
        client_name(&self.who)
    }

    fn may(&self, needs: &[Permission], bucket: &Bucket) -> Result<(), Denied> {
        self.guard.may_on(&self.who, needs, On::Bucket(bucket))
    }

    fn count_keys(&self, keys: u64) {
        self.inputs.count_items(keys);
        self.inputs.settle();
    }

    fn count_bytes(&self, bytes: u64) {
        self.inputs.count_touched(bytes);
    }

    fn turn(&self) -> BoxFuture {
        let (guard, who) = (self.guard.clone(), self.who.clone());
        Box::pin(async move { drop(guard.turn(&who).await) })
    }
}
