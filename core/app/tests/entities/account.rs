//! The entity of these tests, whose turns follow a script, and the outside world that observes it.

use parking_lot::{Mutex, MutexGuard};
use rondel_core::prelude::*;
use std::{
    sync::{Arc, Weak},
    time::Duration,
};

/// The entry that a timer books.
pub(super) const WOKE: i64 = 777;
/// The key whose activation sets the timer, to later than its instance lives.
pub(super) const PERIODIC: &str = "periodic";

#[wire]
#[derive(Default)]
pub(super) struct Account {
    pub(super) entries: Vec<i64>,
    padding: String,
    ticks: u64,
}

#[wire]
pub(super) enum Step {
    Book(i64),
    /// Sends an entry to this account.
    Credit(String, i64),
    /// Sends an entry to the [`Vault`].
    Deposit(i64),
    /// Sends this many bytes.
    Mail(u32),
    /// Pads the state with this many bytes.
    Pad(u32),
    PadWithNoise(u32),
    /// Sends a call to this account, which answers with an entry.
    Volley(String),
    /// Sends a call to this account, and the two pass it back and forth this many times.
    Rally(String, u8),
    SetTimer(String, u64),
    SetTimerIn(String, u64),
    CancelTimer(String),
    WakeInSecs(u64),
    WakeAt(u64),
    CancelWake,
    Delete,
    Reject,
    Panic,
}

#[wire]
#[derive(PartialEq, Eq)]
pub(super) struct Rejected;

#[entity("accounts")]
impl Account {
    const IDLE: Duration = Duration::from_secs(40);
    const ATTEMPTS: u32 = 3;

    fn activate(&self, cx: &mut Turn<Self>) -> Result<Arc<()>, BoxError> {
        if cx.key() == "offline" {
            return Err("no connection".into());
        }

        if cx.key() == PERIODIC {
            cx.wake_in(2 * Self::IDLE);
        }

        let live = Arc::new(());
        let mut world = world(cx.node());
        world.overlaps += world.hosts(cx.key()).len();
        world.instances.push(Instance {
            key: cx.key().into(),
            node: cx.node().name().trim_start_matches("node-").parse()?,
            token: cx.token(),
            live: Arc::downgrade(&live),
        });
        Ok(live)
    }

    fn index(&self, _key: &str, out: &mut Index) {
        if self.entries.iter().sum::<i64>() < 0 {
            out.add(b"overdrawn", b"");
        }
    }

    /// Returns the number of entries.
    #[call(1)]
    pub(super) fn run(&mut self, script: Vec<Step>, cx: &mut Turn<Self>) -> Result<u64, Rejected> {
        for step in script {
            match step {
                Step::Book(entry) => self.entries.push(entry),
                Step::Credit(to, entry) => cx.send::<Self>(to).credit(entry),
                Step::Deposit(entry) => cx.send::<Vault>("vault").deposit(entry),
                Step::Mail(bytes) => cx.send::<Self>("mail").repeat(text(bytes), 0),
                Step::Pad(bytes) => self.padding = text(bytes),
                Step::PadWithNoise(bytes) => {
                    let mut rng = cx.node().env().rng();
                    self.padding =
                        (0..bytes / 16).map(|_| format!("{:016x}", rng.u64())).collect::<Vec<_>>().concat();
                }
                Step::Volley(to) => {
                    let from = cx.key().to_owned();
                    cx.send::<Self>(to).volley(from);
                }
                Step::Rally(to, returns) => {
                    let from = cx.key().to_owned();
                    cx.send::<Self>(to).rally(from, returns, 1);
                }
                Step::SetTimer(name, unix_ms) => cx.set_timer(name, unix_ms),
                Step::SetTimerIn(name, delay_ms) => cx.set_timer_in(name, Duration::from_millis(delay_ms)),
                Step::CancelTimer(name) => cx.cancel_timer(name),
                Step::WakeInSecs(delay) => cx.wake_in(Duration::from_secs(delay)),
                Step::WakeAt(unix_ms) => cx.wake_at(unix_ms),
                Step::CancelWake => cx.cancel_wake(),
                Step::Delete => cx.delete(),
                Step::Reject => return Err(Rejected),
                Step::Panic => panic!("a planned panic"),
            }
        }
        Ok(self.entries.len() as u64)
    }

    /// Runs the script, and then waits at the gate.
    #[call(2)]
    pub(super) async fn run_slowly(
        &mut self,
        script: Vec<Step>,
        cx: &mut Turn<Self>,
    ) -> Result<u64, Rejected> {
        let reply = self.run(script, cx);
        pass_gate(cx.node()).await;
        reply
    }

    #[call(3)]
    pub(super) fn credit(&mut self, entry: i64, cx: &mut Turn<Self>) -> Result<(), BoxError> {
        self.entries.push(entry);

        let mut world = world(cx.node());
        world.attempts.push((entry, cx.call_id()));
        if world.declined.contains(&entry) { Err("declined".into()) } else { Ok(()) }
    }

