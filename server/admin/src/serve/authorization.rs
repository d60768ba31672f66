//! Authorization on the admin listener. A route can be added only by naming its permission, or by declaring it public.

use super::methods::Methods;
use super::{
    admission::{DataAdmission, request_kind},
    audit,
    cluster::ErrorResponse,
};
use axum::{
    Router,
    body::{Body, HttpBody as _},
    extract::{ConnectInfo, Request, State},
    http::{HeaderValue, Method, StatusCode, header},
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use rondel_access::{Access, ClientCertificate, Denied, LoginError, On, Permission};
use rondel_core::env::Env;
use rondel_kv::PropsChange;
use rondel_server::{Guard, NodeServices, Principal, admission::Outcome};
use rondel_spool::Spool;
use std::sync::{Arc, OnceLock};
use tokio::sync::oneshot;

/// The response header that tells a refused client the name of the local socket, where the machine's owner needs no
/// password.
pub(crate) const SOCKET_HEADER: &str = "rondel-socket";
/// The request header by which a client offers to use the local socket instead of being served as a guest.
pub(crate) const PREFER_SOCKET_HEADER: &str = "rondel-prefer-socket";

/// Authenticates and authorizes the clients of the admin listener. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Authorizer(Arc<Inner>);

struct Inner {
    env: Env,
    admission: OnceLock<DataAdmission>,
    socket: OnceLock<String>,
    /// Whether only the machine's owner is served until the node has loaded its users.
    is_required: bool,
}

/// A client's identity as established by its connection.
#[derive(Debug, Clone, Default)]
pub(crate) struct Caller {
    pub(crate) guest: Principal,
    pub(crate) certificate: Option<Arc<ClientCertificate>>,
}

impl Authorizer {
    pub(crate) fn new(env: &Env, is_required: bool) -> Self {
        Self(Arc::new(Inner {
            env: env.clone(),
            admission: OnceLock::new(),
            socket: OnceLock::new(),
            is_required,
        }))
    }

    /// Installs the guard, once the node has loaded its users.
    pub(crate) fn guard_with(&self, guard: Guard, spool: Option<Spool>) {
        let _ = self.0.admission.set(DataAdmission::new(guard, spool));
    }

    /// Records the name of the local socket.
    pub(crate) fn has_socket(&self, name: String) {
        let _ = self.0.socket.set(name);
    }

    /// Whether the machine's owner can administer this node without a login.
    pub(super) fn admits_owner(&self) -> bool {
        self.0.socket.get().is_some()
    }

    pub(crate) fn guard(&self) -> Option<&Guard> {
        self.0.admission.get().map(|admission| &admission.guard)
    }

    /// Checks that a client may set the script hooks that a change of a bucket type names.
    pub(super) fn may_set_hooks(
        &self,
        who: &Principal,
        kind: &str,
        change: &PropsChange,
    ) -> Result<(), ErrorResponse> {
        let Some(guard) = self.guard() else { return Ok(()) };
        guard.may_set_hooks(who, change, On::Type(kind.as_bytes())).map_err(|denied| ErrorResponse {
            status: StatusCode::FORBIDDEN,
            message: format!("the properties name a script: {denied}"),
            advice: "an administrator can allow it with `rondel security grant`",
        })
    }

    /// Checks that a client may attach the search index that a change of a bucket type names, and that it exists.
    pub(super) fn may_attach(
        &self,
        node: &NodeServices,
        who: &Principal,
        kind: &str,
        change: &PropsChange,
    ) -> Result<(), ErrorResponse> {
        let Some(guard) = self.guard() else { return Ok(()) };
        guard.may_attach(who, change, On::Type(kind.as_bytes())).map_err(|denied| ErrorResponse {
            status: StatusCode::FORBIDDEN,
            message: format!("the properties name a search index: {denied}"),
            advice: "an administrator can allow it with `rondel security grant`",
        })?;
        node.check_search_index(change)?;
        Ok(node.check_indexable(change, On::Type(kind.as_bytes()))?)
    }

    /// Whether a client may view the cluster, for routes that also serve clients that may not.
    pub(super) fn shows_cluster(&self, who: &Principal) -> bool {
        let access = self.guard().and_then(Guard::access);
        access.is_none_or(|access| access.would_allow(who, &[Permission::View], On::Cluster))
    }

    /// Whether a client may see the bucket names of a type. With [`On::Cluster`], whether it may see all names,
    /// including those of users.
    pub(super) fn shows_names(&self, who: &Principal, on: On<'_>) -> bool {
        let access = self.guard().and_then(Guard::access);
        let may = |access: &Access, permission, on| access.would_allow(who, &[permission], on);
        access.is_none_or(|access| {
            may(access, Permission::Administer, On::Cluster) || may(access, Permission::ListBuckets, on)
        })
    }

    /// Whether a client may see the keys of all buckets.
    pub(super) fn shows_keys(&self, who: &Principal) -> bool {
        self.guard()
            .and_then(Guard::access)
            .is_none_or(|access| access.would_allow(who, &[Permission::Administer], On::Cluster))
    }

    /// Admits a client that has the needed permission. If none is needed, admits any client that has logged in or may
    /// view the cluster.
    async fn admit(
        &self,
        caller: &Caller,
        said: Option<&[u8]>,
        needs: Needs,
    ) -> Result<Principal, ErrorResponse> {
        let Needs { permission: needs, tells_of_start, .. } = needs;
        let Some(guard) = self.guard() else {
            // Only routes that report the start admit guests now: the node may become ready before the request's body
            // arrives.
            let is_for_guests = tells_of_start && !self.0.is_required;
            if !is_for_guests && caller.guest.login.is_none() {
                return Err(ErrorResponse {
                    status: StatusCode::SERVICE_UNAVAILABLE,
                    message: "the node is starting, and does not know its users yet".into(),
                    advice: "wait, or ask another node",
                });
            }
            return Ok(caller.guest.clone());
        };
        let is_private = caller.guest.is_private || guard.allows_plain_login(caller.guest.from);
        let guest = Principal { is_private, ..caller.guest.clone() };
        let who = guard.authenticate_request(&guest, caller.certificate.as_ref(), said).await;
        let who = who.map_err(|error| ErrorResponse {
            status: match error {
                LoginError::Wrong => StatusCode::UNAUTHORIZED,
                LoginError::Busy => StatusCode::SERVICE_UNAVAILABLE,
            },
            message: error.to_string(),
            advice: LOG_IN,
        })?;
        let admitted = match needs {
            Some(needs) => guard.may(&who, needs),
            None => guard.knows(&who).or_else(|_| guard.may(&who, Permission::View)),
        };
        admitted.map_err(|denied| match denied {
            Denied::Lacks { .. } => ErrorResponse {
                status: StatusCode::FORBIDDEN,
                message: denied.to_string(),
                advice: "an administrator can allow it with `rondel security grant`",
            },
            Denied::NeedsLogin | Denied::NeedsTls => ErrorResponse {
                status: StatusCode::UNAUTHORIZED,
                message: format!(
                    "security is on, and guests do not have `{}`",
                    needs.unwrap_or(Permission::View)
                ),
                advice: LOG_IN,
            },
        })?;
        Ok(who)
    }
}

impl Authorizer {
    /// Sends a local client without credentials to the local socket, if it has offered to go there.
    ///
    /// The machine's owner would otherwise be refused and audited as a guest first. The redirect checks no permission, so
    /// a client can't use it to probe without a trace.
    fn redirect_to_socket(&self, request: &Request) -> Option<Response> {
        let ConnectInfo(caller) = request.extensions().get::<ConnectInfo<Caller>>()?;
        let headers = request.headers();
        let is_local = caller.guest.from.is_none_or(|from| from.ip().to_canonical().is_loopback());
        let is_guest = caller.guest.login.is_none()
            && caller.certificate.is_none()
            && !headers.contains_key(header::AUTHORIZATION);

        let socket = self.0.socket.get()?;
        (headers.contains_key(PREFER_SOCKET_HEADER) && is_local && is_guest && self.guard()?.is_audited())
            .then(|| (StatusCode::MISDIRECTED_REQUEST, [(SOCKET_HEADER, socket.as_str())]).into_response())
    }

    /// Builds a refusal that names the local socket.
    fn refuse(&self, refused: ErrorResponse) -> Response {
        self.with_ways_to_log_in(refused.into_response())
    }

    /// Tells a client that was refused for its identity how else it can authenticate. Other responses are unchanged.
    fn with_ways_to_log_in(&self, mut response: Response) -> Response {
        let status = response.status();
        if status == StatusCode::UNAUTHORIZED {
            let realm = HeaderValue::from_static("Basic realm=\"Rondel\"");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, realm);
        }
        if [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN].contains(&status) {
            let socket = self.0.socket.get().and_then(|name| HeaderValue::from_str(name).ok());
            socket.map(|socket| response.headers_mut().insert(SOCKET_HEADER, socket));
        }
        response
    }
}

