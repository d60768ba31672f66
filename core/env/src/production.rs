//! The production backend of [`Env`](super::Env): tokio, and the operating system's sockets and files.
//!
//! Timers and sockets belong to the tokio runtime that was current when the environment was created, whichever thread
//! creates them. A task with a dedicated thread is polled by that thread, and uses the same timers and sockets. Only the
//! backend for bulk transfers has its tasks and UDP sockets on a second runtime.

#![expect(
    clippy::disallowed_methods,
    reason = "the one place where the real clock, threads and randomness come in"
)]

#[cfg(target_os = "linux")]
pub(crate) mod callers;
mod direct;
mod disk;
mod interfaces;
mod mounts;
mod program;

use super::{Backend, BoxFuture, Disk, InterfaceAddress, Listener, TaskHandle};
use futures_util::future::{abortable, poll_fn, ready};
use nix::time::ClockId;
use quinn::{AsyncUdpSocket, Runtime as _};
use socket2::{Domain, Protocol, Socket, Type};
use std::{
    future::Future as _,
    io,
    net::{IpAddr, SocketAddr, ToSocketAddrs as _},
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};
use tokio::runtime::Handle;

/// Kernel buffer size of a UDP socket. It must absorb a burst from a few hundred peers, because QUIC treats a dropped
/// datagram as congestion.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;

/// A node binds a socket for every attempt to reach a dead peer, and one warning covers them all.
static HAS_WARNED_OF_BUFFERS: AtomicBool = AtomicBool::new(false);

/// The production backend.
#[derive(Clone)]
pub(super) struct Production {
    runtime: Handle,
    /// Runs tasks and UDP sockets. It differs from `runtime` only in the backend for bulk transfers.
    workers: Workers,
    bulk: Option<Arc<dyn Backend>>,
    disk: Arc<dyn Disk>,
    on_thread_park: Option<ParkHook>,
}

type ParkHook = Arc<dyn Fn() + Send + Sync>;

impl Production {
    /// Creates a backend on the current tokio runtime.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub(super) fn new(on_thread_park: Option<ParkHook>) -> Self {
        let runtime = Handle::current();
        let workers = Workers(runtime.clone());
        Self { runtime, workers, bulk: None, disk: Arc::new(disk::FileSystem), on_thread_park }
    }

    pub(super) fn with_bulk(self, runtime: Handle) -> Self {
        let bulk = Self { workers: Workers(runtime), ..self.clone() };
        Self { bulk: Some(Arc::new(bulk)), ..self }
    }
}

impl Backend for Production {
    fn now(&self) -> Instant {
        // tokio's clock and not std's, so that timers and readings agree when a test pauses tokio's time.
        tokio::time::Instant::now().into_std()
    }

    fn unix_time(&self) -> Duration {
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
    }

    fn boot_time(&self) -> Option<Duration> {
        #[cfg(target_os = "linux")]
        let clock = ClockId::CLOCK_BOOTTIME;
        // On macOS this clock counts suspension, unlike that of `Instant`.
        #[cfg(not(target_os = "linux"))]
        let clock = ClockId::CLOCK_MONOTONIC;
        clock.now().ok().map(Duration::from)
    }

    fn sleep_until(&self, at: Instant) -> BoxFuture {
        let _context = self.runtime.enter();
        Box::pin(tokio::time::sleep_until(at.into()))
    }

    fn entropy(&self, out: &mut [u8]) {
        getrandom::fill(out)
            .expect("an operating system without randomness can't make keys: there is no way on");
    }

    fn spawn(&self, _name: &'static str, task: BoxFuture) -> TaskHandle {
        let task = self.workers.0.spawn(task).abort_handle();
        TaskHandle::new(move || task.abort())
    }

