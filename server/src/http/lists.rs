//! Bucket and key listings over HTTP, whole or streamed. Reference: riak_kv_wm_keylist.erl, riak_kv_wm_buckets.erl.
//!
//! A whole listing is sent incrementally too, in constant memory. If it fails midway, the connection is aborted, so a
//! partial listing never looks complete.
//!
//! A name that is not UTF-8 is sent in Base64. In a whole listing it is an object among the other names. In a stream it
//! is in a separate list, because Riak's Python client takes every closing brace for the end of a batch.

use super::{
    asked::{ParsedRequest, answer, bucket, json},
    error_code, props,
    refusal::{Refusal, observed, streamed},
};
use crate::{
    admission::StreamOutcome,
    operations::{BucketProps, Buckets, Error, Keys, Parts},
    riak::default_type,
    riak_json,
};
use axum::{body::Body, response::Response};
use bytes::Bytes;
use futures_util::{StreamExt as _, future::ready, stream};
use rondel_proto::riak::http::BucketPath;
use serde_json::{Value, json};
use std::io;

/// Lists the non-empty buckets of a type.
pub(super) async fn buckets(asked: &ParsedRequest<'_>, kind: Option<Bytes>) -> Result<Response, Refusal> {
    let mode = Mode::of(asked, "buckets")?.ok_or_else(|| {
        Refusal::bad_request(
            "add ?buckets=true for a list of all buckets, or ?buckets=stream; it reads every key\n",
        )
    })?;
    let kind = kind.unwrap_or_else(default_type);
    let names = asked.call(Buckets { kind, timeout: asked.query.timeout()? }).await?;
    list("buckets", mode, String::new(), names).await
}

/// Lists the keys of a bucket, but only on explicit request, since a listing reads every key.
pub(super) async fn keys(asked: &ParsedRequest<'_>, path: &BucketPath) -> Result<Response, Refusal> {
    match Mode::of(asked, "keys")? {
        Some(mode) => keys_after(asked, path, mode, String::new()).await,
        None => {
            asked.call(BucketProps { bucket: bucket(path)? }).await?;
            Ok(json(&json!({})))
        }
    }
}

/// Serves the legacy path of a bucket: its properties, its keys, or both.
pub(super) async fn bucket_and_keys(
    asked: &ParsedRequest<'_>,
    path: &BucketPath,
) -> Result<Response, Refusal> {
    let with_props = asked.query.get("props") != Some("false");
    let Some(mode) = Mode::of(asked, "keys")? else {
        return if with_props { props::of_bucket(asked, path).await } else { Err(Refusal::not_found()) };
    };
    let props = if with_props { props::told(asked, path).await?.to_string() } else { String::new() };
    keys_after(asked, path, mode, props).await
}

async fn keys_after(
    asked: &ParsedRequest<'_>,
    path: &BucketPath,
    mode: Mode,
    props: String,
) -> Result<Response, Refusal> {
    let names = asked.call(Keys { bucket: bucket(path)?, timeout: asked.query.timeout()? }).await?;
    list("keys", mode, props, names).await
}

/// The format of a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// As one JSON object.
    Whole,
    /// As one JSON object for each batch, and an empty one at the end.
    Stream,
}

impl Mode {
    fn of(asked: &ParsedRequest<'_>, name: &str) -> Result<Option<Self>, Refusal> {
        match asked.query.get(name).map(str::to_ascii_lowercase).as_deref() {
            Some("true") => Ok(Some(Self::Whole)),
            Some("stream") => Ok(Some(Self::Stream)),
            None | Some("false") => Ok(None),
            Some(_) => {
                Err(Refusal::bad_request(format!("{name} query parameter must be true, stream or false\n")))
            }
        }
    }
}

/// Builds the response once the first batch has arrived. `props` is an object that precedes the listing or is part of
/// it.
async fn list(
    field: &'static str,
    mode: Mode,
    props: String,
    mut names: Parts<Vec<Bytes>>,
) -> Result<Response, Refusal> {
    let first = match names.next().await {
        // Riak's Python client never reuses a connection on which a stream was refused.
        Some(Err(error)) if mode == Mode::Whole || matches!(error, Error::Name(_)) => {
            return Err(error.into());
        }
        first => first,
    };
    let outcome = StreamOutcome::default();
    let names = observed(stream::iter(first).chain(names), &outcome);
    let told = names
        .map(Some)
        .chain(stream::iter([None]))
        .scan(Teller::new(field, mode, props), |teller, names| ready(teller.tell(names)));
    let told = told.filter(|chunk| ready(!matches!(chunk, Ok(chunk) if chunk.is_empty())));

    Ok(streamed(answer("application/json", Body::from_stream(told)), outcome))
}

/// Encodes a listing, batch by batch.
struct Teller {
    field: &'static str,
    mode: Mode,
    /// The text that is yet to be sent before the first name.
    opening: String,
    is_first: bool,
    has_failed: bool,
}