pub(super) const LOG_IN: &str = "set RONDEL_USER, RONDEL_PASSWORD and RONDEL_CA, or run the command on the machine of a \
    node, as the user that the node runs as";

/// Whether a browser has sent a modifying request. Those are refused, because any web page could forge one (CSRF).
fn is_of_a_browser(request: &Request) -> bool {
    request.method() != Method::GET && request.headers().contains_key(header::ORIGIN)
}

/// The access requirements of a route.
#[derive(Debug, Clone, Copy)]
struct Needs {
    /// `None` if every user is admitted.
    permission: Option<Permission>,
    /// Whether the route reports the progress of the start, and so is served before the node has loaded its users.
    tells_of_start: bool,
    /// Whether the route acts on users' data, and so is rate-limited and billed.
    is_data: bool,
}

/// Authorizes and serves a request in its own task, so that a disconnect cancels neither a login nor a change midway.
async fn check(
    State((authorizer, needs)): State<(Authorizer, Needs)>,
    request: Request,
    next: Next,
) -> Response {
    if let Some(redirect) = authorizer.redirect_to_socket(&request) {
        return redirect;
    }

    let (mut answer, answered) = oneshot::channel();
    authorizer.0.env.clone().spawn("admin request", async move {
        let began = authorizer.0.env.now();
        let kind = needs.is_data.then(|| request_kind(request.uri().path()));
        let response = serve(&authorizer, needs, request, next, answer.closed()).await;

        if let Some((kind, guard)) = kind.zip(authorizer.guard()) {
            let latency = authorizer.0.env.now().saturating_duration_since(began);
            let outcome = Outcome::of_status(response.status()).given(response.status(), kind);
            guard.admin_metrics().record(kind, outcome, latency);
        }
        let _ = answer.send(response);
    });
    answered.await.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
}

