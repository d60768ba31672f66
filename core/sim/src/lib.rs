//! Deterministic simulation testing: many machines on one thread, in virtual time, driven by one seed.
//!
//! [`Sim`] runs production code, and replaces only the backend of [`Env`](rondel_env::Env). The clock jumps from event
//! to event, and tasks are scheduled at random. Datagrams are delayed, lost, duplicated and reordered, disks lose
//! unsynced data, and the test kills, pauses and restarts nodes. The same seed always produces the same run, which
//! [`Control::trace_hash`] verifies. A failing test prints its seed.
//!
//! # A first test
//!
//! ```
//! use rondel_sim::Sim;
//! use std::time::Duration;
//!
//! let sim = Sim::new(7);
//! let env = sim.node_env(0);
//! let before = env.now();
//! sim.run_until(env.sleep(Duration::from_secs(3600)));
//! assert_eq!(env.now() - before, Duration::from_secs(3600)); // an hour, in no time
//! ```
//!
//! # Writing a test
//!
//! * Start nodes with [`Control::start`], or get a bare `Env` from [`Control::node_env`].
//! * Drive the test with [`Sim::run_until`], whose future is not affected by faults. From it, call [`Control::kill`],
//!   [`Control::crash`], [`Control::pause`], [`Net::partition`], [`SimDisk::set_capacity`] …
//! * Take random choices from [`Control::rng`], so that they also depend only on the seed.
//! * To debug a seed, write its trace with [`Control::log_to`]. If two runs of one seed diverge, the first differing
//!   line points to the nondeterminism.
//!
//! # Rules for determinism
//!
//! Time, randomness, tasks, sockets and files come from `Env` only. Nothing iterates over a hash map with a random
//! hasher. `select!` is `biased`. Futures that share a `FuturesUnordered` wait for a `watch` channel through
//! `rondel_env::wake_in_order`. Certificates are Ed25519 (the length of an ECDSA signature varies). No thread but the
//! simulator's touches its world.

mod activity;
mod clock;
mod control;
mod cpu;
mod disk;
mod dns;
mod executor;
mod nat;
mod net;
mod process;
mod quic;
#[doc(hidden)]
pub mod test_disk;
mod tls;
mod trace;

pub use activity::Activity;
pub use control::Control;
pub use disk::{CrashMode, DiskImage, SimDisk, Spoil};
pub use net::{Link, Net, Sent, ip, node_of};

use clock::{Clock, Nanos, Sleep, nanos};
use executor::Tasks;
use net::Network;
use parking_lot::Mutex;
use process::Machine;
use rondel_env::Rng;
use std::{
    collections::BTreeMap,
    fmt,
    future::Future,
    ops::Deref,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};
use trace::{Event, Trace};

/// The default limit on a run's virtual time. See [`Sim::set_time_max`].
const TIME_MAX: Duration = Duration::from_secs(3600);

/// The state of a simulated world.
struct World {
    seed: u64,
    clock: Arc<Clock>,
    trace: Arc<Trace>,
    tasks: Tasks,
    activity: activity::ActivityCounters,
    network: Mutex<Network>,
    dns: Mutex<BTreeMap<String, dns::DnsRecord>>,
    machines: Mutex<BTreeMap<u32, Arc<Machine>>>,
    processes: AtomicU64,
    /// The time that `Control::skip_time` has skipped.
    skipped_nanos: AtomicU64,
    panicked_work: AtomicU64,
    still_in_a_million: AtomicU32,
    deaths: tokio::sync::Notify,
}

// The released API is unwind safe, which the locks of `parking_lot` are not.
impl std::panic::RefUnwindSafe for World {}

impl World {
    /// Returns the true time since the start of the run, including skipped time.
    fn boot_nanos(&self) -> u64 {
        self.clock.nanos().saturating_add(self.skipped_nanos.load(Ordering::Relaxed))
    }

    fn record(&self, event: &Event<'_>) {
        self.trace.record(self.clock.nanos(), event);
    }

    fn sleep(&self, duration: Duration) -> Sleep {
        Sleep::until(self.clock.clone(), self.clock.nanos().saturating_add(nanos(duration)))
    }

    fn sleep_until(&self, at: Instant) -> Sleep {
        Sleep::until(self.clock.clone(), self.clock.nanos_of(at))
    }