    /// Calls along `path`, and returns the description of a cycle, if any.
    #[call(4)]
    pub(super) async fn relay(
        &self,
        path: Vec<String>,
        cx: &mut Turn<Self>,
    ) -> Result<Option<String>, BoxError> {
        pass_gate(cx.node()).await;
        let Some((next, rest)) = path.split_first() else { return Ok(None) };
        match cx.node().entities::<Self>().relay(next, rest.to_vec()).await {
            Err(EntityError::Cycle(cycle)) => Ok(Some(cycle)),
            reply => Ok(reply?),
        }
    }

    #[call(5)]
    pub(super) fn repeat(&self, text: String, times: u32) -> String {
        text.repeat(times as usize)
    }

    #[call(6)]
    pub(super) async fn is_committed(&self, cx: &mut Turn<Self>) -> Result<bool, BoxError> {
        Ok(cx.node().entities::<Self>().entries(cx.key()).await? == self.entries)
    }

    #[call(8)]
    fn volley(&mut self, from: String, cx: &mut Turn<Self>) {
        self.entries.push(0);
        cx.send::<Self>(from).credit(0);
    }

    /// Books an entry, and returns the number of entries in a text of at least this length.
    #[call(9)]
    pub(super) fn count(&mut self, bytes: u16) -> String {
        self.entries.push(0);
        format!("{:1$}", self.entries.len(), bytes.into())
    }

    /// Returns the call `copies` times.
    #[call(20)]
    fn rally(&mut self, from: String, returns: u8, copies: u8, cx: &mut Turn<Self>) {
        self.ticks += 1;
        let Some(returns) = returns.checked_sub(1) else { return };
        for _ in 0..copies {
            let key = cx.key().to_owned();
            cx.send::<Self>(&from).rally(key, returns, if from == "greedy" { 4 } else { 1 });
        }
    }

    #[call(10)]
    pub(super) fn tick(&mut self) -> String {
        self.ticks += 1;
        self.ticks.to_string()
    }

    /// Returns the timers, the earliest first.
    #[call(11)]
    pub(super) fn timers(&self, cx: &mut Turn<Self>) -> Vec<(String, u64)> {
        let mut timers = Vec::from_iter(cx.timers().map(|(name, at_ms)| (name.to_owned(), at_ms)));
        timers.sort_by_key(|(_, at_ms)| *at_ms);
        timers
    }

    #[wake]
    fn wake(&mut self, cx: &mut Turn<Self>) -> Result<(), BoxError> {
        let name = cx.fired_timer().unwrap_or_default().to_owned();
        world(cx.node()).fired.push((name, cx.node().env().unix_ms()));
        self.credit(WOKE, cx)
    }

    #[read]
    pub(super) fn entries(&self) -> Vec<i64> {
        self.entries.clone()
    }
}

/// A second type, which a backup reads at another time than the accounts.
#[wire]
#[derive(Default)]
pub(super) struct Vault {
    pub(super) entries: Vec<i64>,
}

#[entity("vaults")]
impl Vault {
    #[call(1)]
    fn deposit(&mut self, entry: i64) {
        self.entries.push(entry);
    }
}

/// The context of all nodes. Nothing in it is rolled back.
#[derive(Default)]
pub(super) struct World {
    pub(super) is_gate_closed: bool,
    /// How many turns have reached the gate.
    pub(super) arrivals: usize,
    /// The entries whose credit fails.
    pub(super) declined: Vec<i64>,
    /// The entry and the call id of each attempt at a credit.
    pub(super) attempts: Vec<(i64, u128)>,
    /// The name of each timer that has run, and the time of its turn.
    pub(super) fired: Vec<(String, u64)>,
    pub(super) instances: Vec<Instance>,
    /// How often an instance has started while its key had another.
    pub(super) overlaps: usize,
    /// The arguments of the change handler.
    pub(super) changes: Vec<(Vec<u8>, Option<Vec<i64>>)>,
}

pub(super) struct Instance {
    pub(super) key: String,
    pub(super) token: u64,
    node: u32,
    live: Weak<()>,
}

impl World {
    /// Returns the nodes that have a live instance of `key`.
    pub(super) fn hosts(&self, key: &str) -> Vec<u32> {
        let live = self.instances.iter().filter(|it| it.key == key && it.live.strong_count() > 0);
        live.map(|instance| instance.node).collect()
    }
}

pub(super) fn world(node: &Cluster) -> MutexGuard<'_, World> {
    node.context::<Arc<Mutex<World>>>().lock()
}

pub(super) fn text(bytes: u32) -> String {
    "x".repeat(bytes as usize)
}

async fn pass_gate(node: &Cluster) {
    world(node).arrivals += 1;
    loop {
        node.env().sleep(Duration::from_millis(20)).await;
        if !world(node).is_gate_closed {
            return;
        }
    }
}