    fn spawn_thread(&self, name: String, task: BoxFuture) -> TaskHandle {
        let (mut task, handle) = abortable(task);
        let (runtime, on_park) = (self.runtime.clone(), self.on_thread_park.clone());
        let task = poll_fn(move |cx| {
            let polled = Pin::new(&mut task).poll(cx);
            if let Some(on_park) = on_park.as_ref().filter(|_| polled.is_pending()) {
                on_park();
            }
            polled
        });
        thread::Builder::new()
            .name(name)
            .spawn(move || {
                // `Err` means that the task was aborted, which needs no handling.
                let _ = runtime.block_on(task);
            })
            .expect("the operating system refuses a thread: raise the limit on threads of this process");
        TaskHandle::new(move || handle.abort())
    }

    fn block(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture {
        let running = self.runtime.spawn_blocking(work);
        Box::pin(async move {
            // A panic in the work shows as the missing value (`WorkLost`).
            let _ = running.await;
        })
    }

    fn block_thread(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture {
        // A panic in the work shows as the missing value (`WorkLost`), and the task goes on.
        let _ = catch_unwind(AssertUnwindSafe(work));
        Box::pin(ready(()))
    }

    fn bulk(&self) -> Option<Arc<dyn Backend>> {
        self.bulk.clone()
    }

    fn has_threads(&self) -> bool {
        true
    }

    fn program_id(&self) -> u64 {
        *program::ID
    }

    #[cfg(target_os = "linux")]
    fn lower_thread_priority(&self) {
        // At this niceness the thread gets a tenth of a contended CPU. At the maximum it would starve while it holds a
        // lock that requests need. If the system refuses, the thread merely competes on equal terms.
        let _ = rustix::process::nice(10);
    }

    fn quic_runtime(&self) -> Arc<dyn quinn::Runtime> {
        Arc::new(self.workers.clone())
    }

    fn quic_endpoint_config(&self) -> quinn::EndpointConfig {
        quinn::EndpointConfig::default()
    }

    fn bind(&self, addr: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, Some(Protocol::UDP))?;
        if addr.is_ipv6() {
            // Prefer dual-stack for `[::]`. If the kernel refuses, IPv6 still works.
            let _ = socket.set_only_v6(false);
        }
        // The kernel may grant smaller buffers, which costs throughput but not correctness.
        let _ = socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
        let _ = socket.set_send_buffer_size(SOCKET_BUFFER_BYTES);
        let (receive, send) = (usable(socket.recv_buffer_size()?), usable(socket.send_buffer_size()?));
        if let Some(sysctls) = held_back_by(receive, send)
            && !HAS_WARNED_OF_BUFFERS.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(
                %addr,
                receive,
                send,
                "bursts of datagrams may be lost, which slows requests between nodes: the system allows smaller socket \
                 buffers than the {SOCKET_BUFFER_BYTES} bytes that this node asks for. Raise them: sysctl -w {sysctls}"
            );
        }
        socket.set_nonblocking(true)?;
        socket.bind(&addr.into())?;
        self.workers.wrap_udp_socket(socket.into())
    }

    fn listen(&self, addr: SocketAddr) -> io::Result<Listener> {
        let _context = self.runtime.enter();
        Listener::bind(addr)
    }

    fn reserve_port(&self, addr: SocketAddr) -> io::Result<crate::ReservedPort> {
        crate::ReservedPort::bind(addr)
    }

    fn interface_addresses(&self) -> Option<Vec<InterfaceAddress>> {
        interfaces::addresses()
    }

    fn source_towards(&self, peer: IpAddr) -> Option<IpAddr> {
        interfaces::source_towards(peer)
    }

    fn resolve(&self, name: &str) -> BoxFuture<io::Result<Vec<IpAddr>>> {
        let (sender, answer) = tokio::sync::oneshot::channel();
        let query = (name.to_owned(), 0_u16);
        // A runtime's shutdown waits for its blocking pool, so a hung resolver there would keep the node from stopping.
        let spawned = thread::Builder::new().name("rondel-resolve".into()).spawn(move || {
            let ips = query.to_socket_addrs().map(|addrs| addrs.map(|addr| addr.ip()).collect::<Vec<_>>());
            // The caller may have given up.
            let _ = sender.send(ips);
        });

        Box::pin(async move {
            spawned?;
            answer.await.map_err(io::Error::other)?
        })
    }

