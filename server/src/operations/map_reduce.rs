//! MapReduce jobs. A job may read many buckets, so it checks the client's permissions on each as its keys arrive.

use super::{Needs, On, Operation, Parts, Permission, Principal, error::Error, services::Services};
use crate::guard::Guard;
use bytes::Bytes;
use futures_util::StreamExt as _;
use rondel_access::Denied;
use rondel_core::env::BoxFuture;
use rondel_kv::Bucket;
use rondel_mapreduce::{Event, Job, MapReduce, Requester};
use rondel_proto::riak::{Code, RiakError};
use std::sync::Arc;

/// Runs a job.
pub(crate) struct RunJob {
    job: Job,
    bytes: usize,
    engine: MapReduce,
    client: JobClient,
}

struct JobClient {
    guard: Guard,
    who: Principal,
}

/// Returns a node's MapReduce engine, or Riak's error for a node on which it is disabled.
pub(crate) fn engine(guard: &Guard) -> Result<&MapReduce, Error> {
    guard.map_reduce().ok_or_else(|| RiakError::not_served(Code::RpbMapRedReq).into())
}

impl RunJob {
    /// Parses a job, unless MapReduce is disabled.
    pub(crate) async fn parse(guard: &Guard, who: &Principal, json: Bytes) -> Result<Self, Error> {
        let (engine, bytes) = (engine(guard)?.clone(), json.len());
        let job = engine.parse(json).await?;
        Ok(Self { job, bytes, engine, client: JobClient { guard: guard.clone(), who: who.clone() } })
    }

    /// Returns the phases whose results the job returns.
    pub(crate) fn kept_phases(&self) -> Vec<u32> {
        self.job.kept_phases()
    }
}

impl Operation for RunJob {
    type Answer = Parts<Event>;

    fn needs(&self) -> Needs<'_> {
        Needs::on_bucket(&[Permission::MapReduce], self.job.bucket())
    }

    fn brings(&self) -> usize {
        self.bytes
    }

    async fn run(self, _: &Services) -> Result<Self::Answer, Error> {
        let events = self.engine.start(self.job, Arc::new(self.client))?;
        Ok(Box::pin(events.map(|event| event.map_err(Error::from))))
    }
}

impl Requester for JobClient {
    fn user(&self) -> Option<&str> {
        self.who.user()
    }

    fn client(&self) -> String {
        match self.who.user() {
            Some(user) => format!("user {user}"),
            None => format!("guest {:?}", self.who.from.map(|from| from.ip())),
        }
    }

    fn may(&self, needs: &[Permission], bucket: &Bucket) -> Result<(), Denied> {
        self.guard.may_on(&self.who, needs, On::Bucket(bucket))
    }

    fn turn(&self) -> BoxFuture {
        let (guard, who) = (self.guard.clone(), self.who.clone());
        Box::pin(async move { drop(guard.turn(&who).await) })
    }
}
