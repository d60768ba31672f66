//! Simulated machines and processes, and the [`Env`] backend of a process.
//!
//! A machine has a node number, an address, a disk and a wall clock, and outlives its processes. A process owns tasks,
//! sockets, open files and a source of entropy. Once it is dead, its tasks never run, its sockets are closed and its
//! file operations fail.

use super::{World, clock, cpu::Cpu, disk::SimDisk, executor::TaskId, quic, tls, trace::Event};
use futures_util::future::{BoxFuture as ScopedFuture, Either, select};
use parking_lot::Mutex;
use quinn::AsyncUdpSocket;
use rondel_env::{Backend, BoxFuture, Disk, Env, Listener, Rng, TaskHandle, WorkerKind};
use std::{
    collections::BTreeMap,
    fmt, io,
    net::{IpAddr, SocketAddr},
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{
    io::DuplexStream,
    sync::{Notify, mpsc},
};

/// How long blocking work waits for a thread of the pool.
const WORK_DELAY: (Duration, Duration) = (Duration::from_micros(5), Duration::from_micros(80));

/// Ranges of a thread's stall at a preemption point: usually brief, but sometimes long enough for other threads to make
/// much progress.
const STILL: [(Duration, Duration); 2] = [
    (Duration::from_micros(1), Duration::from_micros(200)),
    (Duration::from_millis(1), Duration::from_millis(300)),
];

/// A simulated machine: the state that outlives its processes.
pub(super) struct Machine {
    pub(super) node: u32,
    pub(super) disk: SimDisk,
    pub(super) cpu: Arc<Cpu>,
    pub(super) state: Mutex<MachineState>,
    paused: AtomicBool,
    parked: Mutex<Vec<TaskId>>,
    /// Until this virtual time, in nanoseconds, threads stall at every preemption point.
    threads_still_until: AtomicU64,
    /// Ends the current run of every restartable worker.
    pub(super) worker_crash: Notify,
}

#[derive(Default)]
pub(super) struct MachineState {
    pub(super) processes: Vec<Arc<Process>>,
    pub(super) boot: Option<Boot>,
    pub(super) starts: u64,
    /// The client listeners of its processes, by port.
    pub(super) doors: BTreeMap<u16, Door>,
    /// The wall clock at virtual time zero, in nanoseconds since the Unix epoch.
    pub(super) unix_epoch_nanos: i128,
}

/// Delivers client connections to a listener.
pub(super) type Door = mpsc::UnboundedSender<(DuplexStream, SocketAddr)>;

/// How the software of a node is started.
pub(super) type Boot = Arc<dyn Fn(Env) -> BoxFuture + Send + Sync>;

impl Machine {
    pub(super) fn new(node: u32, disk: SimDisk, unix_epoch_nanos: i128) -> Self {
        let state = Mutex::new(MachineState { unix_epoch_nanos, ..MachineState::default() });
        Self {
            node,
            disk,
            cpu: Arc::default(),
            state,
            paused: AtomicBool::new(false),
            parked: Mutex::default(),
            threads_still_until: AtomicU64::new(0),
            worker_crash: Notify::new(),
        }
    }

    pub(super) fn hold_threads_until(&self, nanos: u64) {
        self.threads_still_until.store(nanos, Ordering::Relaxed);
    }

    pub(super) fn is_running(&self) -> bool {
        !self.state.lock().processes.is_empty()
    }

    pub(super) fn pause(&self) {
        self.paused.store(true, Ordering::Relaxed);
    }

    /// Unpauses the machine, and returns its parked tasks.
    pub(super) fn resume(&self) -> Vec<TaskId> {
        self.paused.store(false, Ordering::Relaxed);
        std::mem::take(&mut self.parked.lock())
    }

    pub(super) fn is_paused(&self) -> bool {
        self.paused.load(Ordering::Relaxed)
    }

    /// Parks a task if the machine is paused.
    pub(super) fn park(&self, task: TaskId) -> bool {
        let paused = self.is_paused();
        if paused {
            self.parked.lock().push(task);
        }
        paused
    }
}

/// One run of the software on a machine.
pub(super) struct Process {
    pub(super) id: u64,
    pub(super) machine: Arc<Machine>,
    alive: AtomicBool,
    entropy: Mutex<Rng>,
    /// Disk latency that has been incurred, but not yet charged to blocking work.
    disk_debt_nanos: AtomicU64,
}

impl Process {
    pub(super) fn new(id: u64, machine: Arc<Machine>, entropy: Rng) -> Self {
        let entropy = Mutex::new(entropy);
        Self { id, machine, alive: AtomicBool::new(true), entropy, disk_debt_nanos: AtomicU64::new(0) }
    }

    pub(super) fn is_alive(&self) -> bool {
        self.alive.load(Ordering::Relaxed)
    }

    pub(super) fn end(&self) {
        self.alive.store(false, Ordering::Relaxed);
    }

    pub(super) fn owe(&self, cost: Duration) {
        self.disk_debt_nanos.fetch_add(clock::nanos(cost), Ordering::Relaxed);
    }

    fn take_debt(&self) -> Duration {
        Duration::from_nanos(self.disk_debt_nanos.swap(0, Ordering::Relaxed))
    }

    /// Decides whether a thread stalls at this preemption point, and for how long.
    fn loses_processor(&self, world: &World) -> Option<Duration> {
        let in_a_million = world.still_in_a_million.load(Ordering::Relaxed);
        if in_a_million == 0 {
            return None;
        }
        let mut entropy = self.entropy.lock();
        let (least, most) = STILL[usize::from(entropy.chance(0.1))];
        entropy.chance(f64::from(in_a_million) / 1e6).then(|| entropy.between(least, most))
    }

    fn work_delay(&self) -> Duration {
        self.entropy.lock().between(WORK_DELAY.0, WORK_DELAY.1)
    }
}

impl fmt::Debug for Process {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Process")
            .field("node", &self.machine.node)
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

/// The `Env` backend of one process.
pub(super) struct ProcessEnv {
    pub(super) world: Arc<World>,
    pub(super) process: Arc<Process>,
}

impl Backend for ProcessEnv {
    fn now(&self) -> Instant {
        self.world.activity.clock_reads.increment();
        self.world.clock.now()
    }

    fn unix_time(&self) -> Duration {
        self.world.activity.clock_reads.increment();
        let epoch = self.process.machine.state.lock().unix_epoch_nanos;
        let now = epoch + i128::from(self.world.boot_nanos());
        Duration::from_nanos(u64::try_from(now.max(0)).unwrap_or(u64::MAX))
    }

    fn boot_time(&self) -> Option<Duration> {
        self.world.activity.clock_reads.increment();
        Some(Duration::from_nanos(self.world.boot_nanos()))
    }

    fn sleep_until(&self, at: Instant) -> BoxFuture {
        self.world.activity.timers.increment();
        Box::pin(self.world.sleep_until(at))
    }

    fn entropy(&self, out: &mut [u8]) {
        let mut entropy = self.process.entropy.lock();
        for chunk in out.chunks_mut(8) {
            chunk.copy_from_slice(&entropy.u64().to_le_bytes()[..chunk.len()]);
        }
    }

    fn spawn(&self, name: &'static str, task: BoxFuture) -> TaskHandle {
        self.world.spawn(name, Some(&self.process), task)
    }

    fn spawn_thread(&self, name: String, task: BoxFuture) -> TaskHandle {
        self.world.spawn(name, Some(&self.process), task)
    }

    /// A real panic is a bug, so it is not caught, and fails the simulation.
    fn run_worker<'a>(
        &self,
        kind: WorkerKind,
        work: ScopedFuture<'a, ()>,
    ) -> ScopedFuture<'a, Option<String>> {
        let machine = self.process.machine.clone();
        Box::pin(async move {
            if kind != WorkerKind::Restartable {
                work.await;
                return None;
            }

            match select(pin!(machine.worker_crash.notified()), work).await {
                Either::Left(_) => Some("a simulated crash".to_owned()),
                Either::Right(_) => None,
            }
        })
    }

    /// The work runs atomically after a short delay, and its completion is reported after its disk latency. A crash
    /// therefore finds it either not started, or done but unreported. For a crash in the middle, see
    /// [`Control::cut_power_after`](super::Control::cut_power_after).
    fn block(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture {
        let (done, finished) = tokio::sync::oneshot::channel();
        let (world, process) = (self.world.clone(), self.process.clone());
        let task = async move {
            world.sleep(process.work_delay()).await;
            if catch_unwind(AssertUnwindSafe(work)).is_err() && process.is_alive() {
                world.note_panicked_work(process.machine.node);
            }
            world.sleep(process.take_debt()).await;
            let _ = done.send(());
        };
        self.world.spawn("block", Some(&self.process), Box::pin(task));
        Box::pin(async move {
            let _ = finished.await;
        })
    }

    fn listen(&self, addr: SocketAddr) -> io::Result<Listener> {
        let (door, coming) = mpsc::unbounded_channel();
        let doors = &mut self.process.machine.state.lock().doors;
        doors.retain(|_, door| !door.is_closed());
        let any = || (1024..).find(|port| !doors.contains_key(port)).unwrap_or(addr.port());
        let addr = SocketAddr::new(addr.ip(), if addr.port() == 0 { any() } else { addr.port() });
        if doors.contains_key(&addr.port()) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        doors.insert(addr.port(), door);
        Ok(Listener::Simulated(addr, coming))
    }

    fn stand_still(&self) -> Option<BoxFuture> {
        let until = self.process.machine.threads_still_until.load(Ordering::Relaxed);
        let held = Duration::from_nanos(until.saturating_sub(self.world.clock.nanos()));
        let still = if held.is_zero() { self.process.loses_processor(&self.world)? } else { held };
        Some(Box::pin(self.world.sleep(still)))
    }

    fn quic_runtime(&self) -> Arc<dyn quinn::Runtime> {
        Arc::new(quic::Runtime { world: self.world.clone(), process: self.process.clone() })
    }

    fn quic_endpoint_config(&self) -> quinn::EndpointConfig {
        quic::endpoint_config(|out| self.entropy(out))
    }

    fn crypto_provider(&self) -> rustls::crypto::CryptoProvider {
        let mut seed = [0; 8];
        self.entropy(&mut seed);

        let cpu = self.process.machine.cpu.clone();
        let handshakes = self.world.activity.handshakes.clone();
        tls::provider(Rng::from_seed(u64::from_le_bytes(seed)), move || {
            cpu.charge(super::cpu::HANDSHAKE_NANOS);
            handshakes.increment();
        })
    }

    fn bind(&self, addr: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(quic::Socket::bind(&self.world, &self.process, addr)?))
    }

    fn resolve(&self, name: &str) -> BoxFuture<io::Result<Vec<IpAddr>>> {
        self.world.resolve(name)
    }

    fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(self.process.machine.disk.mount(self.process.clone()))
    }
}

impl World {
    /// Ends a process: no more tasks, sockets or files.
    pub(super) fn end_process(&self, process: &Process) {
        process.end();
        let waiting = self.network.lock().close_all(process.id);
        drop(waiting);
        process.machine.disk.release(process.id);
        let tasks = self.tasks.kill(process);
        self.record(&Event::Kill { node: process.machine.node, tasks });
    }
}
