//! The episode on objects: clients with every kind of quorum, a minute of faults, and the checks of the stored rows.
//!
//! Its faults may destroy disks, and take nodes out of service permanently. The other episodes end with all members running.

mod check;
mod client;
mod value;

use crate::sim::{
    combined::{driver::Driver, site::CheckResult},
    history::{Key, SiblingId, ids},
    operator,
    plan::{FAULTS, Plan},
    run::{STILL_IN_A_MILLION, Violation},
    tally::{self, Tally},
};
use bytes::Bytes;
use check::{Evidence, FinalRow};
use client::{Record, Worker, bucket, key_bytes, read_all, write_through};
use parking_lot::Mutex;
use rondel_core::{
    proto::{Msg, id::Position},
    ring::position_of,
    store::row::Body,
    testing::{Control, RowKind, StoredRow, TestCluster, nemesis::FaultKind},
    vnode::Vnode,
};
use rondel_kv::{KvVnode, Object, view};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// The interval at which the ready nodes are sampled.
const WATCH_EVERY: Duration = Duration::from_millis(10);
/// How long nodes may take to come back once everything is healed.
const RETURN_MAX: Duration = Duration::from_secs(180);
/// The longest time that read repair takes.
const REPAIR_WAIT: Duration = Duration::from_secs(8);
/// How long owners may differ once everything is healed.
const EXCHANGE_MAX: Duration = Duration::from_secs(120);
/// The maximum number of rounds of reading all keys until the owners converge.
const ROUNDS_MAX: u32 = 4;
/// The error text of a read that fails because a node that is down may hold the only replica of a write.
const KEPT_BY_THE_DEAD: &str = "it keeps writes for an owner of the key, and is down";
/// How long a key may be unreadable after healing. A possibly stale owner may not answer "not found" for a minute.
const UNREADABLE_MAX: Duration = Duration::from_secs(75);
/// One fault often violates an invariant for many keys.
const VIOLATIONS_SHOWN: usize = 8;

/// The set of responding nodes, recorded at each change.
type Watch = Vec<(Duration, BTreeSet<u32>)>;

impl Driver {
    pub(in crate::sim::combined) async fn race_on_objects(&mut self) -> CheckResult {
        let episode = ObjectEpisode {
            control: self.control.clone(),
            plan: Arc::new(self.run.plan.clone()),
            cluster: self.site.cluster.clone(),
            record: Record::default(),
            tally: Tally::default(),
            watch: Arc::default(),
        };
        let violations = episode.play().await;
        self.operations = episode.record.take();

        let mut shown = Vec::from_iter(violations.iter().take(VIOLATIONS_SHOWN).map(Violation::to_string));
        if violations.len() > shown.len() {
            shown.push(format!("… and {} more", violations.len() - shown.len()));
        }
        if shown.is_empty() { Ok(()) } else { Err(shown.join("\n  ")) }
    }
}

struct ObjectEpisode {
    control: Control,
    plan: Arc<Plan>,
    cluster: TestCluster,
    record: Record,
    tally: Tally,
    watch: Arc<Mutex<Watch>>,
}

