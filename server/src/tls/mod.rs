//! TLS for clients, on the same port as plain text.
//!
//! A node has the certificate that its configuration names, or one that it makes itself: issued by the cluster's own
//! authority once there is one, and before that standing for itself. New connections get a new certificate without a
//! restart. Whoever can't be served with the new files keeps the old certificate, and the log says why.

mod authority;
mod line;

pub use authority::{Issued, found, issue_for_user};
pub use line::Line;

use authority::{For, issue};
use line::Rewound;
use metrics::{Gauge, Recorder, Unit, describe_gauge, gauge};
use rondel_access::{Access, Authority};
use rondel_core::env::{Env, Stream};
use rustls::{
    RootCertStore, ServerConfig,
    pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, pem::PemObject as _},
    server::WebPkiClientVerifier,
};
use std::{
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};
use tokio::io::AsyncReadExt as _;
use tokio_rustls::TlsAcceptor;
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// How often the files are looked at.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// A certificate of the node's own is made anew when it has less left than this.
const RENEWED_BEFORE: Duration = Duration::from_secs(30 * 24 * 3600);
/// How long a handshake may take.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// How often it is told that clients fail to begin TLS: they could fill the disk.
const FAILURES_TOLD_EVERY: Duration = Duration::from_secs(60);
/// With this byte a client begins TLS. No request of HTTP does.
const HANDSHAKE: u8 = 0x16;

/// The files that a configuration names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// The node's certificate, with those between it and its authority, and its key; none for one of the node's own.
    pub own: Option<(PathBuf, PathBuf)>,
    /// The authorities of clients' certificates; none for the cluster's own.
    pub client_ca: Option<PathBuf>,
    /// What these have revoked.
    pub client_crl: Option<PathBuf>,
}

/// Why there is no TLS with these files.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file can't be read.
    #[error("cannot read {}: {error}", path.display())]
    Unreadable {
        /// The path of the file.
        path: PathBuf,
        /// The error from the operating system.
        error: io::Error,
    },
    /// A file has nothing of the kind.
    #[error("{} has no {what} in PEM", path.display())]
    Missing {
        /// The path of the file.
        path: PathBuf,
        /// The kind of PEM block that is missing.
        what: &'static str,
    },
    /// They don't fit together.
    #[error("the certificate can't be used: {0}")]
    Unusable(String),
}

/// What the listeners of a node know of TLS. Cheap to clone.
#[derive(Clone)]
pub struct Tls(Arc<Shared>);

struct Shared {
    env: Env,
    files: TlsFiles,
    /// What clients call this node.
    names: Vec<String>,
    now: Mutex<Option<Current>>,
    failures: Mutex<Failures>,
    expires: Gauge,
}

/// Clients that could not begin TLS.
#[derive(Default)]
struct Failures {
    told: Option<Instant>,
    since_told: u64,
}

#[derive(Clone)]
struct Current {
    acceptor: TlsAcceptor,
    made_of: [u8; 32],
    /// When the certificate ends, since 1970.
    until: Duration,
}

/// What a configuration is made of.
struct Source {
    certificates: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    authorities: Vec<CertificateDer<'static>>,
    revoked: Vec<CertificateRevocationListDer<'static>>,
}

impl Tls {
    /// `names` are those by which clients reach this node, for a certificate of its own.
    #[must_use]
    pub fn new(env: &Env, files: TlsFiles, names: Vec<String>, recorder: &dyn Recorder) -> Self {
        let expires = metrics::with_local_recorder(recorder, || {
            let name = "rondel_cli_certificate_expires_seconds";
            describe_gauge!(
                name,
                Unit::Seconds,
                "How long the certificate for clients is still valid; below 0 once it has ended"
            );
            gauge!(name)
        });
        let (now, failures) = (Mutex::default(), Mutex::default());
        Self(Arc::new(Shared { env: env.clone(), files, names, now, failures, expires }))
    }

    /// Looks whether the files can be used.
    ///
    /// # Errors
    /// [`TlsError`].
    pub fn check(&self) -> Result<(), TlsError> {
        if self.0.files == TlsFiles::default() { Ok(()) } else { self.renew(None).map(drop) }
    }

    /// Has new connections get a certificate of this authority at once, if the node makes its own.
    ///
    /// # Errors
    /// [`TlsError`].
    pub fn trust(&self, authority: &Authority) -> Result<(), TlsError> {
        self.renew(Some(authority)).map(drop)
    }

    /// Keeps the certificate up to date for as long as the node runs.
    pub async fn keep(self, access: Access) {
        let (mut said, mut changes) = (None, access.changes());
        loop {
            match self.renew(access.authority().as_ref()) {
                Ok(_) => said = None,
                Err(error) => {
                    let why = error.to_string();
                    if said.as_ref() != Some(&why) {
                        tracing::error!(%error, "the new certificate for clients is not taken; the old one stays");
                        said = Some(why);
                    }
                }
            }
            // One that could not be replaced goes on ending.
            if let Some(current) = &*self.0.now.lock().unwrap_or_else(PoisonError::into_inner) {
                let left = current.until.as_secs_f64() - self.0.env.unix_time().as_secs_f64();
                self.0.expires.set(left);
            }
            // The authority may be new.
            let _ = self.0.env.timeout(LOOK_EVERY, changes.changed()).await;
        }
    }

