//! A client of one workload: sends requests, records them in the ledger, and checks each response.

use super::{
    attempts::CallOutcome,
    disturbances::Disturbance,
    ledger::{Freshness, Key, Semantics, Version, Versions, Write, WriteOutcome},
    node::Node,
    site::{CheckResult, LIVENESS_MAX, Site, eventually, within},
    swarm::{DataKind, Evidence},
    workloads::{Failure, KEYS, Quorum, Reading, Receipt, Update, Workload, group_of},
};
use crate::sim::plan::small;
use rondel_core::env::Rng;
use std::{sync::Arc, time::Duration};
use xtask_history::{Operation, Outcome, Request};

/// How often a write looks whether its key is still reserved.
const RESERVATION_POLL: Duration = Duration::from_millis(100);
/// Without a fault, every owner has a write this long after its acknowledgement.
const SLOW_OWNER_MAX: Duration = Duration::from_millis(500);

/// A violation, or else the response to a request.
pub(super) type Checked<T = ()> = CheckResult<Result<T, Failure>>;

/// What clients ask for during an episode, and what they may expect.
#[derive(Debug, Clone, Copy)]
pub(super) struct Contract {
    pub(super) quorum: Quorum,
    pub(super) freshness: Freshness,
    /// Whether a value may be reported as damaged.
    pub(super) allows_damage: bool,
    /// Whether the requests of background clients must succeed too.
    pub(super) is_faultless: bool,
    /// Whether the client gives up slow writes, and repeats them.
    pub(super) abandons_attempts: bool,
    /// Whether some puts of ordinary objects have a condition. The bucket's R must be a majority.
    pub(super) uses_conditions: bool,
}

impl Contract {
    /// Holds while at most one node is impaired.
    pub(super) const DEFAULT: Self = Self {
        quorum: Quorum::Default,
        freshness: Freshness::Current,
        allows_damage: false,
        is_faultless: false,
        abandons_attempts: false,
        uses_conditions: false,
    };
    /// Holds under all faults but a rollback, which takes a moment to detect.
    pub(super) const OWNERS: Self = Self { quorum: Quorum::Owners, ..Self::DEFAULT };
    /// Holds under all faults.
    pub(super) const SLOPPY: Self =
        Self { quorum: Quorum::TwoNodes, freshness: Freshness::Sloppy, ..Self::DEFAULT };
    pub(super) const ALL_OWNERS: Self = Self { quorum: Quorum::AllOwners, ..Self::DEFAULT };

    /// Returns the contract for keys with `n_val` replicas, on which clients race.
    pub(super) fn for_replicas(self, n_val: u8) -> Self {
        match self.quorum {
            _ if n_val >= 3 || self.is_faultless => self,
            Quorum::Owners | Quorum::AllOwners => self,
            // While one owner is down, a sloppy quorum may consist of fallbacks, or of the owner that has just returned.
            Quorum::Default | Quorum::One | Quorum::TwoNodes => {
                let quorum = if n_val == 1 { Quorum::Default } else { self.quorum };
                Self { quorum, freshness: Freshness::Sloppy, ..self }
            }
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Client<'a> {
    /// The cluster whose ledger records the requests. `node` may belong to a cluster that is linked to it.
    pub(super) site: &'a Site,
    pub(super) workload: &'a Arc<dyn Workload>,
    pub(super) node: &'a Arc<Node>,
    pub(super) contract: Contract,
}

impl Site {
    /// Returns a client of each workload.
    pub(super) fn clients<'a>(
        &'a self,
        node: &'a Arc<Node>,
        contract: Contract,
    ) -> impl Iterator<Item = Client<'a>> {
        self.run.workloads.iter().map(move |workload| Client { site: self, workload, node, contract })
    }
}