impl ObjectEpisode {
    async fn play(&self) -> Vec<Violation> {
        self.control.net().set_links(self.plan.link.clone());
        self.control.let_threads_stand_still(STILL_IN_A_MILLION);
        self.cluster.form().await;
        let owners = self.owners();
        let watching = self.spawn_watch();
        let until = self.control.elapsed() + FAULTS;
        let mut workers = Vec::new();
        for number in 0..self.plan.clients {
            let worker = Worker::new(&self.cluster, &self.record, &self.plan, number);
            let (done, ended) = tokio::sync::oneshot::channel();
            self.control.spawn("client", async move {
                worker.run(until).await;
                let _ = done.send(());
            });
            workers.push(ended);
        }
        for client in 0..if self.plan.data_types { tally::CLIENTS } else { 0 } {
            let (done, ended) = tokio::sync::oneshot::channel();
            let work = self.tally.clone().work(self.cluster.clone(), client, until, tally::PAUSE_MAX);
            self.control.spawn("client of data types", async move {
                work.await;
                let _ = done.send(());
            });
            workers.push(ended);
        }
        let (operated, operator_done) = tokio::sync::oneshot::channel();
        let (cluster, plan) = (self.cluster.clone(), self.plan.clone());
        self.control.spawn("operator", async move {
            operator::operate(&cluster, &plan.changes, until).await;
            let _ = operated.send(());
        });
        self.plan.schedule.play(&self.cluster, &self.plan.link).await;
        let _ = operator_done.await;
        for worker in workers {
            // A worker that panicked has ended the whole simulation.
            let _ = worker.await;
        }
        let mut violations = Vec::new();
        let mut out = match self.heal().await {
            Ok(out) => out,
            Err(violation) => return vec![violation],
        };
        if let Err(unfinished) = operator::finish(&self.cluster, &self.plan.changes).await {
            return vec![Violation(unfinished)];
        }
        violations.extend(self.write_through_all(&out).await);
        if let Err(unsettled) = self.cluster.settle_without(&out).await {
            violations.push(Violation(unsettled.to_string()));
        }
        out.extend(self.still_refilled(&out));
        let owners = if self.plan.changes.is_empty() { owners } else { self.owners() };
        violations.extend(self.agree_unread(&owners, &out).await);
        if self.plan.data_types {
            violations.extend(self.tally.check(&self.cluster).await);
        }
        violations.extend(self.losses_without_a_cause());
        let handed_over = match self.rows(&out).await {
            Ok(rows) => rows,
            Err(violation) => {
                violations.push(violation);
                Vec::new()
            }
        };
        let (rows, reads) = self.agree(&owners, &out).await;
        watching.abort();
        violations.extend(reads);
        violations.extend(self.read_through_all(&rows, &out).await);
        let evidence = Evidence {
            plan: &self.plan,
            operations: &self.record.peek(),
            owners: &owners,
            watch: &self.watch.lock(),
            out: &out,
            handed_over: &handed_over,
            rows: &rows,
        };
        violations.extend(check::all(&evidence));
        violations
    }

    /// Finds stores that reported data as lost although no fault explains it. This is a bug even if other replicas had
    /// the data.
    fn losses_without_a_cause(&self) -> Vec<Violation> {
        let faults = self.plan.schedule.0.iter();
        let unreadable = faults.filter_map(|fault| match fault.kind {
            FaultKind::ReadErrors { node, .. } => Some(node),
            _ => None,
        });
        let excused: BTreeSet<u32> = unreadable.chain(self.plan.schedule.destroys()).collect();
        let mut lacking = self.cluster.started_lacking();
        lacking.retain(|node| self.cluster.nodes().contains(node) && !excused.contains(node));
        let told = |node| Violation(format!("node {node} started without rows that nothing has destroyed"));
        lacking.into_iter().map(told).collect()
    }

    /// The owners of each key.
    fn owners(&self) -> BTreeMap<Key, BTreeSet<u32>> {
        let n = usize::from(self.plan.n_val);
        let of = |key: Key| (key, self.cluster.owners_of_first(n, position(key)).into_iter().collect());
        (0..self.plan.keys()).map(of).collect()
    }

    fn spawn_watch(&self) -> rondel_core::env::TaskHandle {
        let (cluster, watch) = (self.cluster.clone(), self.watch.clone());
        self.control.spawn("watch", async move {
            let mut starts = BTreeMap::new();
            loop {
                // A node that has restarted since the last sample was down in between.
                let mut is_same = |node| {
                    let now = cluster.control().starts(node);
                    starts.insert(node, now).is_none_or(|before| before == now)
                };
                let mut nodes = cluster.nodes();
                nodes.retain(|node| is_same(*node) && cluster.answers_members(*node));
                let serving: BTreeSet<u32> = nodes.into_iter().collect();
                let now = cluster.control().elapsed();
                {
                    let mut watch = watch.lock();
                    if watch.last().is_none_or(|(_, before)| *before != serving) {
                        watch.push((now, serving));
                    }
                }
                cluster.control().sleep(WATCH_EVERY).await;
            }
        })
    }

