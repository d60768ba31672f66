//! Watches: the current value of a key, followed by its latest value after each change.
//!
//! The first watch of a key on a node starts a [`Follower`], which reads the key with the request's options and rereads
//! it whenever it may have changed. The key's replicas send notifications ([`listen`]) that carry a digest but no
//! value. A watcher therefore sees what any reader would see, and no write waits for it.
//!
//! Invariant: a read starts after each replica's subscription begins, and after each notification whose digest differs
//! from the last result. Every write eventually reaches all replicas, so the final value is always read.

mod follow;
pub mod listen;

use super::{Options, ReadCall, ReadEntry, ReadItem, Request, RequestError, Service};
use crate::{
    dispatch::{Shared, WatchedValue, What},
    env::wake_in_order,
    table::{Entry, Keyed, Read},
    vnode::Vnode,
};
use bytes::Bytes;
use follow::Follower;
use rondel_proto::Msg;
use std::{fmt, time::Duration};
use tokio::sync::watch;

/// The timeout of a watch's read, which is retried on failure.
const READ_MAX: Duration = Duration::from_secs(10);

/// Maps an item to the watch's result, or to `None` if the result is unchanged.
type Answers<R> = Box<dyn FnMut(Option<Bytes>) -> Option<R> + Send>;

/// A subscription to the result of a read, which yields a value whenever that result changes. Drop it to unsubscribe.
///
/// It yields the current result first, and may skip results, but never the latest. It survives the failure of other
/// nodes, and ends when this node stops or the read is refused.
#[must_use = "the answers come with `next`"]
pub struct Watch<R> {
    /// An error if the request can never be answered.
    shown: Result<watch::Receiver<WatchedValue>, RequestError>,
    /// The number of the last read that began before this watch, and so may have missed earlier writes.
    #[doc(hidden)]
    pub after: u64,
    answers: Answers<R>,
}

impl<R> fmt::Debug for Watch<R> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Watch").field("shown", &self.shown).finish_non_exhaustive()
    }
}

impl<R> Watch<R> {
    /// Returns the current result on the first call, and then waits for a different one.
    ///
    /// Intermediate results may be skipped, but the latest never is. The call waits while no quorum is available. It is
    /// cancel safe: a later call misses nothing.
    ///
    /// Returns `None` once the node has stopped, or if the request was rejected. See [`Watch::refusal`].
    pub async fn next(&mut self) -> Option<R> {
        let shown = self.shown.as_mut().ok()?;
        loop {
            let now = shown.borrow_and_update().clone();
            if let Some(answer) = (now.read > self.after).then(|| (self.answers)(now.item)).flatten() {
                return Some(answer);
            }
            wake_in_order(shown.changed()).await.ok()?;
        }
    }

    /// Returns the error if the watch was rejected, for example because the key is too long or this node watches too
    /// many keys.
    #[must_use]
    pub fn refusal(&self) -> Option<&RequestError> {
        self.shown.as_ref().err()
    }
}

impl<E: Entry, R: PartialEq + Send + 'static> Request<Keyed<E>, ReadCall<E, R>> {
    /// Watches the key: repeats the read whenever the entry changes, until the [`Watch`] is dropped.
    pub fn watch(self) -> Watch<R> {
        let Self { service, key, options, kind: ReadCall(question), by_first_owner, bulk, .. } = self;
        let answers = of_entries(move |entry| question.again().ask(entry));
        Request { service, key, options, kind: (), by_first_owner, bulk, is_stamped_on_arrival: false }
            .watched(answers)
    }
}

impl<E: Entry, Q: Read<E> + Clone> Request<Keyed<E>, ReadEntry<Q>>
where
    Q::Reply: PartialEq,
{
    /// Watches the key: repeats the read whenever the entry changes, until the [`Watch`] is dropped.
    pub fn watch(self) -> Watch<Q::Reply> {
        let Self { service, key, options, kind: ReadEntry(question), by_first_owner, bulk, .. } = self;
        let answers = of_entries(move |entry| question.clone().read(entry));
        Request { service, key, options, kind: (), by_first_owner, bulk, is_stamped_on_arrival: false }
            .watched(answers)
    }
}

impl<V: Vnode> Request<V, ReadItem> {
    /// Watches the key's item until the [`Watch`] is dropped. The value is `None` while the key is absent.
    pub fn watch(self) -> Watch<Option<Msg<V::Item>>> {
        let Self { service, key, options, kind: ReadItem, by_first_owner, bulk, .. } = self;
        let mut last = None;
        let answers = move |item: Option<Bytes>| {
            let is_new = last.as_ref() != Some(&item);
            last = Some(item.clone());
            is_new.then(|| item.map(Msg::from_bytes).transpose().ok()).flatten()
        };
        Request { service, key, options, kind: (), by_first_owner, bulk, is_stamped_on_arrival: false }
            .watched(Box::new(answers))
    }
}

/// Yields the result of `question` only when it changes. The previous result is recomputed, so `R` need not be stored.
fn of_entries<E: Entry, R: PartialEq>(question: impl Fn(&E) -> R + Send + 'static) -> Answers<R> {
    let mut last: Option<Option<Bytes>> = None;
    Box::new(move |item| {
        if last.as_ref() == Some(&item) {
            return None;
        }
        let ask = |item: &Option<Bytes>| match item {
            // The read has already validated the item.
            Some(item) => Some(question(&Msg::<E>::from_bytes(item.clone()).ok()?.to_owned())),
            None => Some(question(&E::default())),
        };
        let answer = ask(&item)?;
        let is_new = last.as_ref().and_then(ask).as_ref() != Some(&answer);
        last = Some(item);
        is_new.then_some(answer)
    })
}

impl<V: Vnode> Service<V> {
    /// Watches a register's item.
    #[doc(hidden)]
    pub fn watch_register<R>(&self, key: &[u8], n: Option<u8>, answers: Answers<R>) -> Watch<R> {
        self.request(key, ()).options(Options { n, ..Options::default() }).watched(answers)
    }
}

impl<V: Vnode> Request<V, ()> {
    fn watched<R>(mut self, answers: Answers<R>) -> Watch<R> {
        let refused = |error| Watch { shown: Err(error), after: 0, answers: Box::new(|_| None) };
        let deadline = self.options.deadline.min(READ_MAX);
        self.options = Options { deadline, request_id: None, ..self.options };
        // `NotServing` is transient, so it does not reject the watch.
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

/// Completes when this node has stopped or is out of service.
async fn over(shared: &Shared) {
    use crate::dispatch::NodeState::{Failed, Stopped};
    let mut state = shared.lifecycle.state.subscribe();
    // A closed channel also means that the node has stopped.
    let _ = state.wait_for(|state| matches!(state, Stopped | Failed(_))).await.map(drop);
}
