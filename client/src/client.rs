//! The cluster client: connection pooling, load balancing, and retries where they are safe.

use crate::{
    attempts::{Attempts, RetryPolicy, first_frame},
    bucket::Bucket,
    connection::Connection,
    error::{ConnectionError, Error},
    rate_limit::RateLimitWaiter,
    routing::{Dialer, Router, Routing, RoutingStatus},
    runtime,
    servers::Servers,
    socket::Login,
};
use bytes::Bytes;
use rondel_proto::riak::{Code, Coded, pbc};
use std::{sync::Arc, time::Duration};

/// The options of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// Timeout for connecting, and for each frame of a response. Default: 10 s.
    pub timeout: Duration,
    /// Maximum connections per server, not counting those of [`Client::converse`], or the up to 256 on which a client's
    /// transactions wait for keys. When all are busy, requests are pipelined on them. Default: 16.
    pub connections: usize,
    /// Whether requests go to the servers round robin. Otherwise they go to the first reachable one. Default: true.
    pub spread: bool,
    /// The retry policy. Default: five attempts, also after transient error responses.
    pub persistence: RetryPolicy,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(10),
            connections: 16,
            spread: true,
            persistence: RetryPolicy { attempts: 5, despite_refusals: true },
        }
    }
}

/// A client of a cluster. Clones share its connections, and any number of tasks may use it at once.
#[derive(Debug, Clone)]
pub struct Client {
    pub(crate) servers: Arc<Servers>,
    /// `None` if all requests go to the seeds.
    router: Option<Arc<Router>>,
    pub(crate) options: Options,
    pub(crate) waiter: Option<RateLimitWaiter>,
    pub(crate) has_bulk_puts: bool,
}

impl Client {
    /// Creates a client for servers given as `host:port`. It connects on first use.
    ///
    /// # Panics
    /// If `addresses` is empty.
    pub fn new(addresses: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self::with_options(addresses, Options::default())
    }

    /// Like [`Client::new`], with options.
    ///
    /// # Panics
    /// If `addresses` is empty.
    pub fn with_options(addresses: impl IntoIterator<Item = impl Into<String>>, options: Options) -> Self {
        Self::with_login(addresses, options, None)
    }

    /// Like [`Client::with_options`], with credentials for a cluster that has security enabled.
    ///
    /// ```no_run
    /// # fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// use rondel_client::{Client, Login, Options};
    ///
    /// let ann = Login::by_password("ann", "rosebud", &std::fs::read("ca.pem")?)?;
    /// let client = Client::with_login(["db1:8087", "db2:8087"], Options::default(), Some(&ann));
    /// # Ok(()) }
    /// ```
    ///
    /// # Panics
    /// If `addresses` is empty.
    pub fn with_login(
        addresses: impl IntoIterator<Item = impl Into<String>>,
        options: Options,
        login: Option<&Login>,
    ) -> Self {
        let addresses: Vec<String> = addresses.into_iter().map(Into::into).collect();
        assert!(!addresses.is_empty(), "a client needs an address");
        let dialer = Dialer {
            login: login.cloned(),
            timeout: options.timeout,
            lines_max: options.connections.max(1),
            has_connected: false.into(),
        };
        Self {
            servers: Arc::new(Servers::new(addresses, dialer, options.spread)),
            router: None,
            options,
            waiter: None,
            has_bulk_puts: false,
        }
    }

    /// Sets which servers receive the requests of this handle and of its later clones, which share one ring.
    ///
    /// With [`Routing::Owners`] the client fetches the ring and connects to the owners in the background. Requests go to
    /// the seeds until then, and whenever the servers are too old, the user lacks `riak_kv.get_preflist` on `any`, or no
    /// owner is reachable. [`Client::routing_status`] shows where they go.
    ///
    /// ```no_run
    /// use rondel_client::{Client, Error, Routing};
    ///
    /// async fn connect() -> Result<Client, Error> {
    ///     // These addresses are the seeds. A load balancer's will do.
    ///     let client = Client::new(["db1:8087", "db2:8087"]).with_routing(Routing::Owners);
    ///     // Optional: without it, the first requests go to the seeds.
    ///     let status = client.connect_to_owners().await?;
    ///     println!("connected to {} of {} members", status.connected, status.members);
    ///     Ok(client)
    /// }
    /// ```
    #[must_use]
    pub fn with_routing(mut self, routing: Routing) -> Self {
        self.router = Router::new(routing, &self.servers);
        self
    }

