//! TLS for clients, on the same port as plain text.
//!
//! A node presents the certificate that its configuration names, or one that it issues itself: signed by the cluster's
//! CA once there is one, and self-signed before that. It reloads its files without a restart. If new files can't
//! be used, the old ones stay in effect, and the log, a metric and `doctor` report it.

mod authority;
mod clients;
mod files;
mod line;
mod logins;
mod report;

pub use authority::{Issued, claimed_issuer, found, issue_for_user, issue_stamped};
pub use files::{TlsError, TlsFiles};
pub use line::Line;
pub use logins::CertificateLogin;
pub use report::CertificateReport;

use clients::ClientCertificates;
use files::{Identity, Trust, unusable};
use line::PeekedStream;
use logins::RecentLogins;
use metrics::{Gauge, Recorder, Unit, describe_gauge, gauge};
use parking_lot::Mutex;
use report::ExpiryMetrics;
use rondel_access::{Access, Authorities, Authority, ClientCertificate};
use rondel_core::env::{Env, Stream};
use rustls::{ServerConfig, pki_types::CertificateDer, sign::SingleCertAndKey};
use std::{
    io,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::io::AsyncReadExt as _;
use tokio_rustls::TlsAcceptor;

/// The pause between two reloads of the files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
/// How long a handshake may take.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// The least time between two log lines about failed handshakes, which could otherwise fill the disk.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The first byte of a TLS handshake. No HTTP request begins with it.
const HANDSHAKE: u8 = 0x16;

/// The TLS state that a node's listeners share. Cheap to clone.
#[derive(Clone)]
pub struct Tls(Arc<Shared>);

struct Shared {
    env: Env,
    files: TlsFiles,
    /// The names by which clients reach this node.
    names: Vec<String>,
    /// The cluster's CAs, once known. A reload holds this lock, so that reloads do not overtake each other.
    authorities: Mutex<Option<Authorities>>,
    current: Mutex<Option<Arc<Current>>>,
    clients: ClientCertificates,
    logins: Mutex<RecentLogins>,
    expiry_metrics: ExpiryMetrics,
    failures: Mutex<Failures>,
    expires: Gauge,
    reload_fails: Gauge,
}

/// Failed handshakes since the last log line about them.
#[derive(Default)]
struct Failures {
    logged_at: Option<Instant>,
    unlogged: u64,
}

/// The configuration in effect.
struct Current {
    acceptor: TlsAcceptor,
    identity: Identity,
    trust: Trust,
    authorities: Option<Authorities>,
    /// The key identifiers of the cluster's trusted CAs, by which their certificates are recognized.
    authority_key_ids: Vec<Vec<u8>>,
}

impl Tls {
    /// Returns a node's TLS state. `names` are the node's host names and addresses, for a certificate that it issues
    /// itself.
    #[must_use]
    pub fn new(env: &Env, files: TlsFiles, names: Vec<String>, recorder: &dyn Recorder) -> Self {
        let (expires, reload_fails) = metrics::with_local_recorder(recorder, || {
            let expires = "rondel_cli_certificate_expires_seconds";
            let fails = "rondel_cli_tls_reload_failing";
            describe_gauge!(
                expires,
                Unit::Seconds,
                "Remaining validity of the certificate presented to clients; negative once it has expired"
            );
            describe_gauge!(
                fails,
                "1 while a TLS file can't be used, so that its previous content stays in effect"
            );
            (gauge!(expires), gauge!(fails))
        });
        Self(Arc::new(Shared {
            env: env.clone(),
            files,
            names,
            authorities: Mutex::default(),
            logins: Mutex::default(),
            expiry_metrics: ExpiryMetrics::new(recorder),
            current: Mutex::default(),
            clients: ClientCertificates::default(),
            failures: Mutex::default(),
            expires,
            reload_fails,
        }))
    }

    /// Loads the configured files. An expired certificate is accepted here, so that the node can start.
    ///
    /// # Errors
    /// A file can't be used.
    pub fn check(&self) -> Result<(), TlsError> {
        if self.0.files == TlsFiles::default() { Ok(()) } else { self.reload(None) }
    }

    /// Makes the cluster's CA known at once, ahead of [`keep`](Self::keep).
    ///
    /// # Errors
    /// A file can't be used. The CA is known all the same.
    pub fn trust(&self, authority: &Authority) -> Result<(), TlsError> {
        self.trust_all(&authority.clone().into())
    }

    /// As [`trust`](Self::trust), with both CAs of a rotation.
    ///
    /// # Errors
    /// A file can't be used. The CAs are known all the same.
    pub fn trust_all(&self, authorities: &Authorities) -> Result<(), TlsError> {
        self.reload(Some(authorities))
    }

    /// Whether a client could log in with this certificate, in PEM, as far as TLS is concerned.
    #[must_use]
    pub fn accepts(&self, certificate: &str) -> bool {
        let Ok(file) = rondel_pki::PemFile::parse(certificate.as_bytes()) else { return false };
        file.certificates().ok().and_then(|chain| self.register(chain)).is_some_and(|it| it.is_trusted())
    }

    /// Reloads the files and renews the node's own certificate for as long as the node runs.
    pub async fn keep(self, access: Access) {
        let worker = self.0.env.worker("certificate-reload");
        self.keep_as(worker, access).await;
    }

    /// As [`keep`](Self::keep), and reports a reload that hangs to `worker`, which may belong to another environment.
    #[doc(hidden)]
    pub async fn keep_as(self, worker: rondel_core::env::Worker, access: Access) {
        let (mut logged, mut changes) = (None, access.changes());
        loop {
            let tls = self.clone();
            let authorities = access.authorities();
            let reload = self.0.env.block(move || tls.reload(authorities.as_ref()));
            let error = match worker.watch(reload).await {
                Ok(reloaded) => reloaded.err().map(|error| error.to_string()),
                Err(lost) => Some(lost.to_string()),
            };
            if let Some(error) = error.as_ref().filter(|_| error != logged) {
                tracing::error!(%error, "a TLS file can't be used; its previous content stays in effect");
            }
            self.0.reload_fails.set(u8::from(error.is_some()));
            logged = error;
            if let Some(current) = self.current() {
                let not_after = Duration::from_secs(current.identity.leaf.not_after_s);
                self.0.expires.set(not_after.as_secs_f64() - self.0.env.unix_time().as_secs_f64());
            }
            self.0.expiry_metrics.set(&self.report(&access, Vec::new()), self.0.env.unix_time().as_secs());

            // A change may bring the cluster's CA.
            let _ = self.0.env.timeout(RELOAD_INTERVAL, changes.changed()).await;
        }
    }

    /// Accepts a client that may or may not speak TLS. Waits for its first byte without a timeout.
    ///
    /// # Errors
    /// The client is gone, or the handshake fails.
    pub async fn meet(&self, mut stream: Stream) -> io::Result<Line> {
        let mut first = [0];
        if stream.read(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let stream = PeekedStream { first: Some(first[0]), stream };
        if first[0] == HANDSHAKE { self.accept(stream).await } else { Ok(Line::begun(stream)) }
    }

    /// Begins TLS on a plain connection.
    ///
    /// # Errors
    /// The client is gone, or the handshake fails.
    pub(crate) async fn begin(&self, line: Line) -> io::Result<Line> {
        match line.into_plain() {
            Some(stream) => self.accept(stream).await,
            None => Err(io::Error::other("TLS within TLS")),
        }
    }

    async fn accept(&self, stream: PeekedStream) -> io::Result<Line> {
        if self.current().is_none() {
            let tls = self.clone();
            let reloaded = self.0.env.block(move || tls.reload(None)).await.map_err(io::Error::other)?;
            reloaded.map_err(io::Error::other)?;
        }
        let current = self.current().expect("a successful reload leaves a configuration");
        let from = stream.stream.peer_addr().ok();
        let accepted = self.0.env.timeout(HANDSHAKE_MAX, current.acceptor.accept(stream)).await;
        let accepted = accepted.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let stream = accepted.inspect_err(|error| self.log_failure(from, error))?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| self.register(chain));
        Ok(Line::tls(stream, certificate))
    }

    fn register(&self, chain: &[CertificateDer<'_>]) -> Option<Arc<ClientCertificate>> {
        self.0.clients.register(chain, || self.current(), self.0.env.unix_time())
    }

    fn current(&self) -> Option<Arc<Current>> {
        self.0.current.lock().clone()
    }

    /// Applies whichever of identity and trust can be loaded, and returns the first error. The first load needs both.
    fn reload(&self, learned: Option<&Authorities>) -> Result<(), TlsError> {
        let mut authorities = self.0.authorities.lock();
        if learned.is_some() {
            *authorities = learned.cloned();
        }
        let authorities = authorities.as_ref();
        let old = self.current();
        let now = self.0.env.unix_time();

        let provider = Arc::new(self.0.env.crypto_provider());
        let (old_identity, old_trust) = old.as_deref().map(|old| (&old.identity, &old.trust)).unzip();
        let (identity, identity_outcome) = or_old(
            self.load_identity(authorities.map(Authorities::issuer), old_identity, now),
            old_identity,
        )?;
        let (trust, trust_outcome) =
            or_old(Trust::load(&self.0.files, authorities, &provider, old_trust), old_trust)?;
        let trust_changed = old_trust.is_none_or(|old| old.digest != trust.digest);
        let acceptor = match &old {
            // An acceptor holds the sessions that clients can resume.
            Some(old) if !trust_changed && Arc::ptr_eq(&old.identity.key, &identity.key) => {
                old.acceptor.clone()
            }
            _ => {
                let config = ServerConfig::builder_with_provider(provider)
                    .with_safe_default_protocol_versions()
                    .map_err(unusable)?
                    .with_client_cert_verifier(trust.verifier.clone())
                    .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity.key.clone())));
                TlsAcceptor::from(Arc::new(config))
            }
        };

        let authority_key_ids = authorities.map(authority::key_ids).unwrap_or_default();
        let current = Arc::new(Current {
            acceptor,
            identity,
            trust,
            authorities: authorities.cloned(),
            authority_key_ids,
        });
        *self.0.current.lock() = Some(current.clone());
        self.0.logins.lock().record(self.0.clients.sample(), self.0.env.now());
        self.0.clients.refresh(&current, trust_changed, now);
        trust_outcome.and(identity_outcome)
    }

    fn load_identity(
        &self,
        authority: Option<&Authority>,
        old: Option<&Identity>,
        now: Duration,
    ) -> Result<Identity, TlsError> {
        let provider = self.0.env.crypto_provider();
        let Some((chain, key)) = &self.0.files.own else {
            return Identity::issued(&self.0.names, authority, now, &provider, old);
        };
        let identity = Identity::from_files(chain, key, &provider, old)?;
        if old.is_some_and(|old| old.leaf.is_valid_at(now.as_secs())) {
            identity.check_valid(chain, now)?;
        }
        Ok(identity)
    }

    fn log_failure(&self, from: Option<SocketAddr>, error: &io::Error) {
        let now = self.0.env.now();
        let mut failures = self.0.failures.lock();
        if failures.logged_at.is_some_and(|at| now.saturating_duration_since(at) < FAILURE_LOG_INTERVAL) {
            failures.unlogged += 1;
            return;
        }
        let (others, advice) = (failures.unlogged, rondel_pki::handshake_advice(error));
        tracing::info!(?from, %error, advice, others, "a client could not begin TLS");
        *failures = Failures { logged_at: Some(now), unlogged: 0 };
    }
}

/// Falls back to `old` if loading has failed, and returns the outcome of loading beside the value.
fn or_old<T: Clone>(
    loaded: Result<T, TlsError>,
    old: Option<&T>,
) -> Result<(T, Result<(), TlsError>), TlsError> {
    match (loaded, old) {
        (Ok(new), _) => Ok((new, Ok(()))),
        (Err(error), Some(old)) => Ok((old.clone(), Err(error))),
        (Err(error), None) => Err(error),
    }
}

#[cfg(test)]
mod tests;
