//! The runtime abstraction for deterministic simulation: clock, randomness, tasks, blocking work, sockets and disks.
//!
//! All nondeterminism enters a node through an [`Env`]. [`Env::production`] uses tokio and the operating system. The
//! simulator (`rondel-sim`) substitutes a virtual clock and seeded randomness, network and disks, so the same code runs
//! reproducibly. Clippy's `disallowed_methods` keeps other code from reading the time, spawning, opening files or
//! generating random numbers.

mod backoff;
mod callback;
mod cluster_clock;
mod courtesy;
mod demand;
mod disk;
mod job_threads;
mod lag;
mod pace;
mod production;
#[doc(hidden)]
mod retry_budget;
mod rng;
mod shedder;
mod stall;
mod tcp;
#[doc(hidden)]
pub mod waits;
mod wake_order;
mod worker;
mod yield_backoff;

pub use backoff::Backoff;
#[doc(hidden)]
pub use callback::callback_runtime;
pub use callback::{CallQuarantinedError, Callback, CallbackFaults, CallbackPanicError};
#[doc(hidden)]
pub use cluster_clock::{ClockOffsets, ClockReading};
#[doc(hidden)]
pub use courtesy::Courtesy;
#[doc(hidden)]
pub use demand::Demand;
pub use disk::{Disk, File, is_shortage};
#[doc(hidden)]
pub use job_threads::{JobLost, JobThreads};
#[doc(hidden)]
pub use lag::SchedulerLag;
pub use pace::Pace;
#[doc(hidden)]
pub use parking_lot::disk_waits;
#[doc(hidden)]
pub use production::callers::expecting_member;
#[doc(hidden)]
pub use retry_budget::{BudgetLimits, Priority, RetryBudget};
pub use rng::Rng;
#[doc(hidden)]
pub use shedder::{LoadShedder, Ticket};
#[doc(hidden)]
pub use stall::{STALL_MIN, StallDetector, StallPeriod};
pub use tcp::{Listener, ReservedPort, Stream};
#[doc(hidden)]
pub use wake_order::{WakeQueue, WakeQueueGuard, wake_in_order};
#[doc(hidden)]
pub use worker::panic_text;
pub use worker::{Worker, WorkerFailure, WorkerHealth, WorkerKind, WorkerPanicError, WorkerStatus};
#[doc(hidden)]
pub use yield_backoff::YieldBackoff;

use callback::CallbackRegistry;
use cluster_clock::ClusterClock;
use futures_util::future::BoxFuture as ScopedFuture;
use pin_project_lite::pin_project;
use quinn::AsyncUdpSocket;
use std::{
    fmt,
    future::Future,
    io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::{Duration, Instant},
};
use worker::WorkerRegistry;

