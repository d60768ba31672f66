//! The protocol-independent layer of client operations. Each interface translates its messages to these operations, and
//! has no other path to the data.
//!
//! Each operation declares the permissions that it needs. There is no default, so an operation without them does not
//! compile. [`rondel_access`] checks them.

pub mod browse;
mod bytes;
mod consistent;
pub mod copies;
mod data_types;
mod error;
pub(crate) mod error_code;
mod feeds;
mod lists;
mod map_reduce;
mod objects;
mod prefetch;
mod props;
mod queries;
pub(crate) mod range;
mod ring;
pub(crate) mod search;
mod services;
mod transaction;

pub(crate) use self::bytes::Weigh;
pub(crate) use consistent::Conditional;
pub(crate) use data_types::{Fetch, Holds, Update, UpdateOutcome};
pub(crate) use error::{Error, Side};
pub(crate) use feeds::{FailedChanges, FeedPage, REJECTIONS_MAX, RetryScope};
pub(crate) use lists::{Buckets, Keys, Preflist};
pub(crate) use map_reduce::engine;
pub(crate) use objects::{Delete, FoundValue, Get, GetIfSmall, Head, Put, Touch};
pub(crate) use prefetch::{Prefetch, ScanObjects};
pub(crate) use props::{BucketProps, ResetBucketProps, SetBucketProps, SetTypeProps, TypeProps};
pub(crate) use queries::{KeysFrom, Query, has_terms, is_bucket_index};
pub(crate) use ring::{Ring, RingLineage};
pub(crate) use services::Services;
pub(crate) use transaction::{ItemOp, RawItem, Transact, TransactOutcome};

pub(crate) use rondel_access::{On, Permission, Principal};

use crate::{
    NodeServices,
    admission::{Metered, RequestContext},
    audit::Event,
    delegation::with_hook_owner,
    guard::Guard,
    limits,
    quotas::QuotaError,
};
use futures_util::{Stream, StreamExt as _, stream};
use rondel_access::Denied;
use rondel_core::request::RequestError;
use rondel_kv::{Bucket, PropsChange};
use rondel_mapreduce::is_script_bucket;
use std::{
    future::Future,
    pin::{Pin, pin},
    sync::Arc,
};

/// The permissions that an operation needs, all of them, and the resource that it needs them on.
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

/// The permissions whose every use is audited.
const CHANGES: [Permission; 2] = [Permission::SetBucket, Permission::SetBucketType];

/// An operation that clients can request.
pub(crate) trait Operation: Send + Sync + Sized {
    /// The result. If a client may be sent only part of it, it is not [`Metered`], and the interface counts what it
    /// sends.
    type Answer;

    /// Whether it counts as a client request, as opposed to a step of one.
    const IS_REQUEST: bool = true;

    /// Whether it stores data, and so needs room in the quotas unless it [shrinks](Self::shrinks) a value.
    const STORES: bool = false;

    /// Whether it changes nothing and may take long, so that a revocation or the deadline ends it.
    const IS_INTERRUPTIBLE: bool = false;

    /// Returns the permissions that the client must have.
    fn needs(&self) -> Needs<'_>;

    /// Returns the bytes of keys and values in the request.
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

    /// The properties that it changes, if any.
    fn props_change(&self) -> Option<&PropsChange> {
        None
    }

    /// Replaces its change of properties by one that names the owners of hooks.
    fn replace_props_change(&mut self, _change: PropsChange) {}

    /// Whether it could take a stored script from the hooks of other users, which only an operator may do.
    fn affects_scripts(&self) -> bool {
        self.props_change().is_some()
            && matches!(self.needs().on, On::Bucket(bucket) if is_script_bucket(bucket))
    }

    /// The search index that it would attach to its bucket without naming it.
    fn inherited_index(&self, _on: &Services) -> Option<String> {
        None
    }

    /// The verb under which it is audited, if its permission is also one for reading.
    fn audited_as(&self) -> Option<&'static str> {
        None
    }

    /// Validates the operation without running it. An interface calls this before it reads a large body.
    fn check(&self, _on: &Services) -> Result<(), Error> {
        Ok(())
    }

    /// Runs the operation.
    fn run(self, on: &Services) -> impl Future<Output = Result<Self::Answer, Error>> + Send;
}

/// A streamed result. An error is its last item.
pub(crate) type Parts<T> = Pin<Box<dyn Stream<Item = Result<T, Error>> + Send>>;

/// Flattens a future of a stream into a lazy stream, for interfaces that stream their responses anyway.
pub(crate) fn parts<T: Send + 'static>(
    answer: impl Future<Output = Result<Parts<T>, Error>> + Send + 'static,
) -> Parts<T> {
    let parts = stream::once(answer).flat_map(|answer| match answer {
        Ok(parts) => parts,
        Err(error) => Box::pin(stream::iter([Err(error)])),
    });
    Box::pin(parts)
}

/// Authorizes, meters and runs operations for the interfaces.
#[derive(Clone)]
pub(crate) struct Server {
    node: Arc<NodeServices>,
    services: Arc<Services>,
    guard: Guard,
    polls: Arc<feeds::RunningPolls>,
}

impl Server {
    pub(crate) fn new(node: Arc<NodeServices>) -> Self {
        node.start_accounting();
        let services = Arc::new(Services::new(node.client.clone(), node.registry.clone()));
        Self { services, guard: node.guard.clone(), node, polls: Arc::default() }
    }

    pub(crate) fn node(&self) -> &NodeServices {
        &self.node
    }

