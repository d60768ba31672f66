//! The clients of a pair run: their requests, and the checks of the responses.

use super::{
    book::{Book, Key, ListExpectation, ReadWindow, WriteOutcome},
    few::BitSet,
};
use crate::sim::{
    history::SiblingId,
    run::{Violation, at_node},
};
use futures_util::StreamExt;
use parking_lot::{Mutex, MutexGuard};
use rondel_core::{
    Cluster,
    env::Rng,
    proto::id::RequestId,
    testing::{Control, TestCluster},
};
use rondel_kv::{
    Bucket, Client, Config, Content, Context, Fetched, GetOptions, ListOptions, Props, PutError, PutOptions,
    QueryOptions, Sibling, Terms,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    pin::pin,
    sync::Arc,
    time::Duration,
};

/// The number of distinct index terms.
pub(super) const GROUPS: u8 = 4;
/// The request timeout, and how much longer a client waits. That exceeds the pause of a node that is removed meanwhile.
pub(super) const TIMEOUT: Duration = Duration::from_secs(55);
const PATIENCE: Duration = Duration::from_secs(10);
/// The check of a listing stops after this many wrong keys.
const WRONG_MAX: u32 = 10;
/// Keys that were written last.
const LAST_KEYS: usize = 50;
/// A key's versions must fit in a `BitSet`.
pub(super) const VERSIONS_MAX: usize = BitSet::MAX as usize - 2;

/// The phase of the run in which a request is made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Troubled,
    Returning,
    AtRest,
}

impl fmt::Display for Phase {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Troubled => "while the troubles last",
            Self::Returning => "once they are over",
            Self::AtRest => "when all is at rest",
        })
    }
}

/// All clients together.
#[derive(Clone)]
pub(super) struct Work(Arc<Inner>);

struct Inner {
    cluster: TestCluster,
    n_val: u8,
    book: Mutex<Book>,
    wrong: Mutex<BTreeMap<(Phase, u32, String), ViolationCount>>,
    when: Mutex<Phase>,
    answers: Mutex<Answers>,
    /// Former members that have handed off their data.
    gone: Mutex<BitSet>,
}

/// Deduplicated violations.
struct ViolationCount {
    times: u32,
    first: String,
}

/// How many questions were answered, and how many were not.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Answers {
    pub(crate) asked: usize,
    pub(crate) answered: usize,
}

/// A value or a delete.
#[derive(Debug, Clone)]
struct Write {
    key: Key,
    group: Option<u8>,
    context: (Context, Vec<SiblingId>),
    /// How many nodes must have it.
    copies: u8,
}

impl Work {
    /// Clients of a cluster in which so many nodes own each key; whether the members stay the same.
    pub(super) fn new(cluster: &TestCluster, n_val: u8, members_stay: bool) -> Self {
        Self(Arc::new(Inner {
            cluster: cluster.clone(),
            n_val,
            book: Mutex::new(match members_stay && cluster.shape().nodes == u32::from(n_val) {
                true => Book::of_all(u32::from(n_val)),
                false => Book::default(),
            }),
            wrong: Mutex::default(),
            when: Mutex::new(Phase::Troubled),
            answers: Mutex::default(),
            gone: Mutex::default(),
        }))
    }

    pub(super) fn control(&self) -> &Control {
        self.0.cluster.control()
    }