    fn disk(&self) -> Arc<dyn Disk> {
        self.disk.clone()
    }
}

/// Keeps quinn's drivers on one tokio runtime, whichever thread opens a connection.
#[derive(Debug, Clone)]
struct Workers(Handle);

impl quinn::Runtime for Workers {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn quinn::AsyncTimer>> {
        let _context = self.0.enter();
        quinn::TokioRuntime.new_timer(at)
    }

    fn spawn(&self, driver: BoxFuture) {
        self.0.spawn(driver);
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let _context = self.0.enter();
        quinn::TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        quinn::TokioRuntime.now()
    }
}

/// Returns the usable part of a reported buffer size. Linux reports twice the size, to cover its own overhead.
fn usable(bytes: usize) -> usize {
    if cfg!(target_os = "linux") { bytes / 2 } else { bytes }
}

/// Returns the `sysctl -w` arguments that would allow full-size socket buffers, if the buffers are too small.
fn held_back_by(receive: usize, send: usize) -> Option<String> {
    let (receive_max, send_max) = match cfg!(target_os = "linux") {
        true => ("net.core.rmem_max", "net.core.wmem_max"),
        false => ("kern.ipc.maxsockbuf", "kern.ipc.maxsockbuf"),
    };
    let mut settings = Vec::new();
    for (granted, setting) in [(receive, receive_max), (send, send_max)] {
        let setting = format!("{setting}={SOCKET_BUFFER_BYTES}");
        if granted < SOCKET_BUFFER_BYTES && !settings.contains(&setting) {
            settings.push(setting);
        }
    }
    (!settings.is_empty()).then(|| settings.join(" "))
}

#[cfg(test)]
mod tests {
    use super::{SOCKET_BUFFER_BYTES, held_back_by};
    use crate::Env;
    use std::{
        sync::{Arc, mpsc},
        time::Duration,
    };

    /// Far longer than a task takes to end.
    const PATIENCE: Duration = Duration::from_secs(60);

    /// Sends a message when dropped, which shows that its task has ended.
    struct Gone(mpsc::Sender<()>);

    impl Drop for Gone {
        fn drop(&mut self) {
            self.0.send(()).unwrap();
        }
    }

    #[tokio::test]
    async fn block_gives_the_value_and_reports_a_panic_as_lost() {
        let env = Env::production();
        assert_eq!(env.block(|| 6 * 7).await.unwrap(), 42);
        env.block(|| panic!("work that fails")).await.unwrap_err();
    }

