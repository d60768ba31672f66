//! Public key infrastructure for nodes and clients: certificates, private keys and revocation lists in PEM [RFC 7468].
//!
//! A file is read whole or refused, because a skipped block can be the list that revokes a certificate. Every error names
//! its cause and a remedy. This crate does no I/O.

#![forbid(unsafe_code)]

mod certificate;
mod error;
mod handshake;
mod identity;
mod pem;
mod trust;

pub use certificate::CertificateInfo;
pub use error::PkiError;
pub use handshake::handshake_advice;
pub use identity::certified_key;
pub use pem::PemFile;
pub use trust::{revocation_lists, root_store, server_verifier};

#[cfg(test)]
mod tests;
