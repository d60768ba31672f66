//! Commands to a partition, and coverage queries over all vnodes.

use super::{Plan, Request, RequestError, Requirement, Service, checked, decode};
use crate::{
    env::BoxFuture,
    reply::{Failure, FailureCode},
    ring::{Bits, Partition},
    vnode::{Handle, Vnode},
};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rondel_proto::{Message, Wire};
use std::{fmt, marker::PhantomData};

/// The partitions that a coverage query asks at once.
const ASKED_AT_ONCE: usize = 32;

/// A command that still needs its partition: see [`Service::partition_command`].
#[must_use = "choose its partitions with `at` or `cover`"]
pub struct PartitionCommand<V: Vnode, R> {
    service: Service<V>,
    command: Encoded<R>,
}

/// See [`PartitionCommand::at`].
#[derive(Debug)]
pub struct AtPartition<R>(Encoded<R>, Partition);

/// See [`PartitionCommand::cover`].
#[derive(Debug)]
pub struct Cover<R>(Encoded<R>);

#[derive(Debug)]
struct Encoded<R> {
    message: u16,
    name: &'static str,
    body: Bytes,
    of: PhantomData<fn() -> R>,
}

impl<V: Vnode> Service<V> {
    /// Prepares a message that is registered with [`Registry::partition`](crate::vnode::Registry::partition).
    #[doc(alias = "command", alias = "handle_coverage")]
    pub fn partition_command<M: Message>(&self, message: M) -> PartitionCommand<V, M::Reply>
    where
        V: Handle<M>,
    {
        let command = Encoded { message: M::ID, name: M::NAME, body: message.encode(), of: PhantomData };
        PartitionCommand { service: self.clone(), command }
    }
}

impl<V: Vnode, R> PartitionCommand<V, R> {
    /// Sends the command to the first owner of a partition that is up. It fails if the ring has been split since.
    pub fn at(self, partition: Partition) -> Request<V, AtPartition<R>> {
        self.service.request([], AtPartition(self.command, partition))
    }

    /// Runs the command on one vnode of every partition, and returns their replies in ring order.
    ///
    /// Each position of the ring is answered exactly once, or the query fails. The replies are no snapshot: each
    /// describes its partition at some moment during the query.
    ///
    /// A write goes on to the other replicas as any does. After an error, it may have run in some partitions.
    #[doc(alias = "coverage query")]
    pub fn cover(self) -> Request<V, Cover<R>> {
        self.service.request([], Cover(self.command))
    }
}

impl<V: Vnode, R> fmt::Debug for PartitionCommand<V, R> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "PartitionCommand({})", self.command.name)
    }
}

impl<V: Vnode, K> Request<V, K> {
    async fn ask_partition<R: Wire>(
        &self,
        plan: &Plan,
        command: &Encoded<R>,
        partition: Partition,
    ) -> Result<R, RequestError> {
        let mut plan = plan.clone();
        plan.at.position = partition.first();
        let reply = self.command(&plan, command.message, checked(command.body.clone())?).await?;
        Ok(decode::<R>(reply)?.to_owned())
    }

    fn check_command<R>(&self, command: &Encoded<R>) -> Result<(), RequestError> {
        let name = command.name;
        if self.kind_of(command.message).is_for_partition {
            return Ok(());
        }
        Err(RequestError::Refused(format!("`{name}` needs a key: register it with `partition` to omit that")))
    }

    fn ring_size(&self) -> Result<Bits, RequestError> {
        Ok(self.service.topology()?.placement().bits)
    }
}

impl<V: Vnode, R: Wire> IntoFuture for Request<V, AtPartition<R>> {
    type Output = Result<R, RequestError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let AtPartition(command, partition) = &self.kind;
            self.check_command(command)?;
            let plan = self.plan()?;
            let bits = plan.topology.placement().bits;
            if partition.bits() != bits {
                let sizes = format!("{} partitions, not {}", bits.count(), partition.bits().count());
                return Err(RequestError::Refused(format!(
                    "the ring has {sizes}: ask for its current partitions"
                )));
            }
            self.timed(self.ask_partition(&plan, command, *partition)).await
        })
    }
}

impl<V: Vnode, R: Wire> IntoFuture for Request<V, Cover<R>> {
    type Output = Result<Vec<R>, RequestError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            self.check_command(&self.kind.0)?;
            let plan = self.plan()?;
            match self.kind_of(self.kind.0.message).is_write {
                true => self.timed(self.cover_write(plan)).await,
                false => self.timed(self.cover(plan)).await,
            }
        })
    }
}

impl<V: Vnode, R: Wire> Request<V, Cover<R>> {
    async fn cover(&self, mut plan: Plan) -> Result<Vec<R>, RequestError> {
        loop {
            let bits = plan.topology.placement().bits;
            let asked = Vec::from_iter(bits.partitions().map(|partition| self.cover_one(&plan, partition)));
            let replies = stream::iter(asked).buffered(ASKED_AT_ONCE).try_collect().await;

            // Replies from two ring sizes would overlap, so a split begins the query again.
            if replies.is_ok() || self.ring_size()? == bits {
                return replies;
            }
            plan.topology = self.service.topology()?;
        }
    }

    /// Runs a write at most once for each position. After a split, only the children of partitions that have refused it get it.
    async fn cover_write(&self, mut plan: Plan) -> Result<Vec<R>, RequestError> {
        let mut replies = Vec::new();
        let mut errors = Vec::new();
        let mut left = Vec::from_iter(plan.topology.placement().bits.partitions());
        while !left.is_empty() {
            let asked = Vec::from_iter(left.iter().map(|partition| self.cover_one(&plan, *partition)));
            let outcomes: Vec<_> = stream::iter(asked).buffered(ASKED_AT_ONCE).collect().await;

            plan.topology = self.service.topology().unwrap_or(plan.topology);
            let bits = plan.topology.placement().bits;
            for (partition, outcome) in std::mem::take(&mut left).into_iter().zip(outcomes) {
                match outcome {
                    Ok(reply) => replies.push((partition.first(), reply)),
                    Err(error) if error.nothing_was_done() && partition.bits() != bits => {
                        left.extend(partition.overlapping(bits));
                    }
                    Err(error) => errors.push(error),
                }
            }
        }

        match errors.into_iter().min_by_key(RequestError::nothing_was_done) {
            // The caller must not conclude that no partition has run the write.
            Some(error) if error.nothing_was_done() && !replies.is_empty() => {
                let failure = Failure::because(
                    FailureCode::NotServing,
                    format_args!("only some partitions have run it: {error}"),
                );
                let failures = vec![(self.service.shared.me, failure)];
                Err(RequestError::Unmet {
                    requirement: Requirement::Need,
                    need: plan.quorum.need,
                    have: 0,
                    failures,
                })
            }
            Some(error) => Err(error),
            None => {
                replies.sort_by_key(|(position, _)| *position);
                Ok(replies.into_iter().map(|(_, reply)| reply).collect())
            }
        }
    }

    async fn cover_one(&self, plan: &Plan, partition: Partition) -> Result<R, RequestError> {
        self.ask_partition(plan, &self.kind.0, partition).await.map_err(|error| match error {
            RequestError::NotServing(why) => RequestError::Uncovered {
                partition: partition.index(),
                failure: Failure::because(FailureCode::NotServing, why),
            },
            error => error,
        })
    }
}
