//! Request pipelining on a connection that many tasks share. Requests are sent without waiting for earlier responses,
//! and the server responds in order. If the server asks the client to reconnect, the unanswered ones count as unsent.

use crate::{
    batch::invalid,
    connection::{READ_BYTES, next_frame, server_error, understand},
    error::ConnectionError,
    runtime,
    socket::{ReadHalf, Socket, WriteHalf},
};
use bytes::{Bytes, BytesMut};
use rondel_proto::riak::{Code, batch, go_away, pbc::Frame, transaction};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::{mpsc, oneshot},
    task::JoinHandle,
};

/// Requests that wait to be written.
const QUEUE_LEN: usize = 64;
/// Queued requests are coalesced into writes of up to this size.
const TOGETHER_BYTES: usize = 64 << 10;

type Answer = Result<Bytes, ConnectionError>;

/// The response that a request expects.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Expected {
    Riak(Code),
    Batch,
    Range,
    Transaction,
}

impl From<Code> for Expected {
    fn from(code: Code) -> Self {
        Self::Riak(code)
    }
}

impl Expected {
    /// Returns the payload of the expected response, or the server's error.
    fn payload_of(self, frame: Frame) -> Answer {
        match (self, frame.code) {
            (_, go_away::MESSAGE_CODE) => Err(ConnectionError::Unsent),
            (Self::Riak(want), _) => understand(frame, want),
            (Self::Batch, batch::RESPONSE_CODE)
            | (Self::Range, rondel_proto::riak::range::RESPONSE_CODE)
            | (Self::Transaction, transaction::RESPONSE_CODE) => Ok(frame.payload),
            (_, code) if code == Code::RpbErrorResp.number() => Err(server_error(frame.payload)?),
            (Self::Batch, code) => Err(invalid(format!("received message {code}, expected a batch"))),
            (Self::Range, code) => Err(invalid(format!("received message {code}, expected a range"))),
            (Self::Transaction, code) => {
                Err(invalid(format!("received message {code}, expected a transaction")))
            }
        }
    }
}

struct QueuedRequest {
    frame: Bytes,
    want: Expected,
    answer: oneshot::Sender<Answer>,
}

type ExpectedResponse = (Expected, oneshot::Sender<Answer>);

#[derive(Debug)]
pub(crate) struct Line {
    requests: mpsc::Sender<QueuedRequest>,
    /// Requests in flight.
    load: Arc<AtomicUsize>,
    /// Set when a request has timed out or the connection has failed.
    is_broken: AtomicBool,
    /// Set when the server has said that it runs none of the unanswered requests.
    has_gone_away: Arc<AtomicBool>,
    tasks: [JoinHandle<()>; 2],
}

impl Line {
    /// Starts pipelining on an idle connection.
    pub(crate) fn over(socket: Socket) -> Self {
        let (read, write) = socket.into_split();
        let (requests, pending) = mpsc::channel(QUEUE_LEN);
        let (due, answers) = mpsc::unbounded_channel();
        let has_gone_away = Arc::<AtomicBool>::default();
        let writer = runtime::spawn(write_all(write, pending, due));
        let reader = runtime::spawn(read_all(read, answers, has_gone_away.clone()));
        Self {
            requests,
            load: Arc::default(),
            is_broken: AtomicBool::new(false),
            has_gone_away,
            tasks: [writer, reader],
        }
    }

    pub(crate) fn load(&self) -> usize {
        self.load.load(Ordering::Relaxed)
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.is_broken.load(Ordering::Relaxed) || self.tasks.iter().any(JoinHandle::is_finished)
    }

    pub(crate) fn has_gone_away(&self) -> bool {
        self.has_gone_away.load(Ordering::Acquire)
    }

