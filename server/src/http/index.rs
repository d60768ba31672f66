//! Secondary index queries: `/buckets/B/index/FIELD/TERM` and `…/FIELD/FROM/TO`. Reference: riak_kv_wm_index.erl.
//!
//! The response is sent page by page, in constant memory. If the query fails midway, a stream ends with an error, and
//! any other response is aborted.

use super::{
    asked::{ParsedRequest, answer, bucket},
    content, error_code,
    refusal::{Refusal, observed, streamed},
    siblings,
};
use crate::{
    admission::StreamOutcome,
    operations::{Error, Query, has_terms, is_bucket_index},
    riak_json::text,
};
use axum::{body::Body, http::header, response::Response};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use rondel_kv::{Match, Matches, QueryOptions, RequestError, Terms};
use rondel_proto::riak::{ErrorCode, http::BucketPath};
use serde_json::{Value, json};
use std::{convert::Infallible, io, mem};

/// Answers a query. `pieces` is what follows `index` in the path.
pub(super) async fn get(
    asked: &ParsedRequest<'_>,
    path: &BucketPath,
    pieces: &[Bytes],
) -> Result<Response, Refusal> {
    let (query, form) = read(asked, path, pieces)?;
    let mut pages = asked.call(query).await?;
    let is_stream = asked.query.is_true("stream");
    let first = match pages.next().await {
        // Riak's Python client never reuses a connection on which a stream was refused.
        Some(Err(error)) if !is_stream || !matches!(error, Error::Request(..)) => {
            return Err(error.into());
        }
        first => first,
    };
    let outcome = StreamOutcome::default();
    let pages = observed(stream::iter(first).chain(pages), &outcome);
    if !is_stream {
        return Ok(streamed(answer("application/json", Body::from_stream(whole(form, pages))), outcome));
    }
    let boundary = siblings::boundary(asked.http.env.random_u128());
    let media_type = content::value(format!("multipart/mixed;boundary={boundary}").as_bytes());
    let mut response = Response::new(Body::from_stream(parts(form, boundary, pages)));
    response.headers_mut().insert(header::CONTENT_TYPE, media_type);
    Ok(streamed(response, outcome))
}

fn read(asked: &ParsedRequest<'_>, path: &BucketPath, pieces: &[Bytes]) -> Result<(Query, Form), Refusal> {
    let query = &asked.query;
    let (index, terms) = match pieces {
        [index] if is_bucket_index(index) => (index, Terms::Is(Bytes::new())),
        [index, term] => (index, Terms::Is(term.clone())),
        [index, from, to] => (index, Terms::Between(from.clone(), to.clone())),
        _ => return Err(Refusal::bad_request("a query is index/FIELD/TERM or index/FIELD/FROM/TO\n")),
    };
    let left = query.get("max_results").map(|text| {
        let most = text.parse().ok().filter(|most| *most > 0);
        most.ok_or_else(|| {
            Refusal::bad_request(format!("Invalid max_results {text:?}: at least 1 is wanted\n"))
        })
    });
    // Pages are always sorted, so there is nothing to choose.
    query.truth("pagination_sort")?;
    let is_range = matches!(terms, Terms::Between(..));
    let with_terms = query.truth("return_terms")? == Some(true) && is_range && has_terms(index);
    let form = if with_terms { Form::Terms } else { Form::Keys };
    let query = Query {
        bucket: bucket(path)?,
        index: index.clone(),
        terms,
        options: QueryOptions {
            continuation: query.get("continuation").map(|text| text.to_owned().into()),
            pattern: query.get("term_regex").filter(|text| !text.is_empty()).map(str::to_owned),
            timeout: query.timeout()?,
            ..QueryOptions::default()
        },
        left: left.transpose()?,
    };
    Ok((query, form))
}

/// What the response includes for each match.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    /// Its key.
    Keys,
    /// Its term and its key.
    Terms,
}

impl Form {
    fn field(self) -> &'static str {
        match self {
            Self::Keys => "keys",
            Self::Terms => "results",
        }
    }

    fn tell(self, Match { term, key }: &Match) -> Value {
        match self {
            Self::Keys => text(key),
            Self::Terms => match std::str::from_utf8(term) {
                Ok(term) => json!({ term: text(key) }),
                // A JSON name can't be an object.
                Err(_) => json!({ "term": text(term), "key": text(key) }),
            },
        }
    }
}