    /// Restarts every node that can return, and returns those that must stay out of service.
    async fn heal(&self) -> Result<Vec<u32>, Violation> {
        let cluster = &self.cluster;
        let destroyed = self.plan.schedule.destroys();
        let until = self.control.elapsed() + RETURN_MAX;
        for node in cluster.nodes() {
            if !self.control.is_running(node) || cluster.refusal(node).is_some() {
                cluster.restart(node);
            }
        }
        loop {
            operator::see_off(cluster, &self.plan.changes);
            let missing: Vec<u32> =
                cluster.nodes().into_iter().filter(|node| !cluster.is_serving(*node)).collect();
            for node in missing.iter().filter(|node| !destroyed.contains(node)) {
                if let Some(why) = cluster.refusal(*node) {
                    let text = format!("node {node} has lost nothing and does not come back: {why}");
                    return Err(Violation(text));
                }
            }
            let settled =
                missing.iter().all(|node| destroyed.contains(node) && cluster.refusal(*node).is_some());
            if settled {
                break;
            }
            if self.control.elapsed() > until {
                return Err(Violation(format!("nodes {missing:?} do not come back, and do not say why")));
            }
            self.control.sleep(Duration::from_millis(200)).await;
        }
        // The others may still detect that a returning node must go out of service.
        self.control.sleep(Duration::from_secs(10)).await;
        operator::see_off(cluster, &self.plan.changes);
        let out: Vec<u32> = cluster.nodes().into_iter().filter(|node| !cluster.is_serving(*node)).collect();
        match out.iter().find(|node| !destroyed.contains(node)) {
            Some(node) => Err(Violation(format!("node {node} has lost nothing and has withdrawn"))),
            None => Ok(out),
        }
    }

    /// Checks that every node accepts writes again.
    async fn write_through_all(&self, out: &[u32]) -> Vec<Violation> {
        let mut worker = Worker::new(&self.cluster, &self.record, &self.plan, u32::MAX);
        let mut violations = Vec::new();
        for node in self.cluster.nodes().into_iter().filter(|node| !out.contains(node)) {
            let until = self.control.elapsed() + UNREADABLE_MAX;
            let mut done = false;
            while !done && self.control.elapsed() < until {
                // Blind writes are refused once a key has too many siblings.
                read_all(&mut worker, 0, 0).await;
                write_through(&mut worker, node, 0).await;
                done = self.record.last_is_done();
                self.control.sleep(Duration::from_secs(1)).await;
            }
            if !done {
                violations.push(Violation(format!("node {node} takes no writes though all is healed")));
            }
        }
        violations
    }

    /// Waits until the remaining owners converge without reads.
    async fn agree_unread(&self, owners: &BTreeMap<Key, BTreeSet<u32>>, out: &[u32]) -> Vec<Violation> {
        let until = self.control.elapsed() + EXCHANGE_MAX;
        loop {
            let unequal = match self.rows(out).await {
                Ok(rows) => check::unequal(&rows, owners, out),
                Err(violation) => return vec![violation],
            };
            if unequal.is_empty() {
                return Vec::new();
            }
            if self.control.elapsed() > until {
                let keys: Vec<Key> = unequal.into_keys().collect();
                return vec![Violation(format!(
                    "the owners of keys {keys:?} stay different unless they are read"
                ))];
            }
            self.control.sleep(Duration::from_secs(5)).await;
        }
    }

