//! Outbound connections: a link is the connection that this node has dialled to one peer. It is unrelated to
//! replication links.
//!
//! Each side dials for its own requests. Two nodes thus never have to choose between simultaneous connections, and
//! exactly one task knows a peer's state. A link is never reused: requests queue from its creation, are sent after the
//! handshake, and all fail when it ends. The next request creates a new link.

use super::{
    Route,
    budget::{Budget, Reservation},
    close,
    dial::{self, Detours, DialError, Dialled},
    greeting::{CommonMessages, receive_hello, send_hello},
    in_flight::InFlight,
    lane::{FrameReader, Lane, Outgoing, ReadFailure, write_lane},
    long::{LongFrames, LongTurn, is_long},
    peers::{Refusal, Traffic},
    shared::Shared,
    tls::Fingerprint,
    watchdog::Progress,
};
use crate::{
    env::Env,
    reply::{Failure, FailureCode, ReplyTo},
};
use bytes::Bytes;
use futures_util::future::OptionFuture;
use quinn::{Connection, RecvStream, SendStream};
use rondel_proto::{
    frame::{FRAME_INLINE_BYTES_MAX, Frame, Head, KEY_BYTES_MAX, REQUEST_BYTES, put_request_head},
    hello::Hello,
    id::NodeId,
};
use smallvec::SmallVec;
use std::{
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// First byte of a stream that carries many requests.
pub(super) const STREAM_LANE: u8 = 1;
/// First byte of a stream that carries one request and its reply.
pub(super) const STREAM_OWN: u8 = 2;
/// First byte of a stream that carries a [tunnel](super::tunnel).
pub(super) const STREAM_TUNNEL: u8 = 3;

/// How long a frame on a stream of its own may take from its first byte to its last.
pub(super) const LARGE_FRAME_TIMEOUT: Duration = Duration::from_secs(60);
/// The same for a reply from a non-member, such as a linked cluster behind a slow network.
const VISIT_FRAME_TIMEOUT: Duration = Duration::from_hours(1);
/// Set in the correlation ids of control requests, so that a reply identifies its in-flight table.
const CONTROL_BIT: u64 = 1 << 63;
/// Maximum control requests in flight to one peer, and their maximum queued bytes.
const CONTROL_IN_FLIGHT_MAX: usize = 1024;
const CONTROL_QUEUE_BYTES_MAX: usize = 8 << 20;
/// QUIC sends what is ready on streams of a higher priority first.
const CONTROL_PRIORITY: i32 = 1;
/// A large request lets one later request pass for each this many of its bytes.
const BYTES_PER_TURN: usize = 64 << 10;

/// The node to dial.
#[derive(Debug, Clone, Copy)]
pub(super) struct Target {
    /// The expected node id; `None` if only the certificate is known.
    pub(super) node: Option<NodeId>,
    pub(super) addr: SocketAddr,
    pub(super) fingerprint: Fingerprint,
}

/// The kind of stream on which a request is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    /// On one of the shared streams.
    Request,
    /// On the control stream, which other requests can't block.
    Control,
}

/// The body of a request.
pub(super) struct RequestBody {
    /// Precedes `bytes` on the wire.
    pub(super) prefix: Option<u8>,
    pub(super) bytes: Bytes,
}

impl RequestBody {
    fn len(&self) -> usize {
        usize::from(self.prefix.is_some()) + self.bytes.len()
    }
}

impl From<Bytes> for RequestBody {
    fn from(bytes: Bytes) -> Self {
        Self { prefix: None, bytes }
    }
}

/// A request in a queue.
struct Ask {
    correlation: u64,
    head: Head,
    key: SmallVec<u8, 64>,
    body: RequestBody,
    deadline: Instant,
    _held: Reservation,
}

impl Ask {
    fn frame_bytes(&self) -> usize {
        REQUEST_BYTES + self.key.len() + self.body.len()
    }
}

/// The state of a link after the handshake.
struct Up {
    connection: Connection,
    route: Route,
    progress: Arc<Progress>,
    common: CommonMessages,
    boot: u64,
    nonce: u64,
    since: Instant,
}

