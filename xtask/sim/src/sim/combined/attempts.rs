//! Calls of several attempts. A client gives up a slow attempt, and repeats it through another node while the first runs on.
//!
//! Each attempt has the origin that a listener would give it. Some first attempts are held back until the client has gone on.
//! The ledger takes the whole call for one write, which can't take effect once the call has succeeded.
//!
//! The calls stay within the limits of that guarantee. Touches, additions to CRDTs, multipart uploads and writes of
//! tables are sent only once, and once a clock has been wrong, so are the writes of ordinary keys.

use super::{
    client::{Checked, Client},
    disturbances::Disturbance,
    ledger::{Freshness, Semantics},
    site::{CheckResult, LIVENESS_MAX, Run, eventually, within},
    swarm::DataKind,
    workloads::{Failure, Reading, Receipt, Update},
};
use metrics::{
    Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit, atomics::AtomicU64,
};
use parking_lot::Mutex;
use rondel_core::{
    env::Rng,
    proto::id::RequestId,
    request::{ClientConnection, RequestOrigin},
};
use std::{
    fmt, io,
    ops::AddAssign,
    sync::{Arc, atomic::Ordering},
    task::Poll,
    time::Duration,
};

/// The range of the time after which a client gives up an attempt. Nodes assume that it waits for at least half a second.
const PATIENCE_MIN: Duration = Duration::from_secs(1);
const PATIENCE_MAX: Duration = Duration::from_secs(2);
const HOLD_CHANCE: f64 = 0.3;
/// How long a held attempt may outlast its client's patience. Later calls often write the key in this time.
const HOLD_MAX: Duration = Duration::from_secs(6);
const RETRY_PAUSE: Duration = Duration::from_millis(300);
const ATTEMPTS_MAX: u32 = 3;
/// The longest that a node works on a request.
const DEADLINE: Duration = Duration::from_secs(60);

/// The attempts of a run.
#[derive(Default)]
pub(super) struct Attempts {
    pub(super) counts: Mutex<AttemptCounts>,
    pub(super) resends: NodeResends,
    /// Has a clone for each attempt in progress.
    running: Arc<()>,
}

/// What the clients of a run or a sweep have done besides their first attempts.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct AttemptCounts {
    abandoned: usize,
    repeated: usize,
}

/// A recorder of metrics that counts how often nodes have sent a write to a second coordinator, or to a fallback.
#[derive(Clone, Default)]
pub(super) struct NodeResends {
    forwards: Arc<AtomicU64>,
    hedges: Arc<AtomicU64>,
}

/// The end of a call.
pub(super) struct CallOutcome {
    /// The response to the last attempt.
    pub(super) response: Result<Receipt, Failure>,
    /// Whether an earlier attempt may have had an effect.
    pub(super) is_repeated: bool,
}

