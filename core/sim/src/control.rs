//! Fault injection and inspection: the interface through which a test controls a simulation.

use super::{
    Activity, CrashMode, Net, SimDisk, World,
    process::{Machine, Process, ProcessEnv},
    stream,
    trace::Event,
};
use rondel_env::{BoxFuture, Env, Rng, TaskHandle};
use std::{
    fmt,
    future::Future,
    io,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::io::DuplexStream;

/// The wall-clock time of all machines at the start of a simulation: 2027-01-15.
const UNIX_EPOCH: Duration = Duration::from_secs(1_800_000_000);

/// Unread bytes that a client connection can buffer.
const SOCKET_BUFFER_BYTES: usize = 64 << 10;

/// A handle that controls a simulation. Cheap to clone, and can be moved into tasks.
#[derive(Clone)]
pub struct Control(Arc<World>);

impl Control {
    pub(super) fn new(world: Arc<World>) -> Self {
        Self(world)
    }

    pub(super) fn world(&self) -> &Arc<World> {
        &self.0
    }

    /// Returns the simulation's seed.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.0.seed
    }

    /// Reads the monotonic clock, which all nodes share.
    #[must_use]
    pub fn now(&self) -> Instant {
        self.0.clock.now()
    }

    /// Virtual time since the beginning.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.0.clock.nanos())
    }

    /// Completes after `duration` of virtual time.
    pub fn sleep(&self, duration: Duration) -> BoxFuture {
        Box::pin(self.0.sleep(duration))
    }

    /// Spawns a task that belongs to no node, such as a client or a nemesis.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> TaskHandle {
        self.0.spawn(name, None, Box::pin(task))
    }

    /// Returns a random number generator that depends only on the seed and `label`.
    #[must_use]
    pub fn rng(&self, label: &str) -> Rng {
        stream(self.0.seed, label, 1)
    }

    /// The network.
    #[must_use]
    pub fn net(&self) -> Net {
        Net(self.clone())
    }

    /// Returns a node's disk, which always exists and outlives its processes.
    #[must_use]
    pub fn disk(&self, node: u32) -> SimDisk {
        self.machine(node).disk.clone()
    }

    // Processes.

    /// Starts a new process on a node, and returns its environment.
    ///
    /// The node's earlier processes keep running. Call [`Control::kill`] first to stop them.
    #[must_use]
    pub fn node_env(&self, node: u32) -> Env {
        let machine = self.machine(node);
        let id = self.0.processes.fetch_add(1, Ordering::Relaxed);
        let process = Arc::new(Process::new(id, machine.clone(), stream(self.0.seed, "entropy", id)));
        machine.state.lock().processes.push(process.clone());
        self.0.record(&Event::Start { node, process: id });
        Env::new(Arc::new(ProcessEnv { world: self.0.clone(), process }))
    }

    /// Starts a process on a node that runs `boot`, now and after each [`Control::restart`].
    pub fn start<F>(&self, node: u32, boot: impl Fn(Env) -> F + Send + Sync + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.machine(node).state.lock().boot = Some(Arc::new(move |env| Box::pin(boot(env))));
        self.boot(node);
    }

    /// Kills a node's processes, and runs the function given to [`Control::start`] again.
    ///
    /// # Panics
    /// If the node was never started.
    pub fn restart(&self, node: u32) {
        self.kill(node);
        self.boot(node);
    }

    fn boot(&self, node: u32) {
        let machine = self.machine(node);
        let mut state = machine.state.lock();
        state.starts += 1;
        let boot = state.boot.clone();
        drop(state);
        let boot = boot.expect("a node is restarted after it was started");
        let env = self.node_env(node);
        env.spawn("boot", boot(env.clone()));
    }

    /// Kills a node's processes like SIGKILL: tasks are dropped and sockets closed, but written data survives.
    pub fn kill(&self, node: u32) {
        self.kill_machine(&self.machine(node));
    }

    /// Cuts a node's power: like [`Control::kill`], and the disk loses unsynced changes according to `mode`.
    pub fn crash(&self, node: u32, mode: CrashMode) {
        let machine = self.machine(node);
        self.kill_machine(&machine);
        machine.disk.crash(mode);
    }

    /// Schedules a power cut: the next `operations` disk changes succeed, and the power fails during the one after
    /// them. [`Control::died`] waits for it.
    pub fn cut_power_after(&self, node: u32, operations: u64, mode: CrashMode) {
        self.machine(node).disk.cut_after(operations, mode);
    }

    /// Ends a node's restartable [workers](rondel_env::Worker) wherever they wait, as if each had panicked there.
    pub fn crash_workers(&self, node: u32) {
        self.machine(node).worker_crash.notify_waiters();
    }

    /// Pauses a node like SIGSTOP: its tasks do not run, datagrams queue up and timers fire late.
    pub fn pause(&self, node: u32) {
        self.machine(node).pause();
        self.0.record(&Event::Pause { node });
    }

    /// Resumes a paused node.
    pub fn resume(&self, node: u32) {
        let parked = self.machine(node).resume();
        self.0.record(&Event::Resume { node });
        self.0.tasks.unpark(parked);
    }

    /// Returns whether a node is paused.
    #[must_use]
    pub fn is_paused(&self, node: u32) -> bool {
        self.machine(node).is_paused()
    }

    /// Makes computing take time on a node that has this many cores, such as 0.01 for a starved one. Polls, datagrams and
    /// handshakes each have a cost. With `None`, the default, computing takes no time.
    pub fn limit_cpu(&self, node: u32, cores: Option<f64>) {
        self.machine(node).cpu.limit(cores);
        self.note(&format!("node {node} has {cores:?} cores"));
    }

    /// Stalls a node's threads for `duration`, each at its next preemption point (`Env::stand_still`).
    pub fn hold_threads(&self, node: u32, duration: Duration) {
        let until = self.0.clock.nanos().saturating_add(super::clock::nanos(duration));
        self.machine(node).hold_threads_until(until);
    }

    /// Sets how many times in a million a thread stalls at a preemption point. The default is 0.
    pub fn let_threads_stand_still(&self, in_a_million: u32) {
        self.0.still_in_a_million.store(in_a_million, Ordering::Relaxed);
    }

    /// Returns how often a node has been started, which reveals restarts between two checks.
    #[must_use]
    pub fn starts(&self, node: u32) -> u64 {
        self.machine(node).state.lock().starts
    }

    /// Returns whether any process is running on a node.
    #[must_use]
    pub fn is_running(&self, node: u32) -> bool {
        self.machine(node).is_running()
    }

    /// Completes when no process is running on a node.
    pub async fn died(&self, node: u32) {
        loop {
            let death = self.0.deaths.notified();
            if !self.is_running(node) {
                return;
            }
            death.await;
        }
    }

    /// Connects a client to a listener of a node ([`Env::listen`]). Its bytes arrive at once and in order; the connection
    /// ends with the process.
    ///
    /// # Errors
    /// `ConnectionRefused` if nothing listens on the port.
    pub fn connect(&self, node: u32, port: u16) -> io::Result<DuplexStream> {
        let door = self.machine(node).state.lock().doors.get(&port).cloned();
        let (client, server) = tokio::io::duplex(SOCKET_BUFFER_BYTES);
        let from = SocketAddr::from(([127, 0, 0, 1], 0));
        let is_let_in = door.is_some_and(|door| door.send((server, from)).is_ok());
        is_let_in.then_some(client).ok_or_else(|| io::ErrorKind::ConnectionRefused.into())
    }

    /// Returns the Unix time that a right wall clock shows.
    #[must_use]
    pub fn true_time(&self) -> Duration {
        UNIX_EPOCH + Duration::from_nanos(self.0.boot_nanos())
    }

    /// Lets time pass at once, as if all machines had been suspended. Data ages, but sleeps, timeouts and leases do not.
    pub fn skip_time(&self, duration: Duration) {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.0.skipped_nanos.fetch_add(nanos, Ordering::Relaxed);
        self.note(&format!("skips {duration:?}"));
    }

    /// Steps a node's wall clock forwards or backwards to `time`. Nodes treat that as a fault: to age data, use
    /// [`Control::skip_time`].
    pub fn set_unix_time(&self, node: u32, time: Duration) {
        let elapsed = i128::from(self.0.boot_nanos());
        let epoch = i128::try_from(time.as_nanos()).unwrap_or(i128::MAX).saturating_sub(elapsed);
        self.machine(node).state.lock().unix_epoch_nanos = epoch;
        self.0.record(&Event::SetClock { node, millis: time.as_millis() });
    }

    /// Returns the names of a node's live tasks, for finding leaks.
    #[must_use]
    pub fn tasks(&self, node: u32) -> Vec<String> {
        self.0.tasks.names(node)
    }

    /// Returns the polls, spawns, timers, clock reads and handshakes of all nodes so far.
    #[must_use]
    pub fn activity(&self) -> Activity {
        self.0.activity.read()
    }

    /// Returns how many blocking jobs have panicked. Such panics could otherwise go unnoticed.
    #[must_use]
    pub fn panicked_work(&self) -> u64 {
        self.0.panicked_work.load(Ordering::Relaxed)
    }

    // The trace.

    /// A hash of all that has happened so far. Equal for equal runs.
    #[must_use]
    pub fn trace_hash(&self) -> [u8; 32] {
        *self.0.trace.hash().as_bytes()
    }

    /// Adds a note to the trace, such as an acknowledged write or a passed check.
    pub fn note(&self, text: &str) {
        self.0.record(&Event::Note { text });
    }

    /// Starts retaining the last `lines_max` lines of the trace for [`Control::log`].
    pub fn keep_log(&self, lines_max: usize) {
        self.0.trace.keep(lines_max);
    }

    /// Returns the retained lines of the trace.
    #[must_use]
    pub fn log(&self) -> Vec<String> {
        self.0.trace.kept()
    }

    /// Starts writing the trace to `writer`, one line per event.
    pub fn log_to(&self, writer: impl io::Write + Send + 'static) {
        self.0.trace.write_to(Box::new(writer));
    }

    /// Kills all nodes and drops their boot functions, which may hold references to the simulation.
    pub(super) fn kill_all(&self) {
        let machines: Vec<_> = self.0.machines.lock().values().cloned().collect();
        for machine in machines {
            self.kill_machine(&machine);
            let boot = machine.state.lock().boot.take();
            drop(boot);
        }
    }

    fn kill_machine(&self, machine: &Machine) {
        self.0.kill_machine(machine);
    }

    fn machine(&self, node: u32) -> Arc<Machine> {
        let world = &self.0;
        let mut machines = world.machines.lock();
        let new = || {
            let rng = stream(world.seed, "disk", u64::from(node));
            let disk = SimDisk::new(node, rng, world.clock.clone(), world.trace.clone());
            Arc::new(Machine::new(node, disk, i128::try_from(UNIX_EPOCH.as_nanos()).unwrap_or(i128::MAX)))
        };
        machines.entry(node).or_insert_with(new).clone()
    }
}

impl World {
    fn kill_machine(&self, machine: &Machine) {
        // A paused machine that is killed and started again is not paused.
        let parked = machine.resume();
        let processes = std::mem::take(&mut machine.state.lock().processes);
        processes.iter().for_each(|process| self.end_process(process));
        self.tasks.unpark(parked);
        self.deaths.notify_waiters();
    }

    /// Completes a power cut that occurred during a disk operation.
    pub(super) fn finish_power_cut(&self, machine: &Machine) {
        if let Some(mode) = machine.disk.cut_mode() {
            self.kill_machine(machine);
            machine.disk.crash(mode);
        }
    }
}

impl fmt::Debug for Control {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Control").field("seed", &self.seed()).field("elapsed", &self.elapsed()).finish()
    }
}