/// One dialled connection.
pub(super) struct Link {
    env: Env,
    up: OnceLock<Up>,
    /// Notified when the link comes up or ends.
    changed: Notify,
    control: Lane<Ask>,
    lanes: Vec<Lane<Ask>>,
    large: Lane<Ask>,
    control_in_flight: InFlight,
    in_flight: InFlight,
    control_budget: Arc<Budget>,
    budget: Arc<Budget>,
    long: Arc<LongFrames>,
    long_turn: LongTurn,
    traffic: Arc<Traffic>,
    turn: AtomicU64,
    ended: AtomicBool,
}

impl Link {
    pub(super) fn new(shared: &Shared, traffic: Arc<Traffic>) -> Arc<Self> {
        let config = &shared.config;
        Arc::new(Self {
            env: shared.env.clone(),
            up: OnceLock::new(),
            changed: Notify::new(),
            control: Lane::new(),
            lanes: (0..config.request_streams.max(1)).map(|_| Lane::new()).collect(),
            large: Lane::new(),
            control_in_flight: InFlight::new(CONTROL_BIT, CONTROL_IN_FLIGHT_MAX),
            in_flight: InFlight::new(0, config.in_flight_max),
            control_budget: Budget::new(CONTROL_QUEUE_BYTES_MAX),
            budget: Budget::part_of(&shared.queued, config.queue_bytes_max),
            long: shared.long.clone(),
            long_turn: LongTurn::default(),
            traffic,
            turn: AtomicU64::new(0),
            ended: AtomicBool::new(false),
        })
    }

    /// Queues a request and returns its deadline, or fails it at once and returns `None`.
    pub(super) fn ask(
        &self,
        class: Class,
        head: Head,
        key: &[u8],
        body: RequestBody,
        reply: ReplyTo,
    ) -> Option<Instant> {
        let frame_bytes = REQUEST_BYTES + key.len() + body.len();
        if key.len() > KEY_BYTES_MAX || frame_bytes > self.long.bytes_max() {
            reply.send(Err(too_long()));
            return None;
        }
        if self.up.get().is_some_and(|up| !up.common.contains(head.service, head.message)) {
            reply.send(Err(unsupported()));
            return None;
        }
        if head.deadline_us == 0 {
            reply.send(Err(Failure::new(FailureCode::Expired)));
            return None;
        }
        let (budget, in_flight, lane) = match class {
            Class::Control => (&self.control_budget, &self.control_in_flight, &self.control),
            Class::Request => (&self.budget, &self.in_flight, self.next_lane()),
        };
        let held = if is_long(frame_bytes) {
            self.long.queue_request(frame_bytes)
        } else {
            budget.take(frame_bytes)
        };
        let Some(held) = held else {
            reply.send(Err(Failure::because(FailureCode::Overloaded, "too many bytes queued to this peer")));
            return None;
        };
        let deadline = self.env.now() + Duration::from_micros(head.deadline_us.into());
        let correlation = in_flight.insert(reply, deadline)?;
        if let Some(progress) = self.progress() {
            progress.note_use();
        }
        let key = SmallVec::from(key);
        let ask = Ask { correlation, head, key, body, deadline, _held: held };
        // If the link has ended meanwhile, `end` has failed this request and the lane drops it.
        if frame_bytes > FRAME_INLINE_BYTES_MAX {
            self.large.push(ask)
        } else {
            lane.push(ask)
        }
        Some(deadline)
    }

    /// Returns the length of the longest frame that both sides receive, or 0 before the handshake.
    fn frame_bytes_max(&self) -> usize {
        self.common().map_or(0, |common| self.long.bytes_max_with(common))
    }

    fn next_lane(&self) -> &Lane<Ask> {
        let lanes = self.lanes.len() as u64;
        let turn = usize::try_from(self.turn.fetch_add(1, Ordering::Relaxed) % lanes).unwrap_or(0);
        &self.lanes[turn]
    }

    /// Fails the expired requests, and returns the next deadline.
    pub(super) fn expire(&self, now: Instant) -> Option<Instant> {
        let (control, requests) = (self.control_in_flight.expire(now), self.in_flight.expire(now));
        control.into_iter().chain(requests).min()
    }