async fn serve(
    authorizer: &Authorizer,
    needs: Needs,
    mut request: Request,
    next: Next,
    disconnect: impl Future<Output = ()>,
) -> Response {
    if is_of_a_browser(&request) {
        let message = "requests from a browser cannot change anything".to_owned();
        return ErrorResponse { status: StatusCode::FORBIDDEN, message, advice: "use `rondel`" }
            .into_response();
    }
    let caller = request.extensions().get::<ConnectInfo<Caller>>().map(|ConnectInfo(caller)| caller.clone());
    let said = request.headers().get(header::AUTHORIZATION).cloned();
    let said = said.as_ref().map(|value| value.as_bytes());
    let (caller, was_starting) = (caller.unwrap_or_default(), authorizer.guard().is_none());
    let who = match authorizer.admit(&caller, said, needs).await {
        Ok(who) => who,
        Err(refused) => return authorizer.refuse(refused),
    };
    request.extensions_mut().insert(who.clone());
    let guarded = |body| match (authorizer.guard(), needs.permission) {
        (Some(guard), Some(needed)) => while_permitted(body, guard.clone(), who.clone(), needed),
        _ => body,
    };
    // A client could send the headers of a change, and hold its body back until it has lost the permission.
    let request = request.map(guarded);
    let is_read = request.method().is_safe();
    let handle = |request| async {
        match authorizer.0.admission.get().filter(|_| needs.is_data) {
            Some(admission) => tokio::select! {
                response = admission.serve(&who, request, next) => response.into_response(),
                () = disconnect, if is_read => StatusCode::REQUEST_TIMEOUT.into_response(),
            },
            None => next.run(request).await,
        }
    };
    let response = match authorizer.guard() {
        Some(guard) => audit::record(guard, &who, needs.permission, request, handle).await,
        None => handle(request).await,
    };
    // Some handlers check further permissions, which the machine's owner has and a guest lacks.
    let response = authorizer.with_ways_to_log_in(response);
    // A guest who was admitted to the progress of the start must not get the status of a node that has started since.
    if was_starting && let Err(refused) = authorizer.admit(&caller, said, needs).await {
        return authorizer.refuse(refused);
    }
    if response.body().size_hint().exact().is_some() { response } else { response.map(guarded) }
}

