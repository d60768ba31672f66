//! The archive: a versioned S3 bucket with encryption, object lock, a lifecycle rule, events and replication.
//!
//! Clients ([`load`]) and the outbox's [`transport`] record everything in a [`journal`]. A checkpoint waits for the outbox
//! to drain, checks each version's history against the [`model`], and compares the replica with its source.
//!
//! Each version's history is linearizable, including its bytes, tags and lock. Nothing removes a locked version or
//! weakens its lock, even if all clocks but one are days ahead. A key's events arrive in the order of their sequencers,
//! which follows real time. An accepted loss may drop undelivered events, but a restore must then bring back every
//! version of the backup, and a salvage every acknowledged one.

mod defaults;
mod journal;
mod load;
mod model;
mod procedures;
mod requests;
mod transport;

pub(super) use journal::Contents;
pub(super) use procedures::form_remote;
pub(super) use requests::download;

use super::{
    Episode,
    client::{Checked, retry},
    node::Node,
    site::{CheckResult, LIVENESS_MAX, Run, Site, within},
    workloads::{Failure, s3::owner},
};
use journal::{Id, Journal};
use model::State;
use parking_lot::{Mutex, MutexGuard};
use requests::{Action, Outcome};
use rondel_core::{env::Rng, testing::Control};
use rondel_s3::{Keyring, Settings, Store};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    sync::Arc,
    time::Duration,
};
use transport::LossyTransport;

pub(super) const BUCKET: &str = "archive";
const KEYS: u32 = 2;
const DAY: Duration = Duration::from_hours(24);
const OLD_KEY: [u8; 32] = [1; 32];
const NEW_KEY: [u8; 32] = [2; 32];

/// The archive of one cluster.
#[derive(Clone, Copy)]
pub(super) struct Archive<'a> {
    site: &'a Site,
    state: &'a ArchiveState,
    /// The nodes that get the requests; `None` for all members.
    nodes: Option<&'a [u32]>,
}

/// What the clients and transports of one cluster share.
pub(super) struct ArchiveState {
    control: Control,
    /// The only node of the cluster that has the replica. No fault affects it.
    remote: Arc<Node>,
    /// The name of the replica's bucket.
    replica: String,
    journal: Mutex<Journal>,
    rng: Mutex<Rng>,
    /// The master keys in each node's key file.
    master_keys: Mutex<&'static [[u8; 32]]>,
    /// When the transport's last outage ends; `None` while the transport is reliable.
    outage_end: Mutex<Option<Duration>>,
    /// The versions whose tags or lock a restore may have taken back. The replica may keep its newer ones.
    reverted: Mutex<BTreeSet<Id>>,
    /// The delete markers that events attribute to the lifecycle rule.
    expiry_markers: Mutex<BTreeSet<Id>>,
}

impl ArchiveState {
    /// Returns the state for a new cluster, if the run has an archive.
    pub(super) fn new(run: &Run) -> Option<Arc<Self>> {
        let remote = run.remote.get()?.upgrade()?;
        let replica = format!("replica-{}", run.next_version());
        Some(Arc::new(Self {
            control: run.control.clone(),
            remote,
            rng: Mutex::new(run.control.rng(&replica)),
            replica,
            journal: Mutex::default(),
            master_keys: Mutex::new(&[OLD_KEY]),
            outage_end: Mutex::default(),
            reverted: Mutex::default(),
            expiry_markers: Mutex::default(),
        }))
    }

    /// Gives a new process its keys, and starts its outbox.
    pub(super) fn attach(self: &Arc<Self>, node: &Node) {
        node.s3().use_small_pages();
        node.s3().set_keyring(keyring(*self.master_keys.lock()));

        let transport = LossyTransport { source: node.s3().clone(), state: self.clone() };
        node.cluster.env().spawn("s3-outbox", node.s3().clone().deliver_outbox(Arc::new(transport)));
    }

    /// Returns the true Unix time.
    fn now(&self) -> Duration {
        self.control.true_time()
    }

    fn rng(&self) -> Rng {
        self.rng.lock().fork()
    }
}

impl Site {
    pub(super) fn archive(&self) -> Option<Archive<'_>> {
        self.archive.as_deref().map(|state| Archive { site: self, state, nodes: None })
    }

    /// Runs `work` if the run has an archive.
    pub(super) async fn with_archive<'a>(
        &'a self,
        work: impl AsyncFnOnce(Archive<'a>) -> CheckResult,
    ) -> CheckResult {
        let Some(archive) = self.archive() else { return Ok(()) };
        Box::pin(work(archive)).await.map_err(|violation| format!("in the archive, {violation}"))
    }
}

impl<'a> Archive<'a> {
    pub(super) fn through(self, nodes: &'a [u32]) -> Self {
        Self { nodes: Some(nodes), ..self }
    }

    /// Checks the journal before an episode that destroys data or leaves the cluster behind.
    pub(super) async fn prepare_for(self, episode: Episode) -> CheckResult {
        let loses_rows = matches!(episode, Episode::LoseRange | Episode::LoseChunk | Episode::LoseMajority);
        if loses_rows || matches!(episode, Episode::RestoreIntoNew | Episode::RestoreAndLink) {
            self.checkpoint().await?;
        }
        self.journal().expects_loss = loses_rows;
        Ok(())
    }

