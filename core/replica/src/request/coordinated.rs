//! Runs the requests that have a coordinator: updates and quorum reads.

use super::{
    Found, ITEM_BYTES_MAX, MERGED_ITEM_BYTES_MAX, ReadEntry, ReadItem, Request, RequestError, RequestOrigin,
    Update, UpdateArchived, decode, meter, read, register, routing, shedding, within, write,
};
use crate::{
    env::BoxFuture,
    quorum::ReadRule,
    routing::Repetition,
    table::{Entry, Keyed, Read},
    vnode::{Handle, Vnode},
};
use bytes::Bytes;
use rondel_proto::{Message, Msg, Wire};

/// A restored item also gets the version vector of the item that it supersedes.
const RESTORE_BYTES_MAX: usize = MERGED_ITEM_BYTES_MAX + (2 << 20);

impl<V: Handle<M>, M: Message> IntoFuture for Request<V, Update<M>> {
    type Output = Result<M::Reply, RequestError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            self.check_is_registered::<M>()?;
            let mut request = self.encoded();
            let body = std::mem::take(&mut request.kind);
            request.updated(M::ID, body).await
        })
    }
}

impl<V: Handle<M>, M: Message> Request<V, Update<M>> {
    /// Replaces the message by its encoding, so that a large value is not held twice.
    fn encoded(self) -> Request<V, Bytes> {
        let Self { service, key, options, by_first_owner, bulk, is_stamped_on_arrival, kind } = self;
        Request { service, key, options, by_first_owner, bulk, is_stamped_on_arrival, kind: kind.0.encode() }
    }

    /// Sends an update that restores a whole item, which may have up to [`MERGED_ITEM_BYTES_MAX`].
    #[doc(hidden)]
    pub fn restoring(self) -> BoxFuture<Result<M::Reply, RequestError>> {
        Box::pin(async move {
            self.check_is_registered::<M>()?;
            self.updated_within(M::ID, self.kind.0.encode(), RESTORE_BYTES_MAX).await
        })
    }
}

impl<V: Handle<M>, M: Message> IntoFuture for Request<V, UpdateArchived<M>> {
    type Output = Result<M::Reply, RequestError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            self.check_is_registered::<M>()?;
            self.updated(M::ID, self.kind.0.bytes().clone()).await
        })
    }
}

impl<V: Vnode, K> Request<V, K> {
    /// Rejects a message that `fn messages` does not register, since no node could handle it.
    pub(super) fn check_is_registered<M: Message>(&self) -> Result<(), RequestError> {
        let table = &self.service.shared.master.services[self.service.index].table;
        if table.iter().any(|known| known.id == M::ID) {
            return Ok(());
        }
        let (message, service) = (M::NAME, V::NAME);
        Err(RequestError::Refused(format!(
            "the service `{service}` does not know the message `{message}`: add `.on::<{message}>()` to its `fn messages`"
        )))
    }

    /// Runs a message on a coordinator, which replicates the result.
    pub(super) fn updated<R: Wire>(
        &self,
        message: u16,
        body: Bytes,
    ) -> impl Future<Output = Result<R, RequestError>> {
        self.updated_within(message, body, ITEM_BYTES_MAX)
    }

    async fn updated_within<R: Wire>(
        &self,
        message: u16,
        body: Bytes,
        bytes_max: usize,
    ) -> Result<R, RequestError> {
        let plan = self.plan()?;
        let body = within(body, bytes_max)?;
        let (shared, index) = (&self.service.shared, self.service.index);
        let started = plan.started;

        let origin = RequestOrigin::current();
        let retry = self.options.retry_elsewhere;
        let received = retry.then(|| origin.received().unwrap_or(started));
        let arrival = received.map(|received| {
            crate::arrival::Arrival::new(shared.env.unix_ms(), started.saturating_duration_since(received))
        });

        let spec = write::WriteSpec {
            service: plan.service,
            at: plan.at,
            quorum: plan.quorum,
            deadline: plan.deadline,
            request_id: plan.request_id,
            retry: false,
            frees_room: self.options.frees_room,
            by_first_owner: self.by_first_owner,
            bulk: self.bulk,
            sender: origin.sender(),
            arrival,
            received,
        };
        let admitted = shedding::AdmittedRequest::write(shared, &spec, &body)?;
        // Until the cluster is finalized, a forwarded write gets its coordinator's time.
        let repetition = match retry {
            true if self.is_stamped_on_arrival && plan.topology.is_finalized() => Repetition::AfterSilence,
            true => Repetition::AfterPatience,
            false => Repetition::AskOutcome,
        };
        let written = routing::update(shared, &plan.topology, spec, message, body, repetition).await;
        admitted.finish(&written);
        shared.metrics.services[index].update.finished(written.is_ok(), shared.env.now() - started);
        let write::Written { reply, row_bytes, .. } = written?;
        meter::count_row(row_bytes);
        if reply.is_empty() && R::check(&reply).is_err() {
            return Err(RequestError::Repeated);
        }
        Ok(decode::<R>(reply)?.to_owned())
    }