/// A boxed `Send + 'static` future.
pub type BoxFuture<T = ()> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The implementation behind an [`Env`]: production or the simulator.
pub trait Backend: Send + Sync + 'static {
    /// Reads the monotonic clock.
    fn now(&self) -> Instant;

    /// Returns the wall-clock time since the Unix epoch. It may jump.
    fn unix_time(&self) -> Duration;

    /// Reads a monotonic clock that also runs while the machine is suspended. Without one, [`Backend::now`] is used.
    fn boot_time(&self) -> Option<Duration> {
        None
    }

    /// Completes at `at`, or soon after.
    fn sleep_until(&self, at: Instant) -> BoxFuture;

    /// Fills `out` with random bytes suitable for ids and cryptographic keys.
    fn entropy(&self, out: &mut [u8]);

    /// Spawns a task. Dropping the handle detaches it.
    fn spawn(&self, name: &'static str, task: BoxFuture) -> TaskHandle;

    /// Like [`Backend::spawn`], for a busy task. In production it gets a dedicated thread.
    fn spawn_thread(&self, name: String, task: BoxFuture) -> TaskHandle;

    /// Runs a [`Worker`] once, and returns the text of the panic that has ended the run.
    fn run_worker<'a>(
        &self,
        _kind: WorkerKind,
        work: ScopedFuture<'a, ()>,
    ) -> ScopedFuture<'a, Option<String>> {
        Box::pin(worker::catch_panic(work))
    }

    /// Runs blocking work, such as disk I/O, off the async threads. The future completes when the work is done.
    fn block(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture;

    /// Like [`Backend::block`], for a task of [`Backend::spawn_thread`]. It may block that task's own thread.
    fn block_thread(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture {
        self.block(work)
    }

    /// Returns a backend whose tasks and UDP sockets use separate threads for bulk transfers, if there are any.
    fn bulk(&self) -> Option<Arc<dyn Backend>> {
        None
    }

    /// Whether [callbacks](Callback) may use threads and files of the operating system.
    fn has_threads(&self) -> bool {
        false
    }

    /// Returns a number that changes with each build of the running program.
    fn program_id(&self) -> u64 {
        0
    }

    /// Lowers the CPU priority of the calling task, which must be one of [`Backend::spawn_thread`].
    fn lower_thread_priority(&self) {}

    /// Marks a preemption point between a lookup and its use in a task of [`Backend::spawn_thread`]. Real threads can
    /// be preempted anywhere, but simulated tasks only where they await.
    fn stand_still(&self) -> Option<BoxFuture> {
        None
    }

    /// The runtime that quinn's drivers run on.
    fn quic_runtime(&self) -> Arc<dyn quinn::Runtime>;

    /// Returns a QUIC endpoint configuration that uses this backend's randomness.
    fn quic_endpoint_config(&self) -> quinn::EndpointConfig;

    /// Returns the TLS crypto provider.
    fn crypto_provider(&self) -> rustls::crypto::CryptoProvider {
        tls_crypto()
    }

    /// Binds a UDP socket. Port 0 picks a free port.
    fn bind(&self, addr: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>>;

    /// Binds a TCP listener for clients. Port 0 picks a free port.
    fn listen(&self, addr: SocketAddr) -> io::Result<Listener> {
        Err(io::Error::new(io::ErrorKind::Unsupported, format!("nobody can listen on {addr} here")))
    }

    /// Binds a TCP port without listening yet. By default it listens at once.
    fn reserve_port(&self, addr: SocketAddr) -> io::Result<ReservedPort> {
        self.listen(addr).map(ReservedPort::listening)
    }

    /// Looks up the IP addresses of a host name.
    fn resolve(&self, name: &str) -> BoxFuture<io::Result<Vec<IpAddr>>> {
        let error = io::Error::new(io::ErrorKind::Unsupported, format!("there is no resolver for {name}"));
        Box::pin(std::future::ready(Err(error)))
    }

    /// Lists the addresses of this machine, if it can.
    fn interface_addresses(&self) -> Option<Vec<InterfaceAddress>> {
        None
    }

    /// Returns the address from which this machine would send to `peer`, if it has a route.
    fn source_towards(&self, peer: IpAddr) -> Option<IpAddr> {
        let _ = peer;
        None
    }

    /// The disk that holds this node's data directory.
    fn disk(&self) -> Arc<dyn Disk>;
}

/// An address of this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InterfaceAddress {
    /// The name of the network interface, such as `eth0`.
    pub interface: String,
    /// The address.
    pub ip: IpAddr,
}

/// A node's handle to time, randomness, tasks, network and disk. Cheap to clone.
#[derive(Clone)]
pub struct Env(Arc<EnvParts>);

/// The period of the tick that periodic jobs share.
const TICK: Duration = Duration::from_millis(250);

struct EnvParts {
    backend: Arc<dyn Backend>,
    clock: Arc<ClusterClock>,
    workers: Arc<WorkerRegistry>,
    callbacks: Arc<CallbackRegistry>,
    stalls: Arc<StallDetector>,
    lag: Arc<SchedulerLag>,
    first_tick: OnceLock<Instant>,
}

impl fmt::Debug for Env {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Env")
    }
}

impl Env {
    /// Creates an environment with the given backend.
    #[must_use]
    pub fn new(backend: Arc<dyn Backend>) -> Self {
        let clock = Arc::new(ClusterClock::new());
        let stalls = Arc::new(StallDetector::new(backend.has_threads()));
        Self(Arc::new(EnvParts {
            first_tick: OnceLock::new(),
            backend,
            clock,
            workers: Arc::default(),
            callbacks: Arc::default(),
            stalls,
            lag: Arc::default(),
        }))
    }

    /// Creates the production environment on the current tokio runtime.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    #[must_use]
    pub fn production() -> Self {
        Self::new(Arc::new(production::Production::new(None)))
    }

    /// Like [`Env::production`]. Threads of [`Env::spawn_thread`] call `on_thread_park` when they go idle, like the
    /// hook of tokio's runtime builder. Use it to release an allocator's per-thread memory.
    #[must_use]
    pub fn production_with(on_thread_park: impl Fn() + Send + Sync + 'static) -> Self {
        Self::new(Arc::new(production::Production::new(Some(Arc::new(on_thread_park)))))
    }