impl Client<'_> {
    /// Performs a random operation.
    pub(super) async fn step(&self, key: Key, rng: &mut Rng) -> Checked {
        let group = self.groups()[rng.index(self.groups().len())];
        match rng.below(10) {
            0 if self.site.run.pace.is_fast() => Ok(self.read(key).await?.map(drop)),
            0 => Ok(self.read(small(rng, KEYS)).await?.map(drop)),
            1 => self.list(group).await,
            2 => {
                // The manual does not promise that maintenance succeeds.
                let maintained =
                    self.send("maintenance", async |workload, node| workload.maintain(&node).await);
                maintained.await.map(|_| Ok(()))
            }
            3 => {
                // A listing right after a write finds the change still on its way to replicas and indexes.
                let changed = self.change(key, rng).await?;
                Ok(changed.and(self.list(group).await?))
            }
            _ => self.change(key, rng).await,
        }
    }

    /// Puts or deletes a key.
    pub(super) async fn change(&self, key: Key, rng: &mut Rng) -> Checked {
        let profile = self.workload.profile();
        let is_conditional =
            self.contract.uses_conditions && profile.has_ordinary_objects() && rng.chance(0.4);
        if profile.has_blind_puts && rng.chance(0.2) {
            return self.write(Update { is_conditional, ..self.new_put(key, None) }).await;
        }
        let deletes = rng.chance(0.25);
        match self.read(key).await? {
            Ok(read) if deletes && !read.versions.is_empty() => self.delete(key, read).await,
            Ok(read) => self.write(Update { is_conditional, ..self.new_put(key, Some(read)) }).await,
            Err(failure) => Ok(Err(failure)),
        }
    }

    /// Puts a key without a read, on the condition that it is absent if the workload and the contract allow that.
    pub(super) async fn create(&self, key: Key) -> Checked {
        let profile = self.workload.profile();
        if !profile.has_blind_puts {
            return self.overwrite(key).await;
        }
        let is_conditional = self.contract.uses_conditions && profile.has_ordinary_objects();
        self.write(Update { is_conditional, ..self.new_put(key, None) }).await
    }

    /// Replaces all versions of a key.
    pub(super) async fn overwrite(&self, key: Key) -> Checked {
        match self.read(key).await? {
            Ok(read) => self.put(key, Some(read)).await,
            Err(Failure::Damaged(_)) => self.put(key, None).await,
            Err(failure) => Ok(Err(failure)),
        }
    }

    pub(super) async fn put(&self, key: Key, read: Option<Reading>) -> Checked {
        self.write(self.new_put(key, read)).await
    }

    pub(super) async fn delete(&self, key: Key, read: Reading) -> Checked {
        self.write(Update { key, version: None, read: Some(read), is_conditional: false, request_id: None })
            .await
    }

    pub(super) async fn read(&self, key: Key) -> Checked<Reading> {
        let Contract { quorum, freshness, .. } = self.contract;
        let what = format!("a read of key {key}");
        let began = self.now();
        let response =
            self.send(&what, async move |workload, node| workload.read(&node, key, quorum).await).await?;

        if matches!(response, Err(Failure::Conflict)) {
            self.check_conflict(&what, key, began, 0)?;
        }
        if let Ok(reading) = &response {
            self.check_reading(&what, key, reading, began)?;
            if freshness != Freshness::Checkpoint {
                let outcome = Outcome::Read(register_value(&reading.versions));
                self.add_to_history(key, began, Request::Get, outcome);
            }
        }
        Ok(response.map(|reading| Reading { began, ..reading }))
    }

    /// Checks what a request that `began` then has found in a key.
    pub(super) fn check_reading(
        &self,
        what: &str,
        key: Key,
        reading: &Reading,
        began: Duration,
    ) -> CheckResult {
        let Reading { versions, newest, remainder, .. } = reading;
        let freshness = self.contract.freshness;
        let checked = self.site.record(self.workload, key, |record| {
            record.check_read(versions, began, freshness)?;
            newest.map_or(Ok(()), |newest| record.check_newest(versions, newest))
        });
        if let Err(problem) = checked {
            let written = self.site.record(self.workload, key, |record| record.check_written(versions));
            written.map_err(|problem| self.describe(what, &problem))?;
            self.excuse_if_known(key, began, self.describe(what, &problem))?;
        }

        if *remainder != 0 {
            let problem = format!("the counter has {remainder} beyond the sum of its updates");
            self.excuse_if_known(key, began, self.describe(what, &problem))?;
        }
        Ok(())
    }

    /// Passes a violation on, unless it is a known failure. Then the run continues, and the key is suspended.
    pub(super) fn excuse_if_known(&self, key: Key, began: Duration, violation: String) -> CheckResult {
        let bucket = self.workload.profile().name;
        self.site.excuse_if_known(violation, Evidence { bucket, key, since: began })?;
        self.site.record(self.workload, key, |record| record.is_suspended = true);
        Ok(())
    }

    pub(super) async fn list(&self, group: Option<u32>) -> Checked {
        let what = group.map_or_else(|| "a listing".into(), |group| format!("a query for group {group}"));
        let began = self.now();
        let keys =
            match self.send(&what, async move |workload, node| workload.list(&node, group).await).await? {
                Ok(keys) => keys,
                Err(Failure::Conflict) => return Err(self.describe(&what, "it reports a conflict")),
                Err(failure) => return Ok(Err(failure)),
            };

        let freshness = self.contract.freshness;
        let matches = |version: Version| group.is_none_or(|group| group == group_of(version));
        for key in 0..KEYS {
            let checked = match keys.iter().filter(|listed| **listed == key).count() {
                2.. => Err("it is included twice".into()),
                count => self.site.record(self.workload, key, |record| {
                    record.check_listed(count == 1, matches, began, freshness)
                }),
            };
            if let Err(problem) = checked {
                self.excuse_if_known(key, began, self.describe(&what, &format!("key {key}: {problem}")))?;
            }
        }
        Ok(Ok(()))
    }

    /// Returns the arguments of all listings that the workload has.
    pub(super) fn groups(&self) -> &'static [Option<u32>] {
        if self.workload.profile().has_queries { &[None, Some(0), Some(1)] } else { &[None] }
    }

    /// Turns a failure into a violation. The client has already verified that a conflict has a cause.
    pub(super) fn require(&self, what: &str, response: Result<(), Failure>) -> CheckResult {
        match response {
            Ok(()) | Err(Failure::Conflict | Failure::OverLimit) => Ok(()),
            Err(failure) => Err(self.describe(what, &format!("it must succeed, and gives {failure:?}"))),
        }
    }

    pub(super) async fn retry<T>(&self, request: impl AsyncFn() -> Checked<T>) -> CheckResult<T> {
        let what =
            format!("a request in `{}` through node {}", self.workload.profile().name, self.node.number);
        retry(self.site, &what, request).await
    }

    /// Checks all keys and listings of a settled cluster, and sets each key's checkpoint. No other client may run.
    pub(super) async fn checkpoint(&self) -> CheckResult {
        for group in self.groups() {
            self.retry(async || self.list(*group).await).await?;
        }

        for key in 0..KEYS {
            let mut read = self.retry(async || self.read(key).await).await?;
            if self.site.record(self.workload, key, |record| record.is_uncertain() || record.is_suspended) {
                // A write on all owners supersedes the writes with unknown outcomes.
                let thorough = Self { contract: Contract::ALL_OWNERS, ..*self };
                self.retry(async || thorough.overwrite(key).await).await?;
                read = self.retry(async || thorough.read(key).await).await?;
            }
            let checked = self.site.record(self.workload, key, |record| {
                record.check_linearizable().map(|()| record.set_checkpoint(read.versions))
            });
            checked.map_err(|problem| self.describe(&format!("the check of key {key}"), &problem))?;
        }
        Ok(())
    }

    pub(super) fn new_put(&self, key: Key, read: Option<Reading>) -> Update {
        let version = Some(self.site.run.next_version());
        Update { key, version, read, is_conditional: false, request_id: None }
    }

    pub(super) async fn until_writable(&self, key: Key) {
        while self.site.record(self.workload, key, |record| record.is_reserved || record.is_held) {
            self.site.run.control.sleep(RESERVATION_POLL).await;
        }
    }

    pub(super) async fn write(&self, mut update: Update) -> Checked {
        let Update { key, version, is_conditional, .. } = update;
        self.until_writable(key).await;

        // A rewind may have brought a version back that the client has read, and the context does not cover that copy.
        let resumed_at = self.site.record(self.workload, key, |record| record.resumed_at);
        if update.read.as_ref().is_some_and(|read| Some(read.began) < resumed_at) {
            return Ok(Ok(()));
        }

        self.drop_context_if_safe(&mut update);
        let may_repeat = self.may_repeat(&update);
        let reserves_key = may_repeat && self.may_apply_twice(&update);
        let request = register_request(&update);
        let began = self.now();
        let write = self.begin_write(&update);
        let read_at = write.read_at;
        let running = self.operation(began, request, Outcome::Unknown);
        let (index, earlier_token) = self.site.record(self.workload, key, |record| {
            record.is_reserved = reserves_key;
            record.running.extend(running.map(|operation| (record.writes.len(), operation)));
            record.writes.push(write);
            (record.writes.len() - 1, record.highest_token)
        });

        let resends = &self.site.run.attempts.resends;
        let forwards_before = resends.forwards();
        let hedges_before = resends.hedges();
        let what = format!("a write of {version:?} to key {key}");
        let call =
            if may_repeat { self.call(&what, update).await? } else { self.write_once(&what, update).await? };

        let response = call.overall_response();
        match response {
            Err(Failure::Conflict) if is_conditional => self.check_refused_condition(&what, key, index)?,
            Err(Failure::Conflict) => self.check_conflict(&what, key, read_at, 1)?,
            _ => {}
        }
        let token = if let Ok(Receipt::Stored(token)) = response { token } else { None };
        if let Some(token) = token.filter(|token| *token <= earlier_token) {
            return Err(self.describe(&what, &format!("its fencing token {token} follows {earlier_token}")));
        }

        // A touch changes the token that a condition names, but not the value that the history has.
        let is_overtaken_by_touch = response == Err(Failure::Conflict)
            && self.site.record(self.workload, key, |record| record.touches.has_any_since(read_at));
        for (request, outcome) in register_operations(request, &response) {
            self.add_to_history(
                key,
                began,
                request,
                if is_overtaken_by_touch { Outcome::Failed } else { outcome },
            );
        }
        // A fallback that has answered for a slow owner counts towards W, but no read asks it.
        let may_lack_owner = self.contract.is_faultless
            && self.contract.quorum == Quorum::Default
            && resends.hedges() > hedges_before;
        // A removal that says that it has missed members need only have seen what a read would.
        let must_have_seen_all = || {
            self.contract.freshness == Freshness::Current
                && self.site.record(self.workload, key, |record| {
                    record.has_acknowledged(&record.writes[index].replaces, began)
                })
        };
        let outcome = match &response {
            Ok(Receipt::DeletedInPart) if !must_have_seen_all() => WriteOutcome::Unknown,
            Ok(_) if may_lack_owner => WriteOutcome::Acknowledged(self.now() + SLOW_OWNER_MAX),
            Ok(_) => WriteOutcome::Acknowledged(self.now()),
            Err(Failure::Unknown(_)) => WriteOutcome::Unknown,
            Err(_) => WriteOutcome::Refused,
        };
        let is_abandoned = may_repeat && outcome == WriteOutcome::Unknown;
        self.site.record(self.workload, key, |record| {
            record.is_reserved &= !reserves_key;
            record.running.remove(&index);
            record.highest_token = record.highest_token.max(token.unwrap_or(0));
            if outcome != WriteOutcome::Refused {
                record.last_write_at = self.now();
            }
            let write = &mut record.writes[index];
            write.outcome = outcome;
            write.may_be_repeated &= call.is_repeated || is_abandoned || resends.forwards() > forwards_before;
        });
        Ok(call.response.map(drop))
    }

    /// Returns the ledger's entry for a write that begins now.
    fn begin_write(&self, update: &Update) -> Write {
        let semantics = self.workload.profile().semantics;
        let only_adds = semantics == Semantics::Accumulating && update.version.is_some();
        // A node sends an addition to a set to a second coordinator, but no increment.
        let adds_to_set = only_adds && self.workload.profile().data == DataKind::Sets;
        let replaces = update.read.as_ref().filter(|_| !only_adds).map(|read| read.versions.clone());

        Write {
            version: update.version,
            replaces: replaces.unwrap_or_default(),
            read_at: update.read.as_ref().map_or(self.now(), |read| read.began),
            follows: self.follows(update),
            outcome: WriteOutcome::Unknown,
            may_be_repeated: adds_to_set
                || matches!(semantics, Semantics::Siblings | Semantics::LastWriteWins),
        }
    }

    async fn write_once(&self, what: &str, update: Update) -> CheckResult<CallOutcome> {
        let quorum = self.contract.quorum;
        let sent = self.send(what, async move |workload, node| workload.write(&node, update, quorum).await);
        Ok(CallOutcome { response: sent.await?, is_repeated: false })
    }

    /// Returns the time by which another write must be acknowledged to lose against `update`, which begins now.
    fn follows(&self, update: &Update) -> Option<Duration> {
        let now = self.now();
        if self.workload.profile().semantics != Semantics::LastWriteWins {
            return Some(now);
        }

        // A timestamp from the future stays with its key, and only a write that has seen it is certain to exceed it.
        let had_wrong_clock = self.site.run.was_disturbed(Disturbance::WrongClock, Duration::ZERO..=now);
        let by_time = self.site.record(self.workload, update.key, |record| record.stamped_before(now));
        let current_read = update.read.as_ref().filter(|_| self.contract.freshness == Freshness::Current);

        by_time.filter(|_| !had_wrong_clock).max(current_read.map(|read| read.began))
    }

    /// Checks that a key has conditions, and that a write besides the request's `own_writes` may have changed it `since`.
    fn check_conflict(&self, what: &str, key: Key, since: Duration, own_writes: usize) -> CheckResult {
        let has_rival = self.site.record(self.workload, key, |record| {
            record.writes_since(since) > own_writes
                || record.touches.has_any_since(since)
                || !record.covers(since, Freshness::Current)
        });
        if has_rival && self.workload.profile().semantics == Semantics::Linearizable {
            Ok(())
        } else {
            Err(self.describe(what, "it reports a conflict without a concurrent write"))
        }
    }

    /// Checks that the condition of the put with this `index` may have been false for an ordinary key.
    fn check_refused_condition(&self, what: &str, key: Key, index: usize) -> CheckResult {
        let (since, checked) = self.site.record(self.workload, key, |record| {
            let own = &mut record.writes[index];
            own.outcome = WriteOutcome::Refused;
            let since = own.read_at;
            let is_create = own.replaces.is_empty();
            (since, record.check_refusal(is_create, since, self.contract.freshness))
        });

        let Err(problem) = checked else { return Ok(()) };
        let bucket = self.workload.profile().name;
        self.site.excuse_if_known(self.describe(what, &problem), Evidence { bucket, key, since })
    }

    /// Runs a request as a task of the node, so that it dies with the node.
    pub(super) async fn send<T, F>(
        &self,
        what: &str,
        request: impl FnOnce(Arc<dyn Workload>, Arc<Node>) -> F,
    ) -> Checked<T>
    where
        T: std::fmt::Debug + Send + 'static,
        F: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        let run = &self.site.run;
        let request = request(self.workload.clone(), self.node.clone());
        let response = within(&run.control, LIVENESS_MAX, self.node.call(request)).await;
        let response = response.ok_or_else(|| self.describe(what, "the node never responds"))?;

        run.control.note(&self.describe(what, &format!("{response:?}")));
        run.count_request(matches!(response, Ok(_) | Err(Failure::Conflict | Failure::OverLimit)));
        match response {
            Err(Failure::Wrong(problem)) => Err(self.describe(what, &problem)),
            Err(Failure::Damaged(problem)) if !self.contract.allows_damage => {
                Err(self.describe(what, &problem))
            }
            response => Ok(response),
        }
    }

    fn add_to_history(&self, key: Key, invoked: Duration, request: Request, outcome: Outcome) {
        let operation = self.operation(invoked, request, outcome);
        self.site.record(self.workload, key, |record| {
            if record.covers(invoked, Freshness::Current) {
                record.history.extend(operation);
            }
        });
    }

    /// Returns an operation that ends now, if the keys are linearizable.
    fn operation(&self, invoked: Duration, request: Request, outcome: Outcome) -> Option<Operation> {
        let operation = Operation {
            client: self.node.number,
            invoked,
            completed: self.now(),
            request,
            ttl: None,
            outcome,
        };
        (self.workload.profile().semantics == Semantics::Linearizable).then_some(operation)
    }

    pub(super) fn describe(&self, request: &str, result: &str) -> String {
        let bucket = self.workload.profile().name;
        format!("at {:.3?}, {request} in `{bucket}` through node {}: {result}", self.now(), self.node.number)
    }

    pub(super) fn now(&self) -> Duration {
        self.site.run.control.elapsed()
    }
}