    pub(super) async fn timed<T>(
        &self,
        asked: impl Future<Output = Result<T, RequestError>>,
    ) -> Result<T, RequestError> {
        let (shared, index) = (&self.service.shared, self.service.index);
        let started = shared.env.now();
        let outcome = asked.await;
        let outcome = match outcome {
            // This node is out of service, and may have been the only replica asked.
            Ok(_) if shared.has_withdrawn() => Err(RequestError::Unknown),
            outcome => outcome,
        };
        shared.metrics.services[index].other.finished(outcome.is_ok(), shared.env.now() - started);
        outcome
    }

    pub(super) async fn found(&self) -> Result<Found<V::Item>, RequestError> {
        let found = self.raw().await?;
        let achieved = found.achieved;
        Ok(Found { item: found.shown(&self.service.shared).map(decode).transpose()?, achieved })
    }

    pub(super) fn raw(&self) -> impl Future<Output = Result<read::RawFound, RequestError>> {
        self.raw_as(read::ReadKind::Whole)
    }

    async fn raw_as(&self, kind: read::ReadKind) -> Result<read::RawFound, RequestError> {
        let plan = self.plan()?;
        let (shared, index) = (&self.service.shared, self.service.index);
        let started = plan.started;
        if shared.master.services[index].holds_registers() {
            let target = register::Target::new(index, plan.at, plan.quorum.n, plan.deadline);
            return Box::pin(register::read_raw(shared, &target)).await;
        }
        let is_owner = plan.topology.is_mine(plan.topology.partition(plan.at.position), plan.quorum.n);
        let admitted = shedding::AdmittedRequest::read(shared, index, is_owner)?;
        let spec = read::ReadSpec {
            service: plan.service,
            at: plan.at,
            quorum: plan.quorum,
            rule: ReadRule { notfound_ok: self.options.notfound_ok, basic_quorum: self.options.basic_quorum },
            deadline: plan.deadline,
        };
        let found = read::read_as(shared, &plan.topology, spec, kind).await;
        admitted.finish_read(shared, is_owner, &found);
        let row_bytes = |found: &read::RawFound| found.outlined_bytes.or(found.item.as_ref().map(Bytes::len));
        meter::count_row(found.as_ref().ok().and_then(row_bytes).unwrap_or(0));
        // A node that is out of service may have missed acknowledged writes.
        let found = match found {
            Ok(_) if shared.has_withdrawn() => Err(RequestError::NotServing("it is out of service".into())),
            found => found,
        };
        shared.metrics.services[index].read.finished(found.is_ok(), shared.env.now() - started);
        found
    }
}

impl<V: Vnode> Request<V, ReadItem> {
    /// Reads a small item, or the outline of a large one, and returns whether it is an outline. That is not repaired.
    #[doc(hidden)]
    pub async fn or_outline(self) -> Result<(Option<Msg<V::Item>>, bool), RequestError> {
        let found =
            self.raw_as(V::OUTLINE.map_or(read::ReadKind::Whole, |_| read::ReadKind::Outline)).await?;
        let is_outline = found.outlined_bytes.is_some();
        Ok((found.shown(&self.service.shared).map(decode).transpose()?, is_outline))
    }
}

impl<V: Vnode> IntoFuture for Request<V, ReadItem> {
    type Output = Result<Found<V::Item>, RequestError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.found().await })
    }
}

impl<E: Entry, R: Read<E> + Sync> IntoFuture for Request<Keyed<E>, ReadEntry<R>>
where
    R::Reply: Send,
{
    type Output = Result<R::Reply, RequestError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let found = self.found().await?;
            let entry = found.item.map_or_else(E::default, |item| item.to_owned());
            Ok(self.kind.0.read(&entry))
        })
    }
}