    /// Reads every key from all remaining owners until they converge.
    async fn agree(
        &self,
        owners: &BTreeMap<Key, BTreeSet<u32>>,
        out: &[u32],
    ) -> (Vec<FinalRow>, Vec<Violation>) {
        let mut worker = Worker::new(&self.cluster, &self.record, &self.plan, u32::MAX);
        let mut keys: BTreeSet<Key> = owners.keys().copied().collect();
        let mut violations = Vec::new();
        for round in 1.. {
            for key in std::mem::take(&mut keys) {
                let left = owners[&key].iter().filter(|owner| !out.contains(owner)).count();
                let left = u8::try_from(left).unwrap_or(u8::MAX);
                let is_read = left == 0 || self.read(&mut worker, key, left).await;
                // Reads may fail until a dead node that held hints is removed, since they could be stale.
                let may_fail = !out.is_empty() && self.record.last_was_refused(KEPT_BY_THE_DEAD);
                if !is_read && !may_fail {
                    violations.push(Violation(format!("key {key} can't be read though all is healed")));
                }
            }
            self.control.sleep(REPAIR_WAIT).await;
            let rows = match self.rows(out).await {
                Ok(rows) => rows,
                Err(violation) => {
                    violations.push(violation);
                    return (Vec::new(), violations);
                }
            };
            keys.extend(check::unequal(&rows, owners, out).into_keys());
            if keys.is_empty() || round >= ROUNDS_MAX || !violations.is_empty() {
                return (rows, violations);
            }
        }
        unreachable!("rounds are bounded")
    }

    /// Whether every node that is left lists exactly the keys that have a value, and reads them as their owners have them.
    async fn read_through_all(&self, rows: &[FinalRow], out: &[u32]) -> Vec<Violation> {
        let operations = self.record.peek();
        let deletes: BTreeSet<_> =
            operations.iter().filter_map(|operation| operation.what.deletes()).collect();
        let owned = rows.iter().filter(|row| row.kept == check::KeptAs::Owned);
        let held: BTreeMap<Key, &FinalRow> = owned.map(|row| (row.key, row)).collect();
        let is_there = |row: &&FinalRow| row.siblings.iter().any(|seen| !deletes.contains(&seen.write));
        let live: BTreeSet<Key> = held.values().copied().filter(is_there).map(|row| row.key).collect();
        // Nodes that are still rebuilding also serve what they have.
        let is_refilled = |node: &u32| out.contains(node) && self.cluster.is_serving(*node);
        let others: Vec<u32> = self.cluster.nodes().into_iter().filter(|node| !is_refilled(node)).collect();
        let refilled = match self.rows(&others).await {
            Ok(rows) => rows,
            Err(violation) => return vec![violation],
        };
        let perhaps: BTreeSet<Key> = refilled.iter().filter(is_there).map(|row| row.key).collect();
        // Tombstones may have been collected in between.
        let values = |seen: &[SiblingId]| &ids(seen) - &deletes;
        let (mut violations, mut otherwise) = (Vec::new(), Vec::new());
        for node in self.cluster.nodes().into_iter().filter(|node| !out.contains(node)) {
            let worker = Worker::new(&self.cluster, &self.record, &self.plan, u32::MAX);
            match worker.list(node).await {
                Some(listed) if !live.is_subset(&listed) || !listed.is_subset(&(&live | &perhaps)) => {
                    violations.push(Violation(format!(
                        "node {node} leaves keys {:?} out of its list, and still has {:?}",
                        &live - &listed,
                        &(&listed - &live) - &perhaps
                    )));
                }
                None if out.is_empty() => {
                    violations.push(Violation(format!("node {node} can't list keys though all is healed")));
                }
                _ => {}
            }
            for (key, row) in &held {
                let Some(seen) = worker.see(node, *key).await else { continue };
                let (read, held) = (values(&seen), values(&row.siblings));
                if read != held {
                    otherwise.push((node, *key, read, held));
                }
            }
        }
        if !out.is_empty() && !otherwise.is_empty() {
            // The fallback for a lost owner may hold the only replica of an unacknowledged write. Read repair now
            // brings it to the remaining owners.
            self.control.sleep(REPAIR_WAIT).await;
            let rows = match self.rows(out).await {
                Ok(rows) => rows,
                Err(violation) => return vec![violation],
            };
            otherwise.retain_mut(|(_, key, read, held)| {
                let mut owned = rows.iter().filter(|row| row.key == *key && row.kept == check::KeptAs::Owned);
                *held = owned.next().map(|row| values(&row.siblings)).unwrap_or_default();
                read != held || owned.any(|row| values(&row.siblings) != *read)
            });
        }
        violations.extend(otherwise.into_iter().map(|(node, key, read, held)| {
            Violation(format!("node {node} reads writes {read:?} of key {key}, and its owners have {held:?}"))
        }));
        violations
    }