    pub(crate) fn guard(&self) -> &Guard {
        &self.guard
    }

    /// Runs an operation on behalf of a client.
    pub(crate) async fn call<O: Operation<Answer: Metered>>(
        &self,
        who: &Principal,
        asked: O,
    ) -> Result<O::Answer, Error> {
        let (answer, meter) = self.ask(who, asked).await?;
        Ok(answer.metered(meter))
    }

    /// Runs an operation, and also returns the context that counts the bytes of its response.
    pub(crate) fn ask<O: Operation>(
        &self,
        who: &Principal,
        asked: O,
    ) -> impl Future<Output = Result<(O::Answer, RequestContext), Error>> {
        self.ask_counted(who, asked, O::IS_REQUEST)
    }

    /// As [`Self::ask`]. With `is_request`, the operation counts against the user's request rate limit.
    async fn ask_counted<O: Operation>(
        &self,
        who: &Principal,
        mut asked: O,
        is_request: bool,
    ) -> Result<(O::Answer, RequestContext), Error> {
        let needs = asked.needs();
        let request = self.admit(who, &needs, is_request)?;
        if let Err(refusal) = self.check_effects(who, &asked).await {
            request.forget();
            return Err(refusal);
        }
        request.count_received(asked.brings() as u64);

        let verb = asked.audited_as();
        let changes = needs.all.iter().find(|permission| verb.is_some() || CHANGES.contains(permission));
        let changes = changes.map(|permission| {
            let props = asked.props_change().map(|change| serde_json::json!({ "props": change.to_json() }));
            (permission.word(), needs.on.to_string(), props, self.guard.is_audited())
        });

        // Before the turn, so that a delayed writer holds up no other request.
        if O::STORES
            && let On::Bucket(bucket) = needs.on
            && let Some(delay) = self.node.search.as_ref().and_then(|search| search.backpressure(bucket))
        {
            delay.await;
        }

        let _turn = request.first_turn().await?;
        if let Some(change) = asked.props_change() {
            let owned =
                with_hook_owner(change, who, needs.on, self.services.kv.buckets(), self.guard.access());
            asked.replace_props_change(owned);
        }
        let answer = match O::IS_INTERRUPTIBLE {
            // Boxed, so that this does not enlarge the future of every operation.
            true => Box::pin(request.run(Box::pin(asked.run(&self.services)))).await?,
            false => match request.charge_rows_in_advance(pin!(asked.run(&self.services))).await {
                (Err(Error::Request(RequestError::Overloaded, _)), Some(limit)) => Err(Error::Quota(limit.0)),
                (answer, _) => answer,
            },
        };

        if let Some((what, on, props, was_audited)) = changes {
            let result = if answer.is_ok() { "ok" } else { "failed" };
            let more = verb.map(Into::into).or(props);
            self.guard.note_change(&Event { who, what, on: Some(on), result, more }, was_audited);
        }
        Ok((answer?, request))
    }

    /// Checks the further permissions and the room in the quotas that an operation's effects need.
    async fn check_effects<O: Operation>(&self, who: &Principal, asked: &O) -> Result<(), Error> {
        let needs = asked.needs();
        if asked.affects_scripts() {
            self.guard.may(who, Permission::Operate)?;
        }
        if let Some(n_val) = asked.raised_replicas(&self.services) {
            self.guard.may(who, Permission::Operate).map_err(|denied| match denied {
                Denied::Lacks { .. } => Error::RaisesReplicas { denied, n_val },
                other => other.into(),
            })?;
        }
        if let Some(change) = asked.props_change() {
            self.guard.may_set_hooks(who, change, needs.on)?;
            self.guard.may_attach(who, change, needs.on)?;
            self.node.check_search_index(change)?;
            self.node.check_indexable(change, needs.on)?;
        }
        if let Some(index) = asked.inherited_index(&self.services) {
            self.guard.may_attach_index(who, &index, needs.on)?;
        }
        if O::STORES
            && let Err(full) = self.guard.quotas().check_room(needs.on)
            // Boxed, so that this rare read does not enlarge the future of every write.
            && !Box::pin(asked.shrinks(&self.services)).await?
        {
            return Err(self.quota_exceeded(full));
        }
        Ok(())
    }

    /// Counts a refusal by a full quota, and returns its error.
    fn quota_exceeded(&self, full: QuotaError) -> Error {
        self.guard.metrics().quota_exceeded.increment(1);
        Error::Quota(full)
    }

    /// Refuses an operation that would fail whatever its body. A full quota does not count: the body may shrink a value.
    pub(crate) fn check<O: Operation>(&self, who: &Principal, asked: &O) -> Result<(), Error> {
        self.admit(who, &asked.needs(), false)?;
        asked.check(&self.services)
    }

    /// Whether a bucket is strongly consistent. An interface uses this only to choose an operation.
    pub(crate) fn is_consistent(&self, bucket: &Bucket) -> bool {
        self.services.props(bucket).is_ok_and(|props| props.is_consistent())
    }

    /// With `counts`, the call counts against the user's request rate limit.
    fn admit(&self, who: &Principal, needs: &Needs<'_>, counts: bool) -> Result<RequestContext, Error> {
        if let On::Type(name) = needs.on {
            limits::check_type_name(name)?;
        }
        match counts {
            true => Ok(self.guard.admit(who, needs.all, needs.on)?),
            false => Ok(self.guard.admit_step(who, needs.all, needs.on)?),
        }
    }
}
