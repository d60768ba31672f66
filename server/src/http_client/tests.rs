use super::*;
use futures_util::stream;
use std::panic::{RefUnwindSafe, UnwindSafe};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};

const PATIENCE: Duration = Duration::from_secs(120);
const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\na";

async fn server() -> (TcpListener, HttpPool) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let pool = HttpPool::new("127.0.0.1".try_into().unwrap(), listener.local_addr().unwrap().port());
    (listener, pool)
}

async fn accept(listener: &TcpListener) -> TcpStream {
    listener.accept().await.unwrap().0
}

async fn get(pool: &HttpPool, stall_timeout: Duration) -> Result<Bytes, HttpError> {
    let env = Env::production();
    let no_body = stream::empty::<io::Result<Bytes>>;
    let mut body = pool.send(&env, None, stall_timeout, Request::default(), &no_body).await?.into_body();
    let text = (&mut body).collect().await?.to_bytes();
    pool.recycle(&env, body);
    Ok(text)
}

/// Begins a request whose body never ends.
async fn upload(pool: &HttpPool) -> Result<Response<ResponseBody>, HttpError> {
    let endless = || stream::repeat_with(|| io::Result::Ok(Bytes::from_static(&[0; 1 << 16])));
    let head = Request::post("/").body(()).unwrap();
    pool.send(&Env::production(), None, PATIENCE, head, &endless).await
}

/// Reads the head of a request, sends `response`, and returns the head.
async fn respond(stream: &mut TcpStream, response: &str) -> String {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        request.push(stream.read_u8().await.unwrap());
    }
    stream.write_all(response.as_bytes()).await.unwrap();
    String::from_utf8(request).unwrap()
}

/// Answers one request of the pool, and returns the server's end of the connection that is then idle.
async fn leave_idle(listener: &TcpListener, pool: &HttpPool) -> TcpStream {
    let serve = async {
        let mut stream = accept(listener).await;
        respond(&mut stream, OK).await;
        stream
    };
    let (stream, text) = tokio::join!(serve, get(pool, PATIENCE));
    assert_eq!(text.unwrap(), "a");
    stream
}

/// Waits until the client closes the connection, which must not be due to [`IDLE_MAX`].
async fn closed(mut stream: TcpStream) {
    let mut sink = tokio::io::sink();
    let drained = Env::production().timeout(IDLE_MAX / 2, tokio::io::copy(&mut stream, &mut sink)).await;
    assert!(drained.is_ok(), "the connection is still open");
}

#[test]
fn the_released_types_keep_their_auto_traits() {
    fn is_shared<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}
    fn is_sent<T: Send + Unpin>() {}

    is_shared::<HttpPool>();
    is_sent::<(HttpConnection, ResponseBody)>();
}

#[tokio::test]
async fn a_connection_is_reused_until_the_server_closes_it() {
    let (listener, pool) = server().await;
    let serve = async {
        let mut first = accept(&listener).await;
        respond(&mut first, OK).await;
        respond(&mut first, "HTTP/1.1 204 No Content\r\n\r\n").await;
        respond(&mut first, "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\nb\r\n0\r\n\r\n").await;
        respond(&mut first, OK).await;
        drop(first);
        respond(&mut accept(&listener).await, OK).await;
    };
    let ask = async {
        for expected in ["a", "", "b", "a", "a"] {
            assert_eq!(get(&pool, PATIENCE).await.unwrap(), expected);
        }
    };
    tokio::join!(serve, ask);
}

#[tokio::test]
async fn a_request_is_repeated_if_the_server_closes_an_idle_connection_as_it_arrives() {
    let (listener, pool) = server().await;
    let mut stale = leave_idle(&listener, &pool).await;
    let serve = async {
        respond(&mut stale, "").await;
        drop(stale);
        respond(&mut accept(&listener).await, OK).await;
    };
    let ((), text) = tokio::join!(serve, get(&pool, PATIENCE));
    assert_eq!(text.unwrap(), "a");
}

#[tokio::test]
async fn a_request_names_the_release() {
    let (listener, pool) = server().await;
    let serve = async { respond(&mut accept(&listener).await, OK).await };
    let (request, _) = tokio::join!(serve, get(&pool, PATIENCE));
    assert!(request.contains(concat!("\r\nuser-agent: rondel/", env!("CARGO_PKG_VERSION"), "\r\n")));
}

#[tokio::test]
async fn an_idle_connection_is_closed_once_the_server_closes_it() {
    let (listener, pool) = server().await;
    let mut stream = leave_idle(&listener, &pool).await;
    stream.shutdown().await.unwrap();
    closed(stream).await;
}

#[tokio::test]
async fn an_idle_connection_is_closed_with_its_pool() {
    let (listener, pool) = server().await;
    let stream = leave_idle(&listener, &pool).await;
    drop(pool);
    closed(stream).await;
}

#[tokio::test]
async fn an_idle_connection_is_closed_at_its_limit() {
    let env = Env::production();
    let (listener, pool) = server().await;
    let stream = leave_idle(&listener, &pool).await;

    let connection = pool.take_idle(env.now()).unwrap();
    let _idle = IdleConnection::new(&env, connection, env.now() + Duration::from_millis(10));
    closed(stream).await;
}

#[tokio::test]
async fn a_caller_that_gives_up_closes_its_connection() {
    let (listener, pool) = server().await;
    let serve = async {
        let mut stream = accept(&listener).await;
        respond(&mut stream, "").await;
        stream
    };
    let stream = tokio::select! {
        stream = serve => stream,
        _ = upload(&pool) => panic!("the server has not responded"),
    };
    closed(stream).await;
}

#[tokio::test]
async fn an_upload_ends_with_an_early_response() {
    let (listener, pool) = server().await;
    let serve = async {
        let mut stream = accept(&listener).await;
        respond(&mut stream, "HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n").await;
        stream
    };
    let (stream, response) = tokio::join!(serve, upload(&pool));
    pool.recycle(&Env::production(), response.unwrap().into_body());
    closed(stream).await;
}

#[tokio::test]
async fn a_silent_server_ends_the_request() {
    let (listener, pool) = server().await;
    let _stream = leave_idle(&listener, &pool).await;
    assert!(matches!(get(&pool, Duration::from_millis(50)).await, Err(HttpError::Stalled(_))));
}

#[tokio::test]
async fn a_stall_before_the_request_is_sent_is_a_failure_to_connect() {
    let (_listener, pool) = server().await;
    let authority = crate::tls::found("test", Duration::ZERO).unwrap();
    let tls = tls_connector(Some(authority.certificate.as_bytes())).unwrap();

    let env = Env::production();
    let no_body = stream::empty::<io::Result<Bytes>>;
    let sent = pool.send(&env, Some(&tls), Duration::from_millis(50), Request::default(), &no_body).await;
    assert!(matches!(sent, Err(HttpError::Connect(error)) if error.kind() == io::ErrorKind::TimedOut));
}
