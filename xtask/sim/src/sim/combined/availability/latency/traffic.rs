//! The open-loop clients of the oracle of latency: no request waits for an earlier one. The ledger checks every response.

use super::{
    counts::LatencyCounts,
    large_siblings::LargeSiblings,
    promise::{Event, Probe},
};
use crate::sim::{
    combined::{
        client::{Checked, Client, Contract},
        ledger::Version,
        node::Node,
        site::{CheckResult, Site},
        swarm::{DataKind, Knob},
        workloads::{Failure, KEYS, Quorum, Update, Workload, s3},
    },
    plan::small,
};
use futures_util::{StreamExt as _, future::try_join, stream::FuturesUnordered};
use rondel_core::env::Rng;
use std::{
    cell::{Cell, RefCell},
    pin::pin,
    sync::Arc,
    time::Duration,
};
use tokio::sync::Notify;

/// How long requests go on after an event. By then the failure detector has noticed it, and the nodes have reacted.
const AFTERMATH: Duration = Duration::from_secs(4);
/// The requests before an event, of which some are then in flight.
const LEAD_REQUESTS: u32 = 4;
/// Dense traffic is costly, and matters most right after the event. So the gap grows to this part of the time since then.
const THINNING: u32 = 12;
/// The gap grows no further than this.
const THINNED_GAP_MAX: Duration = Duration::from_millis(250);
/// The keys that no client writes. They spread over the ring.
const ABSENT_KEYS: u32 = 32;

pub(super) struct Traffic<'a> {
    site: &'a Site,
    /// The mean time between two requests.
    gap: Duration,
    targets: Vec<Target<'a>>,
    rng: RefCell<Rng>,
    counts: RefCell<LatencyCounts>,
    large_siblings: RefCell<LargeSiblings>,
    /// When a node was last lost or cut off, with the leases that it held.
    host_lost_at: Cell<Option<Duration>>,
}

/// The time around one event.
pub(super) struct Window {
    event: Event,
    /// The nodes that get requests.
    entries: Vec<u32>,
    /// The instant of the event, once it has come.
    event_at: Cell<Option<Duration>>,
    /// Notified when no further client may begin.
    ended: Notify,
}

/// The data that a client uses.
#[derive(Clone, Copy)]
enum Target<'a> {
    /// A workload, with the kinds of its reads and writes.
    Keys(&'a Arc<dyn Workload>, [Probe; 2]),
    Table,
    Entity,
    Bank,
}

impl Window {
    pub(super) fn new(event: Event, entries: &[u32]) -> Self {
        Self { event, entries: entries.to_vec(), event_at: Cell::new(None), ended: Notify::new() }
    }
}

impl<'a> Traffic<'a> {
    pub(super) fn new(site: &'a Site, gap: Duration, rng: Rng) -> Self {
        let others = [
            (DataKind::Tables, Target::Table),
            (DataKind::Entities, Target::Entity),
            (DataKind::Transactions, Target::Bank),
        ];
        let others = others.into_iter().filter(|(data, _)| site.run.scenario.has(*data));
        let mut targets = Vec::from_iter(site.run.workloads.iter().filter_map(Target::of_workload));
        targets.extend(others.map(|(_, target)| target));

        let counts = LatencyCounts::new(targets.iter().flat_map(|target| target.probes()));
        Self {
            site,
            gap,
            targets,
            rng: RefCell::new(rng),
            counts: RefCell::new(counts),
            large_siblings: RefCell::default(),
            host_lost_at: Cell::new(None),
        }
    }

    /// Whether a few concurrent writes can exceed the limit on an object's siblings or size.
    fn has_tight_limits(&self) -> bool {
        let knobs = &self.site.run.scenario.swarm.knobs;
        knobs.get(Knob::Siblings) < 100 || knobs.get(Knob::ObjectBytes) < 1 << 20
    }

    pub(super) fn counts(&self) -> LatencyCounts {
        self.counts.borrow().clone()
    }

    /// Judges requests from shortly before an event that takes no time, until its aftermath has passed.
    pub(super) async fn around(&self, window: Window, event: impl FnOnce()) -> CheckResult {
        let event = async {
            event();
            Ok(())
        };
        self.during(window, event).await
    }

    /// As [`Traffic::around`], for an event that takes time.
    pub(super) async fn during(
        &self,
        window: Window,
        event: impl Future<Output = CheckResult>,
    ) -> CheckResult {
        self.judge_window(&window, self.gap * LEAD_REQUESTS, event, AFTERMATH).await
    }

    /// As [`Traffic::during`], for an event that another one follows at once.
    pub(super) async fn until_end_of(
        &self,
        window: Window,
        event: impl Future<Output = CheckResult>,
    ) -> CheckResult {
        self.judge_window(&window, self.gap * LEAD_REQUESTS, event, Duration::ZERO).await
    }

