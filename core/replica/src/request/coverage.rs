//! Coverage queries that an application answers itself, from data that each node derives from its rows.

use super::{
    RequestError, Service, ask, decode,
    scatter::{Asked, Gathered, Mismatch, Part, Scatter},
};
use crate::{
    dispatch::{ResponderFn, Shared, StageId},
    local::{Answer, Responder, Scope},
    reply::{Failure, FailureCode, Outcome},
    vnode::{Vnode, handle::MessageSchema, master::core_message},
};
use bytes::Bytes;
use rondel_proto::{
    Message, Msg, Wire,
    id::{NodeId, Ver},
    wire,
};
use std::{
    fmt,
    marker::PhantomData,
    sync::Arc,
    time::{Duration, Instant},
};

/// The timeout for a node's answer while other nodes could give it. It doubles after each expiry.
const PATIENCE: Duration = Duration::from_secs(3);

/// The options of a coverage query.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CoverageOptions {
    /// The lowest replication factor among the items in question. The default is that of other requests.
    pub n: Option<u8>,
    /// The timeout of the whole query. The default is 30 s.
    pub timeout: Duration,
    /// Whether to leave out the partitions that too few owners can answer for, instead of failing.
    pub is_tolerant: bool,
}

impl Default for CoverageOptions {
    fn default() -> Self {
        Self { n: None, timeout: Duration::from_secs(30), is_tolerant: false }
    }
}

/// The replies to a coverage query.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Covered<T> {
    /// Each node's reply, with the partitions that it is for. While slots move or nodes fail, a node may reply several
    /// times, for different partitions.
    pub replies: Vec<(Scope, T)>,
    /// The partitions in several scopes, in ascending order. Their owners only together have every acknowledged write, and
    /// each may have outdated items.
    pub contested: Vec<u16>,
    /// The partitions that a tolerant query has left out.
    pub missing: Vec<u16>,
}

/// A [`Responder`] that is registered on this node. Cheap to clone.
pub struct CoverageHandle<V: Vnode, Q> {
    service: Service<V>,
    of: PhantomData<fn() -> Q>,
}

impl<V: Vnode, Q> Clone for CoverageHandle<V, Q> {
    fn clone(&self) -> Self {
        Self { service: self.service.clone(), of: PhantomData }
    }
}

impl<V: Vnode, Q: Message> fmt::Debug for CoverageHandle<V, Q> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "CoverageHandle({}, {})", V::NAME, Q::NAME)
    }
}

/// A question to one node.
#[wire(crate = rondel_proto, released = none)]
struct Question {
    message: u16,
    shape: u64,
    body: Vec<u8>,
    parts: Vec<Part>,
}

/// A node's reply to a [`Question`].
#[wire(crate = rondel_proto, released = none)]
enum Reply {
    Ready(Vec<u8>),
    Overtaken { partition: u16, ver: Ver },
    Lacking { partitions: Vec<u16>, why: String },
}

impl<V: Vnode> Service<V> {
    /// Registers a responder on this node, and returns the handle that asks its question. See [`local`](crate::local).
    ///
    /// Call it on every node at startup. The node keeps the responder, so the responder must not hold a
    /// `Cluster` or a [`Service`].
    pub fn coverage<R: Responder<V>>(&self, responder: R) -> CoverageHandle<V, R::Question> {
        let MessageSchema { id: message, shape, .. } = MessageSchema::of::<R::Question>();
        let id = StageId { service: self.shared.master.services[self.index].code, message, shape };
        let responder = Arc::new(responder);
        let respond: Arc<ResponderFn> = Arc::new(move |question, scope| {
            let responder = responder.clone();
            Box::pin(async move {
                let question = Msg::from_bytes(question).map_err(bad_request)?;
                Ok(match responder.answer(&question, &scope).await? {
                    Answer::Ready(reply) => Answer::Ready(reply.encode()),
                    Answer::Lacking { partitions, why } => Answer::Lacking { partitions, why },
                })
            })
        });
        self.shared.stages.register_responder(id, respond);
        CoverageHandle { service: self.clone(), of: PhantomData }
    }
}

impl<V: Vnode, Q: Message> CoverageHandle<V, Q> {
    /// Asks nodes that together have every write that was acknowledged before the call.
    ///
    /// # Errors
    /// [`RequestError::Uncovered`] if too few owners of a partition can answer for five seconds, and
    /// [`RequestError::Refused`] if a responder refuses.
    pub async fn ask(
        &self,
        question: &Q,
        options: &CoverageOptions,
    ) -> Result<Covered<Q::Reply>, RequestError> {
        let (shared, service, topology) =
            (&self.service.shared, self.service.index, self.service.topology()?);
        let replicas = topology.replicas();
        let n = options.n.unwrap_or(super::N_DEFAULT.min(replicas));
        if n == 0 || n > replicas {
            return Err(RequestError::TooFewReplicas { n, replicas });
        }
        let (MessageSchema { id: message, shape, .. }, body) = (MessageSchema::of::<Q>(), question.encode());
        let (until, is_tolerant) = (shared.env.now() + options.timeout, options.is_tolerant);
        let scatter = Scatter { shared, service, n, until, patience: PATIENCE, is_tolerant, within: None };
        let gathered = scatter.gather(topology, |node, parts, until| {
            ask_node(shared, service, node, Question { message, shape, body: body.to_vec(), parts }, until)
        });
        let Gathered { topology, answers, contested, missing } = gathered.await?;
        let replies = answers.into_iter().map(|(partitions, reply)| {
            Ok((Scope { bits: topology.placement().bits, partitions }, decode::<Q::Reply>(reply)?.to_owned()))
        });
        let replies = replies.collect::<Result<_, RequestError>>()?;
        Ok(Covered { replies, contested: contested.into_keys().collect(), missing })
    }
}

