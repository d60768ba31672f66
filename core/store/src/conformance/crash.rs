//! Crash recovery tests: checks an on-disk store after a power loss or kill at an arbitrary point.
//!
//! A run takes one store through several process lifetimes on a simulated disk. Each applies batches until the power is
//! cut (during a disk operation or between two), the process is killed, the disk fails, or the store is closed. The
//! process may also crash during recovery, and the directory may be rolled back to an earlier state. After each open,
//! the store must hold exactly the state after some complete batch of the previous lifetime, no older than the last
//! batch reported durable.

use super::{Model, apply, collect, random_key, random_write, whole};
use crate::{Lsn, OpenError, Peek, Progress, Store, StoreError, Write};
use bytes::Bytes;
use rondel_env::{BoxFuture, Env, Rng};
use rondel_sim::{CrashMode, DiskImage, Sim};
use std::{sync::Arc, task::Poll, time::Duration};
use tokio::sync::watch;

/// Opens the store under test in a new simulated process.
pub type OpenIn = dyn Fn(Env) -> BoxFuture<Result<Arc<dyn Store>, OpenError>>;

const NODE: u32 = 0;
const LIVES: u64 = 8;

/// Counts the situations that a run exercised, so that a suite can check that it put data at risk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CrashReport {
    /// Lifetimes that ended in a power loss or kill.
    pub deaths: u64,
    /// Crashes during recovery.
    pub died_opening: u64,
    /// Recoveries that found batches not yet reported durable.
    pub found_more: u64,
    /// Recoveries that lost applied batches.
    pub found_less: u64,
    /// Lifetimes in which an I/O error stopped the store.
    pub failed: u64,
    /// Lifetimes after which the disk was rolled back.
    pub rolled_back: u64,
}

impl CrashReport {
    /// Returns the sum of two reports.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            deaths: self.deaths + other.deaths,
            died_opening: self.died_opening + other.died_opening,
            found_more: self.found_more + other.found_more,
            found_less: self.found_less + other.found_less,
            failed: self.failed + other.failed,
            rolled_back: self.rolled_back + other.rolled_back,
        }
    }

    /// Returns the number of crashes, including those during recovery.
    #[must_use]
    pub fn crashes(&self) -> u64 {
        self.deaths + self.died_opening
    }
}

/// Performs one run, determined by `seed`. `mode` selects which unsynced writes survive a power loss.
///
/// # Panics
/// If the store recovers to an invalid state.
pub fn crash(seed: u64, mode: CrashMode, open: &OpenIn) -> CrashReport {
    let sim = Sim::new(seed);
    let rng = sim.rng("crash");
    let mut lives = Lives {
        sim: &sim,
        mode,
        open,
        states: vec![Model::new()],
        numbers: vec![Lsn(0)],
        durable: 0,
        kept: None,
        uniform: seed.is_multiple_of(2),
        rng,
        report: CrashReport::default(),
    };
    sim.run_until(async {
        for _ in 0..LIVES {
            lives.live().await;
        }
        lives.sim.cut_power_after(NODE, u64::MAX, mode);
        assert!(lives.reopen().await.is_some(), "with the power on, the store opens");
    });
    lives.report
}

struct Lives<'a> {
    sim: &'a Sim,
    mode: CrashMode,
    open: &'a OpenIn,
    /// The expected contents at the start of the latest lifetime, and after each of its batches.
    states: Vec<Model>,
    /// The LSN of each entry in `states`.
    numbers: Vec<Lsn>,
    /// Index of the oldest state to which the store may recover.
    durable: usize,
    /// An earlier disk image, with the `states` and `durable` that apply to it.
    kept: Option<(DiskImage, Vec<Model>, usize)>,
    /// Makes row lengths differ by the size of a seal, so that a write over an old group often ends on one of its
    /// record boundaries.
    uniform: bool,
    rng: Rng,
    report: CrashReport,
}

