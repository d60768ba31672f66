//! The archive's clients: they draw requests, race them on one version, and record the responses in the journal.

use super::{
    Archive, BUCKET, DAY, KEYS,
    journal::{ALL_IDS, Id, Observation, Request},
    model::{Change, Fact, State},
    requests::{self, Action, Outcome},
};
use crate::sim::combined::{ledger::Key, site::CheckResult, workloads::Failure};
use futures_util::future::{try_join, try_join_all};
use rondel_s3::{Lock, Retention, RetentionMode};
use std::{cell::Cell, time::Duration};

/// The longest pause between the races of a background client.
const PAUSE_MAX: Duration = Duration::from_secs(8);
const OUTAGE_MAX: Duration = Duration::from_secs(30);
/// Retentions end during an episode, within the reach of a skewed clock, during the audit, or only at its end.
const RETENTIONS: [Duration; 4] =
    [Duration::from_secs(20), Duration::from_secs(200), DAY, DAY.saturating_mul(30)];
/// The number of consecutive puts that moves versions from the head to a page.
const PUTS_PER_SPILL: usize = 3;

impl Archive<'_> {
    /// Runs two clients until `is_over`, so that one goes on while the other waits for an impaired node.
    pub(in crate::sim::combined) async fn keep_busy(self, is_over: &Cell<bool>) -> CheckResult {
        let client = async || {
            while !is_over.get() {
                self.race().await?;
                self.state.control.sleep(self.state.rng().between(Duration::ZERO, PAUSE_MAX)).await;
            }
            CheckResult::Ok(())
        };
        try_join(client(), client()).await.map(drop)
    }

    pub(in crate::sim::combined) async fn races(self, count: usize) -> CheckResult {
        for _ in 0..count {
            self.race().await?;
        }
        Ok(())
    }

    /// Sends up to three requests at once, which concern the same version or its key. They may fail.
    async fn race(self) -> CheckResult {
        let mut rng = self.state.rng();
        let outage = if rng.chance(0.1) { rng.between(Duration::ZERO, OUTAGE_MAX) } else { Duration::ZERO };
        let outage_end = Some(self.state.now() + outage).max(*self.state.outage_end.lock());
        *self.state.outage_end.lock() = outage_end;

        // The first key gets most versions, so that it has several pages.
        let key = if rng.chance(0.75) { 0 } else { KEYS - 1 };
        let known: Vec<_> = self.journal().known.clone().into_iter().filter(|(id, _)| id.0 == key).collect();
        let target = if rng.chance(0.3) { known.last() } else { rng.choose(&known) };
        let Some(&(id, state)) = target else {
            return self.write(key, Action::Put(self.new_object())).await.map(drop);
        };

        try_join_all((0..2 + rng.below(2)).map(|_| self.step(id, state))).await.map(drop)
    }

    /// Checks that puts succeed without a retry.
    pub(in crate::sim::combined) async fn expect_progress(self) -> CheckResult {
        for _ in 0..PUTS_PER_SPILL {
            let state = State { lock: Lock::default(), ..self.new_object() };
            let outcome = self.write(0, Action::Put(state)).await?;
            if !matches!(outcome, Outcome::Done(_)) {
                return Err(format!("a put must succeed, and is {outcome:?}"));
            }
        }
        Ok(())
    }

    pub(super) async fn write(self, key: Key, action: Action) -> CheckResult<Outcome> {
        let began = self.state.now();
        let index = self.journal().requests.len();
        self.journal().requests.push(Request {
            key,
            action,
            began,
            ended: began,
            outcome: Outcome::Unknown,
            event: None,
        });

        let what = format!("request {index} to key {key}, {action:?},");
        let outcome = match self.send(&what, |store| action.perform(store, key, index)).await? {
            Ok(outcome) => outcome,
            Err(Failure::Unknown(_)) => Outcome::Unknown,
            Err(_) => Outcome::Failed,
        };

        let mut journal = self.journal();
        journal.requests[index].outcome = outcome;
        journal.requests[index].ended = self.state.now();
        match (action, outcome) {
            (Action::Put(state) | Action::Copy(_, state), Outcome::Done(serial)) => {
                _ = journal.known.insert((key, serial), state)
            }
            (Action::Change(_, Change::Delete { .. }), Outcome::Done(serial)) => {
                _ = journal.known.remove(&(key, serial))
            }
            _ => {}
        }
        Ok(outcome)
    }

    pub(super) fn new_object(self) -> State {
        let mut rng = self.state.rng();
        let number = self.site.run.next_version();
        let lock = Lock {
            retention: rng.chance(0.4).then(|| self.new_retention()),
            has_legal_hold: rng.chance(0.1),
        };
        State { payload: Some(number), label: number, lock, is_encrypted: rng.chance(0.7) }
    }

    async fn step(self, (key, serial): Id, target: State) -> CheckResult {
        let mut rng = self.state.rng();
        let bypasses = rng.chance(0.4);
        let new = self.new_object();

        let action = match rng.below(24) {
            0 => return self.get(key, None).await,
            1 => return self.get(key, Some(serial)).await,
            2 => return self.list(4 + rng.index(12)).await,
            3 => {
                return self
                    .send("a lifecycle pass", async |store| Ok(store.apply_lifecycle().await?))
                    .await
                    .map(drop);
            }
            4 => {
                let rewrap = self.send("a rewrap", async |store| {
                    Ok(store.rewrap(&*store.bucket(BUCKET).await?, "").await?)
                });
                return rewrap.await.map(drop);
            }
            5..10 => Action::Put(new),
            10 => Action::Put(State::default()),
            choice if choice < 16 || target.payload.is_none() => {
                Action::Change(serial, Change::Delete { bypasses })
            }
            16..18 => Action::Copy(serial, State { label: new.label, lock: new.lock, ..target }),
            18..20 => Action::Change(serial, Change::Tag(new.label)),
            20 => Action::Change(serial, Change::Hold(rng.chance(0.6))),
            _ => Action::Change(
                serial,
                Change::Retain { retention: rng.chance(0.8).then(|| self.new_retention()), bypasses },
            ),
        };
        self.write(key, action).await.map(drop)
    }

    pub(super) async fn get(self, key: Key, serial: Option<u128>) -> CheckResult {
        let began = self.state.now();
        let Ok(found) = self.send("a get", |store| requests::get(store, key, serial)).await? else {
            return Ok(());
        };

        // A read of the latest version also says that no newer one exists.
        let range = match serial {
            Some(serial) => (key, serial)..=(key, serial),
            None => found.map_or((key, 0), |(id, _)| id)..=(key, u128::MAX),
        };
        let found = found.into_iter().map(|(id, state)| (id, Fact::Read(state))).collect();
        self.journal().observations.push(Observation { began, ended: self.state.now(), range, found });
        Ok(())
    }

    async fn list(self, limit: usize) -> CheckResult {
        let began = self.state.now();
        let Ok(listed) = self.send("a listing", |store| requests::list(store, limit)).await? else {
            return Ok(());
        };

        let found = listed.into_iter().map(|(id, _)| (id, Fact::Listed)).collect();
        self.journal().observations.push(Observation {
            began,
            ended: self.state.now(),
            range: ALL_IDS,
            found,
        });
        Ok(())
    }

    fn new_retention(self) -> Retention {
        let mut rng = self.state.rng();
        let until = self.state.now() + RETENTIONS[rng.index(RETENTIONS.len())];
        let mode = if rng.chance(0.5) { RetentionMode::Governance } else { RetentionMode::Compliance };
        Retention { mode, until_ms: until.as_secs() * 1_000 }
    }
}
