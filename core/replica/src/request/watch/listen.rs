//! Change notifications for watched keys, by long polling.
//!
//! One request waits at each node, however many keys are watched there, so watches don't crowd out other requests. A
//! second request adds and removes keys. After a missing response the two sides may disagree, so the subscriber rereads
//! all keys and subscribes again.

use super::over;
use crate::{
    dispatch::{Due, Outgoing, Shared, Teller},
    env::BoxFuture,
    reply::{Failure, FailureCode, Outcome, ReplyTo},
    vnode::{
        master::core_message,
        notify::audience::{SILENCE_MAX, Wishes, Written},
    },
};
use bytes::Bytes;
use rondel_proto::{Msg, Wire, id::NodeId, wire};
use std::{pin::pin, sync::Arc, time::Duration};

/// The duration of a long poll.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// The additional time allowed for a response.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// The delay before retrying a node that did not respond.
const TRY_AGAIN: Duration = Duration::from_secs(1);

/// A change to a node's subscription. See [`Wishes`].
#[wire(crate = rondel_proto, released = none)]
struct Listen {
    session: u64,
    begins: bool,
    /// Keys to add, each with the id that notifications use for it.
    more: Vec<(u64, Vec<u8>)>,
    less: Vec<u64>,
    /// Whether the response may wait for a change.
    waits: bool,
}

/// The keys that have been written. See [`Written`].
#[wire(crate = rondel_proto, released = none)]
struct News(Vec<(u64, u64)>);

/// Polls a node for as long as any key is watched there.
pub(super) async fn run(shared: Arc<Shared>, teller: Teller) {
    let mut over = pin!(over(&shared));
    let (mut session, mut begins) = (shared.env.random_u64(), true);
    let mut news: Option<BoxFuture<Result<Vec<Written>, Failure>>> = None;
    loop {
        let heard = match shared.requests.watches.due(teller) {
            Due::End => return,
            Due::Tell { more, less } => {
                let numbers: Vec<u64> = more.iter().map(|(number, _)| *number).collect();
                let listen = Listen { session, begins, more, less, waits: false };
                let heard = ask(shared.clone(), teller, listen).await;
                if heard.is_ok() {
                    begins = false;
                    shared.requests.watches.knows(teller, &numbers);
                }
                heard
            }
            Due::Wait(wakes) => {
                let waiting = news.get_or_insert_with(|| {
                    let listen =
                        Listen { session, begins: false, more: Vec::new(), less: Vec::new(), waits: true };
                    Box::pin(ask(shared.clone(), teller, listen))
                });
                let heard = tokio::select! { biased;
                    () = &mut over => return,
                    () = wakes.notified() => continue,
                    heard = waiting => heard,
                };
                news = None;
                heard
            }
        };
        match heard {
            Ok(written) => shared.requests.watches.tell(teller, &written),
            Err(error) => {
                tracing::debug!(node = %teller.0, %error, "a node does not report written keys");
                shared.requests.watches.lose(teller);
                (session, begins, news) = (shared.env.random_u64(), true, None);
                shared.env.sleep(TRY_AGAIN).await;
            }
        }
    }
}

async fn ask(shared: Arc<Shared>, (node, service): Teller, listen: Listen) -> Result<Vec<Written>, Failure> {
    let until = shared.env.now() + ANSWER_MAX + if listen.waits { WAIT_MAX } else { Duration::ZERO };
    let body = listen.encode();
    let outcome = if node == shared.me {
        serve(&shared, service, node, body).await
    } else {
        // Use the bulk connection: the others stay open until their last response, and this latency says nothing about
        // the node.
        let head = shared.head(service, core_message::LISTEN);
        let (reply, answer) = ReplyTo::channel();
        let message = Outgoing { head, key: Bytes::new(), body, deadline: until };
        shared.send_bulk(node, service, message, reply);
        answer.await
    };
    let news = Msg::<News>::from_bytes(outcome?);
    Ok(news.map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?.to_owned().0)
}

/// Replies with the subscribed rows that have been written on this node.
pub async fn serve(shared: &Arc<Shared>, service: usize, from: NodeId, body: Bytes) -> Outcome {
    let asked = Msg::<Listen>::from_bytes(body);
    let asked = asked.map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?.to_owned();
    let Listen { session, begins, more, less, waits } = asked;
    let (env, audience, of) = (&shared.env, shared.master.audience(), &shared.master.services[service]);
    let row = |(number, key): (u64, Vec<u8>)| {
        let key = Bytes::from(key);
        (number, shared.master.row(service, (of.position)(&key), key))
    };
    let (who, until) = ((from, of.home), env.now() + WAIT_MAX);
    let wishes = Wishes { session, begins, more: more.into_iter().map(row).collect(), less };
    let wakes = audience.listen(who, wishes, env.now())?;
    if begins {
        env.spawn("watch-silence", forget_when_silent(shared.clone(), who, session));
    }
    let mut over = pin!(over(shared));
    loop {
        let news = audience.news(who, session, env.now())?;
        if !waits || !news.is_empty() || env.now() >= until {
            return Ok(News(news).encode());
        }
        tokio::select! { biased;
            () = &mut over => return Err(Failure::new(FailureCode::NotServing)),
            () = wakes.notified() => {}
            () = env.sleep_until(until) => {}
        }
    }
}

async fn forget_when_silent(shared: Arc<Shared>, who: (NodeId, usize), session: u64) {
    let mut over = pin!(over(&shared));
    while !shared.master.audience().is_over(who, session, shared.env.now()) {
        tokio::select! { biased;
            () = &mut over => return,
            () = shared.env.sleep(SILENCE_MAX) => {}
        }
    }
}
