//! Strict PEM framing [RFC 7468].
//!
//! The parser of rustls skips any block whose first line it does not recognize, such as one after a byte-order mark. This
//! parser accounts for every line: explanatory text may surround blocks, but a fragment of a block is an error.

use crate::PkiError;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

/// Block types that tools write beside keys and certificates, and that affect neither.
const IGNORED_LABELS: [&str; 6] = [
    "EC PARAMETERS",
    "DH PARAMETERS",
    "PUBLIC KEY",
    "RSA PUBLIC KEY",
    "CERTIFICATE REQUEST",
    "NEW CERTIFICATE REQUEST",
];
/// Writers wrap Base64 at 64 or 76 columns, so a run of this length outside a block has lost its boundaries.
const BASE64_LINE_MIN: usize = 64;

/// The blocks of a PEM file, in their order.
#[derive(Debug, Default)]
pub struct PemFile {
    certificates: Vec<CertificateDer<'static>>,
    keys: Vec<PrivateKeyDer<'static>>,
    revocation_lists: Vec<CertificateRevocationListDer<'static>>,
    has_encrypted_key: bool,
}

/// A block whose last line has not been read yet.
struct OpenBlock<'a> {
    label: &'a str,
    first_line: usize,
    base64: String,
    is_encrypted: bool,
}

impl PemFile {
    /// Parses UTF-8 or UTF-16 text, or a concatenation of such files, with any line endings and indentation.
    ///
    /// # Errors
    /// A block is incomplete, is not Base64, or has an unsupported type.
    pub fn parse(bytes: &[u8]) -> Result<Self, PkiError> {
        let text = ascii(bytes)?;
        let (mut file, mut open) = (Self::default(), None::<OpenBlock<'_>>);
        for (line, content) in lines(&text) {
            let syntax = |problem| Err(PkiError::Syntax { line, problem });
            match (&mut open, boundary(content, "BEGIN"), boundary(content, "END")) {
                (None, Some(label), _) => {
                    let base64 = String::new();
                    open = Some(OpenBlock { label, first_line: line, base64, is_encrypted: false });
                }
                (None, ..) if !content.starts_with('#') && is_fragment(content) => {
                    return syntax("a part of a block has no valid `-----BEGIN …-----` line before it");
                }
                (None, ..) => {}
                (Some(block), _, Some(label)) if label == block.label => {
                    file.push(block)?;
                    open = None;
                }
                (Some(_), Some(_), _) | (Some(_), _, Some(_)) => {
                    return syntax("the previous block has no matching `-----END …-----` line");
                }
                // Traditional OpenSSL keys announce their encryption in headers [RFC 1421 §4.6].
                (Some(block), ..)
                    if content.starts_with("Proc-Type:") || content.starts_with("DEK-Info:") =>
                {
                    block.is_encrypted = true;
                }
                (Some(block), ..) => block.base64.extend(content.split_ascii_whitespace()),
            }
        }
        match open {
            Some(block) => Err(PkiError::Syntax { line: block.first_line, problem: "the block has no end" }),
            None => Ok(file),
        }
    }

    /// Returns the certificates.
    ///
    /// # Errors
    /// The file has none.
    pub fn certificates(&self) -> Result<&[CertificateDer<'static>], PkiError> {
        match &self.certificates[..] {
            [] => Err(PkiError::Missing("certificate")),
            all => Ok(all),
        }
    }

    /// Returns the private key.
    ///
    /// # Errors
    /// The file has none, several, or an encrypted one.
    pub fn private_key(&self) -> Result<PrivateKeyDer<'static>, PkiError> {
        match &self.keys[..] {
            [key] => Ok(key.clone_key()),
            [] if self.has_encrypted_key => Err(PkiError::EncryptedKey),
            [] => Err(PkiError::Missing("private key")),
            _ => Err(PkiError::SeveralKeys),
        }
    }

    /// Returns the certificate revocation lists, if any.
    #[must_use]
    pub fn revocation_lists(&self) -> &[CertificateRevocationListDer<'static>] {
        &self.revocation_lists
    }

    fn push(&mut self, block: &OpenBlock<'_>) -> Result<(), PkiError> {
        let line = block.first_line;
        let der = BASE64_STANDARD.decode(&block.base64).ok().filter(|der| !der.is_empty());
        let der = der.ok_or(PkiError::Syntax { line, problem: "the block is not valid Base64" })?;
        match block.label {
            "CERTIFICATE" => self.certificates.push(der.into()),
            "X509 CRL" => self.revocation_lists.push(der.into()),
            "ENCRYPTED PRIVATE KEY" => self.has_encrypted_key = true,
            label if block.is_encrypted && label.ends_with("PRIVATE KEY") => self.has_encrypted_key = true,
            "PRIVATE KEY" => self.keys.push(PrivateKeyDer::Pkcs8(der.into())),
            "RSA PRIVATE KEY" => self.keys.push(PrivateKeyDer::Pkcs1(der.into())),
            "EC PRIVATE KEY" => self.keys.push(PrivateKeyDer::Sec1(der.into())),
            label if IGNORED_LABELS.contains(&label) => {}
            label => {
                let label = label.chars().take(40).collect::<String>().escape_default().to_string();
                return Err(PkiError::UnsupportedBlock { line, label });
            }
        }
        Ok(())
    }
}

/// Reduces text to its ASCII characters, which are all that PEM uses.
///
/// Dropping the other bytes and the zeros removes byte-order marks and decodes UTF-16, even where `cat` has joined files
/// of different encodings.
fn ascii(bytes: &[u8]) -> Result<String, PkiError> {
    // DER begins with a SEQUENCE of a long-form length. Four zeros in a row are no text, but a crash can leave them.
    if matches!(bytes, [0x30, 0x81..=0x84, ..]) || bytes.windows(4).any(|window| window == [0; 4]) {
        return Err(PkiError::Binary);
    }
    let text: String =
        bytes.iter().filter(|byte| (1..0x80).contains(*byte)).map(|&byte| char::from(byte)).collect();
    Ok(text.replace("\r\n", "\n"))
}

/// Yields trimmed lines with their numbers. Where `cat` has joined a file without a final newline to the next one, the
/// two boundaries are separate lines of one number.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(text.split(['\n', '\r'])).flat_map(|(number, line)| {
        let (first, second) = line.split_at(line.find("----------BEGIN ").map_or(line.len(), |at| at + 5));
        [(number, first.trim()), (number, second.trim())]
    })
}

/// Returns the label of a line `-----KEYWORD label-----`.
fn boundary<'a>(line: &'a str, keyword: &str) -> Option<&'a str> {
    line.strip_prefix("-----")?.strip_prefix(keyword)?.strip_prefix(' ')?.strip_suffix("-----")
}

/// Whether a line outside any block is a damaged boundary or a line of Base64, and not explanatory text.
fn is_fragment(line: &str) -> bool {
    let is_base64 = line.len() >= BASE64_LINE_MIN
        && line.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/".contains(&byte))
        && !line.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_base64 || line.contains("-BEGIN ") || line.contains("-END ")
}
