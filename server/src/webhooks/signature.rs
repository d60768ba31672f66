//! The symmetric signature scheme `v1` of the Standard Webhooks specification.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use ring::hmac;

/// The shortest secret that the specification allows.
const SECRET_BYTES_MIN: usize = 24;
/// A rotation needs two secrets.
const SECRETS_MAX: usize = 4;

/// A target's secrets. Each signs every message, and the receiver needs only one of them.
pub(super) struct SigningKeys(Vec<hmac::Key>);

impl SigningKeys {
    /// Parses one base64 secret per line, with or without the prefix `whsec_`.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let keys = text.split_whitespace().map(|line| {
            let secret = BASE64_STANDARD.decode(line.strip_prefix("whsec_").unwrap_or(line)).ok()?;
            (secret.len() >= SECRET_BYTES_MIN).then(|| hmac::Key::new(hmac::HMAC_SHA256, &secret))
        });

        match keys.collect::<Option<Vec<_>>>() {
            Some(keys) if (1..=SECRETS_MAX).contains(&keys.len()) => Ok(Self(keys)),
            _ => Err(format!(
                "it must have 1 to {SECRETS_MAX} lines, each with at least {SECRET_BYTES_MIN} bytes in base64, as \
                 `openssl rand -base64 32` prints"
            )),
        }
    }

    /// Returns the value of the header `webhook-signature`.
    pub(super) fn sign(&self, id: &str, timestamp_s: u64, body: &[u8]) -> String {
        let signatures = self.0.iter().map(|key| {
            let mut context = hmac::Context::with_key(key);
            context.update(format!("{id}.{timestamp_s}.").as_bytes());
            context.update(body);
            format!("v1,{}", BASE64_STANDARD.encode(context.sign()))
        });
        signatures.collect::<Vec<_>>().join(" ")
    }
}
