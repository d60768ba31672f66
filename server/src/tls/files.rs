//! TLS configuration files, in two halves: the node's identity, and the CAs that it trusts for clients.
//!
//! The halves load independently, so that a faulty certificate renewal does not hold back a new revocation list.

use super::authority::{For, issue, parse};
use rondel_access::{Authorities, Authority};
use rondel_core::env::{disk_waits, tls_crypto};
use rondel_pki::{CertificateInfo, PemFile, PkiError};
use rustls::{
    crypto::CryptoProvider,
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::CertifiedKey,
};
use std::{
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use time::OffsetDateTime;

/// A certificate that the node has issued to itself is renewed when it has less left than this.
const RENEW_BEFORE: Duration = Duration::from_secs(30 * 24 * 3600);
/// The largest PEM file. The node reads its files every few seconds.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The TLS files that a configuration names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// The node's certificate chain and its private key. Without them, the node issues its own certificate.
    pub own: Option<(PathBuf, PathBuf)>,
    /// The CAs of clients' certificates. Without this file, the node trusts the cluster's CA.
    pub client_ca: Option<PathBuf>,
    /// The revocation lists of those CAs.
    pub client_crl: Option<PathBuf>,
}

/// The TLS files can't be used.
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
    /// A file has no block of the required type.
    #[error("{} has no {what} in PEM", path.display())]
    Missing {
        /// The path of the file.
        path: PathBuf,
        /// The kind of PEM block that is missing.
        what: &'static str,
    },
    /// A file is corrupt or unsupported, or does not fit another. The text names the file, the cause and the remedy.
    #[error("{0}")]
    Unusable(String),
}

impl TlsFiles {
    /// Checks that a node could load these files, and that its certificate is valid at `now`, the time since 1970.
    ///
    /// # Errors
    /// The first problem.
    pub fn check(&self, now: Duration) -> Result<(), TlsError> {
        let provider = Arc::new(tls_crypto());
        if let Some((chain, key)) = &self.own {
            Identity::from_files(chain, key, &provider, None)?.check_valid(chain, now)?;
        }
        Trust::load(self, None, &provider, None).map(drop)
    }
}

/// The certificate and key that the node presents.
#[derive(Clone)]
pub(super) struct Identity {
    pub(super) key: Arc<CertifiedKey>,
    pub(super) leaf: CertificateInfo,
    /// The hash of the input, which shows whether that has changed.
    pub(super) digest: blake3::Hash,
}

impl Identity {
    /// Loads the configured files. Returns `current` if they are unchanged.
    pub(super) fn from_files(
        chain: &Path,
        key: &Path,
        provider: &CryptoProvider,
        current: Option<&Self>,
    ) -> Result<Self, TlsError> {
        let (chain, key) = (Input::read(chain)?, Input::read(key)?);
        let digest = digest([&chain.bytes[..], &key.bytes]);
        if let Some(current) = current.filter(|current| current.digest == digest) {
            return Ok(current.clone());
        }
        let chain_file = chain.parse()?;
        let certificates = chain_file.certificates().map_err(|error| chain.error(error))?;
        let private_key = key.parse()?.private_key().map_err(|error| key.error(error))?;
        let certified = rondel_pki::certified_key(certificates, private_key, provider).map_err(|error| {
            let is_of_key = matches!(error, PkiError::UnsupportedKey | PkiError::KeyMismatch);
            if is_of_key { key.error(error) } else { chain.error(error) }
        })?;
        Self::new(certified, digest)
    }

    /// Issues a certificate for `names`, self-signed without an `authority`. Returns `current` unless it is due for renewal.
    pub(super) fn issued(
        names: &[String],
        authority: Option<&Authority>,
        now: Duration,
        provider: &CryptoProvider,
        current: Option<&Self>,
    ) -> Result<Self, TlsError> {
        let digest = digest([authority_pem(authority)]);
        // A certificate that was issued while the clock was ahead is not valid yet.
        let lasts = |Self { leaf, .. }: &Self| {
            leaf.not_before_s <= now.as_secs() && leaf.not_after_s > (now + RENEW_BEFORE).as_secs()
        };
        if let Some(current) = current.filter(|current| current.digest == digest && lasts(current)) {
            return Ok(current.clone());
        }
        let issued = issue(authority, &For::Node(names), now).map_err(unusable)?;
        let load = || {
            let file = PemFile::parse((issued.certificate + &issued.key).as_bytes())?;
            rondel_pki::certified_key(file.certificates()?, file.private_key()?, provider)
        };
        Self::new(load().map_err(unusable)?, digest)
    }

    /// Fails if the certificate, which came from `path`, has expired or is not valid yet.
    pub(super) fn check_valid(&self, path: &Path, now: Duration) -> Result<(), TlsError> {
        let problem = match now.as_secs() {
            now_s if now_s > self.leaf.not_after_s => {
                format!("expired on {}; renew it", date(self.leaf.not_after_s))
            }
            now_s if now_s < self.leaf.not_before_s => {
                format!("is not valid before {}; wait, or correct the clock", date(self.leaf.not_before_s))
            }
            _ => return Ok(()),
        };
        Err(TlsError::Unusable(format!("{}: the certificate {problem}", path.display())))
    }

    fn new(key: CertifiedKey, digest: blake3::Hash) -> Result<Self, TlsError> {
        let leaf = CertificateInfo::parse(key.end_entity_cert().map_err(unusable)?).map_err(unusable)?;
        Ok(Self { key: Arc::new(key), leaf, digest })
    }
}

