//! The headers with which a client names its call and numbers the attempts: Rondel's, and those of Amazon's SDKs.
//!
//! Some SDKs send neither an id nor a number, so each of their attempts counts as a new call: JavaScript 2, Go 1, the AWS CLI
//! 2 before June 2026, and boto3 before 2022. Ruby's sends no number in the retry mode `legacy`, and otherwise counts from 0
//! in releases before 3.248.

use super::{object::REQUEST_ID, refusal::Refusal};
use crate::riak_json::batch::parse_request_id;
use hyper::{HeaderMap, header::HeaderValue};
use rondel_core::{proto::id::RequestId, request::RequestOrigin};

const ATTEMPT: &str = "x-rondel-attempt";
/// The id of a batch of deletes or touches. Earlier releases refuse a batch with [`REQUEST_ID`].
const BATCH_ID: &str = "x-rondel-batch-id";
/// The SDKs for PHP and Android use the second name.
const SDK_IDS: [&str; 2] = ["amz-sdk-invocation-id", "aws-sdk-invocation-id"];
/// Has the form `attempt=2; max=5`.
const SDK_ATTEMPT: &str = "amz-sdk-request";
/// Have the form `1/50`, and begin with the number of earlier attempts. Older SDKs for Java send the first, and those for PHP
/// and Android the second.
const SDK_RETRIES: [&str; 2] = ["amz-sdk-retry", "aws-sdk-retry"];

/// Returns the id that one of Amazon's SDKs has given to all attempts of a call.
#[must_use]
pub fn sdk_invocation_id(headers: &HeaderMap) -> Option<&[u8]> {
    let ids = SDK_IDS.into_iter().filter_map(|name| headers.get(name));
    ids.map(HeaderValue::as_bytes).find(|id| !id.is_empty())
}

/// Adds the id and the number in a request's headers to its origin. Malformed ones count as absent.
pub(super) fn identify(origin: RequestOrigin, headers: &HeaderMap) -> RequestOrigin {
    let (id, number) = of_headers(headers);
    origin.with_id(id).with_attempt(number.unwrap_or(0))
}

/// Refuses Rondel's headers if they are malformed, since the client relies on them.
pub(super) fn check(headers: &HeaderMap) -> Result<(), Refusal> {
    if headers.contains_key(ATTEMPT) && text(headers, ATTEMPT).and_then(parse_number).is_none() {
        return Err(Refusal::bad_request("X-Rondel-Attempt must be a number from 1\n"));
    }
    if headers.contains_key(BATCH_ID) && text(headers, BATCH_ID).and_then(parse_request_id).is_none() {
        return Err(Refusal::bad_request("X-Rondel-Batch-Id must be 32 hexadecimal digits\n"));
    }
    if headers.contains_key(ATTEMPT) {
        super::object::request_id(headers)?;
    }
    Ok(())
}

fn of_headers(headers: &HeaderMap) -> (Option<RequestId>, Option<u32>) {
    let Some(invocation) = sdk_invocation_id(headers) else {
        let id = text(headers, REQUEST_ID).or_else(|| text(headers, BATCH_ID));
        return (id.and_then(parse_request_id), text(headers, ATTEMPT).and_then(parse_number));
    };

    let hash = blake3::hash(invocation);
    let id = hash.as_bytes().first_chunk().map(|bytes| RequestId(u128::from_le_bytes(*bytes)));
    // Ruby's SDK sends no number in its retry mode `legacy`. As first attempts, its requests still leave and find receipts.
    (id, sdk_number(headers).or(Some(1)))
}

fn sdk_number(headers: &HeaderMap) -> Option<u32> {
    let mut parameters = text(headers, SDK_ATTEMPT).unwrap_or_default().split(';');
    let retries = match parameters.find_map(|parameter| parameter.trim().strip_prefix("attempt=")) {
        Some(attempt) if numbers_from_zero(headers) => attempt,
        Some(attempt) => return parse_number(attempt),
        None => SDK_RETRIES.into_iter().find_map(|name| text(headers, name))?.split_once('/')?.0,
    };
    retries.parse::<u32>().ok()?.checked_add(1)
}

/// Whether the request comes from a release of Ruby's SDK whose first attempt is number 0.
fn numbers_from_zero(headers: &HeaderMap) -> bool {
    let version = text(headers, "user-agent").and_then(|agent| agent.strip_prefix("aws-sdk-ruby3/3."));
    let minor = version.and_then(|version| version.split_once('.')?.0.parse::<u32>().ok());
    minor.is_some_and(|minor| minor < 248)
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

fn parse_number(text: &str) -> Option<u32> {
    text.parse().ok().filter(|number| *number > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn an_sdk_numbers_its_attempts_among_other_parameters() {
        let of = |id, request| of_headers(&headers(&[(SDK_IDS[0], id), (SDK_ATTEMPT, request)]));
        let (id, number) = of("4f1c", "attempt=1");

        assert!(id.is_some() && number == Some(1));
        assert_eq!(of("4f1c", "ttl=20270101T000000Z; attempt=3; max=5"), (id, Some(3)));
        assert_eq!(of("4f1c", "attempt=soon"), (id, Some(1)));
        assert_ne!(of("4f1d", "attempt=1").0, id);
    }

    #[test]
    fn the_marks_of_every_sdk_name_the_call() {
        let (id, _) = of_headers(&headers(&[("amz-sdk-invocation-id", "4f1c")]));
        assert!(id.is_some());
        let ruby = |agent, request| [(SDK_IDS[0], "4f1c"), ("user-agent", agent), (SDK_ATTEMPT, request)];

        for (sdk, marks, number) in [
            ("Ruby", &[("amz-sdk-invocation-id", "4f1c")][..], 1),
            ("Ruby", &ruby("aws-sdk-ruby3/3.168.1 ruby/3.1.2", "attempt=0; max=3"), 1),
            ("Ruby", &ruby("aws-sdk-ruby3/3.211.0 ua/2.1", "attempt=1; max=3"), 2),
            ("Ruby", &ruby("aws-sdk-ruby3/3.250.0 ua/2.1", "attempt=1; max=3"), 1),
            ("Java 1", &[("amz-sdk-invocation-id", "4f1c"), ("amz-sdk-retry", "2/50/490")], 3),
            ("PHP", &[("aws-sdk-invocation-id", "4f1c"), ("aws-sdk-retry", "0/0")], 1),
            ("PHP", &[("aws-sdk-invocation-id", "4f1c"), ("aws-sdk-retry", "1/37.5")], 2),
        ] {
            assert_eq!(of_headers(&headers(marks)), (id, Some(number)), "{sdk}");
        }
    }

    #[test]
    fn a_malformed_number_or_id_is_refused() {
        let id = "0".repeat(31) + "7";
        let valid = headers(&[(BATCH_ID, &id), (ATTEMPT, "2")]);
        assert_eq!(of_headers(&valid), (Some(RequestId(7)), Some(2)));
        assert!(check(&valid).is_ok());

        for malformed in [[(ATTEMPT, "0"); 2], [(BATCH_ID, "7"); 2], [(ATTEMPT, "1"), (REQUEST_ID, "7")]] {
            assert!(check(&headers(&malformed)).is_err(), "{malformed:?}");
        }
    }
}