impl Client<'_> {
    /// Whether the product promises that the abandoned attempts of `update` are harmless.
    pub(super) fn may_repeat(&self, update: &Update) -> bool {
        if !self.contract.abandons_attempts || !self.workload.is_repeatable(update) {
            return false;
        }

        // Ordinary keys order attempts by their timestamps.
        if self.workload.profile().semantics != Semantics::Linearizable {
            return !self
                .site
                .run
                .was_disturbed(Disturbance::WrongClock, Duration::ZERO..=self.now() + DEADLINE);
        }
        !self.may_apply_twice(update)
            || self.site.record(self.workload, update.key, |record| record.writes_since(self.now()) == 0)
    }

    /// Whether a write has no condition that its own effect makes false forever. After a lost reply, its retry undoes a
    /// write that overlaps the call, so no other client may write the key meanwhile.
    pub(super) fn may_apply_twice(&self, update: &Update) -> bool {
        match self.workload.profile().semantics {
            Semantics::Linearizable => update.read.as_ref().is_none_or(|read| read.versions.is_empty()),
            Semantics::Accumulating => update.is_delete_without_context(),
            Semantics::Siblings | Semantics::LastWriteWins => false,
        }
    }

    /// Lets the node read the CRDT that `update` deletes, if it must find what the client has read.
    pub(super) fn drop_context_if_safe(&self, update: &mut Update) {
        let is_delete_of_crdt = update.version.is_none()
            && matches!(self.workload.profile().data, DataKind::Maps | DataKind::Sets);
        let Some(read) = update.read.as_ref().filter(|_| is_delete_of_crdt) else { return };
        let is_unchanged = self.site.record(self.workload, update.key, |record| {
            record.covers(read.began, Freshness::Current) && record.writes_since(read.began) == 0
        });

        let plain = Update { read: Some(Reading { context: None, ..read.clone() }), ..update.clone() };
        if is_unchanged && self.site.run.scenario.has_current_reads() && self.may_repeat(&plain) {
            *update = plain;
        }
    }

    /// Sends `update` until an attempt succeeds or finds a conflict, or the client gives up.
    pub(super) async fn call(&self, what: &str, update: Update) -> CheckResult<CallOutcome> {
        let run = &self.site.run;
        let id = run.next_version();
        let mut rng = run.control.rng(&format!("call {id}"));
        let update = Update { request_id: Some(RequestId(id.into())), ..update };

        let until = self.now() + LIVENESS_MAX;
        let mut node = self.node.clone();
        let mut is_repeated = false;
        let mut number = 1;
        loop {
            let client = Client { node: &node, ..*self };
            let response = client.attempt(what, update.clone(), number, &mut rng).await?;

            // Only a retry that gets an answer keeps the earlier attempts from applying one after another.
            let may_be_late =
                update.is_delete_without_context() && matches!(response, Err(Failure::Unknown(_)));
            let must_settle = (is_repeated || may_be_late) && self.may_apply_twice(&update);
            let has_failed = matches!(response, Err(Failure::Unknown(_) | Failure::Refused(_)));
            if !has_failed || number >= ATTEMPTS_MAX && !must_settle {
                return Ok(CallOutcome { response, is_repeated });
            }
            if self.now() > until {
                return Err(self.describe(what, &format!("its attempts keep failing with {response:?}")));
            }

            is_repeated |= matches!(response, Err(Failure::Unknown(_)));
            number += 1;
            run.attempts.counts.lock().repeated += 1;
            run.control.sleep(RETRY_PAUSE).await;

            let mut others = self.site.all_but(&[node.number]);
            others.retain(|other| self.site.cluster.is_serving(*other));
            node = rng.choose(&others).and_then(|other| self.site.running(*other)).unwrap_or(node);
        }
    }

    async fn attempt(&self, what: &str, update: Update, number: u32, rng: &mut Rng) -> Checked<Receipt> {
        let run = &self.site.run;
        let patience = rng.between(PATIENCE_MIN, PATIENCE_MAX);
        let hold =
            (number == 1 && rng.chance(HOLD_CHANCE)).then(|| rng.between(patience, patience + HOLD_MAX));
        // A proxy can hold a request before the node knows of it. Only the fences of linearizable keys cover that.
        let is_held_outside = self.workload.profile().semantics == Semantics::Linearizable;

        let connection = ClientConnection::new(self.node.cluster.env());
        connection.observe(Poll::Pending);
        let socket = connection.clone();
        let running = run.attempts.running.clone();
        let quorum = self.contract.quorum;

        let what = format!("attempt {number} of {what}");
        let sent = self.send(&what, async move |workload, node| {
            let _running = running;
            let env = node.cluster.env();
            if let Some(hold) = hold.filter(|_| is_held_outside) {
                env.sleep(hold).await;
            }

            socket.observe(Poll::Ready(Ok(1)));
            let origin =
                RequestOrigin::new(&socket, env.now()).with_id(update.request_id).with_attempt(number);
            if let Some(hold) = hold.filter(|_| !is_held_outside) {
                env.sleep(hold).await;
            }
            origin.scope(workload.write(&node, update, quorum)).await
        });
        if let Some(response) = within(&run.control, patience, sent).await {
            return response;
        }

        // A proxy may hide that the client has gone.
        if rng.chance(0.3) {
            connection.observe(Poll::Ready(Err(&io::ErrorKind::ConnectionReset.into())));
        }
        run.attempts.counts.lock().abandoned += 1;
        run.control.note(&self.describe(&what, "the client gives up"));
        Ok(Err(Failure::Unknown("the client has given up".into())))
    }
}

impl CallOutcome {
    /// Returns what the response says about all attempts together.
    pub(super) fn overall_response(&self) -> Result<Receipt, Failure> {
        match &self.response {
            response if !self.is_repeated => response.clone(),
            Ok(Receipt::Deleted | Receipt::Absent) => Ok(Receipt::DeletedOrAbsent),
            Ok(receipt) => Ok(*receipt),
            Err(failure) => Err(Failure::Unknown(format!("an earlier attempt precedes {failure:?}"))),
        }
    }
}

impl Run {
    /// Waits until the abandoned attempts have ended, since the ledger forgets their writes at a checkpoint.
    pub(super) async fn until_attempts_end(&self) -> CheckResult {
        eventually(&self.control, async || match Arc::strong_count(&self.attempts.running) {
            1 => Ok(()),
            _ => Err("an abandoned attempt never ends".into()),
        })
        .await
    }
}

impl NodeResends {
    pub(super) fn forwards(&self) -> u64 {
        self.forwards.load(Ordering::Relaxed)
    }

    pub(super) fn hedges(&self) -> u64 {
        self.hedges.load(Ordering::Relaxed)
    }
}

impl Recorder for NodeResends {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        match key.name() {
            "rondel_core_repeated_forwards_total" => Counter::from_arc(self.forwards.clone()),
            "rondel_core_hedged_writes_total" => Counter::from_arc(self.hedges.clone()),
            _ => Counter::noop(),
        }
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

impl AddAssign for AttemptCounts {
    fn add_assign(&mut self, other: Self) {
        self.abandoned += other.abandoned;
        self.repeated += other.repeated;
    }
}

impl fmt::Display for AttemptCounts {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "clients have abandoned {} attempts, and repeated {}", self.abandoned, self.repeated)
    }
}