    /// Like [`Env::production_with`], with a second runtime for [`Env::bulk`]. Shut that runtime down first, because its
    /// tasks use the timers of the current one.
    #[must_use]
    pub fn production_with_bulk(
        on_thread_park: impl Fn() + Send + Sync + 'static,
        bulk: tokio::runtime::Handle,
    ) -> Self {
        Self::new(Arc::new(production::Production::new(Some(Arc::new(on_thread_park))).with_bulk(bulk)))
    }

    /// Returns the environment for tasks and UDP sockets that move large values. They hash, copy and encrypt for
    /// milliseconds at a time, so on shared threads a small request would queue behind them at each of its steps.
    ///
    /// Only [`Env::production_with_bulk`] has separate threads. Any other environment returns itself.
    #[must_use]
    pub fn bulk(&self) -> Self {
        match self.0.backend.bulk() {
            Some(backend) => Self(Arc::new(EnvParts {
                backend,
                clock: self.0.clock.clone(),
                workers: self.0.workers.clone(),
                callbacks: self.0.callbacks.clone(),
                stalls: self.0.stalls.clone(),
                lag: self.0.lag.clone(),
                first_tick: self.0.first_tick.clone(),
            })),
            None => self.clone(),
        }
    }

    /// Reads the monotonic clock.
    #[must_use]
    pub fn now(&self) -> Instant {
        self.0.backend.now()
    }

    /// Returns the node's stall detector.
    #[doc(hidden)]
    #[must_use]
    pub fn stalls(&self) -> &Arc<StallDetector> {
        &self.0.stalls
    }

    /// Returns how late the node's tasks run.
    #[doc(hidden)]
    #[must_use]
    pub fn lag(&self) -> &SchedulerLag {
        &self.0.lag
    }

    /// Reads this machine's wall clock, which may be wrong and may jump. It suits certificates and signatures, which
    /// others check by their own clocks. For data, use [`Env::unix_ms`].
    #[must_use]
    pub fn unix_time(&self) -> Duration {
        self.0.backend.unix_time()
    }