    /// Judges requests in the aftermath of an event that has happened in this instant.
    pub(super) async fn after(&self, window: Window) -> CheckResult {
        self.judge_window(&window, Duration::ZERO, async { Ok(()) }, AFTERMATH).await
    }

    async fn judge_window(
        &self,
        window: &Window,
        lead: Duration,
        event: impl Future<Output = CheckResult>,
        aftermath: Duration,
    ) -> CheckResult {
        let control = &self.site.run.control;
        let event = async {
            if !lead.is_zero() {
                control.sleep(lead).await;
            }
            control.note(&format!("the event {:?} begins", window.event));
            window.event_at.set(Some(control.elapsed()));
            if window.event.may_lose_host() {
                self.host_lost_at.set(Some(control.elapsed()));
            }

            Box::pin(event).await?;
            if !aftermath.is_zero() {
                control.sleep(aftermath).await;
            }
            window.ended.notify_one();
            Ok(())
        };
        try_join(event, Box::pin(self.keep_sending(window))).await.map(drop)
    }

    /// Sends requests until the window ends, and waits for their responses.
    async fn keep_sending(&self, window: &Window) -> CheckResult {
        let control = &self.site.run.control;
        let mut running = FuturesUnordered::new();
        let mut gap = pin!(control.sleep(Duration::ZERO));
        loop {
            tokio::select! {
                biased;
                () = window.ended.notified() => break,
                Some(judged) = running.next() => judged?,
                () = &mut gap => {
                    let mut rng = self.rng.borrow_mut().fork();
                    gap.set(control.sleep(rng.between(Duration::ZERO, 2 * self.mean_gap(window))));
                    running.push(self.send(window, rng));
                }
            }
        }

        while let Some(judged) = running.next().await {
            judged?;
        }
        Ok(())
    }

    fn mean_gap(&self, window: &Window) -> Duration {
        let now = self.site.run.control.elapsed();
        let since_event = window.event_at.get().map_or(Duration::ZERO, |at| now - at);
        self.gap.max((since_event / THINNING).min(THINNED_GAP_MAX))
    }

    /// Sends the requests of one client.
    async fn send(&self, window: &Window, mut rng: Rng) -> CheckResult {
        let Some(target) = rng.choose(&self.targets).copied() else { return Ok(()) };
        let entry = window.entries[rng.index(window.entries.len())];
        let node = self.site.running(entry).ok_or_else(|| format!("node {entry} does not run"))?;
        let call = Call { traffic: self, window, node: &node, quorum: Quorum::Default };

        let response = match target {
            Target::Keys(workload, probes) => Box::pin(call.use_key(workload, probes, rng)).await,
            Target::Table => call.judge(Probe::Table, Box::pin(self.site.use_resting_item(entry))).await,
            Target::Entity => {
                call.judge(Probe::Entity, Box::pin(self.site.call_entity_patiently(entry, &mut rng))).await
            }
            Target::Bank => {
                let Some(bank) = self.site.bank() else { return Ok(()) };
                call.judge(Probe::Transaction, Box::pin(bank.through(&[entry]).transfer())).await
            }
        };
        response.map(drop)
    }
}

impl<'a> Target<'a> {
    fn of_workload(workload: &'a Arc<dyn Workload>) -> Option<Self> {
        use DataKind::*;

        let probes = match workload.profile().data {
            Objects | Lww | Typed | Search => [Probe::Read, Probe::Write],
            Sets | Maps => [Probe::Read, Probe::Increment],
            Consistent => [Probe::ConsistentRead, Probe::ConsistentWrite],
            S3 => [Probe::S3Read, Probe::S3Write],
            _ => return None,
        };
        Some(Self::Keys(workload, probes))
    }

    fn probes(self) -> Vec<Probe> {
        match self {
            Self::Keys(workload, [read, write]) => {
                let absent = (read == Probe::Read).then_some(Probe::AbsentRead);
                [Some(read), Some(write), absent, query_of(workload.as_ref())].into_iter().flatten().collect()
            }
            Self::Table => vec![Probe::Table],
            Self::Entity => vec![Probe::Entity],
            Self::Bank => vec![Probe::Transaction],
        }
    }
}

/// Returns the kind of a workload's index queries, if it has any. A search also waits for its indexer.
fn query_of(workload: &dyn Workload) -> Option<Probe> {
    match workload.profile().data {
        _ if !workload.profile().has_queries => None,
        DataKind::Search => None,
        DataKind::Consistent | DataKind::S3 => Some(Probe::ConsistentQuery),
        _ => Some(Probe::Query),
    }
}