    /// Fetches the ring now, and connects to every available member, so that the very next requests go to owners. It is
    /// optional, and does nothing with [`Routing::Seeds`]. Unreachable members show in the status and are no error.
    ///
    /// # Errors
    /// [`Error`] of a seed, if no server has handed out a valid ring. The client remains usable.
    pub async fn connect_to_owners(&self) -> Result<RoutingStatus, Error> {
        if let Some(router) = &self.router {
            router.connect().await?;
        }
        Ok(self.routing_status())
    }

    /// Returns what the client knows of the ring, and where its requests have gone. It is empty with [`Routing::Seeds`].
    #[must_use]
    pub fn routing_status(&self) -> RoutingStatus {
        self.router.as_ref().map(|router| router.status()).unwrap_or_default()
    }

    /// Sets this handle's retry policy.
    #[must_use]
    pub fn persisting(mut self, persistence: RetryPolicy) -> Self {
        self.options.persistence = persistence;
        self
    }

    /// With a waiter, this handle's requests wait for the user's rate limit, whatever the retry policy. Only a limit
    /// of 0 fails them.
    #[must_use]
    pub fn with_rate_limit_waiter(mut self, waiter: Option<RateLimitWaiter>) -> Self {
        self.waiter = waiter;
        self
    }

    /// Returns a handle to a bucket of the default type.
    pub fn bucket(&self, name: impl Into<Bytes>) -> Bucket {
        Bucket::new(self.clone(), None, name.into())
    }

    /// Returns a handle to a bucket of the bucket type `kind`.
    pub fn typed_bucket(&self, kind: impl Into<Bytes>, name: impl Into<Bytes>) -> Bucket {
        Bucket::new(self.clone(), Some(kind.into()), name.into())
    }

    /// Returns a new idempotency id, to be sent with every attempt of one write.
    #[must_use]
    pub fn new_request_id(&self) -> Bytes {
        Bytes::copy_from_slice(&runtime::unique().to_le_bytes())
    }

    /// Returns the timeout in milliseconds, as requests carry it.
    #[must_use]
    pub fn timeout_ms(&self) -> u32 {
        u32::try_from(self.options.timeout.as_millis()).unwrap_or(u32::MAX)
    }

    /// Sends an idempotent request, with retries, and returns its response.
    ///
    /// # Errors
    /// [`Error`] of the last attempt.
    pub async fn call<A: Coded>(&self, request: &impl Coded) -> Result<A, Error> {
        self.ask(self.attempts(), request, A::CODE, |payload| Ok(pbc::decode(payload)?)).await
    }

    /// Like [`Client::call`], for requests that are not idempotent. Retries only if no server can have received the
    /// request.
    ///
    /// # Errors
    /// [`Error`]. The request's outcome may be [unknown](Error::is_unknown).
    pub async fn call_once<A: Coded>(&self, request: &impl Coded) -> Result<A, Error> {
        self.ask(self.attempts().only_unsent(), request, A::CODE, |payload| Ok(pbc::decode(payload)?)).await
    }

    /// Like [`Client::call`], for requests whose response is an empty message with the code `done`.
    ///
    /// The retry of a delete without a context also deletes what others have written since the first attempt.
    /// [`Bucket::delete`] sends none to a consistent bucket.
    ///
    /// # Errors
    /// [`Error`] of the last attempt.
    pub async fn tell(&self, request: &impl Coded, done: Code) -> Result<(), Error> {
        self.ask(self.attempts(), request, done, |_| Ok(())).await
    }