    /// Closes the link and tells the peer why. Pending requests fail with `Disconnected`, or with `Unreachable` if none
    /// can have been sent.
    pub(super) fn end(&self, code: u32, why: &str) {
        // Set before `up` is read. `run` sets `up` and then reads this flag, so at least one of the two closes the
        // connection.
        self.ended.store(true, Ordering::SeqCst);
        self.changed.notify_waiters();
        let lost = match self.up.get() {
            Some(up) => {
                up.connection.close(code.into(), why.as_bytes());
                FailureCode::Disconnected
            }
            None => FailureCode::Unreachable,
        };
        let failure = Failure::because(lost, why);
        self.control_in_flight.close(&failure);
        self.in_flight.close(&failure);
        for lane in self.lanes.iter().chain([&self.control, &self.large]) {
            lane.close();
        }
    }

    pub(super) fn ended(&self) -> bool {
        self.ended.load(Ordering::SeqCst)
    }

    pub(super) fn connected(&self) -> bool {
        self.up.get().is_some() && !self.ended()
    }

    /// Completes when the link is up or has ended.
    pub(super) async fn dialled(&self) {
        let changed = self.changed.notified();
        if self.up.get().is_none() && !self.ended() {
            changed.await;
        }
    }

    pub(super) fn connection(&self) -> Option<&Connection> {
        self.up.get().map(|up| &up.connection)
    }

    /// Returns the link's route, after the handshake.
    pub(super) fn route(&self) -> Option<Route> {
        self.up.get().map(|up| up.route)
    }

    pub(super) fn is_relayed(&self) -> bool {
        matches!(self.route(), Some(Route::Relayed(_)))
    }

    pub(super) fn progress(&self) -> Option<&Arc<Progress>> {
        self.up.get().map(|up| &up.progress)
    }

    pub(super) fn rtt(&self) -> Option<Duration> {
        self.up.get().map(|up| up.connection.rtt())
    }

    pub(super) fn min_rtt(&self) -> Option<Duration> {
        self.up.get().map(|up| up.connection.min_rtt())
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len() + self.control_in_flight.len()
    }

    /// Returns the nonce of the peer's process, after the handshake.
    pub(super) fn nonce(&self) -> Option<u64> {
        self.up.get().map(|up| up.nonce)
    }

    /// Returns the boot count and nonce of the peer's process.
    pub(super) fn run(&self) -> Option<(u64, u64)> {
        self.up.get().map(|up| (up.boot, up.nonce))
    }

    /// Whether both sides have the same schema for a message.
    pub(super) fn knows(&self, service: u32, message: u16) -> bool {
        self.up.get().is_some_and(|up| up.common.contains(service, message))
    }

    pub(super) fn common(&self) -> Option<&CommonMessages> {
        self.up.get().map(|up| &up.common)
    }

    /// How long the link has been up; zero before.
    pub(super) fn age(&self, now: Instant) -> Duration {
        self.up.get().map_or(Duration::ZERO, |up| now.saturating_duration_since(up.since))
    }

    fn answer(&self, correlation: u64, outcome: crate::reply::Outcome) {
        if let Some(reply) = self.table(correlation).take(correlation) {
            reply.send(outcome);
        }
    }

    fn table(&self, correlation: u64) -> &InFlight {
        if correlation & CONTROL_BIT == 0 { &self.in_flight } else { &self.control_in_flight }
    }

    /// Handles a frame from the peer. Returns whether it was a final reply.
    fn answered(&self, frame: Frame) -> Result<bool, &'static str> {
        match frame {
            Frame::Accepted { correlation } => {
                self.table(correlation).accepted(correlation);
                return Ok(false);
            }
            Frame::Reply { correlation, body } => self.answer(correlation, Ok(body)),
            Frame::Failure { correlation, code, detail } => {
                self.answer(correlation, Err(Failure { code: FailureCode::from_number(code), detail }));
            }
            Frame::Request { .. } => return Err("a request where replies belong"),
        }
        Ok(true)
    }

    /// Encodes a request unless it has expired or the peer does not support it. Returns whether it did.
    fn encode(&self, ask: &Ask, now: Instant, out: &mut Outgoing) -> bool {
        let left = ask.deadline.saturating_duration_since(now).as_micros();
        if left == 0 {
            return false; // The sweep answers it.
        }
        if self.up.get().is_some_and(|up| !up.common.admits(&ask.head, &ask.body.bytes)) {
            self.answer(ask.correlation, Err(unsupported()));
            return false;
        }
        let head = Head { deadline_us: u32::try_from(left).unwrap_or(u32::MAX), ..ask.head };
        put_request_head(out.gather(), ask.correlation, &head, &ask.key, ask.body.len());
        out.gather().extend_from_slice(ask.body.prefix.as_slice());
        out.body(&ask.body.bytes);
        true
    }
}

