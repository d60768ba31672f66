//! Inbound connections (callers): connections that a peer has dialled to this node.
//!
//! Every request is authorized on arrival. Members may send any message. Non-members (strangers) may send only a few,
//! such as the join request. A message whose schema differs between the two sides is refused. A protocol violation
//! closes the connection and affects nothing else.

use super::{
    Clash, PeerInfo, Standing,
    budget::{Budget, Reservation},
    close,
    greeting::{CommonMessages, GreetingError, receive_hello, send_hello},
    lane::{FrameReader, Lane, Outgoing, ReadFailure, write_lane},
    link::{LARGE_FRAME_TIMEOUT, STREAM_LANE, STREAM_OWN, STREAM_TUNNEL},
    long::{LongTurn, is_long},
    peers::{Called, Refusal, Traffic},
    quic, relay,
    shared::Shared,
    tls::{self, Fingerprint},
    watchdog::Progress,
};
use crate::reply::{Accepted, Failure, FailureCode, Outcome, REPLY_TOO_LONG, ReplyTo};
use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use quinn::{Connection, Incoming, RecvStream, SendStream};
use rondel_proto::{
    frame::{
        COMMON_BYTES, FRAME_BYTES_MAX, FRAME_INLINE_BYTES_MAX, Frame, Head, REQUEST_BYTES, flags,
        put_accepted, put_failure, put_reply_head,
    },
    hello::Hello,
    node_certificate::fingerprint,
};
use rustls::pki_types::CertificateDer;
use std::{
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering, fence},
    },
    time::{Duration, Instant},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum bytes that one caller's unanswered requests may hold. Any one frame fits, unless it is [long](super::long).
pub(super) const CREDIT_BYTES: usize = FRAME_BYTES_MAX + SPARE_CREDIT_BYTES;
/// What the largest frame leaves of that. Otherwise it would wait for the end of long polls.
pub(super) const SPARE_CREDIT_BYTES: usize = 1 << 20;
/// A separate limit for the control stream, so that requests never block control messages.
const CONTROL_CREDIT_BYTES: usize = 4 << 20;
/// Overhead charged for each request, in addition to its bytes.
const REQUEST_COST_BYTES: usize = 512;
/// Bytes of replies that may be queued to one caller.
const REPLY_BYTES_MAX: usize = FRAME_BYTES_MAX + (1 << 20);
/// Maximum shared streams that one caller may open.
const LANES_MAX: usize = 16;
/// Maximum length of the detail in a failure reply.
const DETAIL_BYTES_MAX: usize = 4 << 10;
/// How long a non-member's connection stays open after a forbidden request, so that the refusal is delivered.
const STRANGER_LINGER: Duration = Duration::from_secs(1);
/// How long a non-member's connection stays open. It gets another such period while it waits for a reply.
const STRANGER_STAY: Duration = Duration::from_secs(120);
/// Two hours in all, so that a linked cluster can fetch a large object over a slow network.
const STRANGER_STAYS_MAX: usize = 60;

/// A queued reply.
struct Answer {
    correlation: u64,
    said: ReplyContent,
    _held: Option<Reservation>,
    _credit: Option<Credit>,
}

/// The content of a reply.
enum ReplyContent {
    /// The write is in memory. The final reply follows, and holds the request's credit.
    Accepted,
    /// The final reply.
    Outcome(Outcome),
}

/// One accepted connection.
pub(super) struct Caller {
    pub(super) id: u64,
    pub(super) info: PeerInfo,
    shared: Arc<Shared>,
    connection: Connection,
    progress: Arc<Progress>,
    common: CommonMessages,
    member: AtomicBool,
    dismissed: AtomicBool,
    credit: Semaphore,
    /// All of `credit`.
    credit_bytes: usize,
    control_credit: Semaphore,
    budget: Arc<Budget>,
    long_turn: LongTurn,
    tunnels: Arc<Budget>,
    /// Set once the caller is known to be a member. It counts this connection for that peer.
    called: OnceLock<Called>,
    traffic: Arc<Traffic>,
    lanes: Mutex<Vec<Arc<Lane<Answer>>>>,
    writing: AtomicUsize,
}