    /// Returns [`Env::unix_time`] in milliseconds.
    #[must_use]
    pub fn wall_ms(&self) -> u64 {
        u64::try_from(self.unix_time().as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the cluster's time in Unix milliseconds, for timestamps and deadlines. It ignores a minority of wrong
    /// clocks, including this machine's. If most clocks are ahead, it follows them, and goes back when they do.
    ///
    /// Only a node's environment, `Cluster::env`, knows that time. Any other returns the wall clock.
    #[must_use]
    pub fn unix_ms(&self) -> u64 {
        self.read_clock().now_ms
    }

    /// Returns a Unix time in milliseconds that has passed even if all clocks have jumped ahead. Use it to destroy data
    /// by age.
    ///
    /// It normally equals [`Env::unix_ms`]. It lags after an outage of the whole cluster, and is 0 until a new node has
    /// learnt the time.
    #[must_use]
    pub fn passed_ms(&self) -> u64 {
        self.read_clock().passed_ms
    }

    /// Completes at `at`, or soon after.
    pub fn sleep_until(&self, at: Instant) -> BoxFuture {
        self.0.backend.sleep_until(at)
    }

    /// Completes after `delay`.
    pub fn sleep(&self, delay: Duration) -> BoxFuture {
        self.0.backend.sleep_until(self.0.backend.now() + delay)
    }

    /// Returns the node's future tick that is nearest to `delay` from now. Ticks are 250 ms apart.
    ///
    /// Periodic jobs wait for ticks, so that an idle node wakes once for all of them.
    #[doc(hidden)]
    #[must_use]
    pub fn tick_after(&self, delay: Duration) -> Instant {
        let now = self.now();
        let first_tick = *self.0.first_tick.get_or_init(|| now);
        let earliest = now + delay.saturating_sub(TICK / 2);
        let past_tick_ns = earliest.saturating_duration_since(first_tick).as_nanos() % TICK.as_nanos();
        earliest + TICK - Duration::from_nanos(u64::try_from(past_tick_ns).unwrap_or_default())
    }

    /// Completes at [`Env::tick_after`].
    #[doc(hidden)]
    pub fn sleep_to_tick(&self, delay: Duration) -> BoxFuture {
        self.sleep_until(self.tick_after(delay))
    }

    /// Awaits `future` until the deadline `at`.
    ///
    /// # Errors
    /// [`Elapsed`] if the deadline passes first. The future is then dropped.
    pub async fn timeout_at<F: Future>(&self, at: Instant, future: F) -> Result<F::Output, Elapsed> {
        let mut future = std::pin::pin!(future);
        let mut timer = None;
        std::future::poll_fn(move |cx| {
            if let Poll::Ready(value) = future.as_mut().poll(cx) {
                return Poll::Ready(Ok(value));
            }
            let timer = timer.get_or_insert_with(|| self.0.backend.sleep_until(at));
            timer.as_mut().poll(cx).map(|()| Err(Elapsed))
        })
        .await
    }

    /// Like [`Env::timeout_at`], with a deadline of `delay` from now.
    ///
    /// # Errors
    /// [`Elapsed`] if the deadline passes first.
    pub async fn timeout<F: Future>(&self, delay: Duration, future: F) -> Result<F::Output, Elapsed> {
        self.timeout_at(self.0.backend.now() + delay, future).await
    }

    /// Fills `out` with random bytes suitable for ids and cryptographic keys.
    pub fn entropy(&self, out: &mut [u8]) {
        self.0.backend.entropy(out);
    }

    /// Returns 128 random bits, suitable for an id.
    #[must_use]
    pub fn random_u128(&self) -> u128 {
        let mut bytes = [0; 16];
        self.entropy(&mut bytes);
        u128::from_le_bytes(bytes)
    }

    /// Returns 64 random bits, suitable for an incarnation.
    #[must_use]
    pub fn random_u64(&self) -> u64 {
        let mut bytes = [0; 8];
        self.entropy(&mut bytes);
        u64::from_le_bytes(bytes)
    }

    /// Returns a new fast random number generator. It is not cryptographically secure.
    #[must_use]
    pub fn rng(&self) -> Rng {
        Rng::from_seed(self.random_u64())
    }

    /// Spawns a task. Dropping the handle detaches it.
    ///
    /// Nothing notices if the task panics. Start work that lasts as long as the node through [`Env::worker`].
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> TaskHandle {
        self.0.backend.spawn(name, Box::pin(RuntimeTask { task }))
    }

    /// Spawns a busy task. In production it gets a dedicated thread.
    pub fn spawn_thread(
        &self,
        name: impl Into<String>,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> TaskHandle {
        self.0.backend.spawn_thread(name.into(), Box::pin(task))
    }

    /// Runs blocking work, such as disk I/O, off the async threads, and returns its result.
    ///
    /// # Errors
    /// [`WorkLost`] if the work panicked or the node is shutting down; its effects are then unknown.
    pub async fn block<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, WorkLost> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let run = self.0.backend.block(Box::new(move || {
            let _ = sender.send(work());
        }));
        run.await;
        receiver.await.map_err(|_| WorkLost)
    }

    /// Like [`Env::block`], only for tasks of [`Env::spawn_thread`]. The work runs on the task's own thread, which
    /// saves two context switches.
    ///
    /// # Errors
    /// [`WorkLost`] if the work panicked or the node is shutting down; its effects are then unknown.
    pub async fn block_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, WorkLost> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let run = self.0.backend.block_thread(Box::new(move || {
            let _ = sender.send(work());
        }));
        run.await;
        receiver.await.map_err(|_| WorkLost)
    }

    /// Lowers the CPU priority of the calling task, which must be one of [`Env::spawn_thread`]. Only Linux has
    /// priorities per thread; elsewhere this does nothing.
    pub fn lower_thread_priority(&self) {
        self.0.backend.lower_thread_priority();
    }

    /// As [`Backend::program_id`].
    #[doc(hidden)]
    #[must_use]
    pub fn program_id(&self) -> u64 {
        self.0.backend.program_id()
    }

    /// As [`Backend::stand_still`].
    #[doc(hidden)]
    pub async fn stand_still(&self) {
        if let Some(still) = self.0.backend.stand_still() {
            still.await;
        }
    }

    /// The runtime that quinn's drivers run on.
    #[must_use]
    pub fn quic_runtime(&self) -> Arc<dyn quinn::Runtime> {
        self.0.backend.quic_runtime()
    }

    /// Returns a QUIC endpoint configuration that uses this environment's randomness.
    #[must_use]
    pub fn quic_endpoint_config(&self) -> quinn::EndpointConfig {
        self.0.backend.quic_endpoint_config()
    }

    /// Returns the TLS crypto provider.
    #[must_use]
    pub fn crypto_provider(&self) -> rustls::crypto::CryptoProvider {
        self.0.backend.crypto_provider()
    }

    /// Binds a UDP socket. Port 0 picks a free port.
    ///
    /// # Errors
    /// If the address is in use, not local, or not permitted.
    pub fn bind(&self, addr: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        self.0.backend.bind(addr)
    }

    /// Binds a TCP listener for clients. Port 0 picks a free port.
    ///
    /// # Errors
    /// If the address is in use, not local, or not permitted.
    pub fn listen(&self, addr: SocketAddr) -> io::Result<Listener> {
        self.0.backend.listen(addr)
    }

    /// As [`listen`](Self::listen), but connections are refused until [`ReservedPort::listen`] is called.
    ///
    /// # Errors
    /// If the address is in use, not local, or not permitted.
    pub fn reserve_port(&self, addr: SocketAddr) -> io::Result<ReservedPort> {
        self.0.backend.reserve_port(addr)
    }

    /// Looks up the IP addresses of a host name. In production, each lookup occupies a thread until the system's
    /// resolver returns, even if the future is dropped.
    ///
    /// # Errors
    /// If the name is unknown, or the resolver fails.
    pub async fn resolve(&self, name: &str) -> io::Result<Vec<IpAddr>> {
        self.0.backend.resolve(name).await
    }

    /// Lists the addresses of this machine, if it can.
    #[must_use]
    pub fn interface_addresses(&self) -> Option<Vec<InterfaceAddress>> {
        self.0.backend.interface_addresses()
    }

    /// Returns the address from which this machine would send to `peer`, if it has a route.
    #[must_use]
    pub fn source_towards(&self, peer: IpAddr) -> Option<IpAddr> {
        self.0.backend.source_towards(peer)
    }

    /// Returns whether `ip` is an address of this machine.
    #[must_use]
    pub fn has_address(&self, ip: IpAddr) -> bool {
        match self.interface_addresses() {
            Some(addresses) => ip.is_loopback() || addresses.iter().any(|address| address.ip == ip),
            // Only a fallback: with `ip_nonlocal_bind`, any address can be bound.
            None => self.bind((ip, 0).into()).is_ok(),
        }
    }

    /// The disk that holds this node's data directory.
    #[must_use]
    pub fn disk(&self) -> Arc<dyn Disk> {
        self.0.backend.disk()
    }
}

pin_project! {
    /// A task that shares its thread with others, and so must not wait for a disk.
    struct RuntimeTask<F> {
        #[pin]
        task: F,
    }
}

impl<F: Future> Future for RuntimeTask<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let _role = disk_waits::enter_runtime();
        self.project().task.poll(context)
    }
}