    /// Sends a request, and returns the payload of its response.
    pub(crate) async fn ask(&self, frame: Bytes, want: Expected, limit: Duration) -> Answer {
        let _load = Load::on(&self.load);
        let (answer, answered) = oneshot::channel();
        let pending = QueuedRequest { frame, want, answer };
        let answer = runtime::timeout(limit, async {
            self.requests.send(pending).await.map_err(|_| ConnectionError::Unsent)?;
            answered.await.map_err(|_| match self.has_gone_away() {
                true => ConnectionError::Unsent,
                false => ConnectionError::Closed,
            })?
        });
        let answer = answer.await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        if !matches!(answer, Ok(_) | Err(ConnectionError::Server(_))) {
            self.is_broken.store(true, Ordering::Relaxed);
        }
        answer
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

/// Counts a request as in flight while its caller waits.
struct Load(Arc<AtomicUsize>);

impl Load {
    fn on(load: &Arc<AtomicUsize>) -> Self {
        load.fetch_add(1, Ordering::Relaxed);
        Self(load.clone())
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The writer task. It ends when the line is dropped, a write fails, or the reader task has ended.
async fn write_all(
    mut stream: WriteHalf,
    mut pending: mpsc::Receiver<QueuedRequest>,
    due: mpsc::UnboundedSender<ExpectedResponse>,
) {
    let (mut batch, mut out) = (Vec::new(), BytesMut::new());
    let mut has_opted_in = false;
    loop {
        let taken = tokio::select! {
            biased;
            taken = pending.recv_many(&mut batch, QUEUE_LEN) => taken,
            () = due.closed() => 0,
        };
        if taken == 0 {
            return;
        }

        for QueuedRequest { mut frame, want, answer } in batch.drain(..) {
            if answer.is_closed() {
                continue;
            }
            // A large frame is costly to copy, and may be at the server's limit.
            if !has_opted_in && frame.len() <= TOGETHER_BYTES {
                let mut extended = BytesMut::from(&frame[..]);
                has_opted_in = go_away::opt_in(&mut extended);
                frame = extended.freeze();
            }
            // The reader task has ended, so this request is not sent.
            if let Err(mpsc::error::SendError((_, answer))) = due.send((want, answer)) {
                let _ = answer.send(Err(ConnectionError::Unsent));
                return;
            }
            if frame.len() + out.len() > TOGETHER_BYTES {
                let written = stream.write_all(&out.split()).await;
                if written.is_err() || stream.write_all(&frame).await.is_err() {
                    return;
                }
            } else {
                out.extend_from_slice(&frame);
            }
        }
        if stream.write_all(&out.split()).await.is_err() || stream.flush().await.is_err() {
            return;
        }
    }
}

/// The reader task. It ends when the line is dropped or the server closes the connection. It also reads while idle, so
/// that no request is sent on a closed connection.
async fn read_all(
    mut stream: ReadHalf,
    mut due: mpsc::UnboundedReceiver<ExpectedResponse>,
    has_gone_away: Arc<AtomicBool>,
) {
    let mut received = BytesMut::new();
    loop {
        received.reserve(READ_BYTES);
        let next = tokio::select! {
            biased;
            next = due.recv() => next,
            // Data or end of stream. A valid response always has its request queued already.
            read = stream.read_buf(&mut received) => match read {
                Ok(0) | Err(_) => None,
                Ok(_) => due.try_recv().ok(),
            },
        };
        let Some((want, answer)) = next else {
            has_gone_away.store(received.starts_with(&go_away::FRAME), Ordering::Release);
            return;
        };
        let payload = match next_frame(&mut stream, &mut received).await {
            Ok(frame) => want.payload_of(frame),
            Err(error) => Err(error),
        };
        if matches!(payload, Err(ConnectionError::Unsent)) {
            has_gone_away.store(true, Ordering::Release);
        }
        let goes_on = matches!(payload, Ok(_) | Err(ConnectionError::Server(_)));
        // The caller may have abandoned the request.
        let _ = answer.send(payload);
        if !goes_on {
            return;
        }
    }
}
