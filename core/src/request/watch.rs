//! Watching a key: its value as it is, and then always the last one.
//!
//! The first program on a node that watches a key starts a [`Follower`], which reads the key as the request says, and once
//! more whenever something may have changed. It learns that from the nodes that have the key ([`listen`]): these tell that
//! a row was written and which digest it has, and not what it is. So a watcher sees what any reader would see, and no write
//! waits for it.
//!
//! Invariant: a read begins after each of these nodes has begun to tell, and after each word of theirs that names something
//! else than was found. Whatever is written reaches all of them in the end, so the last value is read.

mod follow;
pub(crate) mod listen;
#[cfg(test)]
mod tests;

use super::{Asked, Options, ReadEntry, ReadItem, Request, RequestError};
use crate::{
    dispatch::{Shared, Shown, What},
    table::{Entry, Keyed, Read},
    vnode::Vnode,
};
use bytes::Bytes;
use follow::Follower;
use rondel_proto::Msg;
use std::{fmt, time::Duration};
use tokio::sync::watch;

/// How long a read may take whose result somebody watches. It is tried again.
const READ_MAX: Duration = Duration::from_secs(10);

/// Gives the answer for an item, if it is another one than the last.
type Answers<R> = Box<dyn FnMut(Option<Bytes>) -> Option<R> + Send>;

/// The answer to a question about a key, whenever it changes. Nothing is left of it when it is dropped.
#[must_use = "the answers come with `next`"]
pub struct Watch<R> {
    /// None if the request can't be answered.
    shown: Result<watch::Receiver<Shown>, RequestError>,
    /// The last read that had begun before: it may not have seen what was written then.
    after: u64,
    answers: Answers<R>,
}

impl<R> fmt::Debug for Watch<R> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Watch").field("shown", &self.shown).finish_non_exhaustive()
    }
}

impl<R> Watch<R> {
    /// The answer as it is, and then the next one that is not the same as the last. Answers that are replaced before
    /// anybody takes them are left out; the last one never is. While too few replicas answer, it waits. Whoever stops
    /// waiting and asks again later has missed nothing.
    ///
    /// `None` once the node has ended, or if the request can't be answered at all: see [`Watch::refusal`].
    pub async fn next(&mut self) -> Option<R> {
        let shown = self.shown.as_mut().ok()?;
        loop {
            let now = shown.borrow_and_update().clone();
            if let Some(answer) = (now.read > self.after).then(|| (self.answers)(now.item)).flatten() {
                return Some(answer);
            }
            shown.changed().await.ok()?;
        }
    }

    /// Why there is no answer and never will be, such as a key that is too long, or too many keys that are watched on this
    /// node.
    #[must_use]
    pub fn refusal(&self) -> Option<&RequestError> {
        self.shown.as_ref().err()
    }
}

impl<E: Entry, R: PartialEq + Send + 'static> Request<Keyed<E>, Asked<E, R>> {
    /// Asks again whenever the entry changes, until the [`Watch`] is dropped.
    pub fn watch(self) -> Watch<R> {
        let Self { service, key, options, kind: Asked(question), by_first_owner } = self;
        let answers = of_entries(move |entry| question.again().ask(entry));
        Request { service, key, options, kind: (), by_first_owner }.watched(answers)
    }
}

impl<E: Entry, Q: Read<E> + Clone> Request<Keyed<E>, ReadEntry<Q>>
where
    Q::Reply: PartialEq,
{
    /// Asks again whenever the entry changes, until the [`Watch`] is dropped.
    pub fn watch(self) -> Watch<Q::Reply> {
        let Self { service, key, options, kind: ReadEntry(question), by_first_owner } = self;
        let answers = of_entries(move |entry| question.clone().read(entry));
        Request { service, key, options, kind: (), by_first_owner }.watched(answers)
    }
}

impl<V: Vnode> Request<V, ReadItem> {
    /// The item, and each later one, until the [`Watch`] is dropped; `None` while there is none.
    pub fn watch(self) -> Watch<Option<Msg<V::Item>>> {
        let Self { service, key, options, kind: ReadItem, by_first_owner } = self;
        let mut last = None;
        let answers = move |item: Option<Bytes>| {
            let is_new = last.as_ref() != Some(&item);
            last = Some(item.clone());
            is_new.then(|| item.map(Msg::from_bytes).transpose().ok()).flatten()
        };
        Request { service, key, options, kind: (), by_first_owner }.watched(Box::new(answers))
    }
}

/// The answers of a question that differ. It is asked about the last entry once more, so that no answer must be kept.
fn of_entries<E: Entry, R: PartialEq>(question: impl Fn(&E) -> R + Send + 'static) -> Answers<R> {
    let mut last: Option<Option<Bytes>> = None;
    Box::new(move |item| {
        if last.as_ref() == Some(&item) {
            return None;
        }
        let ask = |item: &Option<Bytes>| match item {
            // What is found has been checked.
            Some(item) => Some(question(&Msg::<E>::from_bytes(item.clone()).ok()?.to_owned())),
            None => Some(question(&E::default())),
        };
        let answer = ask(&item)?;
        let is_new = last.as_ref().and_then(ask).as_ref() != Some(&answer);
        last = Some(item);
        is_new.then_some(answer)
    })
}

impl<V: Vnode> Request<V, ()> {
    fn watched<R>(mut self, answers: Answers<R>) -> Watch<R> {
        let refused = |error| Watch { shown: Err(error), after: 0, answers: Box::new(|_| None) };
        let deadline = self.options.deadline.min(READ_MAX);
        self.options = Options { deadline, request_id: None, ..self.options };
        // A node that does not serve yet will.
        if let Some(error) = self.plan().err().filter(|error| !matches!(error, RequestError::NotServing(_))) {
            return refused(error);
        }
        let how = format!("{:?}", self.options);
        let what = What { service: self.service.index, key: self.key.clone(), how };
        let shared = self.service.shared.clone();
        let Some((followed, shown, is_new)) = shared.requests.watches.follow(&what) else {
            return refused(RequestError::Overloaded);
        };
        let after = followed.last_read();
        if is_new {
            shared.env.spawn("watch", Follower::new(self, what, followed).run());
        } else {
            followed.must_be_read();
        }
        Watch { shown: Ok(shown), after, answers }
    }
}

/// Ready when this node has ended, or has withdrawn from service.
async fn over(shared: &Shared) {
    use crate::dispatch::NodeState::{Failed, Stopped};
    let mut state = shared.lifecycle.state.subscribe();
    // An error says the same.
    let _ = state.wait_for(|state| matches!(state, Stopped | Failed(_))).await.map(drop);
}