impl Teller {
    fn new(field: &'static str, mode: Mode, props: String) -> Self {
        let opening = match (mode, props.strip_suffix('}')) {
            (Mode::Stream, _) => props,
            (Mode::Whole, Some(open)) => format!("{open},\"{field}\":["),
            (Mode::Whole, None) => format!("{{\"{field}\":["),
        };
        Self { field, mode, opening, is_first: true, has_failed: false }
    }

    /// Returns the next chunk. `names` is `None` at the end of the listing.
    fn tell(&mut self, names: Option<Result<Vec<Bytes>, Error>>) -> Option<io::Result<String>> {
        if self.has_failed {
            return None;
        }
        let mut chunk = std::mem::take(&mut self.opening);
        match (names, self.mode) {
            (Some(Ok(names)), _) if names.is_empty() => {}
            (Some(Ok(names)), Mode::Whole) => {
                if !std::mem::take(&mut self.is_first) {
                    chunk.push(',');
                }
                put_names(&mut chunk, names.iter().map(|name| riak_json::text(name)));
            }
            (Some(Ok(names)), Mode::Stream) => {
                let (texts, others): (Vec<_>, Vec<_>) =
                    names.iter().partition(|name| std::str::from_utf8(name).is_ok());
                chunk.extend(["{\"", self.field, "\":["]);
                put_names(&mut chunk, texts.into_iter().map(|name| riak_json::text(name)));
                if !others.is_empty() {
                    chunk.push_str("],\"base64\":[");
                    put_names(&mut chunk, others.into_iter().map(|name| riak_json::base64(name)));
                }
                chunk.push_str("]}");
            }
            (None, Mode::Whole) => chunk.push_str("]}"),
            (None, Mode::Stream) => chunk.extend(["{\"", self.field, "\":[]}"]),
            (Some(Err(error)), mode) => {
                self.has_failed = true;
                if mode == Mode::Whole {
                    return Some(Err(io::Error::other(error)));
                }
                chunk.push_str(&error_code::json(error.code(), error).to_string());
            }
        }
        Some(Ok(chunk))
    }
}

fn put_names(out: &mut String, names: impl Iterator<Item = Value>) {
    for (place, name) in names.enumerate() {
        if place > 0 {
            out.push(',');
        }
        match name {
            // Riak's Python client takes every brace for the end of a batch.
            Value::String(_) => out.push_str(&name.to_string().replace('}', "\\u007d")),
            name => out.push_str(&name.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_proto::riak::RiakError;

    fn told(
        mode: Mode,
        props: &str,
        batches: Vec<Option<Result<Vec<Bytes>, Error>>>,
    ) -> Vec<io::Result<String>> {
        let mut teller = Teller::new("keys", mode, props.to_owned());
        batches.into_iter().map_while(|batch| teller.tell(batch)).collect()
    }

    fn batch(names: &[&'static str]) -> Option<Result<Vec<Bytes>, Error>> {
        Some(Ok(names.iter().map(|&name| Bytes::from(name)).collect()))
    }

    #[test]
    fn a_whole_list_is_one_object_however_it_is_found() {
        let batches = || vec![batch(&[]), batch(&["a", "\"}"]), batch(&["b"]), None];
        let whole = |props| -> Value {
            let told: Result<String, _> = told(Mode::Whole, props, batches()).into_iter().collect();
            serde_json::from_str(&told.unwrap()).unwrap()
        };
        assert_eq!(whole(""), json!({ "keys": ["a", "\"}", "b"] }));
        assert_eq!(whole(r#"{"props":{}}"#), json!({ "props": {}, "keys": ["a", "\"}", "b"] }));
        let empty: Result<String, _> = told(Mode::Whole, "", vec![None]).into_iter().collect();
        assert_eq!(empty.unwrap(), r#"{"keys":[]}"#);
    }

    #[test]
    fn a_name_that_is_no_text_is_told_in_base64() {
        let names = || vec![Some(Ok(vec![Bytes::from("a"), Bytes::from_static(b"\xff"), "b".into()])), None];
        let told = |mode| -> String { told(mode, "", names()).into_iter().map(Result::unwrap).collect() };
        assert_eq!(told(Mode::Whole), r#"{"keys":["a",{"base64":"/w=="},"b"]}"#);
        assert_eq!(told(Mode::Stream), r#"{"keys":["a","b"],"base64":["/w=="]}{"keys":[]}"#);
    }

    #[test]
    fn a_stream_ends_with_an_empty_batch_or_an_error() {
        let stream = |end| -> String {
            told(Mode::Stream, "", vec![batch(&["a"]), end, None]).into_iter().map(Result::unwrap).collect()
        };
        assert_eq!(stream(batch(&["}"])), r#"{"keys":["a"]}{"keys":["\u007d"]}{"keys":[]}"#);
        let timeout = || Some(Err(Error::Riak(RiakError::Timeout)));
        assert_eq!(
            stream(timeout()),
            r#"{"keys":["a"]}{"error":"timeout","code":"timeout","outcome_unknown":true,"retryable":true}"#
        );
        let whole = told(Mode::Whole, "", vec![batch(&["a"]), timeout(), None]);
        assert!(whole.len() == 2 && whole[1].is_err(), "half a list does not end like a whole one");
    }
}
