//! Verifies the Signature Version 4 in a request's `Authorization` header.
//!
//! Clients send no hash of the payload, so a signature can be verified only after the body has arrived. All else is
//! checked before the body takes memory.

use crate::error::ApiError;
use http::{HeaderMap, header::AUTHORIZATION};
use rondel_server::sigv4::{self, ALGORITHM, CLOCK_SKEW_MAX_S, RequestSignature};

/// No access key has a longer id. Regions, which appear in ARNs, have the same bound.
const NAME_BYTES_MAX: usize = 128;

/// The signature that a `POST /` claims to have.
pub(crate) struct ClaimedSignature<'a> {
    pub(crate) key_id: &'a str,
    pub(crate) region: &'a str,
    scope: &'a str,
    time: &'a str,
    signed_names: &'a str,
    hex: &'a str,
    headers: &'a HeaderMap,
}

impl<'a> ClaimedSignature<'a> {
    pub(crate) fn parse(headers: &'a HeaderMap) -> Result<Self, ApiError> {
        let Some(header) = headers.get(AUTHORIZATION) else {
            return Err(ApiError::new(
                "MissingAuthenticationTokenException",
                "Request is missing Authentication Token",
            ));
        };
        let parameters = header.to_str().ok().and_then(|text| text.strip_prefix(ALGORITHM));
        let parameters = parameters.ok_or_else(|| incomplete("the algorithm AWS4-HMAC-SHA256"))?;
        let parameter = |name: &str| {
            let value =
                parameters.split(',').find_map(|pair| pair.trim().strip_prefix(name)?.strip_prefix('='));
            value.ok_or_else(|| incomplete(&format!("'{name}' parameter")))
        };

        let time =
            headers.get("x-amz-date").and_then(|time| time.to_str().ok()).filter(|time| time.len() == 16);
        let time = time.ok_or_else(|| incomplete("an 'X-Amz-Date' header such as 20300101T120000Z"))?;

        let (key_id, scope) = parameter("Credential")?.split_once('/').unwrap_or_default();
        let region = scope
            .strip_prefix(&time[..8])
            .and_then(|rest| rest.strip_prefix('/')?.strip_suffix("/dynamodb/aws4_request"));
        let region = region.filter(|region| {
            !region.contains([':', '/']) && region.len().max(key_id.len()) <= NAME_BYTES_MAX
        });
        let region = region
            .ok_or_else(|| invalid("Credential should be scoped to DATE/REGION/dynamodb/aws4_request"))?;

        // With an unsigned target, an eavesdropper could replay a GetItem as a DeleteItem. With repeated names, the
        // canonical request could be far larger than the header.
        let signed_names = parameter("SignedHeaders")?;
        let names = || signed_names.split(';');
        let is_signed = |wanted| names().any(|name| name == wanted);
        let is_canonical = names().is_sorted_by(|a, b| a < b) && !signed_names.contains(char::is_uppercase);
        if !is_signed("host") || !is_signed("x-amz-target") || !is_canonical {
            return Err(incomplete("sorted 'SignedHeaders' in lower case, with 'host' and 'x-amz-target'"));
        }

        Ok(Self { key_id, region, scope, time, signed_names, hex: parameter("Signature")?, headers })
    }

    /// SDKs recognize these texts, and correct their clocks.
    pub(crate) fn check_time(&self, now_ms: u64) -> Result<(), ApiError> {
        let time = self.time;
        let earliest = sigv4::timestamp(now_ms.saturating_sub(CLOCK_SKEW_MAX_S * 1_000));
        let latest = sigv4::timestamp(now_ms + CLOCK_SKEW_MAX_S * 1_000);
        let now = || sigv4::timestamp(now_ms);

        if *time < *earliest {
            Err(invalid(&format!(
                "Signature expired: {time} is now earlier than {earliest} ({} - 15 min.)",
                now()
            )))
        } else if *time > *latest {
            Err(invalid(&format!(
                "Signature not yet current: {time} is still later than {latest} ({} + 15 min.)",
                now()
            )))
        } else {
            Ok(())
        }
    }

    pub(crate) fn verify(&self, secret: &str, body: &[u8]) -> Result<(), ApiError> {
        let mut canonical = b"POST\n/\n\n".to_vec();
        for name in self.signed_names.split(';') {
            let values = self.headers.get_all(name).into_iter().map(|value| {
                let words = value.as_bytes().split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
                Vec::from_iter(words).join(&b' ')
            });
            canonical.extend([name.as_bytes(), b":", &Vec::from_iter(values).join(&b','), b"\n"].concat());
        }
        canonical.extend(format!("\n{}\n{}", self.signed_names, sigv4::sha256_hex(body)).bytes());

        if RequestSignature::new(secret, self.time, self.scope, &canonical).matches(self.hex) {
            return Ok(());
        }
        Err(invalid(
            "The request signature we calculated does not match the signature you provided. Check your AWS Secret \
             Access Key and signing method.",
        ))
    }
}

fn incomplete(required: &str) -> ApiError {
    ApiError::new("IncompleteSignatureException", format!("Authorization header requires {required}."))
}

fn invalid(message: &str) -> ApiError {
    ApiError::new("InvalidSignatureException", message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderName;

    /// Signed by botocore with the secret `secret`.
    const REQUEST: &str = "host: localhost\nx-amz-date: 20300101T000000Z\nx-amz-target: DynamoDB_20120810.GetItem\n\
        x-note: a   b\nauthorization: AWS4-HMAC-SHA256 Credential=KEY/20300101/local/dynamodb/aws4_request, \
        SignedHeaders=host;x-amz-date;x-amz-target;x-note, \
        Signature=c0c561320f82239b3544425da2dcd0066ce51f920f94814d31a37e40ed962911\n\n{}";
    const SIGNED_MS: u64 = 1_893_456_000_000;

    fn check(request: &str, now_ms: u64) -> Result<(), ApiError> {
        let (head, body) = request.split_once("\n\n").unwrap();
        let lines = head.lines().map(|line| line.split_once(": ").unwrap());
        let headers = lines
            .map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap()))
            .collect();

        let signature = ClaimedSignature::parse(&headers)?;
        signature.check_time(now_ms)?;
        signature.verify("secret", body.as_bytes())
    }

    #[test]
    fn signature_holds_for_fifteen_minutes_each_way() {
        let times = [SIGNED_MS - 901_000, SIGNED_MS - 900_000, SIGNED_MS + 900_000, SIGNED_MS + 901_000];
        assert_eq!(times.map(|now_ms| check(REQUEST, now_ms).is_ok()), [false, true, true, false]);
    }

    #[test]
    fn altered_request_is_refused() {
        for (from, to, expected) in [
            ("{}", "{ }", "does not match"),
            ("GetItem", "DeleteItem", "does not match"),
            ("/dynamodb/", "/s3/", "should be scoped"),
            ("/20300101/", "/20291231/", "should be scoped"),
            (";x-amz-target", "", "'SignedHeaders'"),
            ("=host", "=host;host", "'SignedHeaders'"),
            ("T000000Z", "", "'X-Amz-Date'"),
            ("authorization", "other", "missing Authentication"),
        ] {
            let message = check(&REQUEST.replace(from, to), SIGNED_MS).unwrap_err().message;
            assert!(message.contains(expected), "{from}: {message}");
        }
    }
}