    #[tokio::test]
    async fn a_thread_that_has_nothing_to_do_says_so() {
        let (sender, receiver) = mpsc::channel();
        let env = Env::production_with(move || {
            sender.send(std::thread::current().name().map(str::to_owned)).unwrap()
        });
        env.spawn_thread("waiter", std::future::pending());
        assert_eq!(receiver.recv_timeout(PATIENCE).unwrap().as_deref(), Some("waiter"));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_task_with_a_thread_does_its_blocking_work_there() {
        let env = Env::production();
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let inner = env.clone();
        env.spawn_thread("writer", async move {
            let name = || std::thread::current().name().map(str::to_owned);
            let worked = inner.block_thread(name).await.unwrap();
            let lost = inner.block_thread(|| panic!("work that fails")).await.is_err();
            sender.send((worked, lost)).unwrap();
        });
        assert_eq!(receiver.await.unwrap(), (Some("writer".to_owned()), true));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_thread_has_its_name_and_reaches_timers_and_ends_by_abort() {
        let env = Env::production();
        let (gone, dropped) = mpsc::channel();
        let (named, mut name) = tokio::sync::mpsc::unbounded_channel();
        let inner = env.clone();
        let handle = env.spawn_thread("lane-7", async move {
            let _gone = Gone(gone);
            inner.sleep(Duration::from_nanos(1)).await;
            named.send(std::thread::current().name().map(str::to_owned)).unwrap();
            std::future::pending::<()>().await;
        });
        assert_eq!(name.recv().await.unwrap().as_deref(), Some("lane-7"));
        handle.abort();
        tokio::task::block_in_place(|| dropped.recv_timeout(PATIENCE)).unwrap();
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_task_outlives_its_handle_and_ends_by_abort() {
        let env = Env::production();
        let (done, finished) = tokio::sync::oneshot::channel();
        drop(env.spawn("test", async move { done.send(()).unwrap() }));
        finished.await.unwrap();

        let (gone, dropped) = mpsc::channel();
        let gone = Gone(gone);
        env.spawn("test", async move {
            let _gone = gone;
            std::future::pending::<()>().await;
        })
        .abort();
        tokio::task::block_in_place(|| dropped.recv_timeout(PATIENCE)).unwrap();
    }

    #[test]
    fn buffers_that_are_too_small_name_the_setting_that_helps() {
        let (asked, usual) = (SOCKET_BUFFER_BYTES, 212_992);
        assert_eq!(held_back_by(asked, asked), None);
        let receive = held_back_by(usual, asked).unwrap();
        let both = held_back_by(usual, usual).unwrap();
        assert!(receive.ends_with("=4194304") && both.starts_with(&receive), "{both}");
        if cfg!(target_os = "linux") {
            assert_eq!(receive, "net.core.rmem_max=4194304");
            assert_eq!(both, "net.core.rmem_max=4194304 net.core.wmem_max=4194304");
        }
    }

    #[tokio::test]
    async fn a_taken_address_is_refused_and_port_zero_takes_any() {
        let env = Env::production();
        let any = "127.0.0.1:0".parse().unwrap();
        let (one, two) = (env.bind(any).unwrap(), env.bind(any).unwrap());
        assert_ne!(one.local_addr().unwrap(), two.local_addr().unwrap());
        assert_eq!(env.bind(one.local_addr().unwrap()).unwrap_err().kind(), std::io::ErrorKind::AddrInUse);
    }

    #[tokio::test]
    async fn entropy_differs_from_call_to_call() {
        let env = Env::production();
        assert_ne!(env.random_u128(), env.random_u128());
    }

    #[tokio::test]
    async fn files_keep_what_is_written_and_names_follow_renames() {
        let directory = tempfile::tempdir().unwrap();
        let disk = Env::production().disk();
        let root = directory.path().join("a/b");
        disk.create_dir_all(&root).unwrap();
        let (old, new) = (root.join("old"), root.join("new"));
        assert_eq!(disk.open(&old, false).unwrap_err().kind(), std::io::ErrorKind::NotFound);

        let file = disk.open(&old, true).unwrap();
        assert!(file.is_empty().unwrap());
        file.write_at(3, b"abc").unwrap();
        file.sync().unwrap();
        disk.rename(&old, &new).unwrap();
        disk.sync_dir(&root).unwrap();
        disk.create_dir_all(&root.join("inner")).unwrap();
        assert_eq!(disk.list(&root).unwrap(), std::slice::from_ref(&new));

        let again = disk.open(&new, false).unwrap();
        let mut bytes = [9; 6];
        again.read_at(0, &mut bytes).unwrap();
        assert_eq!(&bytes, b"\0\0\0abc");
        assert_eq!(again.read_at(1, &mut bytes).unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
        again.set_len(4).unwrap();
        assert_eq!(file.len().unwrap(), 4);
        assert!(disk.free_bytes(&root).unwrap() > 0);
        disk.remove(&new).unwrap();
        assert_eq!(disk.remove(&new).unwrap_err().kind(), std::io::ErrorKind::NotFound);
    }

    #[tokio::test]
    async fn a_directory_is_locked_until_the_guard_goes() {
        let directory = tempfile::tempdir().unwrap();
        let disk = Env::production().disk();
        let guard = disk.lock(directory.path()).unwrap();
        let second = Arc::clone(&disk).lock(directory.path()).err().unwrap();
        assert_eq!(second.kind(), std::io::ErrorKind::WouldBlock);
        drop(guard);
        drop(disk.lock(directory.path()).unwrap());
    }
}