/// Repeats a request until it succeeds. A wrong response is not retried.
pub(super) async fn retry<T>(
    site: &Site,
    what: &str,
    request: impl AsyncFn() -> Checked<T>,
) -> CheckResult<T> {
    let control = &site.run.control;
    eventually(control, async || match request().await {
        Ok(Ok(response)) => Ok(Ok(response)),
        Ok(Err(failure)) => {
            Err(format!("at {:.3?}, {what} keeps failing with {failure:?}", control.elapsed()))
        }
        Err(violation) => Ok(Err(violation)),
    })
    .await?
}

fn register_value(versions: &Versions) -> Option<xtask_history::Version> {
    versions.first().map(|version| xtask_history::Version { value: (*version).into(), count: 0, token: 0 })
}

/// Returns what the response to a write says about its register.
fn register_operations(request: Request, response: &Result<Receipt, Failure>) -> Vec<(Request, Outcome)> {
    let found_absent = (Request::Get, Outcome::Read(None));
    match response {
        Ok(Receipt::Stored(_)) => vec![(request, Outcome::Written(0))],
        Ok(Receipt::Deleted | Receipt::DeletedInPart) => vec![(request, Outcome::Deleted)],
        Ok(Receipt::Absent) => vec![found_absent],
        // Either way the key was absent during the request. The delete can't apply later, since its version never returns.
        Ok(Receipt::DeletedOrAbsent) => vec![(request, Outcome::Unknown), found_absent],
        Err(Failure::Unknown(_)) => vec![(request, Outcome::Unknown)],
        Err(Failure::Conflict) => vec![(request, Outcome::Conflict)],
        Err(_) => vec![(request, Outcome::Failed)],
    }
}

fn register_request(update: &Update) -> Request {
    let expected = update.read.as_ref().map(|read| register_value(&read.versions));
    match (update.version.map(u64::from), expected) {
        (Some(value), None) => Request::Set(value),
        (Some(value), Some(None)) => Request::Create(value),
        (Some(value), Some(Some(expected))) => Request::Replace { expected, value },
        (None, expected) => expected.flatten().map_or(Request::Delete, Request::Remove),
    }
}
