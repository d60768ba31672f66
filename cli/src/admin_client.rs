//! A client of the admin listeners: small JSON requests over HTTP/1.1, one connection each.
//!
//! Where security is on, a request has the user's [credentials]. On the machine of the node it needs none:
//! whoever is refused there is told of a socket on which the user that the node runs as needs none either.

use crate::{
    credentials::{self, Credentials},
    failure::Advise,
    rt,
    serve::{gate::SOCKET_HEADER, listener::address_of},
};
use anyhow::{Context, bail};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{HeaderMap, Request, Response, StatusCode, body::Incoming, header};
use hyper_util::rt::TokioIo;
use serde::{Serialize, de::DeserializeOwned};
use std::{
    env,
    ffi::OsStr,
    net::ToSocketAddrs,
    pin::pin,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpStream, UnixStream},
};

/// How long one request may take, unless [`TIMEOUT_VARIABLE`] is set.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The environment variable that replaces [`TIMEOUT`], in seconds.
const TIMEOUT_VARIABLE: &str = "RONDEL_ADMIN_TIMEOUT_S";
/// How long a change of the cluster may take.
const CHANGED_WITHIN: Duration = Duration::from_secs(60);
/// How long nodes may take for rows that are to be brought back: each of them may wait for replicas.
const RESTORED_WITHIN: Duration = Duration::from_secs(600);
/// How long a node may be silent in the middle of a long answer: it says something every few seconds. One whose machine has
/// lost its power says nothing more, not even that.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The largest answer that is read.
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// An answer.
pub(crate) struct Answer {
    /// Its status.
    pub(crate) status: StatusCode,
    /// Its body.
    pub(crate) body: Bytes,
}

impl Answer {
    /// The body as text.
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).trim().to_owned()
    }

    /// What a node says instead of an answer, if it does.
    pub(crate) fn refusal(&self) -> Option<String> {
        let error = serde_json::from_slice::<serde_json::Value>(&self.body).ok()?;
        Some(error.pointer("/error/message")?.as_str()?.to_owned())
    }

    /// What the node advises, where it refuses.
    pub(crate) fn advice(&self) -> Option<String> {
        let error = serde_json::from_slice::<serde_json::Value>(&self.body).ok()?;
        Some(error.pointer("/error/advice")?.as_str()?.to_owned())
    }

    /// The body as this release's JSON, which came from there.
    ///
    /// # Errors
    /// It is something else.
    pub(crate) fn json<T: DeserializeOwned>(&self, address: &str, path: &str) -> anyhow::Result<T> {
        serde_json::from_slice(&self.body)
            .with_context(|| {
                format!("http://{address}{path} answers {} and something else than a node does", self.status)
            })
            .advise(|| format!("check that {address} is the admin listener of a node"))
    }
}

/// Returns the timeout of an ordinary request.
///
/// # Errors
/// [`TIMEOUT_VARIABLE`] is not a positive whole number.
pub(crate) fn timeout() -> anyhow::Result<Duration> {
    parse_timeout(&env::var_os(TIMEOUT_VARIABLE).unwrap_or_default())
}

fn parse_timeout(text: &OsStr) -> anyhow::Result<Duration> {
    if text.is_empty() {
        return Ok(TIMEOUT);
    }
    let seconds = text.to_str().and_then(|text| text.parse::<u64>().ok()).filter(|seconds| *seconds > 0);
    seconds
        .map(Duration::from_secs)
        .with_context(|| format!("{TIMEOUT_VARIABLE} is `{}`, which is no timeout", text.display()))
        .advise(|| "give a whole number of seconds, at least 1, or unset the variable".into())
}

/// Asks for a resource, whatever the status.
///
/// # Errors
/// There is nobody, or no answer in time.
pub(crate) async fn get(address: &str, path: &str) -> anyhow::Result<Answer> {
    get_within(address, path, timeout()?).await
}

/// As [`get`], with a limit of one's own.
///
/// # Errors
/// As [`get`].
pub(crate) async fn get_within(address: &str, path: &str, limit: Duration) -> anyhow::Result<Answer> {
    send_within(address, Request::get(path).body(Full::default())?, limit).await
}