/// One client's use of an entry node.
struct Call<'a> {
    traffic: &'a Traffic<'a>,
    window: &'a Window,
    node: &'a Arc<Node>,
    quorum: Quorum,
}

impl Call<'_> {
    /// Reads a key, writes it, or does both.
    async fn use_key(
        mut self,
        workload: &Arc<dyn Workload>,
        [read, write]: [Probe; 2],
        mut rng: Rng,
    ) -> Checked {
        let is_ordinary = read == Probe::Read;
        if is_ordinary && self.window.event == Event::Ready && rng.chance(0.5) {
            self.quorum = Quorum::AllOwners;
        } else if is_ordinary && rng.chance(0.4) {
            self.quorum = Quorum::Owners;
        }
        let contract = Contract { quorum: self.quorum, is_faultless: true, ..Contract::DEFAULT };
        let client = Client { site: self.traffic.site, workload, node: self.node, contract };
        // Two keys stay untouched, so that these writes do not mask a loss.
        let key = small(&mut rng, KEYS - 2);

        if let Some(query) = query_of(workload.as_ref()).filter(|_| rng.chance(0.15)) {
            return self.judge(query, client.list(Some(small(&mut rng, 2)))).await;
        }
        match rng.below(6) {
            0 if is_ordinary => {
                let absent = KEYS + small(&mut rng, ABSENT_KEYS);
                Ok(self.judge(Probe::AbsentRead, client.read(absent)).await?.map(drop))
            }
            0 | 1 => Ok(self.judge(read, client.read(small(&mut rng, KEYS))).await?.map(drop)),
            // No read has shown the entry node which owner is silent.
            2 | 3 if workload.profile().has_blind_puts => {
                self.write(&client, write, client.new_put(key, None)).await
            }
            _ => match self.judge(read, client.read(key)).await? {
                Ok(found) => self.write(&client, write, client.new_put(key, Some(found))).await,
                Err(failure) => Ok(Err(failure)),
            },
        }
    }

    async fn write(&self, client: &Client<'_>, probe: Probe, update: Update) -> Checked {
        match (probe, update.version) {
            (Probe::Write, Some(version)) => self.put_object(client, version, update).await,
            (Probe::S3Write, Some(version)) if s3::is_multipart(version) => {
                self.judge(Probe::Multipart, client.write(update)).await
            }
            _ => self.judge(probe, client.write(update)).await,
        }
    }

    /// Judges a put by the size of the object that its replicas receive.
    async fn put_object(&self, client: &Client<'_>, version: Version, update: Update) -> Checked {
        let control = &self.traffic.site.run.control;
        let large_siblings = &self.traffic.large_siblings;
        let key = (client.workload.profile().data, update.key);
        let replaced = update.read.as_ref().map(|read| read.versions.clone()).unwrap_or_default();
        if client.workload.is_large(version) {
            large_siblings.borrow_mut().add(key, version);
        }

        let began = control.elapsed();
        let response = client.write(update).await?;
        let is_large = large_siblings.borrow().was_held(key, began);
        if response.is_ok() {
            large_siblings.borrow_mut().replace(&replaced, control.elapsed());
        }

        self.judge_response(if is_large { Probe::LargeWrite } else { Probe::Write }, began, response)
    }

    /// Sends a request, and fails unless its response keeps the promise.
    async fn judge<T>(&self, probe: Probe, request: impl Future<Output = Checked<T>>) -> Checked<T> {
        let began = self.traffic.site.run.control.elapsed();
        let response = request.await?;
        self.judge_response(probe, began, response)
    }

    /// Fails unless the response that has just arrived keeps the promise.
    fn judge_response<T>(&self, probe: Probe, began: Duration, response: Result<T, Failure>) -> Checked<T> {
        let period = began..self.traffic.site.run.control.elapsed();
        let event = self.window.event;
        self.traffic.counts.borrow_mut().count(event, probe);

        // The next coordinator refuses a write beyond a limit, and can't know whether a silent one has accepted it.
        let is_put = matches!(probe, Probe::Write | Probe::LargeWrite);
        let is_refusable = is_put && event.may_lose_host() && self.traffic.has_tight_limits();
        let failure =
            response.as_ref().err().filter(|it| !is_refusable || !matches!(it, Failure::Unknown(_)));

        let event_at = self.window.event_at.get();
        let Err(problem) = probe.judge(&period, failure, event, event_at, self.traffic.host_lost_at.get())
        else {
            return Ok(response);
        };
        let since_ms = event_at.map_or(0, |at| began.saturating_sub(at).as_millis());
        Err(format!(
            "at {began:.3?}, {since_ms} ms after {event:?}, a request of the kind {probe:?} with the quorum {:?} through \
             node {} {problem}",
            self.quorum, self.node.number
        ))
    }
}
