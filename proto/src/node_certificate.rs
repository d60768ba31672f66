//! How nodes recognise each other's certificates in a handshake.

/// The name in every node's certificate, and the one that a connecting node asks for.
pub const CERTIFICATE_NAME: &str = "rondel";

/// The fingerprint of a certificate: BLAKE3 of its DER form.
#[must_use]
pub fn fingerprint(der: &[u8]) -> [u8; 32] {
    *blake3::hash(der).as_bytes()
}
