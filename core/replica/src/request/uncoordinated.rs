//! The requests that each replica runs by itself: `one`, `all` and `quorum`. [`many`] sends them.

use super::{
    All, Merge, OfQuorum, One, Plan, Replica, Request, RequestError, checked, decode, replica_calls,
};
use crate::{
    env::BoxFuture,
    reply::{Failure, FailureCode},
    vnode::{Handle, Vnode},
};
use bytes::Bytes;
use rondel_proto::{Message, Msg, Wire, id::NodeId};

impl<V: Vnode, K> Request<V, K> {
    pub(super) async fn ask_one<R: Wire>(&self, message: u16, body: Bytes) -> Result<R, RequestError> {
        let plan = self.plan_for_key(message)?;
        let body = checked(body)?;
        let reply = match self.is_stateful() {
            true => self.timed(self.command(&plan, message, body)).await,
            false => {
                self.timed(replica_calls::one(
                    &self.service.shared,
                    &plan,
                    (message, self.kind_of(message)),
                    body,
                ))
                .await
            }
        };
        Ok(decode::<R>(reply?)?.to_owned())
    }

    fn plan_for_key(&self, message: u16) -> Result<Plan, RequestError> {
        match self.kind_of(message).is_for_partition {
            true => Err(RequestError::Refused(
                "the message takes no key: send it with `partition_command`".into(),
            )),
            false => self.plan(),
        }
    }

    fn plan_for_all(&self, message: u16) -> Result<Plan, RequestError> {
        match self.is_stateful() {
            true => Err(RequestError::Refused(
                "one vnode runs each command of this service: send it with `one`".into(),
            )),
            false => self.plan_for_key(message),
        }
    }
}

impl<V: Handle<M>, M: Message> IntoFuture for Request<V, One<M>> {
    type Output = Result<M::Reply, RequestError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            self.check_is_registered::<M>()?;
            if !V::IS_STATELESS {
                warn_of_a_lone_write::<M>();
            }
            self.ask_one(M::ID, self.kind.0.encode()).await
        })
    }
}

impl<V: Handle<M>, M: Message> IntoFuture for Request<V, All<M>> {
    type Output = Result<Vec<Replica<M::Reply>>, RequestError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            self.check_is_registered::<M>()?;
            let plan = self.plan_for_all(M::ID)?;
            let body = checked(self.kind.0.encode())?;
            let asked = replica_calls::all(&self.service.shared, &plan, (M::ID, M::WRITE), body);
            let answers = self.timed(asked).await?;
            let replica = |(node, outcome): (NodeId, Result<Bytes, Failure>)| Replica {
                node,
                reply: outcome.and_then(|body| {
                    Msg::from_bytes(body).map_err(|bad| Failure::because(FailureCode::BadRequest, bad))
                }),
            };
            Ok(answers.into_iter().map(replica).collect())
        })
    }
}

impl<V: Handle<M>, M: Merge> IntoFuture for Request<V, OfQuorum<M>> {
    type Output = Result<M::Reply, RequestError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            self.check_is_registered::<M>()?;
            let plan = self.plan_for_all(M::ID)?;
            let body = checked(self.kind.0.encode())?;
            let asked = replica_calls::quorum(&self.service.shared, &plan, (M::ID, M::WRITE), body);
            let replies: Result<Vec<_>, _> =
                self.timed(asked).await?.into_iter().map(decode::<M::Reply>).collect();
            Ok(M::merge(replies?))
        })
    }
}

/// Warns once about a write sent to a single replica, which is not replicated and rarely intended.
fn warn_of_a_lone_write<M: Message>() {
    static TOLD: std::sync::Once = std::sync::Once::new();
    if M::WRITE {
        TOLD.call_once(|| {
            tracing::warn!(
                message = M::NAME,
                "a message that writes was sent with `one`: only one replica has it; use `update`"
            );
        });
    }
}