fn too_long() -> Failure {
    Failure::because(FailureCode::NoRoom, "the request is longer than a frame may be")
}

fn unsupported() -> Failure {
    Failure::because(
        FailureCode::Unsupported,
        "the peer's release lacks this message or has another version of it",
    )
}

/// A guard that ends a link when its task ends or is dropped with the node. It breaks a cycle: a waiting requester
/// keeps the node alive, which keeps the link alive.
pub(super) struct Driven(pub(super) Arc<Link>);

impl Drop for Driven {
    fn drop(&mut self) {
        self.0.end(close::NORMAL, "its node has ended");
    }
}

/// How a link has ended.
pub(super) struct Disconnect {
    pub(super) why: String,
    /// The wrong node answered, which a retry will not fix.
    pub(super) distrust: bool,
    /// The right node has answered, and follows another lineage.
    pub(super) is_other_lineage: bool,
}

type Stream = (SendStream, RecvStream);

/// Dials and serves a link until it ends.
pub(super) async fn run(
    shared: &Arc<Shared>,
    link: &Arc<Link>,
    target: Target,
    detours: Detours,
) -> Disconnect {
    let dialled = open(shared, link, target, detours).await;
    let (mut distrust, mut is_other_lineage) = (false, false);
    let why = match dialled {
        Ok((Dialled { connection, .. }, _)) if link.ended() => {
            connection.close(close::NORMAL.into(), b"no longer wanted");
            "no longer wanted".to_owned()
        }
        Ok((Dialled { connection, tunnel_closed, .. }, streams)) => {
            for (index, stream) in streams.into_iter().enumerate() {
                spawn_lane(link, &connection, index, stream);
            }
            spawn_for_link(link, "transport large", send_large(link.clone(), connection.clone()));
            tokio::select! {
                biased;
                why = receive_large(shared, link, &connection, target) => why,
                Some(_) = OptionFuture::from(tunnel_closed) => "the connection to the relay has ended".to_owned(),
            }
        }
        Err(error) => {
            distrust = error.is_distrust();
            is_other_lineage = matches!(error, DialError::Refused(Refusal::OtherLineage { .. }));
            if matches!(error, DialError::Refused(Refusal::OldRelease | Refusal::Downgraded))
                && shared.may_warn()
            {
                tracing::warn!(class = shared.config.class, addr = %target.addr, %error, "refused a peer");
            }
            error.to_string()
        }
    };
    let (class, addr) = (shared.config.class, target.addr);
    if link.up.get().is_some() && target.node.is_some() {
        tracing::info!(class, %addr, why, "a connection has ended");
    } else {
        tracing::debug!(class, %addr, why, "a connection could not be made, or a visit is over");
    }
    link.end(close::NORMAL, &why);
    Disconnect { why, distrust, is_other_lineage }
}

/// Connects, exchanges hellos, and opens the link's streams.
async fn open(
    shared: &Arc<Shared>,
    link: &Arc<Link>,
    target: Target,
    detours: Detours,
) -> Result<(Dialled, Vec<Stream>), DialError> {
    // Boxed, so that the link's task does not keep the memory of the attempts.
    let dialled = Box::pin(dial::connect(shared, target, detours)).await?;

    // The hellos get a timeout of their own, because a slow tunnel may have used up most of the first.
    let streams =
        shared.env.timeout(shared.connect_timeout(), bring_up(shared, link, target, &dialled)).await;
    Ok((dialled, streams.map_err(|_| DialError::Slow(target.addr))??))
}