    async fn ask<Q: Coded, A>(
        &self,
        attempts: Attempts,
        request: &Q,
        want: Code,
        read: impl Fn(Bytes) -> Result<A, ConnectionError>,
    ) -> Result<A, Error> {
        let mut attempts = self.routed(attempts, request);
        let frame = first_frame(request);
        loop {
            let answer = match &frame {
                Ok(frame) => attempts.ask(frame.clone(), want.into()).await,
                Err(error) => Err(ConnectionError::TooLong(*error)),
            };
            match answer.and_then(&read) {
                Ok(answer) => return Ok(answer),
                Err(error) => attempts.failed(error).await?,
            }
        }
    }

    /// Runs `ask` on an exclusive connection, for a sequence of requests or a streamed response. `ask` receives the
    /// attempt number, from 1, and is retried on the next server if it fails.
    ///
    /// # Errors
    /// [`Error`] of the last attempt.
    pub async fn converse<T>(
        &self,
        mut ask: impl AsyncFnMut(&mut Connection, u32) -> Result<T, ConnectionError>,
    ) -> Result<T, Error> {
        let mut attempts = self.attempts();
        let call = runtime::unique();
        loop {
            let number = attempts.number;
            let asked = match attempts.host().connection().await {
                Ok(mut connection) => {
                    connection.waiter.clone_from(&self.waiter);
                    connection.attempt = Some((call, number));
                    let answer = ask(&mut connection, number).await;
                    connection.attempt = None;
                    attempts.host().put_back(connection);
                    answer
                }
                Err(error) => Err(error),
            };
            match asked {
                Ok(answer) => return Ok(answer),
                Err(error) => attempts.failed(error).await?,
            }
        }
    }

    /// Prepares the attempts of `request`, which go to the owners of its key first if the client knows them.
    pub(crate) fn routed<Q: Coded>(&self, attempts: Attempts, request: &Q) -> Attempts {
        let attempts = attempts.of_message(Q::CODE);
        match self.router.as_ref().zip(request.routing_key()) {
            Some((router, key)) => attempts.via_owners(router, &key),
            None => attempts,
        }
    }