    pub(super) fn book(&self) -> MutexGuard<'_, Book> {
        self.0.book.lock()
    }

    pub(super) fn answers(&self) -> Answers {
        *self.0.answers.lock()
    }

    pub(super) fn is_now(&self, when: Phase) {
        *self.0.when.lock() = when;
    }

    /// Records that a node has left and handed off all its data.
    pub(super) fn is_gone(&self, node: u32) {
        *self.0.gone.lock() |= BitSet::one(node);
    }

    pub(super) fn violations(&self) -> Vec<Violation> {
        let wrong = self.0.wrong.lock();
        let told = wrong.iter().map(|((when, node, what), ViolationCount { times, first })| {
            Violation(format!("{what} {when}, at node {node}, {times} times; first: {first}"))
        });
        told.collect()
    }

    pub(super) fn note(&self, node: u32, what: impl Into<String>, how: String) {
        self.control().note(&how);
        let when = *self.0.when.lock();
        let mut wrong = self.0.wrong.lock();
        wrong.entry((when, node, what.into())).or_insert(ViolationCount { times: 0, first: how }).times += 1;
    }

    /// A client on a node, if that runs.
    pub(super) fn client_of(&self, node: u32) -> Option<Client> {
        Some(self.client(&self.0.cluster.running(node)?))
    }

    pub(super) fn client(&self, node: &Cluster) -> Client {
        let default_type = Props { n_val: self.0.n_val, ..Props::default() };
        Client::new(node, Config { default_type, ..Config::default() })
    }

    /// The nodes that a node can reach in both directions. Those that it still marks as down, as it does briefly after
    /// they return, are excluded.
    fn heard(&self, node: u32) -> BitSet {
        let (cluster, control) = (&self.0.cluster, self.control());
        let net = control.net();
        let is_heard = |other: &u32| {
            cluster.is_serving(*other)
                && !control.is_paused(*other)
                && !net.is_cut(node, *other)
                && !net.is_cut(*other, node)
        };
        let heard: BitSet = cluster.seen_up_by(node).into_iter().filter(is_heard).collect();
        heard | *self.0.gone.lock()
    }

    /// Whether a node can reach all others.
    pub(super) fn hears_all(&self, node: u32) -> bool {
        let heard = self.heard(node);
        self.0.cluster.nodes().into_iter().all(|other| heard.has(other))
    }

    /// Sends a request to a node, and records which nodes were reachable throughout.
    pub(super) async fn ask<T: Send + 'static>(
        &self,
        node: u32,
        question: impl Future<Output = T> + Send + 'static,
    ) -> Option<(T, ReadWindow)> {
        let running = self.0.cluster.running(node)?;
        let (began, heard) = (self.control().elapsed(), self.heard(node));
        self.0.answers.lock().asked += 1;
        let answer = at_node(self.control(), &running, TIMEOUT + PATIENCE, question).await?;
        let look = ReadWindow { began, ended: self.control().elapsed(), heard: heard & self.heard(node) };
        Some((answer, look))
    }

    fn count_answer(&self) {
        self.0.answers.lock().answered += 1;
    }

    /// Reads a key through a node; gives what a writer needs.
    pub(super) async fn read(&self, node: u32, key: Key) -> Option<(Context, Vec<SiblingId>)> {
        let client = self.client_of(node)?;
        let options = GetOptions { timeout: Some(TIMEOUT), ..GetOptions::default() };
        let get = async move { client.get(&bucket(), &name_of(key), options).await };
        let (Ok(fetched), look) = self.ask(node, get).await? else { return None };
        self.count_answer();
        let seen = match versions(key, fetched.as_ref()) {
            Ok(seen) => seen,
            Err(what) => {
                self.note(node, "a read gives what nobody wrote", format!("key {key}: {what}"));
                return None;
            }
        };
        let fault = self.book().fault_of(key, &look, &seen);
        if let Some(fault) = fault {
            let how = format!(
                "at {:.3} s a read of key {key} {fault}{}",
                look.ended.as_secs_f64(),
                self.story(key)
            );
            self.note(node, format!("reads are wrong ({})", fault.kind()), how);
        }
        Some((fetched.map(|fetched| fetched.context).unwrap_or_default(), seen))
    }

    /// Describes a key's history, for debugging.
    fn story(&self, key: Key) -> String {
        format!(" ({})", self.book().story(key))
    }

    /// How many replicas a write through this node can require: one, or two if it can reach another node.
    pub(super) fn copies_at(&self, node: u32, rng: &mut Rng) -> u8 {
        if self.heard(node).len() > 1 && rng.chance(0.5) { 2 } else { 0 }
    }

    /// Writes a new key.
    pub(super) async fn create(&self, node: u32, key: Key, copies: u8) {
        let write = Write { key, group: Some(group_of(key, 0)), context: Default::default(), copies };
        self.write(node, write).await;
    }

    /// Reads a key, and writes it anew or deletes it.
    pub(super) async fn change(&self, node: u32, key: Key, deletes: bool, copies: u8) {
        let versions = self.book().writes(key).len();
        if versions >= VERSIONS_MAX {
            return;
        }
        let Some(context) = self.read(node, key).await else { return };
        let group = (!deletes).then(|| group_of(key, versions));
        self.write(node, Write { key, group, context, copies }).await;
    }

    async fn write(&self, node: u32, Write { key, group, context: (context, seen), copies }: Write) {
        let Some(running) = self.0.cluster.running(node) else { return };
        let client = self.client(&running);
        let began = self.control().elapsed();
        let number = self.book().begin(key, group, seen, began);
        let options = PutOptions {
            context,
            node_confirms: Some(copies),
            timeout: Some(TIMEOUT),
            request_id: Some(request(key, number)),
            ..PutOptions::default()
        };
        let content = content(key, number, group);
        let put = async move { client.put(&bucket(), Some(&name_of(key)), content, options).await };
        let answer = self.ask(node, put).await;
        let told = match &answer {
            Some((Ok(_), look)) => WriteOutcome::Done(look.ended),
            Some((Err(error), _)) if nothing_was_done(error) => WriteOutcome::NotDone,
            _ => WriteOutcome::Unknown,
        };
        if matches!(told, WriteOutcome::Done(_)) {
            self.count_answer();
        }
        let holders = self.control().net().in_touch(node, began).into_iter().collect();
        self.book().end(key, number, told, holders, u32::from(copies.max(1)));
    }

    /// Reads keys concurrently through a node. Half of them are recently written ones.
    pub(super) async fn look(&self, node: u32, keys: usize, rng: &mut Rng) {
        let all: Vec<Key> = self.book().keys().collect();
        let last = &all[all.len().saturating_sub(LAST_KEYS)..];
        let mut pick = || {
            let among = if rng.chance(0.5) { last } else { &all };
            rng.choose(among).copied()
        };
        let some = (0..keys).filter_map(|_| pick()).collect();
        self.each(some, keys, move |work, key| async move { drop(work.read(node, key).await) }).await;
    }

    /// Lists all keys through a node, and those under one term of the index.
    pub(super) async fn list(&self, node: u32, rng: &mut Rng) {
        let Some(running) = self.0.cluster.running(node) else { return };
        let client = self.client(&running);
        let options = ListOptions { timeout: Some(TIMEOUT) };
        let list = async move {
            let (mut all, mut keys) = (Vec::new(), pin!(client.list_keys(&bucket(), options)));
            while let Some(batch) = keys.next().await {
                all.extend(batch.map_err(|error| error.to_string())?);
            }
            Ok::<_, String>(all)
        };
        if let Some((Ok(names), look)) = self.ask(node, list).await {
            self.compare(node, "a list of keys", None, &look, &names).await;
        }
        let group = u8::try_from(rng.below(u64::from(GROUPS))).unwrap_or_default();
        let client = self.client(&running);
        let query = async move {
            let (term, mut options) = (Terms::Is(term_of(group).into()), QueryOptions::default());
            options.timeout = Some(TIMEOUT);
            client.query(&bucket(), INDEX, &term, options).await
        };
        if let Some((Ok(page), look)) = self.ask(node, query).await {
            let names: Vec<_> = page.matches.into_iter().map(|found| found.key).collect();
            self.compare(node, "a query", Some(group), &look, &names).await;
        }
    }

    async fn compare(
        &self,
        node: u32,
        what: &str,
        group: Option<u8>,
        look: &ReadWindow,
        names: &[bytes::Bytes],
    ) {
        self.count_answer();
        let listed: BTreeSet<Option<Key>> = names.iter().map(|name| key_of(name)).collect();
        let expected: Vec<(Key, ListExpectation)> = {
            let book = self.book();
            book.keys().map(|key| (key, book.listed(key, look, group))).collect()
        };
        let keys: BTreeSet<_> = expected.iter().map(|(key, _)| Some(*key)).collect();
        let mut wrong = 0;
        for (key, should) in expected {
            if wrong == WRONG_MAX {
                break;
            }
            let how = match (should, listed.contains(&Some(key))) {
                (ListExpectation::Must, false) => "leaves out",
                (ListExpectation::MustNot, true) if !self.stands(node, key, group).await => "still has",
                _ => continue,
            };
            let text =
                format!("at {:.3} s {what} {how} key {key}{}", look.ended.as_secs_f64(), self.story(key));
            self.note(node, format!("{what} {how} keys"), text);
            wrong += 1;
        }
        if let Some(unknown) = listed.difference(&keys).next() {
            self.note(node, format!("{what} has keys that nobody wrote"), format!("{unknown:?}"));
        }
    }

    /// Whether a read finds a value with this index term. A retried write may have left one.
    async fn stands(&self, node: u32, key: Key, group: Option<u8>) -> bool {
        let Some((_, seen)) = self.read(node, key).await else { return true };
        let book = self.book();
        let of_write =
            |seen: &SiblingId| book.writes(key).get(seen.write as usize).and_then(|write| write.group);
        seen.iter().filter_map(of_write).any(|of| group.is_none_or(|group| group == of))
    }

    /// Runs an operation on each key, with bounded concurrency.
    pub(super) async fn each<F>(
        &self,
        keys: Vec<Key>,
        lanes: usize,
        of: impl Fn(Self, Key) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let (of, keys, mut ends) = (Arc::new(of), Arc::new(keys), Vec::new());
        for lane in 0..lanes {
            let (work, of, keys) = (self.clone(), of.clone(), keys.clone());
            let (done, ended) = tokio::sync::oneshot::channel();
            self.control().spawn("client", async move {
                for key in keys.iter().skip(lane).step_by(lanes) {
                    of(work.clone(), *key).await;
                }
                let _ = done.send(());
            });
            ends.push(ended);
        }
        for ended in ends {
            let _ = ended.await;
        }
    }

    /// Picks a ready node, preferably from `rather`.
    pub(super) fn pick(&self, rng: &mut Rng, rather: &[u32]) -> Option<u32> {
        let is_up = |node: &u32| self.0.cluster.is_serving(*node) && !self.control().is_paused(*node);
        let good: Vec<u32> = rather.iter().copied().filter(is_up).collect();
        let any: Vec<u32> = self.0.cluster.nodes().into_iter().filter(is_up).collect();
        rng.choose(if good.is_empty() { &any } else { &good }).copied()
    }

    /// Checks an owner's row for a key.
    pub(super) fn fault_of_row(&self, key: Key, siblings: &[Sibling]) -> Option<String> {
        let (now, all) = (self.control().elapsed(), self.heard(self.0.cluster.nodes()[0]));
        let found = versions_of(key, siblings);
        let look = ReadWindow { began: now, ended: now, heard: all };
        match found {
            Err(what) => Some(what),
            Ok(found) => {
                let fault = self.book().fault_of(key, &look, &found)?;
                Some(format!("{fault}{}", self.story(key)))
            }
        }
    }
}