async fn bring_up(
    shared: &Shared,
    link: &Arc<Link>,
    target: Target,
    dialled: &Dialled,
) -> Result<Vec<Stream>, DialError> {
    let connection = dialled.connection.clone();
    let greeted = greet(shared, &connection, target).await;
    let (control, common, theirs) = match greeted {
        Ok(greeted) => greeted,
        Err(error) => {
            connection.close(close::HELLO.into(), error.to_string().as_bytes());
            return Err(error);
        }
    };
    let mut streams = vec![control];
    for _ in &link.lanes {
        let (mut sender, receiver) = connection.open_bi().await?;
        sender.write_all(&[STREAM_LANE]).await?;
        streams.push((sender, receiver));
    }
    let (boot, nonce) = (theirs.boot, theirs.nonce);
    let tracked = Arc::downgrade(link);
    let has_requests = move || tracked.upgrade().is_some_and(|link| link.in_flight() > 0);
    let progress = shared.watchdog.track(&connection, has_requests);
    let up = Up {
        connection,
        route: dialled.route,
        progress: progress.clone(),
        common,
        boot,
        nonce,
        since: shared.env.now(),
    };
    // A link is dialled once, so nothing has been set before.
    let _ = link.up.set(up);
    progress.note_use();
    link.changed.notify_waiters();
    Ok(streams)
}

async fn greet(
    shared: &Shared,
    connection: &Connection,
    target: Target,
) -> Result<(Stream, CommonMessages, Hello), DialError> {
    let ours = shared.hello();
    let (mut sender, mut receiver) = connection.open_bi().await?;
    // This fails only if the stream is already closed, which the next write reports.
    let _ = sender.set_priority(CONTROL_PRIORITY);
    send_hello(&mut sender, &ours).await?;
    let theirs: Hello = receive_hello(&mut receiver).await?;
    let judged = shared.judge_server(&ours, &theirs, target);
    if let Err(Refusal::OtherLineage { theirs: lineage, .. }) = judged {
        shared.inbound.other_lineage(lineage, theirs.epoch);
    }
    judged?;
    let common = CommonMessages::of(&ours, &theirs);
    Ok(((sender, receiver), common, theirs))
}

/// Starts the two tasks of a stream; stream 0 is the control stream.
fn spawn_lane(link: &Arc<Link>, connection: &Connection, index: usize, (mut sender, receiver): Stream) {
    let writer = link.clone();
    spawn_for_link(link, "transport write", async move {
        let lane = if index == 0 { &writer.control } else { &writer.lanes[index - 1] };
        let encode = |ask: &Ask, now: Instant, out: &mut Outgoing| {
            writer.encode(ask, now, out);
        };
        let written = write_lane(&writer.env, lane, &mut sender, &writer.traffic, encode).await;
        if let Err(error) = written {
            // Even if only this stream has ended, its requests would never be answered.
            writer.end(close::NORMAL, &error.to_string());
        }
    });
    let (link, connection) = (link.clone(), connection.clone());
    spawn_for_link(&link.clone(), "transport read", async move {
        let frames = FrameReader::new(&link.env, receiver, FRAME_INLINE_BYTES_MAX, link.traffic.clone());
        let why = read_replies(&link, frames).await;
        connection.close(close::FRAME.into(), why.as_bytes());
        link.end(close::FRAME, &why);
    });
}

/// Spawns a task that the link can't work without. A panic ends the link, so that the transport dials a new one.
fn spawn_for_link(link: &Arc<Link>, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
    let run = link.env.worker("transport-connection").run_attempt(task);
    let link = link.clone();
    link.env.clone().spawn(name, async move {
        if let Err(panic) = run.await {
            link.end(close::NORMAL, &panic.to_string());
        }
    });
}

async fn read_replies(link: &Link, mut frames: FrameReader) -> String {
    loop {
        match frames.next(&link.env).await {
            Ok(Some(frame)) => {
                if let Err(why) = link.answered(frame) {
                    return why.to_owned();
                }
            }
            Ok(None) => return "the peer closes this connection".to_owned(),
            Err(error) => return error.to_string(),
        }
    }
}

/// Sends each large request on a stream of its own. QUIC's limit on streams is the back-pressure.
///
/// The streams get falling priorities. With equal ones they would share a slow link, and all expire half sent.
async fn send_large(link: Arc<Link>, connection: Connection) {
    let mut batch = Vec::new();
    let mut turn = 0_i32;
    while link.large.drain(&mut batch).await {
        for ask in batch.drain(..) {
            if link.env.now() >= ask.deadline {
                continue; // The sweep answers it.
            }
            let Ok(stream) = connection.open_bi().await else { return };
            turn = turn.saturating_add(1);
            let delay = i32::try_from(ask.body.len() / BYTES_PER_TURN).unwrap_or(i32::MAX);
            let _ = stream.0.set_priority(-turn.saturating_add(delay));
            link.env.clone().spawn("transport large request", ask_alone(link.clone(), stream, ask));
        }
    }
}