    /// Checks the bucket, its events and its replica. All nodes must be up, and no other client may run.
    pub(super) async fn checkpoint(self) -> CheckResult {
        let expects_loss = self.journal().expects_loss;
        if expects_loss {
            self.resync().await?;
        }
        self.settle_unknown_outcomes().await?;

        let (contents, began) = self.read_when_drained().await?;
        self.journal().observe(&contents, began, self.state.now());
        self.journal().check(&contents, began)?;
        self.journal().set_checkpoint(contents.clone());
        self.journal().expects_loss = false;

        self.check_replica(&contents).await
    }

    /// Writes to each key with an undecided request, which then can no longer take effect.
    async fn settle_unknown_outcomes(self) -> CheckResult {
        for key in 0..KEYS {
            let is_undecided =
                self.journal().recent().iter().any(|it| it.key == key && it.outcome == Outcome::Unknown);
            if is_undecided {
                self.write_until_done(key, Action::Put(State::default())).await?;
            }
        }
        Ok(())
    }

    /// Returns the contents, which a listing must confirm, and when their read began. All their events have been delivered.
    async fn read_when_drained(self) -> CheckResult<(Contents, Duration)> {
        self.drain().await?;
        let began = self.state.now();
        let contents = self.read_all().await?;

        let mut expected = Vec::new();
        for key in 0..KEYS {
            let newest_first = contents.keys().rev().filter(|id| id.0 == key);
            expected.extend(newest_first.enumerate().map(|(index, id)| (*id, index == 0)));
            self.get(key, None).await?;
        }

        let listed = self.insist("a listing", |store| requests::list(store, 1 + contents.len() / 2)).await?;
        if listed != expected {
            return Err(format!("a listing has {listed:?}, not {expected:?}"));
        }
        Ok((contents, began))
    }

    async fn drain(self) -> CheckResult {
        *self.state.outage_end.lock() = None;
        self.insist("draining the outbox", async |store| match &store.backlogs().await?[..] {
            [one, other] if one.keys + other.keys == 0 => Ok(()),
            backlogs => Err(Failure::Refused(format!("{backlogs:?}"))),
        })
        .await
    }

    async fn check_replica(self, contents: &Contents) -> CheckResult {
        let remote = &self.state.remote;
        let replica = remote.call(requests::read_all(remote.s3().clone(), self.state.replica.clone())).await;
        let replica = replica.map_err(|failure| format!("reading the replica fails: {failure:?}"))?;

        let expiry_markers = self.state.expiry_markers.lock().clone();
        if let Some(id) = expiry_markers.iter().find(|id| replica.contains_key(id)) {
            return Err(format!("the replica has the lifecycle rule's delete marker {id:?}"));
        }

        // The serial tells such markers, also if they were restored and so have no event in this cluster.
        let is_replicated = |id: &Id| id.1 & u128::from(u64::MAX) != u128::from(u64::MAX);
        for (id, state) in contents.iter().filter(|(id, _)| is_replicated(id)) {
            let is_reverted = self.state.reverted.lock().contains(id);
            match replica.get(id) {
                Some(copy) if copy == state || is_reverted && copy.payload == state.payload => {}
                copy => return Err(format!("version {id:?} is {state:?}, and its replica is {copy:?}")),
            }
        }
        Ok(())
    }

    async fn read_all(self) -> CheckResult<Contents> {
        self.insist("reading all versions", |store| requests::read_all(store, BUCKET.into())).await
    }

    /// Repeats a write until it succeeds, or finds that its version is gone.
    async fn write_until_done(self, key: u32, action: Action) -> CheckResult {
        retry(self.site, &format!("{action:?}"), async || match self.write(key, action).await? {
            Outcome::Done(_) | Outcome::Absent => Ok(Ok(())),
            outcome => Ok(Err(Failure::Refused(format!("{outcome:?}")))),
        })
        .await
    }

    /// Repeats a request until it succeeds.
    async fn insist<T, F>(self, what: &str, request: impl Fn(Store) -> F) -> CheckResult<T>
    where
        T: Debug + Send + 'static,
        F: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        retry(self.site, what, async || self.send(what, &request).await).await
    }

    /// Sends a request to a random node that serves.
    async fn send<T, F>(self, what: &str, request: impl FnOnce(Store) -> F) -> Checked<T>
    where
        T: Debug + Send + 'static,
        F: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        let mut serving = self.nodes.map_or_else(|| self.site.cluster.nodes(), <[u32]>::to_vec);
        serving.retain(|number| self.site.cluster.is_serving(*number));
        let node = self.state.rng().choose(&serving).and_then(|number| self.site.running(*number));
        let Some(node) = node else { return Ok(Err(Failure::refused("no node serves"))) };

        let control = &self.state.control;
        let response = within(control, LIVENESS_MAX, node.call(Box::pin(request(node.s3().clone())))).await;
        let response = response.unwrap_or_else(|| Err(Failure::wrong("the node never responds")));

        let report =
            format!("at {:.3?}, {what} through node {} gives {response:?}", control.elapsed(), node.number);
        control.note(&format!("archive: {report}"));
        match response {
            Err(Failure::Wrong(_) | Failure::Damaged(_)) => Err(report),
            response => Ok(response),
        }
    }

    fn journal(self) -> MutexGuard<'a, Journal> {
        self.state.journal.lock()
    }
}

/// Returns the documents of a new bucket with object lock.
fn bucket_documents() -> BTreeMap<String, String> {
    let mut settings = Settings::default();
    settings.has_object_lock = true;

    let mut documents = BTreeMap::new();
    settings.store(&mut documents);
    documents
}

fn keyring(keys: &[[u8; 32]]) -> Keyring {
    let lines: Vec<_> = keys.iter().copied().map(Keyring::line).collect();
    Keyring::parse(&lines.join("\n")).expect("the keyring has written these lines")
}