/// Why an incoming connection was rejected.
#[derive(Debug, thiserror::Error)]
enum AcceptError {
    #[error("{0}")]
    Connection(#[source] quinn::ConnectionError),
    #[error("it expected a node with another certificate at this address")]
    Certificate,
    #[error("the handshake left no certificate")]
    NoCertificate,
    #[error(transparent)]
    Greeting(#[from] GreetingError),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("too many non-members are connected")]
    Crowded,
}

impl From<quinn::ConnectionError> for AcceptError {
    fn from(error: quinn::ConnectionError) -> Self {
        match &error {
            quinn::ConnectionError::ConnectionClosed(close)
                if close.error_code == tls::wrong_certificate() =>
            {
                Self::Certificate
            }
            _ => Self::Connection(error),
        }
    }
}

impl AcceptError {
    /// Whether the error is an identity mismatch.
    fn is_distrust(&self) -> bool {
        matches!(self, Self::Certificate | Self::Refused(Refusal::Imposter { .. }))
    }
}

type Stream = (SendStream, RecvStream);

/// Accepts an incoming connection and serves it until it closes.
pub(super) async fn accept(shared: Arc<Shared>, incoming: Incoming) {
    let addr = incoming.remote_address();
    let class = shared.config.class;
    shared.greeting.fetch_add(1, Ordering::Relaxed);
    let greeted = shared.env.timeout(shared.connect_timeout(), greet(&shared, incoming)).await;
    shared.greeting.fetch_sub(1, Ordering::Relaxed);
    match greeted {
        Ok(Ok((caller, control))) => caller.serve(control).await,
        Ok(Err(error)) if error.is_distrust() && shared.may_warn() => tracing::warn!(
            class,
            %addr,
            %error,
            "a non-member tried to connect: check which node it is, and which cluster it belongs to"
        ),
        Ok(Err(error @ AcceptError::Refused(Refusal::OldRelease | Refusal::Downgraded)))
            if shared.may_warn() =>
        {
            tracing::warn!(class, %addr, %error, "refused a peer");
        }
        Ok(Err(error)) => tracing::debug!(class, %addr, %error, "a connection was refused"),
        Err(_) => tracing::debug!(class, %addr, "a connection did not greet in time"),
    }
}

async fn greet(shared: &Arc<Shared>, incoming: Incoming) -> Result<(Arc<Caller>, Stream), AcceptError> {
    let connection = incoming.await?;
    let greeted = exchange(shared, &connection).await;
    if let Err(error) = &greeted {
        connection.close(close::HELLO.into(), error.to_string().as_bytes());
    }
    greeted
}

async fn exchange(
    shared: &Arc<Shared>,
    connection: &Connection,
) -> Result<(Arc<Caller>, Stream), AcceptError> {
    let fingerprint = certificate_of(connection).ok_or(AcceptError::NoCertificate)?;
    let (mut sender, mut receiver) = connection.accept_bi().await?;
    let theirs = receive_hello(&mut receiver).await?;
    let ours = shared.hello();
    let standing = match shared.judge_client(&ours, &theirs, &fingerprint) {
        Ok(standing) => standing,
        Err(refusal) => {
            if let Refusal::Clash(_) = refusal {
                let addr = connection.remote_address();
                shared.inbound.clash(Clash { addr, fingerprint, store: theirs.store, nonce: theirs.nonce });
            }
            return Err(refusal.into());
        }
    };
    let caller = Caller::new(shared, connection, &ours, &theirs, fingerprint, standing);
    if !shared.add_caller(&caller) {
        return Err(AcceptError::Crowded);
    }
    send_hello(&mut sender, &ours).await.inspect_err(|_| shared.remove_caller(&caller))?;
    Ok((caller, (sender, receiver)))
}

pub(super) fn certificate_of(connection: &Connection) -> Option<Fingerprint> {
    let chain = connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    chain.first().map(|certificate| fingerprint(certificate))
}

impl Caller {
    fn new(
        shared: &Arc<Shared>,
        connection: &Connection,
        ours: &Hello,
        theirs: &Hello,
        fingerprint: Fingerprint,
        standing: Standing,
    ) -> Arc<Self> {
        let remote = shared.peers.get(theirs.node).filter(|_| standing == Standing::Member);
        if let Some(remote) = &remote {
            remote.alive(theirs.nonce);
            quic::widen(connection);
        }
        let info = PeerInfo {
            node: theirs.node,
            store: theirs.store,
            boot: theirs.boot,
            nonce: theirs.nonce,
            lineage: theirs.lineage,
            fingerprint,
            addr: connection.remote_address(),
            standing,
        };
        let credit_bytes = shared.caller_credit_bytes.load(Ordering::Relaxed);
        let caller = Arc::new_cyclic(|caller: &Weak<Self>| Self {
            id: shared.next_id(),
            info,
            shared: shared.clone(),
            connection: connection.clone(),
            progress: shared.watchdog.track(connection, {
                let caller = caller.clone();
                move || caller.upgrade().is_some_and(|caller| !caller.quiet())
            }),
            common: CommonMessages::of(ours, theirs),
            member: AtomicBool::new(standing == Standing::Member),
            dismissed: AtomicBool::new(false),
            credit: Semaphore::new(credit_bytes),
            credit_bytes,
            control_credit: Semaphore::new(CONTROL_CREDIT_BYTES),
            budget: Budget::part_of(&shared.replies_queued, REPLY_BYTES_MAX),
            long_turn: LongTurn::default(),
            tunnels: shared.relay.caller_budget(),
            called: OnceLock::new(),
            traffic: remote.as_ref().map(|remote| remote.traffic.clone()).unwrap_or_default(),
            lanes: Mutex::default(),
            writing: AtomicUsize::new(0),
        });
        if let Some(remote) = &remote {
            *remote.last_common() = caller.common.clone();
            caller.called.get_or_init(|| Called::by(remote, &caller.progress));
        }
        // The hello is about to be sent.
        caller.progress.note_use();
        caller
    }

    pub(super) fn member(&self) -> bool {
        self.member.load(Ordering::Relaxed)
    }

    /// Promotes the caller to a member, after it has joined the cluster.
    pub(super) fn admit(&self) {
        self.member.store(true, Ordering::Relaxed);
        if let Some(remote) = self.shared.peers.get(self.info.node) {
            self.called.get_or_init(|| Called::by(&remote, &self.progress));
        }
        quic::widen(&self.connection);
    }

    pub(super) fn close(&self, code: u32, why: &str) {
        self.connection.close(code.into(), why.as_bytes());
    }

    /// Whether every request has been answered and QUIC has taken all replies.
    pub(super) fn quiet(&self) -> bool {
        self.credit.available_permits() == self.credit_bytes
            && self.control_credit.available_permits() == CONTROL_CREDIT_BYTES
    }

    /// Whether every reply stream has ended and been acknowledged.
    pub(super) fn flushed(&self) -> bool {
        self.writing.load(Ordering::Relaxed) == 0
    }

    /// Lets the streams end when their queues are empty.
    pub(super) fn finish(&self) {
        for lane in self.lanes.lock().iter() {
            lane.close();
        }
    }

    /// Drops all queued and future replies.
    pub(super) fn abandon(&self) {
        for lane in self.lanes.lock().iter() {
            lane.abandon();
        }
    }

    async fn serve(self: Arc<Self>, (sender, receiver): Stream) {
        let env = self.shared.env.clone();
        if !self.member() {
            let caller = self.clone();
            env.spawn("transport stranger", async move {
                for _ in 0..STRANGER_STAYS_MAX {
                    caller.shared.env.sleep(STRANGER_STAY).await;
                    if caller.member() || !caller.owes_replies() {
                        break;
                    }
                }
                if !caller.member() {
                    caller.close(close::NOT_ALLOWED, "strangers may not stay");
                }
            });
        }
        let caller = self.clone();
        env.spawn("transport control", async move { caller.serve_lane(sender, receiver, true).await });
        while let Ok((sender, receiver)) = self.connection.accept_bi().await {
            let caller = self.clone();
            env.spawn("transport stream", async move { caller.serve_stream(sender, receiver).await });
        }
        self.shared.remove_caller(&self);
    }

    /// Whether the connection is open, and a request holds credit: it does until its reply has been sent.
    fn owes_replies(&self) -> bool {
        let free = self.credit.available_permits() + self.control_credit.available_permits();
        free < self.credit_bytes + CONTROL_CREDIT_BYTES && self.connection.close_reason().is_none()
    }

    async fn serve_stream(self: Arc<Self>, sender: SendStream, mut receiver: RecvStream) {
        let mut kind = [0];
        if receiver.read_exact(&mut kind).await.is_err() {
            return;
        }
        match kind[0] {
            STREAM_LANE if self.lanes.lock().len() < LANES_MAX => {
                self.serve_lane(sender, receiver, false).await
            }
            STREAM_OWN if self.member() => {
                let served = self.serve_alone(sender, receiver);
                if let Err(why) = served.await {
                    self.close(close::FRAME, &why);
                }
            }
            STREAM_OWN => self.close(close::NOT_ALLOWED, "strangers send no large requests"),
            STREAM_TUNNEL => {
                // The connection stays open for a non-member: this node may not have learnt of its joining yet.
                if self.member()
                    && let Some(_counted) = self.tunnels.take(1)
                {
                    relay::serve(&self.shared, &self.progress, sender, receiver).await;
                }
            }
            _ => self.close(close::FRAME, "a stream of no known kind, or one too many"),
        }
    }

    /// Serves a shared stream until it ends.
    async fn serve_lane(self: Arc<Self>, sender: SendStream, receiver: RecvStream, control: bool) {
        let lane = Arc::new(Lane::new());
        self.lanes.lock().push(lane.clone());
        self.spawn_writer(&lane, sender);
        let env = &self.shared.env;
        let mut frames = FrameReader::new(env, receiver, FRAME_INLINE_BYTES_MAX, self.traffic.clone());
        let end = loop {
            match frames.next(env).await {
                Ok(Some(frame)) => {
                    let credit = self.take_credit(frame_bytes(&frame), control).await;
                    if let Err(why) = self.dispatch(frame, frames.received(), credit, &lane, false) {
                        break Err(why.to_owned());
                    }
                }
                Ok(None) => break Ok(()),
                Err(error) => break Err(error.to_string()),
            }
        };
        lane.close();
        if let Err(why) = end {
            self.close(close::FRAME, &why);
        }
    }

    /// Serves a stream with one request.
    async fn serve_alone(self: &Arc<Self>, sender: SendStream, receiver: RecvStream) -> Result<(), String> {
        let env = &self.shared.env;
        let mut frames = FrameReader::new(env, receiver, self.frame_bytes_max(), self.traffic.clone());
        let arrive = async {
            let len = frames.announced(env).await?;
            let long = self.shared.long.request_credit.take(len).await;
            let mut credit = self.take_credit(if long.is_some() { 0 } else { len }, false).await;
            let frame = frames.next(env).await?.ok_or(ReadFailure::Cut)?;

            // Two coordinators would each keep the credit that the other's copy needs. Their senders' budgets bound them.
            let is_forwarded =
                matches!(frame, Frame::Request { head, .. } if head.flags & flags::COORDINATE != 0);
            credit.long = long.filter(|_| !is_forwarded);
            Ok::<_, ReadFailure>((frame, frames.received(), credit))
        };
        let (frame, received, credit) = match env.timeout(LARGE_FRAME_TIMEOUT, arrive).await {
            Ok(Ok(arrived)) => arrived,
            Ok(Err(error)) if error.is_violation() => return Err(error.to_string()),
            // The peer resets the stream of a request that has expired. Its other requests go on.
            Ok(Err(_)) | Err(_) => return Ok(()),
        };

        let lane = Arc::new(Lane::new());
        self.spawn_writer(&lane, sender);
        self.dispatch(frame, received, credit, &lane, true).map_err(str::to_owned)
    }

    fn frame_bytes_max(&self) -> usize {
        self.shared.long.bytes_max_with(&self.common)
    }

    fn spawn_writer(self: &Arc<Self>, lane: &Arc<Lane<Answer>>, mut sender: SendStream) {
        let (caller, lane) = (self.clone(), lane.clone());
        self.writing.fetch_add(1, Ordering::Relaxed);
        self.shared.env.spawn("transport answer", async move {
            let encode =
                |answer: &Answer, _, out: &mut Outgoing| put_answer(out, answer.correlation, &answer.said);
            let written = write_lane(&caller.shared.env, &lane, &mut sender, &caller.traffic, encode).await;
            if written.is_ok() && sender.finish().is_ok() {
                // Wait until the peer has received everything or the connection closes.
                let _ = sender.stopped().await;
            }
            lane.abandon();
            caller.writing.fetch_sub(1, Ordering::Relaxed);
        });
    }

    /// Waits for `bytes` of credit from this caller's limit and, except for control messages, from the node's.
    async fn take_credit(self: &Arc<Self>, bytes: usize, control: bool) -> Credit {
        let bytes = if control { bytes } else { bytes.min(self.credit_bytes - SPARE_CREDIT_BYTES) };
        let cost = u32::try_from(bytes + REQUEST_COST_BYTES).unwrap_or(u32::MAX);
        let own = if control { &self.control_credit } else { &self.credit };
        own.acquire_many(cost).await.expect("never closed").forget();
        // Pairs with the fence in `Progress::sample`: it sees this credit, or `note_use` sees sampling end.
        fence(Ordering::SeqCst);
        self.progress.note_use();
        let mut credit = Credit { caller: self.clone(), cost, whole: false, control, long: None };
        if !control {
            self.shared.request_credit.acquire_many(cost).await.expect("never closed").forget();
            credit.whole = true;
        }
        credit
    }

    fn dispatch(
        self: &Arc<Self>,
        frame: Frame,
        received: Instant,
        credit: Credit,
        lane: &Arc<Lane<Answer>>,
        alone: bool,
    ) -> Result<(), &'static str> {
        let Frame::Request { correlation, head, key, body } = frame else {
            return Err("a reply where requests belong");
        };
        let accepted = (head.flags & flags::ACCEPT != 0).then(|| accepted_on(lane, correlation));
        let lane = lane.clone();
        let deadline = received + Duration::from_micros(head.deadline_us.into());
        let reply = ReplyTo::new(move |outcome| {
            credit.caller.clone().answer(&lane, (correlation, deadline), outcome, credit, alone)
        });
        let reply = reply.or_accepted(accepted);
        if let Err(failure) = self.judge(&head, &body) {
            reply.send(Err(failure));
            return Ok(());
        }
        let standing = if self.member() { Standing::Member } else { Standing::Stranger };
        self.shared.inbound.request(PeerInfo { standing, ..self.info }, head, key, body, received, reply);
        Ok(())
    }

    fn judge(self: &Arc<Self>, head: &Head, body: &Bytes) -> Result<(), Failure> {
        if self.shared.closing() {
            return Err(Failure::new(FailureCode::NotServing));
        }
        if !self.member() && !self.shared.config.strangers_may.contains(&(head.service, head.message)) {
            self.dismiss();
            self.shared.inbound.stranger(&self.info.fingerprint);
            // A removed node that still considers itself a member learns of its removal from this.
            let hello = self.shared.hello();
            let mut detail = BytesMut::with_capacity(24);
            detail.put_u128_le(hello.lineage.0);
            detail.put_u64_le(hello.epoch.0);
            return Err(Failure { code: FailureCode::NotAllowed, detail: detail.freeze() });
        }
        if !self.common.admits(head, body) {
            return Err(Failure::new(FailureCode::Unsupported));
        }
        Ok(())
    }

    fn dismiss(self: &Arc<Self>) {
        if self.dismissed.swap(true, Ordering::Relaxed) {
            return;
        }
        let caller = self.clone();
        self.shared.env.spawn("transport dismiss", async move {
            caller.shared.env.sleep(STRANGER_LINGER).await;
            if !caller.member() {
                caller.close(close::NOT_ALLOWED, "this node knows no member with this certificate");
            }
        });
    }

    fn answer(
        self: Arc<Self>,
        lane: &Arc<Lane<Answer>>,
        (correlation, deadline): (u64, Instant),
        mut outcome: Outcome,
        credit: Credit,
        alone: bool,
    ) {
        let mut bytes = answer_bytes(&outcome);
        let mut held = None;
        if outcome.is_ok() {
            if bytes > self.frame_bytes_max() {
                outcome = unsent(REPLY_TOO_LONG);
            } else {
                held = if is_long(bytes) {
                    self.shared.long.queue_reply(bytes)
                } else {
                    self.budget.take(bytes)
                };
                if held.is_none() {
                    outcome = unsent("too many bytes of replies queued");
                }
            }
            bytes = answer_bytes(&outcome);
        }
        let answer =
            Answer { correlation, said: ReplyContent::Outcome(outcome), _held: held, _credit: Some(credit) };
        if alone {
            lane.push(answer);
            lane.close();
        } else if bytes <= FRAME_INLINE_BYTES_MAX {
            lane.push(answer);
        } else {
            let env = self.shared.env.clone();
            env.spawn(
                "transport large answer",
                async move { self.answer_alone(answer, bytes, deadline).await },
            );
        }
    }

    /// Sends a large reply on a stream of its own. QUIC's limit on streams is the back-pressure.
    async fn answer_alone(&self, answer: Answer, bytes: usize, deadline: Instant) {
        // After its deadline nobody waits for the reply, and it would only delay those behind it.
        let env = &self.shared.env;
        if env.now() >= deadline {
            return;
        }
        let Ok(Ok(mut sender)) = env.timeout_at(deadline, self.connection.open_uni()).await else { return };

        let mut out = Outgoing::default();
        put_answer(&mut out, answer.correlation, &answer.said);
        let send = async {
            let _turn = self.long_turn.take(bytes).await;
            // An error means that the connection has closed, so the requester is no longer waiting.
            if out.write(&mut sender, &self.traffic).await.is_ok() && sender.finish().is_ok() {
                let _ = sender.stopped().await;
            }
        };

        if env.timeout_at(deadline, send).await.is_err() {
            let _ = sender.reset(close::NORMAL.into());
        }
    }
}

/// Returns a callback that reports on this stream that a write is in memory. It queues at most one frame per request
/// that holds credit.
fn accepted_on(lane: &Arc<Lane<Answer>>, correlation: u64) -> Accepted {
    let lane = lane.clone();
    Box::new(move || {
        lane.push(Answer { correlation, said: ReplyContent::Accepted, _held: None, _credit: None })
    })
}

fn frame_bytes(frame: &Frame) -> usize {
    match frame {
        Frame::Request { key, body, .. } => REQUEST_BYTES + key.len() + body.len(),
        Frame::Reply { body, .. } => COMMON_BYTES + body.len(),
        Frame::Failure { detail, .. } => COMMON_BYTES + detail.len(),
        Frame::Accepted { .. } => COMMON_BYTES,
    }
}

/// Returns the failure that replaces a reply which can't be sent. The request may have been executed, so the code must
/// not imply otherwise.
fn unsent(why: &str) -> Outcome {
    Err(Failure::because(FailureCode::Dropped, why))
}

fn answer_bytes(outcome: &Outcome) -> usize {
    COMMON_BYTES
        + outcome.as_ref().map_or_else(|failure| failure.detail.len().min(DETAIL_BYTES_MAX), Bytes::len)
}

fn put_answer(out: &mut Outgoing, correlation: u64, said: &ReplyContent) {
    match said {
        ReplyContent::Accepted => put_accepted(out.gather(), correlation),
        ReplyContent::Outcome(Ok(body)) => {
            put_reply_head(out.gather(), correlation, body.len());
            out.body(body);
        }
        ReplyContent::Outcome(Err(Failure { code, detail })) => {
            put_failure(
                out.gather(),
                correlation,
                code.number(),
                &detail[..detail.len().min(DETAIL_BYTES_MAX)],
            );
        }
    }
}

/// Flow control credit that a request holds until QUIC has taken its reply.
struct Credit {
    caller: Arc<Caller>,
    cost: u32,
    whole: bool,
    control: bool,
    long: Option<OwnedSemaphorePermit>,
}

impl Drop for Credit {
    fn drop(&mut self) {
        let cost = self.cost as usize;
        let own = if self.control { &self.caller.control_credit } else { &self.caller.credit };
        own.add_permits(cost);
        if self.whole {
            self.caller.shared.request_credit.add_permits(cost);
        }
    }
}