    fn renew(&self, authority: Option<&Authority>) -> Result<Current, TlsError> {
        let Shared { env, files, names, now, .. } = &*self.0;
        let now_unix = env.unix_time();
        let mut hasher = blake3::Hasher::new();
        for path in [files.own.as_ref().map(|(cert, _)| cert), files.own.as_ref().map(|(_, key)| key)]
            .into_iter()
            .chain([files.client_ca.as_ref(), files.client_crl.as_ref()])
            .flatten()
        {
            hasher.update(blake3::hash(&read(path)?).as_bytes());
        }
        hasher.update(authority.map_or("", |authority| &authority.certificate).as_bytes());
        let made_of = *hasher.finalize().as_bytes();
        let known = now.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let lasts = |current: &Current| files.own.is_some() || current.until > now_unix + RENEWED_BEFORE;
        if let Some(current) = known.filter(|current| current.made_of == made_of && lasts(current)) {
            return Ok(current);
        }
        let source = source(files, names, authority, now_unix)?;
        let until = ends(&source.certificates)?;
        let acceptor = TlsAcceptor::from(Arc::new(config(env, source)?));
        let current = Current { acceptor, made_of, until };
        *now.lock().unwrap_or_else(PoisonError::into_inner) = Some(current.clone());
        Ok(current)
    }

    /// Takes a client that may speak either: its first byte tells. Patient until that comes.
    ///
    /// # Errors
    /// The client is gone, or the handshake fails.
    pub async fn meet(&self, mut stream: Stream) -> io::Result<Line> {
        let mut first = [0];
        if stream.read(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let stream = Rewound { first: Some(first[0]), stream };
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

    async fn accept(&self, stream: Rewound) -> io::Result<Line> {
        let known = self.0.now.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let current = match known {
            Some(current) => current,
            None => self.renew(None).map_err(io::Error::other)?,
        };
        let from = stream.stream.peer_addr().ok();
        let met = self.0.env.timeout(HANDSHAKE_MAX, current.acceptor.accept(stream)).await;
        let met = met.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        if let Err(error) = &met {
            self.tell(from, error);
        }
        met.map(Line::tls)
    }

    fn tell(&self, from: Option<SocketAddr>, error: &io::Error) {
        let now = self.0.env.now();
        let mut failures = self.0.failures.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = |told: Instant| now.saturating_duration_since(told) >= FAILURES_TOLD_EVERY;
        if !failures.told.is_none_or(is_due) {
            failures.since_told += 1;
            return;
        }
        let others = failures.since_told;
        tracing::info!(?from, %error, others, "a client could not begin TLS");
        *failures = Failures { told: Some(now), since_told: 0 };
    }
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    fs::read(path).map_err(|error| TlsError::Unreadable { path: path.to_owned(), error })
}

fn source(
    files: &TlsFiles,
    names: &[String],
    authority: Option<&Authority>,
    now: Duration,
) -> Result<Source, TlsError> {
    let (certificates, key) = match &files.own {
        Some((certificate, key)) => (certificates(certificate)?, {
            let missing = || TlsError::Missing { path: key.clone(), what: "private key" };
            PrivateKeyDer::from_pem_slice(&read(key)?).map_err(|_| missing())?
        }),
        None => {
            let own = issue(authority, &For::Node(names), now).map_err(unusable)?;
            let certificate = CertificateDer::from_pem_slice(own.certificate.as_bytes()).map_err(unusable)?;
            (vec![certificate], PrivateKeyDer::from_pem_slice(own.key.as_bytes()).map_err(unusable)?)
        }
    };
    let authorities = match (&files.client_ca, authority) {
        (Some(path), _) => self::certificates(path)?,
        (None, Some(own)) => {
            vec![CertificateDer::from_pem_slice(own.certificate.as_bytes()).map_err(unusable)?]
        }
        (None, None) => Vec::new(),
    };
    let revoked = match &files.client_crl {
        Some(path) => {
            let lists =
                CertificateRevocationListDer::pem_slice_iter(&read(path)?).collect::<Result<Vec<_>, _>>();
            let missing = || TlsError::Missing { path: path.clone(), what: "list of revoked certificates" };
            lists.ok().filter(|lists| !lists.is_empty()).ok_or_else(missing)?
        }
        None => Vec::new(),
    };
    Ok(Source { certificates, key, authorities, revoked })
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found = CertificateDer::pem_slice_iter(&read(path)?).collect::<Result<Vec<_>, _>>();
    let missing = || TlsError::Missing { path: path.to_owned(), what: "certificate" };
    found.ok().filter(|found| !found.is_empty()).ok_or_else(missing)
}

fn unusable(error: impl ToString) -> TlsError {
    TlsError::Unusable(error.to_string())
}

fn ends(certificates: &[CertificateDer<'_>]) -> Result<Duration, TlsError> {
    let first = certificates.first().map(|certificate| X509Certificate::from_der(certificate));
    let (_, certificate) = first.ok_or_else(|| unusable("there is none"))?.map_err(unusable)?;
    Ok(Duration::from_secs(u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or(0)))
}

fn config(env: &Env, source: Source) -> Result<ServerConfig, TlsError> {
    let Source { certificates, key, authorities, revoked } = source;
    let provider = Arc::new(env.crypto_provider());
    let verifier = if authorities.is_empty() {
        WebPkiClientVerifier::no_client_auth()
    } else {
        let mut roots = RootCertStore::empty();
        for authority in authorities {
            roots.add(authority).map_err(unusable)?;
        }
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone())
            .with_crls(revoked)
            .allow_unknown_revocation_status()
            // Others log in with a password.
            .allow_unauthenticated()
            .build()
            .map_err(unusable)?
    };
    ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(unusable)?
        .with_client_cert_verifier(verifier)
        .with_single_cert(certificates, key)
        .map_err(unusable)
}