    pub(crate) fn attempts(&self) -> Attempts {
        Attempts::new(&self.servers, self.options.persistence).with_waiter(self.waiter.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Context,
        connection::READ_BYTES,
        test_server::{TestServer, frame, run},
    };
    use parking_lot::Mutex;
    use rondel_proto::riak::{messages::*, pbc::Frame};

    impl Client {
        pub(crate) fn router(&self) -> &Router {
            self.router.as_ref().unwrap()
        }
    }

    #[test]
    fn a_new_client_waits_for_a_server_that_is_starting() {
        run(async {
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
            let client = Client::new([socket.local_addr().unwrap().to_string()])
                .persisting(RetryPolicy { attempts: 1, despite_refusals: false });

            let bucket = client.bucket("b");
            let start = async {
                while client.servers.hosts()[0].monitor.health().rank() != crate::health::Rank::Down {
                    tokio::task::yield_now().await;
                }
                TestServer::on(socket.listen(1).unwrap(), its_name)
            };
            let (found, _server) = tokio::join!(bucket.get("k"), start);
            assert_eq!(found.unwrap().unwrap().value().text(), Some("k"));
        });
    }

    /// Answers each read with its key as the value.
    fn its_name(request: Frame) -> Option<Vec<u8>> {
        let request: RpbGetReq = pbc::decode(request.payload).unwrap();
        let content = RpbContent { value: request.key, ..RpbContent::default() };
        Some(frame(&RpbGetResp { content: vec![content], ..RpbGetResp::default() }))
    }

    #[test]
    fn a_server_that_is_gone_is_passed_over() {
        run(async {
            let server = TestServer::start(its_name).await;
            let client = Client::new([TestServer::dead_address().await, server.address.clone()]);
            let found = client.bucket("b").get("k").await.unwrap().unwrap();
            assert_eq!(found.value().text(), Some("k"));
            let once = RetryPolicy { attempts: 1, despite_refusals: false };
            let client = client.persisting(once);
            for _ in 0..4 {
                client.bucket("b").get("k").await.expect("it is asked last for a while");
            }
        });
    }

    #[test]
    fn a_server_is_avoided_once_a_caller_has_given_up_on_it() {
        run(async {
            let frozen = TestServer::start(|_| Some(Vec::new())).await;
            let healthy = TestServer::start(its_name).await;
            let options = Options { timeout: Duration::from_secs(3_600), ..Options::default() };
            let bucket = Client::with_options([&frozen.address, &healthy.address], options).bucket("b");

            runtime::timeout(Duration::from_millis(60), bucket.get("k")).await.unwrap_err();
            for _ in 0..4 {
                runtime::timeout(Duration::from_secs(60), bucket.get("k")).await.unwrap().unwrap();
            }
        });
    }

    #[test]
    fn refusals_are_tried_again_if_that_is_asked_for_and_may_help() {
        run(async {
            for (text, despite_refusals, tries) in
                [("overload", true, 3), ("overload", false, 1), ("too_large", true, 1)]
            {
                let refusal = frame(&RpbErrorResp { errmsg: text.into(), errcode: 0 });
                let server = TestServer::start(move |_| Some(refusal.clone())).await;
                let persistence = RetryPolicy { attempts: 3, despite_refusals };
                let client = Client::new([&server.address]).persisting(persistence);
                let error = client.bucket("b").get("k").await.unwrap_err();
                assert!(error.is_refusal());
                assert_eq!((error.attempts, server.connections()), (tries, 1), "{text} {despite_refusals}");
            }
        });
    }

    #[test]
    fn a_refusal_after_a_stall_uses_up_no_attempt_three_times() {
        use rondel_proto::riak::{ErrorCode, RiakError};
        use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

        run(async {
            let mut refusal = bytes::BytesMut::new();
            let text = "this node does not serve the request: it was paused for over 500 ms";
            pbc::put_coded_error(&mut refusal, &RiakError::coded(ErrorCode::Unavailable, text));

            let requests = Arc::new(AtomicU32::new(0));
            let counted = requests.clone();
            let refuse = move || {
                counted.fetch_add(1, Relaxed);
                refusal.to_vec()
            };
            let server = TestServer::start(move |_| Some(refuse())).await;

            let once = RetryPolicy { attempts: 1, despite_refusals: false };
            let client = Client::new([&server.address]).persisting(once);
            assert_eq!(client.bucket("b").get("k").await.unwrap_err().attempts, 1);
            assert_eq!(requests.load(Relaxed), 4);
        });
    }

    #[test]
    fn a_full_quota_is_final_and_a_rate_limit_is_retried_even_for_a_counter() {
        run(async {
            for (text, attempts, advice) in [
                ("the quota of default/b is used up: it holds 1 of 1 objects", 1, "rondel quota list"),
                ("overload: ann may send 5 requests a second; try again later", 2, "rondel quota set --user"),
                ("overload: ann may send and be sent 9 bytes a second", 2, "rondel quota set --user"),
                ("Permission denied: User 'ann' does not have 'riak_kv.put'", 1, "rondel security grant"),
            ] {
                let refusal = frame(&RpbErrorResp { errmsg: text.into(), errcode: 0 });
                let server = TestServer::start(move |_| Some(refusal.clone())).await;
                let persistence = RetryPolicy { attempts: 2, despite_refusals: true };
                let client = Client::new([&server.address]).persisting(persistence);
                let error = client.typed_bucket("counters", "b").counter("k").add(1).await.unwrap_err();
                assert_eq!((error.attempts, error.is_unknown()), (attempts, false), "{text}");
                assert!(error.cause.advice().contains(advice), "{text}");
            }
        });
    }

    #[test]
    fn that_a_server_is_gone_does_not_hide_what_another_has_said() {
        run(async {
            let refusal = frame(&RpbErrorResp { errmsg: "overload".into(), errcode: 0 });
            let server = TestServer::start(move |_| Some(refusal.clone())).await;
            let dead = TestServer::dead_address().await;
            for hosts in [[&server.address, &dead], [&dead, &server.address]] {
                for attempts in [3, 4] {
                    let client =
                        Client::new(hosts).persisting(RetryPolicy { attempts, despite_refusals: true });
                    let error = client.bucket("b").put("k", "v", &Context::default()).await.unwrap_err();
                    assert!(error.is_refusal() && error.is_unknown(), "{error}");
                    assert_eq!((&error.host, error.attempts), (&server.address, attempts));
                }
            }
        });
    }

    #[test]
    fn a_write_keeps_its_id_when_an_answer_was_lost() {
        run(async {
            let ids = Arc::new(Mutex::new(Vec::new()));
            let seen = ids.clone();
            let server = TestServer::start(move |request| {
                let request: RpbPutReq = pbc::decode(request.payload).unwrap();
                let mut ids = seen.lock();
                ids.push(request.request_id.unwrap());
                (ids.len() != 1).then(|| frame(&RpbPutResp::default()))
            });
            let server = server.await;
            let bucket = Client::new([&server.address]).bucket("b");
            bucket.put("k", "v", &Context::default()).await.unwrap();
            bucket.put("k", "v", &Context::default()).await.unwrap();
            let ids = ids.lock();
            assert_eq!(ids.len(), 3);
            assert!(ids[0] == ids[1] && ids[1] != ids[2]);
        });
    }

    #[test]
    fn many_requests_share_few_connections_and_each_has_its_own_answer() {
        run(async {
            let server = TestServer::start(its_name).await;
            let options = Options { connections: 3, ..Options::default() };
            let client = Client::with_options([&server.address], options);
            let asked = (0..500).map(|number: u32| {
                let bucket = client.bucket("b");
                runtime::spawn(async move {
                    let key = number.to_string();
                    let found = bucket.get(&key).await.unwrap().unwrap();
                    assert_eq!(found.value().text(), Some(&*key));
                })
            });
            for asked in asked.collect::<Vec<_>>() {
                asked.await.unwrap();
            }
            assert_eq!(server.connections(), 3);
        });
    }

    #[test]
    fn a_request_that_can_t_be_sent_is_nobody_s_failure() {
        run(async {
            let server = TestServer::start(its_name).await;
            let client = Client::new([&server.address]);
            client.bucket("b").get("k").await.unwrap();
            // Repeats one buffer until the request exceeds the frame size limit.
            let part = Bytes::from(vec![0; 1 << 20]);
            let request = RpbPutReq { bucket: "b".into(), ..RpbPutReq::default() };
            let usermeta = vec![RpbPair { key: part, value: None }; 1 << 12];
            let request = RpbPutReq { content: RpbContent { usermeta, ..RpbContent::default() }, ..request };
            let shared = client.call::<RpbPutResp>(&request).await.unwrap_err();
            let alone =
                client.converse(async |connection, _| connection.put(&request).await).await.unwrap_err();
            for error in [shared, alone] {
                assert!(matches!(error.cause, ConnectionError::TooLong(_)) && !error.is_unknown(), "{error}");
                assert_eq!(error.attempts, 1);
            }
            assert_eq!(client.servers.hosts()[0].monitor.health().rank(), crate::health::Rank::Up);
        });
    }

    /// A read that fills the buffer leaves the socket marked as readable, although nothing more has come.
    #[test]
    fn an_answer_that_just_fills_the_buffer_leaves_the_connection_whole() {
        run(async {
            let server = TestServer::start(|_| {
                let answer = |length| {
                    let content = RpbContent { value: vec![0; length].into(), ..RpbContent::default() };
                    frame(&RpbGetResp { content: vec![content], ..RpbGetResp::default() })
                };
                (0..READ_BYTES).rev().map(answer).find(|answer| answer.len() == READ_BYTES)
            });
            let server = server.await;
            let bucket = Client::new([&server.address]).bucket("b");
            for _ in 0..2 {
                bucket.get("k").await.unwrap().unwrap();
            }
            assert_eq!(server.connections(), 1);
        });
    }

    #[test]
    fn what_counts_twice_is_not_sent_twice() {
        run(async {
            let server = TestServer::start(|_| None).await;
            let client = Client::new([TestServer::dead_address().await, server.address.clone()]);
            let counter = client.typed_bucket("counters", "b").counter("k");
            let error = counter.add(1).await.unwrap_err();
            assert!(error.is_unknown() && error.host == server.address, "{error}");
            assert_eq!((error.attempts, server.connections()), (2, 1));
        });
    }
}