const INDEX: &[u8] = b"group_bin";

pub(super) fn bucket() -> Bucket {
    Bucket::new("run").expect("a short name is a good one")
}

pub(super) fn name_of(key: Key) -> Vec<u8> {
    format!("key-{key}").into_bytes()
}

pub(super) fn key_of(name: &[u8]) -> Option<Key> {
    std::str::from_utf8(name).ok()?.rsplit_once("key-")?.1.parse().ok()
}

fn term_of(group: u8) -> Vec<u8> {
    format!("group-{group}").into_bytes()
}

fn group_of(key: Key, version: usize) -> u8 {
    u8::try_from((key as usize + version) % usize::from(GROUPS)).unwrap_or_default()
}

fn request(key: Key, version: u32) -> RequestId {
    RequestId(u128::from(key) << 8 | u128::from(version + 1))
}

fn content(key: Key, version: u32, group: Option<u8>) -> Content {
    let Some(group) = group else { return Content::tombstone() };
    Content {
        value: format!("{key}.{version}").into_bytes(),
        indexes: vec![(INDEX.to_vec(), Some(term_of(group)))],
        ..Content::default()
    }
}

/// The versions of a key in a response.
fn versions(key: Key, fetched: Option<&Fetched>) -> Result<Vec<SiblingId>, String> {
    fetched.map_or_else(|| Ok(Vec::new()), |fetched| versions_of(key, &fetched.siblings))
}

fn versions_of(key: Key, siblings: &[Sibling]) -> Result<Vec<SiblingId>, String> {
    let version = |sibling: &Sibling| {
        let request = sibling.request().0;
        let version = u32::try_from(request & 0xFF).unwrap_or_default().checked_sub(1);
        let version = version.filter(|_| request >> 8 == u128::from(key));
        let version = version.ok_or_else(|| format!("a sibling of request {request}"))?;
        let group = (!sibling.is_deleted()).then(|| group_of(key, version as usize));
        match sibling.content == content(key, version, group) {
            true => Ok(SiblingId { write: version, dot: sibling.vtag() }),
            false => Err(format!("a value that says it is of write {version}, and is not")),
        }
    };
    siblings.iter().map(version).collect()
}

fn nothing_was_done(error: &PutError) -> bool {
    match error {
        PutError::Request(error) => error.nothing_was_done(),
        _ => true,
    }
}
