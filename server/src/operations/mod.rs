//! What clients can ask of a node, whichever interface they speak. An interface translates its messages into these
//! operations and their answers back, and has no other way to the data.
//!
//! Each operation says beside its code which permissions it needs. There is no default, so one without them does not
//! compile. [`rondel_access`] says who has them.

mod bytes;
pub mod copies;
mod data_types;
mod error;
mod lists;
mod objects;
mod props;
mod queries;
mod services;

pub(crate) use data_types::{Fetch, Holds, Update, Updated};
pub(crate) use error::{Error, Side};
pub(crate) use lists::{Buckets, Keys, Preflist};
pub(crate) use objects::{Delete, FoundValue, Get, Put};
pub(crate) use props::{BucketProps, ResetBucketProps, SetBucketProps, SetTypeProps, TypeProps};
pub(crate) use queries::{KeysFrom, Query, has_terms, is_bucket_index};
pub(crate) use services::Services;

pub(crate) use rondel_access::{On, Permission, Who};

use crate::{
    audit::Event,
    guard::Guard,
    limits,
    meter::{Meter, Metered, Permit},
    services::ServiceRegistry,
    usage::Usage,
};
use futures_util::{Stream, StreamExt as _, stream};
use rondel_access::{Asked, Denied};
use rondel_core::Cluster;
use rondel_kv::{Bucket, Client};
use std::{future::Future, pin::Pin, sync::Arc};

/// What somebody must be allowed to do for an operation: all of it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Needs<'a> {
    pub(crate) all: &'static [Permission],
    pub(crate) on: On<'a>,
}

impl<'a> Needs<'a> {
    fn on_bucket(all: &'static [Permission], bucket: &'a Bucket) -> Self {
        Self { all, on: On::Bucket(bucket) }
    }

    fn on_type(all: &'static [Permission], kind: &'a [u8]) -> Self {
        Self { all, on: On::Type(kind) }
    }
}

/// The permissions of operations whose responses are streams.
const STREAMED: [Permission; 3] = [Permission::ListKeys, Permission::ListBuckets, Permission::Index];
/// What the audit log tells of, whoever does it.
const CHANGES: [Permission; 2] = [Permission::SetBucket, Permission::SetBucketType];

/// One thing that clients can ask for.
pub(crate) trait Operation: Send + Sync + Sized {
    /// What it gives. Where a client may be sent less than that, it is not [`Metered`]: whoever sends it counts it.
    type Answer;

    /// Whether it is a client's request, and not only a part of one.
    const IS_REQUEST: bool = true;

    /// Whether it stores data, and so needs room in the quotas unless it [shrinks](Self::shrinks) a value.
    const STORES: bool = false;

    /// What whoever asks for it must be allowed to do.
    fn needs(&self) -> Needs<'_>;

    /// The bytes of keys and values that it brings.
    fn brings(&self) -> usize {
        0
    }

    /// Whether it would leave its key no larger than it is. Asked only when a quota is full, because it takes a read.
    fn shrinks(&self, _on: &Services) -> impl Future<Output = Result<bool, Error>> + Send {
        std::future::ready(Ok(false))
    }

    /// The replica count to which it would raise the whole cluster, if it would.
    fn raised_replicas(&self, _on: &Services) -> Option<u8> {
        None
    }

    /// What can be said against it before it is carried out. An interface asks before it takes a long body.
    fn check(&self, _on: &Services) -> Result<(), Error> {
        Ok(())
    }

    /// Carries it out.
    fn run(self, on: &Services) -> impl Future<Output = Result<Self::Answer, Error>> + Send;
}

/// An answer in parts. An error is the last one.
pub(crate) type Parts<T> = Pin<Box<dyn Stream<Item = Result<T, Error>> + Send>>;