/// The CAs and revocation lists that clients' certificates are verified against.
#[derive(Clone)]
pub(super) struct Trust {
    pub(super) verifier: Arc<dyn ClientCertVerifier>,
    pub(super) roots: Arc<[CertificateInfo]>,
    /// The hash of the input, which shows whether that has changed.
    pub(super) digest: blake3::Hash,
}

impl Trust {
    /// Loads the configured files, with the CAs of the `cluster` as the default. Returns `current` if they are unchanged.
    pub(super) fn load(
        files: &TlsFiles,
        cluster: Option<&Authorities>,
        provider: &Arc<CryptoProvider>,
        current: Option<&Self>,
    ) -> Result<Self, TlsError> {
        let own = || {
            cluster.map(|cluster| Input {
                path: "the cluster's authority".into(),
                bytes: cluster.trusted().collect::<String>().into(),
            })
        };
        let retired = cluster.map(Authorities::retired).unwrap_or_default();
        let authorities = files.client_ca.as_deref().map(Input::read).transpose()?.or_else(own);
        let lists = files.client_crl.as_deref().map(Input::read).transpose()?;
        let [ca_bytes, list_bytes] =
            [&authorities, &lists].map(|input| input.as_ref().map_or(&[][..], |it| &it.bytes));
        let digest = digest([ca_bytes, list_bytes, retired.concat().as_bytes()]);
        if let Some(current) = current.filter(|current| current.digest == digest) {
            return Ok(current.clone());
        }
        let mut parsed = Vec::new();
        if let Some(lists) = &lists {
            let file = lists.parse()?;
            if rondel_pki::revocation_lists([&file]).map_err(|error| lists.error(error))?.is_empty() {
                return Err(lists.error(PkiError::Missing("list of revoked certificates")));
            }
            parsed.push(file);
        }

        let nobody = Self { verifier: WebPkiClientVerifier::no_client_auth(), roots: Arc::default(), digest };
        let Some(authorities) = authorities else { return Ok(nobody) };
        let file = authorities.parse()?;
        let mut trusted = file.certificates().map_err(|error| authorities.error(error))?.to_vec();

        // A retired CA would count as external, and so revive the certificates that the cluster has revoked.
        let retired: Vec<_> = retired.iter().filter_map(|pem| parse(pem)).collect();
        trusted.retain(|der| !CertificateInfo::parse(der).is_ok_and(|root| retired.contains(&root)));
        if trusted.is_empty() {
            return Ok(nobody);
        }

        let roots = trusted.iter().filter_map(|der| CertificateInfo::parse(der).ok()).collect();
        let store = rondel_pki::root_store(&trusted).map_err(|error| authorities.error(error))?;
        // OpenSSL's users keep lists in the file of the CAs.
        parsed.push(file);
        let verifier = WebPkiClientVerifier::builder_with_provider(store, provider.clone())
            .with_crls(rondel_pki::revocation_lists(&parsed).map_err(|error| authorities.error(error))?)
            .allow_unknown_revocation_status()
            // Clients without a certificate log in with a password.
            .allow_unauthenticated()
            .build()
            .map_err(|error| {
                lists.as_ref().unwrap_or(&authorities).error(PkiError::RevocationList(error.to_string()))
            })?;
        Ok(Self { verifier, roots, digest })
    }
}

/// The content of a file, read once so that its hash and its parsed form agree.
struct Input {
    path: PathBuf,
    bytes: Vec<u8>,
}

impl Input {
    fn read(path: &Path) -> Result<Self, TlsError> {
        disk_waits::note_io();
        let (path, mut bytes) = (path.to_owned(), Vec::new());
        match File::open(&path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)) {
            Ok(len) if len as u64 <= FILE_BYTES_MAX => Ok(Self { path, bytes }),
            Ok(_) => {
                let error = io::Error::other(format!("it has more than {} MiB", FILE_BYTES_MAX >> 20));
                Err(TlsError::Unreadable { path, error })
            }
            Err(error) => Err(TlsError::Unreadable { path, error }),
        }
    }

    fn parse(&self) -> Result<PemFile, TlsError> {
        PemFile::parse(&self.bytes).map_err(|error| self.error(error))
    }

    fn error(&self, error: PkiError) -> TlsError {
        match error {
            PkiError::Missing(what) => TlsError::Missing { path: self.path.clone(), what },
            error => TlsError::Unusable(format!("{}: {error}", self.path.display())),
        }
    }
}

pub(super) fn unusable(error: impl ToString) -> TlsError {
    TlsError::Unusable(format!("the certificate can't be used: {}", error.to_string()))
}

fn authority_pem(authority: Option<&Authority>) -> &[u8] {
    authority.map_or(&[], |authority| authority.certificate.as_bytes())
}

fn digest<const N: usize>(inputs: [&[u8]; N]) -> blake3::Hash {
    blake3::hash(&inputs.map(|input| *blake3::hash(input).as_bytes()).concat())
}

fn date(unix_s: u64) -> String {
    let at = i64::try_from(unix_s).ok().and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds).ok());
    at.map_or_else(String::new, |at| format!("{} {:02}:{:02} UTC", at.date(), at.hour(), at.minute()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_from_a_clock_that_was_ahead_is_replaced() {
        let now = Duration::from_secs(1_800_000_000);
        let issued =
            |now, current| Identity::issued(&["node".into()], None, now, &tls_crypto(), current).unwrap();

        let early = issued(now + Duration::from_hours(370 * 24), None);
        assert!(early.check_valid(Path::new(""), now).is_err());
        assert!(issued(now, Some(&early)).check_valid(Path::new(""), now).is_ok());
    }
}