    fn note_panicked_work(&self, node: u32) {
        self.panicked_work.fetch_add(1, Ordering::Relaxed);
        self.record(&Event::WorkPanicked { node });
    }
}

/// A simulation. Dropping it drops all its tasks.
///
/// It dereferences to [`Control`], which has the methods for fault injection and inspection.
pub struct Sim {
    control: Control,
    time_max: Mutex<Duration>,
    running: AtomicBool,
}

// The released API is unwind safe, which the locks of `parking_lot` are not.
impl std::panic::RefUnwindSafe for Sim {}

impl Sim {
    /// Creates a simulation. The same seed and program always produce the same run.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let world = World {
            seed,
            clock: Arc::new(Clock::new()),
            trace: Arc::new(Trace::new(seed)),
            tasks: Tasks::new(stream(seed, "schedule", 0)),
            activity: activity::ActivityCounters::default(),
            network: Mutex::new(Network::new(stream(seed, "network", 0))),
            dns: Mutex::default(),
            machines: Mutex::default(),
            processes: AtomicU64::new(0),
            skipped_nanos: AtomicU64::new(0),
            panicked_work: AtomicU64::new(0),
            still_in_a_million: AtomicU32::new(0),
            deaths: tokio::sync::Notify::new(),
        };
        let control = Control::new(Arc::new(world));
        Self { control, time_max: Mutex::new(TIME_MAX), running: AtomicBool::new(false) }
    }

    /// Runs the simulation until `future` completes, and returns its output.
    ///
    /// # Panics
    /// On deadlock, on livelock, or when the run exceeds [`Sim::set_time_max`]; the message includes the seed. Also on
    /// a nested call. Panics of tasks propagate.
    pub fn run_until<F: Future>(&self, future: F) -> F::Output {
        assert!(!self.running.swap(true, Ordering::Relaxed), "a simulation can't be run from within itself");
        let _running = Running(&self.running);
        let world = self.control.world();
        let until: Nanos = world.clock.nanos().saturating_add(nanos(*self.time_max.lock()));
        world.run(pin!(future), until)
    }

    /// Runs the simulation for `duration` of virtual time.
    ///
    /// # Panics
    /// As [`Sim::run_until`].
    pub fn run_for(&self, duration: Duration) {
        self.run_until(self.control.sleep(duration));
    }

    /// Returns a handle that can be moved into tasks.
    #[must_use]
    pub fn control(&self) -> Control {
        self.control.clone()
    }

    /// Limits the virtual time of one run. The default is an hour.
    pub fn set_time_max(&self, time_max: Duration) {
        *self.time_max.lock() = time_max;
    }
}

impl Deref for Sim {
    type Target = Control;

    fn deref(&self) -> &Control {
        &self.control
    }
}

impl fmt::Debug for Sim {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.control.fmt(out)
    }
}

impl Drop for Sim {
    fn drop(&mut self) {
        let world = self.control.world();
        if thread::panicking() {
            self.say_how_to_repeat();
            // Leak the tasks: a second panic in a destructor would hide the first.
            world.tasks.clear().into_iter().for_each(std::mem::forget);
            world.clock.clear().into_iter().for_each(std::mem::forget);
            return;
        }
        self.control.kill_all();
        drop(world.tasks.clear());
        drop(world.clock.clear());
    }
}

impl Sim {
    #[expect(clippy::print_stderr, reason = "a failing test must say how to repeat it")]
    fn say_how_to_repeat(&self) {
        let world = self.control.world();
        eprintln!(
            "simulation failed: seed {} at {:?}, trace {}",
            world.seed,
            Duration::from_nanos(world.clock.nanos()),
            world.trace.hash().to_hex(),
        );
    }
}

/// Marks a simulation as running until it is dropped.
struct Running<'a>(&'a AtomicBool);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// A stream of random numbers for one purpose, independent of all others.
fn stream(seed: u64, label: &str, number: u64) -> Rng {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&seed.to_le_bytes()).update(&number.to_le_bytes()).update(label.as_bytes());
    let mut bytes = [0; 8];
    hasher.finalize_xof().fill(&mut bytes);
    Rng::from_seed(u64::from_le_bytes(bytes))
}