impl Lives<'_> {
    async fn live(&mut self) {
        let armed = self.rng.chance(0.4);
        // If this lifetime plans no power cut, cancel any left pending by the previous one.
        let cut_after = if armed { self.rng.below(120) } else { u64::MAX };
        self.sim.cut_power_after(NODE, cut_after, self.mode);
        let Some(store) = self.reopen().await else {
            assert!(armed, "the store does not open though the power is on");
            return;
        };
        if !armed && self.rng.chance(0.5) {
            self.sim.cut_power_after(NODE, self.rng.below(400), self.mode);
        }
        let faulty = !armed && self.rng.chance(0.25);
        if faulty {
            let disk = self.sim.disk(NODE);
            disk.set_write_error_chance(0.02);
            disk.set_read_error_chance(0.002);
        }
        let progress = store.progress();
        self.work(&*store, &progress).await;
        if faulty {
            self.assert_stopped(&*store, &progress).await;
            let disk = self.sim.disk(NODE);
            disk.set_write_error_chance(0.0);
            disk.set_read_error_chance(0.0);
        }
        if self.sim.is_running(NODE) {
            self.end(&*store).await;
        }
        self.report.deaths += 1;
        // Only progress reported before the crash counts.
        self.durable = self.reported(&progress);
        if self.rng.chance(0.2)
            && let Some((image, states, durable)) = self.kept.take()
        {
            self.sim.disk(NODE).restore(&image);
            (self.states, self.durable) = (states, durable);
            self.report.rolled_back += 1;
        }
    }

    /// Opens the store and checks its contents. Returns `None` if the process crashed meanwhile.
    async fn reopen(&mut self) -> Option<Arc<dyn Store>> {
        let env = self.sim.node_env(NODE);
        let opened = self.unless_died(async {
            let store = (self.open)(env).await.map_err(|error| error.to_string())?;
            let rows = collect(&*store).await.map_err(|error| error.to_string())?;
            let keys: Vec<_> = rows.keys().cloned().collect();
            let read = store.read(keys.clone()).await.map_err(|error| error.to_string())?;
            assert!(rows.values().eq(read.iter().flatten()), "each row that a walk shows can be read");
            let denied = keys.iter().find(|at| store.peek(at) == Peek::Known(None));
            assert_eq!(denied, None, "memory denies a row that is there");
            Ok((store, rows))
        });
        let opened = opened.await.unwrap_or_else(|| Err("died".to_owned()));
        let (store, rows) = match opened {
            Ok(opened) => opened,
            Err(error) => {
                assert!(self.is_dying().await, "{error}");
                self.report.died_opening += 1;
                return None;
            }
        };
        let found = self.states.iter().rposition(|state| *state == rows);
        let Some(found) = found.filter(|found| *found >= self.durable) else {
            panic!(
                "after {} of {} batches were durable, the store holds {}",
                self.durable,
                self.states.len() - 1,
                found.map_or("what it never held".to_owned(), |found| format!("only {found}")),
            );
        };
        self.report.found_more += u64::from(found > self.durable);
        self.report.found_less += u64::from(found + 1 < self.states.len());
        (self.states, self.numbers) = (vec![rows], vec![Lsn(0)]);
        self.durable = 0;
        Some(store)
    }

    /// Applies batches and reads rows until the process crashes or the workload ends.
    async fn work(&mut self, store: &dyn Store, progress: &watch::Receiver<Progress>) {
        // Favor short lifetimes, which leave the previous lifetime's torn writes in place.
        let batches = if self.rng.chance(0.3) { self.rng.below(3) } else { self.rng.below(120) };
        for _ in 0..batches {
            if !self.sim.is_running(NODE) {
                return;
            }
            let batch = self.batch();
            let mut model = self.states.last().cloned().unwrap_or_default();
            for write in &batch {
                match &write.value {
                    Some(value) => model.insert(write.at.clone(), value.clone()),
                    None => model.remove(&write.at),
                };
            }
            let Ok(lsn) = apply(store, batch) else { return };
            assert!(self.numbers.last().is_some_and(|last| *last < lsn), "batches are numbered in order");
            self.states.push(model);
            self.numbers.push(lsn);
            match self.rng.below(10) {
                0..3 => self.sim.sleep(Duration::from_micros(self.rng.below(4000))).await,
                3 => {
                    let mut progress = progress.clone();
                    let settled = async move {
                        let _ = progress.wait_for(|now| now.durable >= lsn || now.failed.is_some()).await;
                    };
                    self.unless_died(settled).await;
                }
                4 => self.look(store).await,
                5 if self.rng.chance(0.1) => {
                    let image = self.sim.disk(NODE).snapshot();
                    self.kept = Some((image, self.states.clone(), self.reported(progress)));
                }
                _ => {}
            }
        }
    }

    /// Asserts that a store stopped by an I/O error stays stopped.
    async fn assert_stopped(&mut self, store: &dyn Store, progress: &watch::Receiver<Progress>) {
        let stopped = progress.borrow().clone();
        if stopped.failed.is_none() || !self.sim.is_running(NODE) {
            return;
        }
        self.report.failed += 1;
        let at = random_key(&mut self.rng);
        let batch = self.batch();
        assert!(
            matches!(store.apply(batch), Err(StoreError::Stopped)),
            "a store that has stopped takes nothing"
        );
        let range = whole(at.table);
        assert!(self.unless_died(store.range(range)).await.is_none_or(|slice| slice.is_err()));
        assert!(self.unless_died(store.close()).await.is_none_or(|closed| closed.is_err()));
        assert_eq!(progress.borrow().durable, stopped.durable, "nothing becomes durable any more");
    }

    async fn look(&mut self, store: &dyn Store) {
        let at = random_key(&mut self.rng);
        let expected = self.states.last().and_then(|state| state.get(&at)).cloned();
        let row = match store.peek(&at) {
            Peek::Known(row) => row,
            Peek::Unknown => match self.unless_died(store.read(vec![at.clone()])).await {
                Some(Ok(mut rows)) => rows.pop().flatten(),
                Some(Err(_)) | None => return,
            },
        };
        assert_eq!(row, expected, "{at:?}");
    }

    fn batch(&mut self) -> Vec<Write> {
        let rows = if self.uniform { 2 } else { 1 + self.rng.below(6) };
        let mut batch: Vec<_> = (0..rows).map(|_| random_write(&mut self.rng)).collect();
        if self.uniform {
            let state = self.states.len();
            for (number, write) in batch.iter_mut().enumerate() {
                let len = if self.rng.chance(0.5) { 25 } else { 50 };
                write.at.key = Bytes::from(format!("key {:04} {number}", self.rng.below(20)));
                write.value = Some(Bytes::from(format!("{state:08} {:016x}{:len$}", self.rng.u64(), "")));
            }
        }
        batch
    }

    /// Ends a lifetime that has not already crashed.
    async fn end(&mut self, store: &dyn Store) {
        match self.rng.below(6) {
            0 => {
                if let Some(Ok(())) = self.unless_died(store.close()).await {
                    let durable = store.progress().borrow().durable;
                    assert!(self.numbers.last() <= Some(&durable), "closing makes everything durable");
                }
                self.sim.kill(NODE);
            }
            1 => self.sim.kill(NODE),
            _ => self.sim.crash(NODE, self.mode),
        }
    }

    /// Returns the index of the last state reported durable.
    fn reported(&self, progress: &watch::Receiver<Progress>) -> usize {
        let durable = progress.borrow().durable;
        self.numbers.partition_point(|number| *number <= durable).saturating_sub(1)
    }

    /// Awaits the future, or returns `None` if the node crashes first.
    async fn unless_died<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        let mut future = std::pin::pin!(future);
        let mut died = std::pin::pin!(self.sim.died(NODE));
        std::future::poll_fn(|cx| {
            if let Poll::Ready(value) = future.as_mut().poll(cx) {
                return Poll::Ready(Some(value));
            }
            died.as_mut().poll(cx).map(|()| None)
        })
        .await
    }

    /// Returns whether the node has crashed or is about to: the simulator handles a power cut after a short delay.
    async fn is_dying(&self) -> bool {
        self.unless_died(self.sim.sleep(Duration::from_secs(60))).await.is_none()
    }
}