/// An answer in parts that begins when it is looked at: for interfaces whose answers are streams anyway.
pub(crate) fn parts<T: Send + 'static>(
    answer: impl Future<Output = Result<Parts<T>, Error>> + Send + 'static,
) -> Parts<T> {
    let parts = stream::once(answer).flat_map(|answer| match answer {
        Ok(parts) => parts,
        Err(error) => Box::pin(stream::iter([Err(error)])),
    });
    Box::pin(parts)
}

/// The node, as interfaces see it.
#[derive(Clone)]
pub(crate) struct Server {
    services: Arc<Services>,
    guard: Guard,
}

impl Server {
    pub(crate) fn new(cluster: &Cluster, client: Client, guard: Guard) -> Self {
        let registry =
            guard.registry().cloned().unwrap_or_else(|| ServiceRegistry::new(cluster, client.clone()));
        guard.watch(cluster, &Usage::from_registry(&registry));
        Self { services: Arc::new(Services::new(client, registry)), guard }
    }

    /// Carries an operation out for somebody.
    pub(crate) async fn call<O: Operation<Answer: Metered>>(
        &self,
        who: &Who,
        asked: O,
    ) -> Result<O::Answer, Error> {
        let (answer, meter) = self.ask(who, asked).await?;
        Ok(answer.metered(meter))
    }

    /// The same, with what counts the bytes that are sent of the answer.
    pub(crate) async fn ask<O: Operation>(&self, who: &Who, asked: O) -> Result<(O::Answer, Meter), Error> {
        let needs = asked.needs();
        let bandwidth = self.admit(who, &needs, O::IS_REQUEST)?;
        if let Some(n_val) = asked.raised_replicas(&self.services) {
            self.guard.may(who, Permission::Operate).map_err(|denied| match denied {
                Denied::Lacks { .. } => Error::RaisesReplicas { denied, n_val },
                other => other.into(),
            })?;
        }
        if O::STORES
            && let Err(full) = self.guard.quotas().check_room(needs.on)
            // Boxed, so that this rare read does not enlarge the future of every write.
            && !Box::pin(asked.shrinks(&self.services)).await?
        {
            return Err(Error::Quota(full));
        }
        let changes = needs.all.iter().find(|permission| CHANGES.contains(permission));
        let changes =
            changes.map(|permission| (permission.word(), needs.on.to_string(), self.guard.is_audited()));
        let counted = Asked { requests: O::IS_REQUEST.into(), bytes_in: asked.brings() as u64, bytes_out: 0 };
        let mut meter = self.guard.meter(who, needs.on, bandwidth, counted);
        if needs.all.iter().any(|permission| STREAMED.contains(permission)) {
            meter.permit =
                Some(Box::new(Permit { guard: self.guard.clone(), who: who.clone(), needs: needs.all }));
        }
        let _turn = self.guard.turn(who).await;
        let answer = asked.run(&self.services).await;
        if let Some((what, on, was_audited)) = changes {
            let result = if answer.is_ok() { "ok" } else { "failed" };
            self.guard.note_change(&Event { who, what, on: Some(on), result, more: None }, was_audited);
        }
        Ok((answer?, meter))
    }

    /// Refuses an operation that would fail whatever its body. A full quota does not count: the body may shrink a value.
    pub(crate) fn check<O: Operation>(&self, who: &Who, asked: &O) -> Result<(), Error> {
        self.admit(who, &asked.needs(), false)?;
        asked.check(&self.services)
    }

    /// Checks permissions, and returns the user's bandwidth limit, if any.
    ///
    /// With `counts`, the call counts against the user's request rate limit.
    fn admit(&self, who: &Who, needs: &Needs<'_>, counts: bool) -> Result<Option<u64>, Error> {
        if let On::Type(name) = needs.on {
            limits::check_type_name(name)?;
        }
        self.guard.may_on(who, needs.all, needs.on)?;
        if counts { self.guard.quotas().admit(who).map_err(Error::Quota) } else { Ok(None) }
    }
}