async fn ask_node(
    shared: &Arc<Shared>,
    service: usize,
    node: NodeId,
    question: Question,
    until: Instant,
) -> Asked<Bytes> {
    let reply = if node == shared.me {
        answer(shared, service, question, until).await
    } else {
        let reply = ask(shared, service, node, core_message::COVER, question.encode(), until).await;
        reply.and_then(|reply| Ok(Msg::<Reply>::from_bytes(reply).map_err(bad_request)?.to_owned()))
    };
    match reply {
        Ok(Reply::Ready(reply)) => Asked::Answered(reply.into()),
        Ok(Reply::Overtaken { partition, ver }) => Asked::Overtaken(partition, ver),
        Ok(Reply::Lacking { partitions, why }) => Asked::Lacking(partitions, Some(why)),
        Err(Failure { code: FailureCode::Refused, detail, .. }) => {
            Asked::Fatal(RequestError::Refused(String::from_utf8_lossy(&detail).into()))
        }
        Err(failure) => Asked::Failed(failure),
    }
}

/// Answers another node's question.
pub async fn serve(shared: Arc<Shared>, service: usize, body: Bytes, deadline: Instant) -> Outcome {
    let question = Msg::<Question>::from_bytes(body).map_err(bad_request)?;
    Ok(answer(&shared, service, question.to_owned(), deadline).await?.encode())
}

async fn answer(
    shared: &Shared,
    service: usize,
    question: Question,
    until: Instant,
) -> Result<Reply, Failure> {
    let Question { message, shape, body, mut parts } = question;
    let id = StageId { service: shared.master.services[service].code, message, shape };
    let respond = shared.stages.responder(id).ok_or_else(|| Failure::new(FailureCode::Unsupported))?;
    let scope = match check(shared, service, &parts) {
        Ok(scope) => scope,
        Err(reply) => return Ok(reply),
    };
    let bits = scope.bits;

    let answered = shared.env.timeout_at(until, async {
        let _admitted = shared.stages.questions.acquire().await;
        let callback = shared.env.callback(shared.master.services[service].name, "responder");
        let answered = shared.stages.threads.run(callback.guard(None, respond(body.into(), scope))).await;
        answered
            .map(|answer| answer.unwrap_or_else(|panic| Err(Failure::because(FailureCode::NotReady, panic))))
    });
    let answered = answered.await.map_err(|_| Failure::new(FailureCode::Expired))?;

    // A responder is slow, so its answer must survive the moves of other nodes' slots.
    if let Some(latest) = shared.topology().filter(|latest| latest.placement().bits == bits) {
        parts.iter_mut().for_each(|part| part.follow(&latest));
    }
    Ok(match answered.map_err(|lost| Failure::because(FailureCode::NotReady, lost))?? {
        // Rows may have been lost or handed off in the meantime.
        Answer::Ready(reply) => check(shared, service, &parts).err().unwrap_or(Reply::Ready(reply.into())),
        Answer::Lacking { partitions, why } => Reply::Lacking { partitions, why },
    })
}

/// Returns the scope if this node holds all rows of the partitions, and otherwise the reply that says so.
fn check(shared: &Shared, service: usize, parts: &[Part]) -> Result<Scope, Reply> {
    let partitions: Vec<u16> = parts.iter().map(|part| part.partition).collect();
    let Some(topology) = shared.topology().filter(|_| !shared.has_withdrawn()) else {
        return Err(Reply::Lacking { partitions, why: "an owner is out of service".into() });
    };
    let gaps = shared.store(shared.master.services[service].storage).gaps();
    let mut lacking = Vec::new();
    for part in parts {
        match part.check(&topology, &gaps) {
            Ok(_) => {}
            Err(Mismatch::Overtaken(ver)) => return Err(Reply::Overtaken { partition: part.partition, ver }),
            Err(Mismatch::Lacking) => lacking.push(part.partition),
        }
    }
    match lacking.is_empty() {
        true => Ok(Scope { bits: topology.placement().bits, partitions }),
        false => Err(Reply::Lacking {
            partitions: lacking,
            why: "its owners are receiving data or have lost data in this range: see `rondel doctor`".into(),
        }),
    }
}

fn bad_request(error: impl fmt::Display) -> Failure {
    Failure::because(FailureCode::BadRequest, error)
}