async fn ask_alone(link: Arc<Link>, (mut sender, receiver): Stream, ask: Ask) {
    let exchange = async {
        if ask.frame_bytes() > link.frame_bytes_max() {
            link.answer(ask.correlation, Err(too_long()));
            return Ok(());
        }

        let turn = link.long_turn.take(ask.frame_bytes()).await;
        let mut out = Outgoing::default();
        out.gather().extend_from_slice(&[STREAM_OWN]);
        if !link.encode(&ask, link.env.now(), &mut out) {
            return Ok(());
        }
        out.write(&mut sender, &link.traffic).await.map_err(|error| error.to_string())?;
        sender.finish().map_err(|error| error.to_string())?;
        drop(turn);

        let mut frames = FrameReader::new(&link.env, receiver, link.frame_bytes_max(), link.traffic.clone());
        loop {
            let len = frames.announced(&link.env).await.map_err(|error| error.to_string())?;
            let _credit = link.long.reply_credit.take(len).await;
            match frames.next(&link.env).await.map_err(|error| error.to_string())? {
                Some(frame) => {
                    if link.answered(frame)? {
                        return Ok(());
                    }
                }
                None => return Err("the peer ended the stream without a reply".to_owned()),
            }
        }
    };
    if let Ok(Err(why)) = link.env.timeout_at(ask.deadline, exchange).await {
        link.answer(ask.correlation, Err(Failure::because(FailureCode::Disconnected, why)));
    }
    // After a timeout or failure, stop sending. Otherwise the stream has ended already.
    let _ = sender.reset(close::NORMAL.into());
}

/// Receives large replies, each on its own stream, until the connection closes. Returns the reason.
async fn receive_large(
    shared: &Arc<Shared>,
    link: &Arc<Link>,
    connection: &Connection,
    target: Target,
) -> String {
    loop {
        let stream = match connection.accept_uni().await {
            Ok(stream) => stream,
            Err(error) => return error.to_string(),
        };
        let (shared, link, connection) = (shared.clone(), link.clone(), connection.clone());
        link.env.clone().spawn("transport large reply", async move {
            let is_visit = target.node.is_none();
            let timeout = if is_visit { VISIT_FRAME_TIMEOUT } else { LARGE_FRAME_TIMEOUT };
            let received = shared.env.timeout(timeout, receive_alone(&shared, &link, is_visit, stream)).await;
            // A reply that is late fails only its own request, at its deadline.
            if let Ok(Err(why)) = received {
                connection.close(close::FRAME.into(), why.as_bytes());
            }
        });
    }
}

async fn receive_alone(
    shared: &Shared,
    link: &Link,
    is_visit: bool,
    stream: RecvStream,
) -> Result<(), String> {
    let (credit, long_credit) = match is_visit {
        true => (&shared.visit_reply_credit, &shared.long.visit_reply_credit),
        false => (&shared.reply_credit, &shared.long.reply_credit),
    };
    let mut frames = FrameReader::new(&link.env, stream, link.frame_bytes_max(), link.traffic.clone());
    // The peer resets the stream of a reply that has expired. Its other replies go on.
    let judge = |error: ReadFailure| if error.is_violation() { Err(error.to_string()) } else { Ok(()) };

    let len = match frames.announced(&link.env).await {
        Ok(len) => len,
        Err(error) => return judge(error),
    };
    let long = long_credit.take(len).await;
    let permits = if long.is_some() { 0 } else { u32::try_from(len).unwrap_or(u32::MAX) };
    let Ok(_credit) = credit.acquire_many(permits).await else { return Ok(()) };
    let frame = match frames.next(&link.env).await {
        Ok(frame) => frame,
        Err(error) => return judge(error),
    };

    match frame {
        Some(frame) if !matches!(frame, Frame::Accepted { .. }) => {
            link.answered(frame).map(drop).map_err(str::to_owned)
        }
        _ => Err("a stream of its own without a reply".to_owned()),
    }
}