/// Sends a JSON value to a node, which may take as long as a change of the cluster takes.
///
/// # Errors
/// As [`get`].
pub(crate) async fn post(address: &str, path: &str, body: &impl Serialize) -> anyhow::Result<Answer> {
    let request = Request::post(path)
        .header(header::CONTENT_TYPE, "application/json")
        .body(Full::from(serde_json::to_vec(body)?))?;
    send_within(address, request, CHANGED_WITHIN.max(timeout()?)).await
}

/// Sends a JSON value with a secret; the answer may take as long as it wants.
///
/// # Errors
/// There is nobody, or the connection breaks.
pub(crate) async fn post_json(
    address: &str,
    path: &str,
    secret: &str,
    body: &impl Serialize,
) -> anyhow::Result<Answer> {
    let request = Request::post(path)
        .header(header::CONTENT_TYPE, "application/json")
        .header(header::AUTHORIZATION, format!("Bearer {secret}"))
        .body(Full::from(serde_json::to_vec(body)?))?;
    send_within(address, request, Duration::MAX).await
}

async fn send_within(
    address: &str,
    request: Request<Full<Bytes>>,
    limit: Duration,
) -> anyhow::Result<Answer> {
    match rt::timeout(limit, exchange(address, request)).await {
        Ok(answer) => answer,
        Err(_) => bail!("{address} did not answer within {} s", limit.as_secs()),
    }
}

/// Sends rows of a backup to a node.
///
/// # Errors
/// There is nobody, or no answer in time.
pub(crate) async fn post_bytes(address: &str, path: &str, body: Bytes) -> anyhow::Result<Answer> {
    send_within(address, Request::post(path).body(Full::from(body))?, RESTORED_WITHIN).await
}

/// Gets an answer piece by piece.
type Take<'a> = &'a mut (dyn FnMut(Bytes) -> anyhow::Result<()> + Send);

/// Asks for something long: `take` gets it piece by piece, unless the answer is a refusal.
///
/// # Errors
/// There is nobody, the answer breaks off, the node falls silent, or `take` fails.
pub(crate) async fn stream(address: &str, path: &str, take: Take<'_>) -> anyhow::Result<Answer> {
    stream_until_silent(address, path, take, SILENCE_MAX).await
}

async fn stream_until_silent(
    address: &str,
    path: &str,
    take: Take<'_>,
    silence_max: Duration,
) -> anyhow::Result<Answer> {
    let pieces = AtomicU64::new(0);
    let mut take = |piece| {
        pieces.fetch_add(1, Ordering::Relaxed);
        take(piece)
    };
    let request = Request::get(path).body(Full::default())?;
    let mut answer = pin!(exchange_with(address, request, Some(&mut take)));
    loop {
        let before = pieces.load(Ordering::Relaxed);
        match rt::timeout(silence_max, &mut answer).await {
            Ok(answer) => return answer,
            Err(_) if pieces.load(Ordering::Relaxed) > before => {}
            Err(_) => bail!("{address} has been silent for {} s", silence_max.as_secs()),
        }
    }
}

async fn exchange(address: &str, request: Request<Full<Bytes>>) -> anyhow::Result<Answer> {
    exchange_with(address, request, None).await
}

async fn read(address: &str, response: Response<Incoming>, take: Option<Take<'_>>) -> anyhow::Result<Answer> {
    let (status, mut body) = (response.status(), response.into_body());
    if let Some(take) = take.filter(|_| status.is_success()) {
        while let Some(frame) = body.frame().await {
            let frame = frame.with_context(|| format!("the answer of {address} broke off"))?;
            if let Ok(data) = frame.into_data() {
                take(data)?;
            }
        }
        return Ok(Answer { status, body: Bytes::new() });
    }
    match Limited::new(body, ANSWER_BYTES_MAX).collect().await {
        Ok(body) => Ok(Answer { status, body: body.to_bytes() }),
        Err(error) => bail!("the answer of {address} broke off: {error}"),
    }
}