/// Breaks off a body, such as a backup, once the client has lost the permission for it.
fn while_permitted(body: Body, guard: Guard, who: Principal, needed: Permission) -> Body {
    let chunks = body.into_data_stream().chain(stream::iter([Ok(Bytes::new())]));
    Body::from_stream(chunks.map(move |chunk| {
        guard.may(&who, needed).map_err(axum::Error::new)?;
        chunk
    }))
}

/// A router in which every route declares its permission.
pub(crate) struct Resources<S> {
    authorizer: Authorizer,
    tells_of_start: bool,
    router: Router<S>,
}

impl<S: Clone + Send + Sync + 'static> Resources<S> {
    pub(crate) fn new(authorizer: &Authorizer) -> Self {
        Self { authorizer: authorizer.clone(), tells_of_start: false, router: Router::new() }
    }

    /// Returns a router for routes that report the progress of the start. They are served before the node has loaded
    /// its users.
    pub(crate) fn of_start(authorizer: &Authorizer) -> Self {
        Self { tells_of_start: true, ..Self::new(authorizer) }
    }

    /// Adds a route that needs a permission.
    pub(crate) fn route(self, needs: Permission, path: &str, methods: Methods<S>) -> Self {
        self.route_checked(Some(needs), false, path, methods)
    }

    /// Adds a route that shows all users the state of the cluster. Its handler must filter what each may see.
    pub(crate) fn route_for_users(self, path: &str, methods: Methods<S>) -> Self {
        let methods =
            methods.0.route_layer(from_fn_with_state(self.authorizer.clone(), super::admission::limit_rate));
        self.route_checked(None, false, path, Methods(methods))
    }

    /// Adds a route that acts on users' data. Its handler must [authorize](super::admission) the request.
    pub(crate) fn route_for_data(self, path: &str, methods: Methods<S>) -> Self {
        self.route_checked(None, true, path, methods)
    }

    fn route_checked(
        self,
        permission: Option<Permission>,
        is_data: bool,
        path: &str,
        methods: Methods<S>,
    ) -> Self {
        let needs = Needs { permission, tells_of_start: self.tells_of_start, is_data };
        let methods = methods.0.route_layer(from_fn_with_state((self.authorizer.clone(), needs), check));
        Self { router: self.router.route(path, methods), ..self }
    }

    /// Adds a public route.
    pub(crate) fn route_for_everybody(self, path: &str, methods: Methods<S>) -> Self {
        Self { router: self.router.route(path, methods.0), ..self }
    }

    pub(crate) fn merge(self, other: Self) -> Self {
        Self { router: self.router.merge(other.router), ..self }
    }

    /// Returns the finished router.
    pub(crate) fn with_state(self, state: S) -> Router {
        self.router.with_state(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        client::AdminClient,
        rt,
        serve::{
            admin,
            listener::AdminListener,
            methods::{get, post},
        },
    };
    use metrics::NoopRecorder;
    use rondel_core::node::{Cluster, NodeConfig};
    use rondel_kv::{KvVnode, VnodeConfig};
    use rondel_server::{
        audit::Audit,
        tls::{Tls, TlsFiles},
    };
    use std::fs;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpStream,
        sync::{Notify, mpsc, watch},
    };

    /// Runs a test against a listener with these routes, and waits until all connections have ended.
    async fn with_listener<T>(resources: Router, test: impl AsyncFnOnce(&str) -> T) -> T {
        let env = Env::production();
        let listener = env.listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let tls = Tls::new(&env, TlsFiles::default(), vec!["localhost".into()], &NoopRecorder);
        let listener = AdminListener::new(&env, listener, tls);
        let (stop, stopped) = watch::channel(false);
        let test = async {
            let outcome = test(&address).await;
            stop.send_replace(true);
            outcome
        };
        let (served, outcome) = tokio::join!(admin::serve(listener, resources, stopped), test);
        served.unwrap();
        outcome
    }

    #[test]
    fn before_a_node_knows_its_users_it_tells_guests_only_how_far_it_is() {
        rt::single_threaded().unwrap().block_on(async {
            let authorizer = Authorizer::new(&Env::production(), false);
            let answer = || get(async || "served");
            let resources = Resources::of_start(&authorizer)
                .route(Permission::View, "/start", answer())
                .merge(Resources::new(&authorizer).route(Permission::Administer, "/users", answer()))
                .with_state(());
            with_listener(resources, async |address: &str| {
                let asked = async |path: &str| AdminClient::default().get(address, path).await.unwrap();
                assert_eq!(asked("/start").await.text(), "served");
                let refused = asked("/users").await;
                assert_eq!(refused.status, StatusCode::SERVICE_UNAVAILABLE, "{}", refused.text());
            })
            .await;
            let needs =
                Needs { permission: Some(Permission::Administer), tells_of_start: false, is_data: false };
            let owner = Caller { guest: Principal::owner_of_the_machine(), certificate: None };
            assert!(authorizer.admit(&owner, None, needs).await.is_ok());
        });
    }

    #[test]
    fn what_was_begun_is_done_though_its_client_hangs_up() {
        rt::single_threaded().unwrap().block_on(async {
            let (tell, mut told) = mpsc::channel(1);
            let go_on = Arc::new(Notify::new());
            let awaited = go_on.clone();
            let change = get(async move || {
                tell.send("begun").await.unwrap();
                awaited.notified().await;
                tell.send("done").await.unwrap();
            });
            let authorizer = Authorizer::new(&Env::production(), false);
            let resources = Resources::of_start(&authorizer).route(Permission::Operate, "/change", change);
            with_listener(resources.with_state(()), async |address: &str| {
                let mut client = TcpStream::connect(address).await.unwrap();
                client.write_all(b"GET /change HTTP/1.1\r\nHost: n\r\n\r\n").await.unwrap();
                assert_eq!(told.recv().await, Some("begun"));
            })
            .await;
            // The connection has ended by now.
            go_on.notify_one();
            assert_eq!(told.recv().await, Some("done"));
        });
    }

    #[test]
    fn the_end_of_security_is_in_the_audit_log() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("audit");
        rt::single_threaded().unwrap().block_on(async {
            let env = Env::production();
            let builder = Cluster::builder(env.clone(), NodeConfig::new(folder.path().join("data"), "n"));
            let cluster = builder.service::<KvVnode>(VnodeConfig::default()).start().await.unwrap();
            cluster.serving().await.unwrap();
            let access = Access::new(&cluster, false);
            access.enable(false).await.unwrap();
            let tls = Tls::new(&env, TlsFiles::default(), vec!["localhost".into()], &NoopRecorder);
            let audit = Audit::new(&env, Some(log.clone()), &NoopRecorder).unwrap();
            let (authorizer, guard) =
                (Authorizer::new(&env, false), Guard::new(&env, access.clone(), tls, audit, &[]));
            authorizer.guard_with(guard.clone(), None);
            let end = post(async move || access.disable().await.unwrap());
            let resources = Resources::new(&authorizer).route(Permission::Operate, "/end", end);
            with_listener(resources.with_state(()), async |address: &str| {
                let mut client = TcpStream::connect(address).await.unwrap();
                let request = b"POST /end HTTP/1.1\r\nHost: n\r\nConnection: close\r\n\r\n";
                client.write_all(request).await.unwrap();
                let mut told = String::new();
                client.read_to_string(&mut told).await.unwrap();
                assert!(told.starts_with("HTTP/1.1 200"), "{told}");
            })
            .await;
            guard.flush_audit().await;
            let written = fs::read_to_string(&log).unwrap();
            assert!(written.contains("/end"), "{written}");
            cluster.shutdown().await;
        });
    }
}