/// Yields the CPU. Long background work calls this every few tens of microseconds. Otherwise it could use a whole time
/// slice and delay the write-ahead log, and the requests that wait for it, by milliseconds.
#[doc(hidden)]
pub fn give_way() {
    std::thread::yield_now();
}

/// The error of a timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("timed out")]
pub struct Elapsed;

/// Blocking work panicked, or was cancelled by a shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("blocking work ended without a value")]
pub struct WorkLost;

/// A handle that can abort a task. Dropping it detaches the task.
pub struct TaskHandle(Arc<dyn Fn() + Send + Sync>);

impl TaskHandle {
    /// Creates a handle that calls `abort` to abort its task.
    #[must_use]
    pub fn new(abort: impl Fn() + Send + Sync + 'static) -> Self {
        Self(Arc::new(abort))
    }

    /// Aborts the task at its next await point. Its destructors run.
    pub fn abort(&self) {
        (self.0)();
    }

    /// Ties the task's lifetime to the result.
    #[must_use]
    pub fn abort_on_drop(self) -> TaskGuard {
        TaskGuard(self)
    }
}

/// Aborts a task when it is dropped, so that the task does not outlive an owner that has panicked.
#[derive(Debug)]
pub struct TaskGuard(TaskHandle);

impl Drop for TaskGuard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl fmt::Debug for TaskHandle {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("TaskHandle")
    }
}

/// Returns the TLS crypto provider of production.
#[must_use]
#[expect(deprecated, reason = "what has post-quantum algorithms needs more than a C compiler to be built")]
pub fn tls_crypto() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}