async fn exchange_with(
    address: &str,
    mut request: Request<Full<Bytes>>,
    mut take: Option<Take<'_>>,
) -> anyhow::Result<Answer> {
    let host =
        header::HeaderValue::from_str(address).with_context(|| format!("`{address}` is no address"))?;
    request.headers_mut().insert(header::HOST, host);
    let known = credentials::read()?;
    let stream = TcpStream::connect(address).await.with_context(|| format!("cannot connect to {address}"))?;
    // A refusal leaves it to the next answer.
    let again: Option<Take<'_>> = match &mut take {
        Some(take) => Some(&mut **take),
        None => None,
    };
    let (answer, headers) = match &known {
        Credentials { authorities: Some(_), .. } => {
            let stream = known.tls(address, stream).await?;
            let has_said = request.headers().contains_key(header::AUTHORIZATION);
            if let Some(user) = known.user.as_ref().filter(|_| !has_said) {
                let said = BASE64_STANDARD.encode(format!("{user}:{}", known.password));
                let said = header::HeaderValue::from_str(&format!("Basic {said}"))?;
                request.headers_mut().insert(header::AUTHORIZATION, said);
            }
            converse(address, stream, request.clone(), again).await?
        }
        _ => converse(address, stream, request.clone(), again).await?,
    };
    let socket = headers.get(SOCKET_HEADER).and_then(|at| at.to_str().ok());
    if let Some(socket) = socket.filter(|_| is_here(address))
        && let Ok(stream) = UnixStream::connect(address_of(socket)).await
    {
        return Ok(converse(address, stream, request, take).await?.0);
    }
    Ok(answer)
}

/// Whether an address is one of this machine alone.
fn is_here(address: &str) -> bool {
    address.to_socket_addrs().is_ok_and(|mut all| all.all(|at| at.ip().is_loopback()))
}

async fn converse(
    address: &str,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<Full<Bytes>>,
    take: Option<Take<'_>>,
) -> anyhow::Result<(Answer, HeaderMap)> {
    let talk = || format!("{address} does not speak HTTP as a node does");
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.with_context(talk)?;
    let answered = async {
        let response = sender.send_request(request).await.with_context(talk)?;
        let headers = response.headers().clone();
        Ok((read(address, response, take).await?, headers))
    };
    let mut answered = std::pin::pin!(answered);
    tokio::select! {
        biased;
        answer = &mut answered => answer,
        // The connection may end just before its last answer has been taken.
        _ = connection => answered.await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read as _, Write as _};

    /// As if the machine of the node had lost its power: the connection stays, and nothing more comes.
    #[test]
    fn a_node_that_falls_silent_in_the_middle_is_given_up() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let node = rt::thread("node", move || {
            let (mut client, _) = listener.accept().unwrap();
            client.read_exact(&mut [0; 16]).unwrap();
            client.write_all(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\nrow\r\n").unwrap();
            // Until the client hangs up.
            let _ = client.read_to_end(&mut Vec::new());
        });
        let silence_max = Duration::from_millis(50);
        let mut take = |_| Ok(());
        let answer = stream_until_silent(&address, "/", &mut take, silence_max);
        let error = rt::single_threaded().unwrap().block_on(answer).err().unwrap();
        assert!(error.to_string().contains("silent"), "{error}");
        node.unwrap().join().unwrap();
    }

    #[test]
    fn the_timeout_variable_is_empty_or_a_positive_number_of_seconds() {
        assert_eq!(parse_timeout("".as_ref()).unwrap(), Duration::from_secs(10));
        assert_eq!(parse_timeout("45".as_ref()).unwrap(), Duration::from_secs(45));
        for wrong in ["soon", "0", "-1", "1.5", "10s"] {
            let message = parse_timeout(wrong.as_ref()).unwrap_err().to_string();
            assert!(message.contains(&format!("RONDEL_ADMIN_TIMEOUT_S is `{wrong}`")), "{message}");
        }
    }
}
