//! Secondary index queries over Protocol Buffers. Reference: riak_kv_pb_csbucket.erl, riak_kv_pb_index.erl.

use crate::{
    operations::{Error, Principal, Query, Server, has_terms, is_bucket_index, parts},
    riak::{bucket, timeout},
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use rondel_kv::{Match, Matches, QueryOptions, Terms};
use rondel_proto::riak::{RiakError, messages::*};

/// Streams the results of a query. The last part has the continuation, if there are more.
pub(super) fn query(
    server: &Server,
    who: &Principal,
    request: RpbIndexReq,
) -> impl Stream<Item = Result<RpbIndexResp, RiakError>> + Send + use<> {
    let is_range = request.qtype == IndexQueryType::Range as i32;
    let with_terms = is_range && request.return_terms == Some(true) && has_terms(&request.index);
    let (server, who) = (server.clone(), who.clone());
    let pages = parts(async move { server.call(&who, read(request, is_range)?).await });
    pages.map(move |page| Ok(answer(page?, with_terms)))
}

fn read(request: RpbIndexReq, is_range: bool) -> Result<Query, Error> {
    refuse_coverage(request.cover_context.as_ref())?;
    // Riak, too, ignores `return_body` for other indexes.
    if request.return_body == Some(true) && !has_terms(&request.index) {
        let why =
            "return_body is not supported for indexes: read the keys one by one, or send RpbCSBucketReq";
        return Err(Error::Bad(why.into()));
    }
    let missing = |what: &str| Error::Bad(format!("a query of an index needs {what}"));
    let terms = if is_bucket_index(&request.index) {
        Terms::Is(Bytes::new())
    } else if is_range {
        let from = request.range_min.ok_or_else(|| missing("range_min"))?;
        Terms::Between(from, request.range_max.ok_or_else(|| missing("range_max"))?)
    } else {
        Terms::Is(request.key.ok_or_else(|| missing("a key"))?)
    };
    if request.max_results == Some(0) {
        return Err(Error::Bad("max_results must be at least 1".into()));
    }
    let pattern = request.term_regex.filter(|pattern| !pattern.is_empty());
    let pattern = pattern.map(|pattern| String::from_utf8(pattern.to_vec())).transpose();
    let pattern = pattern.map_err(|_| Error::Bad("term_regex is not UTF-8".into()))?;
    Ok(Query {
        bucket: bucket(request.r#type, request.bucket)?,
        index: request.index,
        terms,
        options: QueryOptions {
            continuation: request.continuation,
            pattern,
            timeout: timeout(request.timeout),
            ..QueryOptions::default()
        },
        left: request.max_results.and_then(|most| usize::try_from(most).ok()),
    })
}

/// Refuses a query for one part of a coverage plan. Ignoring the part would return the whole bucket for each.
pub(super) fn refuse_coverage(cover_context: Option<&Bytes>) -> Result<(), Error> {
    match cover_context {
        Some(part) if !part.is_empty() => {
            Err(Error::Bad("cover_context is not supported: leave it out to query the whole bucket".into()))
        }
        _ => Ok(()),
    }
}

fn answer(Matches { matches, continuation }: Matches, with_terms: bool) -> RpbIndexResp {
    let mut answer = RpbIndexResp { continuation, ..RpbIndexResp::default() };
    if with_terms {
        let pair = |Match { term, key }| RpbPair { key: term, value: Some(key) };
        answer.results = matches.into_iter().map(pair).collect();
    } else {
        answer.keys = matches.into_iter().map(|found| found.key).collect();
    }
    answer
}
