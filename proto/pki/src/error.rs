//! Errors in certificates, keys and the files that hold them.

/// The content of a PEM file can't be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PkiError {
    /// The file is not well-formed PEM.
    #[error("line {line}: {problem}; restore or export the file again")]
    Syntax {
        /// The line number, from 1.
        line: usize,
        /// What is wrong with the line.
        problem: &'static str,
    },
    /// The file is not text.
    #[error(
        "it is binary (DER or PKCS #12) or corrupt; convert it to PEM, for example with `openssl x509 -inform DER` or \
         `openssl pkcs12 -nodes`"
    )]
    Binary,
    /// A block has a type that could hold certificates or keys, in an unsupported format.
    #[error(
        "line {line}: `{label}` blocks are not supported; convert the block with `openssl x509`, `openssl pkcs7 \
         -print_certs` or `openssl pkey`"
    )]
    UnsupportedBlock {
        /// The line on which the block begins.
        line: usize,
        /// The block's type.
        label: String,
    },
    /// The file has no block of the required type.
    #[error("it has no {0} in PEM")]
    Missing(&'static str),
    /// The file has more than one private key.
    #[error("it has several private keys; keep only the key of the certificate")]
    SeveralKeys,
    /// The private key needs a passphrase.
    #[error("the private key is encrypted; remove its passphrase with `openssl pkey -in KEY -out NEW`")]
    EncryptedKey,
    /// The TLS library can't sign with the private key.
    #[error(
        "the private key is corrupt or of an unsupported type, such as P-521; use RSA with 2,048 to 4,096 bits, ECDSA with \
         P-256 or P-384, or Ed25519"
    )]
    UnsupportedKey,
    /// The certificate is for another key.
    #[error(
        "the private key does not match the first certificate; use the key that the certificate was issued for, and put \
         that certificate before the rest of its chain"
    )]
    KeyMismatch,
    /// The certificate predates X.509 extensions.
    #[error(
        "the certificate is X.509 version 1, and TLS needs version 3; issue it again with an extension, such as \
         subjectAltName or extendedKeyUsage (`openssl x509 -req -extfile FILE`)"
    )]
    OldCertificateVersion,
    /// A certificate can't be parsed or used.
    #[error("a certificate is corrupt or unsupported ({0}); restore or issue it again")]
    Certificate(String),
    /// A revocation list predates X.509 extensions.
    #[error(
        "a revocation list is version 1, and version 2 is needed; set `crlnumber` in the configuration of `openssl ca`, and \
         generate the list again"
    )]
    OldRevocationListVersion,
    /// A revocation list can't be parsed or used.
    #[error("a revocation list is corrupt or unsupported ({0}); generate a complete list again")]
    RevocationList(String),
}