/// Sends all pages as one JSON object.
fn whole(
    form: Form,
    pages: impl Stream<Item = Result<Matches, Error>> + Send,
) -> impl Stream<Item = io::Result<String>> + Send {
    let opening = format!("{{\"{}\":[", form.field());
    let (mut comma, mut continuation) = ("", None::<Bytes>);
    let told = pages.map(Some).chain(stream::iter([None])).map(move |page| {
        let Some(page) = page.transpose().map_err(io::Error::other)? else {
            let more = continuation.take().map(|more| format!(",\"continuation\":{}", text(&more)));
            return Ok(format!("]{}}}", more.unwrap_or_default()));
        };
        continuation = page.continuation;
        let mut chunk = String::new();
        for found in &page.matches {
            chunk.extend([mem::replace(&mut comma, ","), &form.tell(found).to_string()]);
        }
        Ok(chunk)
    });
    stream::iter([Ok(opening)]).chain(told)
}

/// Sends each page as a multipart part, and the continuation as a last one.
fn parts(
    form: Form,
    boundary: String,
    pages: impl Stream<Item = Result<Matches, Error>> + Send,
) -> impl Stream<Item = Result<String, Infallible>> + Send {
    let end = format!("\r\n--{boundary}--\r\n");
    let told = pages.map(move |page| {
        let part = |json: Value| format!("\r\n--{boundary}\r\nContent-Type: application/json\r\n\r\n{json}");
        Ok(match page {
            Ok(Matches { matches, continuation }) => {
                let found: Vec<Value> = matches.iter().map(|found| form.tell(found)).collect();
                let found = (!found.is_empty()).then(|| part(json!({ form.field(): found })));
                let more = continuation.map(|more| part(json!({ "continuation": text(&more) })));
                [found, more].into_iter().flatten().collect()
            }
            Err(Error::Request(RequestError::Timeout { .. }, _)) => {
                part(error_code::json(ErrorCode::Timeout, "timeout"))
            }
            Err(error) => part(error_code::json(error.code(), error)),
        })
    });
    told.chain(stream::iter([Ok(end)]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::Side;
    use futures_util::{FutureExt as _, TryStreamExt as _};

    fn page(terms: &[&'static str], continuation: Option<&'static str>) -> Matches {
        let found = |term: &&'static str| Match { term: (*term).into(), key: format!("k{term}").into() };
        Matches { matches: terms.iter().map(found).collect(), continuation: continuation.map(Bytes::from) }
    }

    fn told(form: Form, pages: Vec<Result<Matches, Error>>) -> io::Result<String> {
        whole(form, stream::iter(pages)).try_collect().now_or_never().unwrap()
    }

    #[test]
    fn several_pages_are_one_object() {
        let pages =
            || vec![Ok(page(&["a", "\""], None)), Ok(page(&[], None)), Ok(page(&["c"], Some("more")))];
        let keys = told(Form::Keys, pages()).unwrap();
        assert_eq!(keys, r#"{"keys":["ka","k\"","kc"],"continuation":"more"}"#);
        let terms = told(Form::Terms, pages()).unwrap();
        assert_eq!(terms, r#"{"results":[{"a":"ka"},{"\"":"k\""},{"c":"kc"}],"continuation":"more"}"#);
        assert_eq!(told(Form::Keys, vec![Ok(page(&[], None))]).unwrap(), r#"{"keys":[]}"#);
    }

    #[test]
    fn what_is_no_text_is_told_in_base64() {
        let found = |term: &'static [u8]| Match { term: term.into(), key: Bytes::from_static(b"k\xff") };
        assert_eq!(Form::Keys.tell(&found(b"a")), json!({ "base64": "a/8=" }));
        assert_eq!(Form::Terms.tell(&found(b"a")), json!({ "a": { "base64": "a/8=" } }));
        let told = json!({ "term": { "base64": "/w==" }, "key": { "base64": "a/8=" } });
        assert_eq!(Form::Terms.tell(&found(b"\xff")), told);
    }

    #[test]
    fn half_an_answer_does_not_look_like_a_whole_one() {
        let timeout = || Error::Request(RequestError::Timeout { need: 1, have: 0 }, Side::Read);
        let pages = || vec![Ok(page(&["a"], None)), Err(timeout())];
        assert!(told(Form::Keys, pages()).is_err());
        let parts = parts(Form::Keys, "B".into(), stream::iter(pages()));
        let parts: String = parts.try_collect().now_or_never().unwrap().unwrap();
        let head = "\r\n--B\r\nContent-Type: application/json\r\n\r\n";
        let error = r#"{"error":"timeout","code":"timeout","outcome_unknown":true,"retryable":true}"#;
        assert_eq!(parts, format!("{head}{{\"keys\":[\"ka\"]}}{head}{error}\r\n--B--\r\n"));
    }
}