    async fn read(&self, worker: &mut Worker, key: Key, owners: u8) -> bool {
        let until = self.control.elapsed() + UNREADABLE_MAX;
        while self.control.elapsed() < until {
            read_all(worker, key, owners).await;
            if self.record.last_is_done() {
                return true;
            }
            self.control.sleep(Duration::from_secs(1)).await;
        }
        false
    }

    /// The nodes whose rebuild waits for owners that are out of service. Their contents are not checked.
    fn still_refilled(&self, out: &[u32]) -> Vec<u32> {
        let lacks = |node: &u32| {
            let cluster = self.cluster.running(*node);
            cluster.is_some_and(|cluster| cluster.status().store.stats.gap_ppm > 0)
        };
        let waits = |node: &u32| !out.is_empty() && !out.contains(node) && lacks(node);
        self.cluster.nodes().into_iter().filter(waits).collect()
    }

    /// The rows of every remaining node.
    async fn rows(&self, out: &[u32]) -> Result<Vec<FinalRow>, Violation> {
        let mut rows = Vec::new();
        for node in self.cluster.nodes().into_iter().filter(|node| !out.contains(node)) {
            let kept = self.cluster.rows(node).await;
            let kept = kept.map_err(|error| {
                Violation(format!("the rows of node {node} can't be read at the end: {error}"))
            })?;
            for row in kept.iter().filter(|row| row.service == KvVnode::NAME && !has_damaged_key(row)) {
                rows.push(final_row(node, row)?);
            }
        }
        Ok(rows)
    }
}

/// Whether the row's key is corrupt, which shows as a key at the wrong position.
fn has_damaged_key(row: &StoredRow) -> bool {
    let is_unreadable = matches!(row.kind, RowKind::Item { row: Err(_), .. });
    is_unreadable && key_of(row).is_none_or(|key| position(key) != row.position)
}

fn position(key: Key) -> Position {
    let bucket = bucket();
    position_of(&[bucket.kind(), bucket.name(), &key_bytes(key)])
}

fn key_of(row: &StoredRow) -> Option<Key> {
    let digits = row.key.split(|byte| *byte == b'-').next_back()?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

fn final_row(node: u32, row: &StoredRow) -> Result<FinalRow, Violation> {
    let Some(key) = key_of(row) else {
        return Err(Violation(format!("node {node} keeps a row that nobody wrote: {:?}", row.key)));
    };
    let (mut kept, mut siblings, mut context) = (check::KeptAs::Hint, Vec::new(), None);
    if let RowKind::Item { owned, row: item } = &row.kind {
        kept = if *owned { check::KeptAs::Owned } else { check::KeptAs::Stray };
        match item.as_ref().map(|row| &row.body) {
            Ok(Body::Item(bytes)) => {
                let object = object(bytes)
                    .map_err(|what| Violation(format!("node {node} keeps {what} under key {key}")))?;
                siblings = object.0;
                context = Some(object.1);
            }
            Ok(Body::Hole) | Err(_) => kept = check::KeptAs::Unreadable,
        }
    }
    Ok(FinalRow { node, key, kept, siblings, context })
}

fn object(bytes: &Bytes) -> Result<(Vec<SiblingId>, rondel_kv::Context), String> {
    let object = Msg::<Object>::from_bytes(bytes.clone()).map_err(|bad| bad.to_string())?;
    Ok((value::siblings(&view(&object, 0))?, Object::context(&object)))
}
