//! Objects over HTTP: `/buckets/B/keys/K`, and its legacy and typed forms. Reference: riak_kv_wm_object.erl.
//!
//! Differences from Riak: `Accept` selects only the format of siblings, and never causes a value to be refused. The
//! coordinator checks preconditions again, but may not know of a concurrent write on another node. A write with
//! `If-Match` and no vector clock replaces the version that it names, since the client has read that one. In a
//! consistent bucket, all preconditions are checked atomically with the write.

use super::{
    asked::{ParsedRequest, bucket, done},
    body::Upload,
    conditions::{Conditions, Tags, Validators, Verdict},
    content::{self, DELETED, TOKEN, VCLOCK},
    integrity,
    refusal::Refusal,
    siblings::{self, Several},
};
use crate::{
    admission::RequestContext,
    operations::{Conditional, Delete, Error, FoundValue, Get, Head, Put},
    riak::RawReadQuorums,
    riak_json::batch::parse_request_id,
};
use axum::{
    http::{HeaderValue, Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use rondel_core::proto::id::RequestId;
use rondel_kv::{Bucket, Condition, Context, Deleted, Fetched, PutError, PutOptions, Sibling};
use rondel_proto::riak::{ErrorCode, http::BucketPath};

/// A write with this header succeeds only if the object is unchanged since the given vector clock.
pub(super) const IF_NOT_MODIFIED: &str = "x-riak-if-not-modified";

/// A put with this header is applied once, however often it is sent.
pub(super) const REQUEST_ID: &str = "x-rondel-request-id";

/// Reads, writes or deletes an object.
pub(super) async fn serve(
    asked: &ParsedRequest<'_>,
    path: &BucketPath,
    key: Bytes,
    body: &mut Upload,
) -> Result<Response, Refusal> {
    match asked.method {
        Method::GET | Method::HEAD => get(asked, path, key).await,
        Method::DELETE => delete(asked, path, key).await,
        _ => put(asked, path, Some(key), body).await,
    }
}

async fn get(asked: &ParsedRequest<'_>, path: &BucketPath, key: Bytes) -> Result<Response, Refusal> {
    let get = Get { bucket: bucket(path)?, key: key.clone(), reads: asked.query.reads()?, head: false };
    let refusal = |error| match error {
        Error::HoldsDataType(_) => to_data_type(asked, path, &key),
        error => error.into(),
    };
    if asked.method != Method::HEAD {
        let (found, meter) = asked.ask(get).await.map_err(refusal)?;
        let response = respond(asked, path, found.and_then(FoundValue::object), meter)?;
        return integrity::select_range(&asked.headers, response).await;
    }

    let ((fetched, lengths), meter) = Box::pin(asked.ask(Head(get))).await.map_err(refusal)?;
    let siblings = fetched.iter().flat_map(|fetched| &fetched.siblings);
    let is_asked = |sibling: &Sibling| asked.query.get("vtag").is_none_or(|vtag| sibling.vtag() == vtag);
    let omitted_bytes =
        siblings.zip(lengths).filter(|(sibling, _)| is_asked(sibling)).map(|(_, bytes)| bytes).sum();
    let response = respond(asked, path, fetched, meter)?;
    Ok(siblings::with_length_of_values(response, omitted_bytes))
}

fn respond(
    asked: &ParsedRequest<'_>,
    path: &BucketPath,
    fetched: Option<Fetched>,
    meter: RequestContext,
) -> Result<Response, Refusal> {
    let mut fetched = fetched.ok_or_else(Refusal::not_found)?;
    let now_ms = asked.http.env.unix_ms();
    if let Some(vtag) = asked.query.get("vtag") {
        let place = fetched.siblings.iter().position(|sibling| sibling.vtag() == vtag);
        let sibling = fetched.siblings.swap_remove(place.ok_or_else(Refusal::not_found)?);
        return siblings::one(sibling, &fetched.context, path, meter, now_ms);
    }
    if fetched.is_deleted() {
        let vclock = siblings::vclock(&fetched.context);
        return Err(Refusal::not_found()
            .with(DELETED, HeaderValue::from_static("true"))
            .with(VCLOCK, vclock));
    }
    match Conditions::read(&asked.headers).judge_read(|| siblings::validators(&fetched), now_ms) {
        Verdict::Holds => siblings::all(asked, fetched, path, Several::Tags, meter),
        Verdict::Fails => Err(Refusal::condition_failed()),
        Verdict::NotModified => {
            let mut response = StatusCode::NOT_MODIFIED.into_response();
            siblings::describe(
                response.headers_mut(),
                &siblings::validators(&fetched),
                &fetched.context,
                now_ms,
            );
            Ok(response)
        }
    }
}

/// Redirects an object read to the CRDT that the key holds. As in Riak, the `Location` of a new CRDT has the form of
/// an object's path, from which clients parse the key.
fn to_data_type(asked: &ParsedRequest<'_>, path: &BucketPath, key: &[u8]) -> Refusal {
    let location = path.of_data_type(key) + &asked.query.to_suffix();
    Refusal::new(
        StatusCode::MOVED_PERMANENTLY,
        format!("this key holds a data type: read it at {location}\n"),
    )
    .with(header::LOCATION, content::value(location.as_bytes()))
}

/// Writes an object. Without a key, the server generates one.
pub(super) async fn put(
    asked: &ParsedRequest<'_>,
    path: &BucketPath,
    key: Option<Bytes>,
    body: &mut Upload,
) -> Result<Response, Refusal> {
    let query = &asked.query;
    if query.truth("asis")? == Some(true) {
        // It would let a client write a causal history that the store has not issued.
        return Err(
            Refusal::bad_request("asis is not supported by this server\n").with_code(ErrorCode::Unsupported)
        );
    }
    if asked.headers.contains_key(header::CONTENT_RANGE) {
        // The part would replace the whole value (RFC 9110, 14.5).
        return Err(Refusal::bad_request("Content-Range is not supported: send the whole value\n")
            .with_code(ErrorCode::Unsupported));
    }
    let has_key = key.is_some();
    let mut put = Put {
        bucket: bucket(path)?,
        key,
        content: content::read(&asked.headers)?,
        writes: query.writes()?,
        options: PutOptions {
            context: asked.context(VCLOCK.as_str())?.unwrap_or_default(),
            return_body: query.is_true("returnbody"),
            ttl: query.ttl()?,
            request_id: request_id(&asked.headers)?,
            ..PutOptions::default()
        },
        bulk: false,
    };
    let replaces = query.truth("replace")? == Some(true) && has_key;
    if replaces && asked.headers.contains_key(VCLOCK) {
        return Err(Refusal::bad_request("replace=true overwrites every version: leave out X-Riak-Vclock\n"));
    }

    asked.check(&put)?;
    let is_consistent = asked.http.server.is_consistent(&put.bucket);
    if is_consistent {
        put.options = compare_and_set(asked, put.options)?;
    } else if let Some(key) = &put.key {
        put.options = guarded(asked, &put.bucket, key, put.options).await?;
    }
    put.content.value = body.receive(asked).await?;
    integrity::check_md5(&asked.headers, &put.content.value)?;
    let is_guarded = asked.headers.contains_key(IF_NOT_MODIFIED);
    let ((stored, token), meter) = if is_consistent {
        let mut put = conditional(asked, put);
        if replaces {
            // Without any precondition, the put would only create the key. This one always holds.
            put.preconditions.if_unmodified_since_s.get_or_insert(u64::MAX);
        }
        Box::pin(asked.ask(put)).await?
    } else {
        if let Some(key) = put.key.as_ref().filter(|_| replaces && put.options.condition == Condition::Always)
        {
            let found = Box::pin(read_head(asked, &put.bucket, key)).await?.and_then(FoundValue::object);
            put.options.context = found
                .map(|found| asked.http.server.node().client.context_to_replace(found))
                .unwrap_or_default();
        }
        let (stored, meter) = asked.ask(put).await.map_err(|error| match error {
            Error::Write(PutError::Modified | PutError::NotFound) if is_guarded => {
                Refusal::new(StatusCode::CONFLICT, "")
            }
            error => error.into(),
        })?;
        ((stored, None), meter)
    };
    let mut response = match stored.object {
        Some(object) => siblings::all(asked, object, path, Several::Parts, meter)?,
        None => done(asked),
    };
    if let Some(token) = token {
        response.headers_mut().insert(TOKEN, token.into());
    }
    if !has_key {
        *response.status_mut() = StatusCode::CREATED;
        response.headers_mut().insert(header::LOCATION, content::value(path.of_key(&stored.key).as_bytes()));
    }
    Ok(response)
}

pub(super) fn request_id(headers: &hyper::HeaderMap) -> Result<Option<RequestId>, Refusal> {
    let Some(text) = headers.get(REQUEST_ID) else { return Ok(None) };
    let id = text.to_str().ok().and_then(parse_request_id);
    id.map(Some).ok_or_else(|| Refusal::bad_request("X-Rondel-Request-Id must be 32 hexadecimal digits\n"))
}

/// Attaches the request's preconditions to a write in a consistent bucket.
fn conditional<W>(asked: &ParsedRequest<'_>, write: W) -> Conditional<W> {
    Conditional { write, preconditions: Conditions::read(&asked.headers).into() }
}

/// Returns the options of a put in a consistent bucket, with the version that the key must have.
fn compare_and_set(asked: &ParsedRequest<'_>, options: PutOptions) -> Result<PutOptions, Refusal> {
    if let Some(context) = unmodified_version(asked)? {
        return Ok(PutOptions { context, condition: Condition::Unchanged, ..options });
    }
    // Riak's clients send the vector clock that they last read even when they ask to create the key.
    let creates = Conditions::read(&asked.headers).none_matches == Some(Tags::Any);
    Ok(if creates { PutOptions { condition: Condition::Absent, ..options } } else { options })
}

/// Returns the version that [`IF_NOT_MODIFIED`] requires of a consistent key. Fails if the key can't have both that
/// version and the one in the vector clock.
fn unmodified_version(asked: &ParsedRequest<'_>) -> Result<Option<Context>, Refusal> {
    let Some(known) = asked.context(IF_NOT_MODIFIED)? else { return Ok(None) };
    let seen = asked.context(VCLOCK.as_str())?.filter(|seen| !seen.is_empty());
    if known.is_empty() || seen.is_some_and(|seen| !seen.has_seen_the_same(&known)) {
        return Err(Refusal::condition_failed());
    }
    Ok(Some(known))
}

/// Checks a write's preconditions, and returns options that make it fail if another write intervenes.
async fn guarded(
    asked: &ParsedRequest<'_>,
    bucket: &Bucket,
    key: &Bytes,
    options: PutOptions,
) -> Result<PutOptions, Refusal> {
    let conditions = Conditions::read(&asked.headers);
    let known = asked.context(IF_NOT_MODIFIED)?;
    if !conditions.concern_a_write() && known.is_none() {
        return Ok(options);
    }
    if matches!(conditions, Conditions { none_matches: Some(Tags::Any), matches: None, .. })
        && known.is_none()
    {
        return Ok(PutOptions { condition: Condition::Absent, ..options });
    }
    let found = look(asked, bucket, key).await?.and_then(FoundValue::object);
    if conditions.judge(found.as_ref().map(siblings::validators).as_ref(), false) != Verdict::Holds {
        return Err(Refusal::condition_failed());
    }
    let context = found.map(|found| found.context);
    if let Some(known) = known
        && !context.as_ref().is_some_and(|context| known.has_seen_the_same(context))
    {
        return Err(Refusal::new(StatusCode::CONFLICT, ""));
    }
    let names_a_version =
        matches!(conditions.matches, Some(Tags::Of(_))) || asked.headers.contains_key(IF_NOT_MODIFIED);
    Ok(match context {
        Some(context) if names_a_version => of_version(options, context),
        _ => options,
    })
}

/// Returns options for a write that replaces this version and no later one.
fn of_version(options: PutOptions, version: Context) -> PutOptions {
    if options.context.is_empty() || options.context.covers(&version) {
        let context = if options.context.is_empty() { version } else { options.context };
        return PutOptions { context, condition: Condition::Unchanged, ..options };
    }
    // The client's context does not cover this version, so the write becomes its sibling.
    options
}

/// Reads a key without its values. Returns `None` if it is absent or deleted.
async fn look(
    asked: &ParsedRequest<'_>,
    bucket: &Bucket,
    key: &Bytes,
) -> Result<Option<FoundValue>, Refusal> {
    let found = read_head(asked, bucket, key).await?;
    Ok(found.filter(|found| !matches!(found, FoundValue::Object(object) if object.is_deleted())))
}

/// Reads a key without its values, also if it is deleted.
async fn read_head(
    asked: &ParsedRequest<'_>,
    bucket: &Bucket,
    key: &Bytes,
) -> Result<Option<FoundValue>, Refusal> {
    let RawReadQuorums { r, n_val, sloppy_quorum, timeout, .. } = asked.query.reads()?;
    let reads = RawReadQuorums { r, n_val, sloppy_quorum, timeout, ..RawReadQuorums::default() };
    let get = Get { bucket: bucket.clone(), key: key.clone(), reads, head: true };
    Ok(asked.ask(get).await?.0)
}

async fn delete(asked: &ParsedRequest<'_>, path: &BucketPath, key: Bytes) -> Result<Response, Refusal> {
    let (bucket, query) = (bucket(path)?, &asked.query);
    if query.get("vtag").is_some() {
        let text =
            "a single sibling can't be deleted: write the value to keep with the object's X-Riak-Vclock\n";
        return Err(Refusal::bad_request(text));
    }
    let is_consistent = asked.http.server.is_consistent(&bucket);
    let vclock = match is_consistent {
        true => unmodified_version(asked)?.map(|known| known.to_bytes()).or(asked.bytes(VCLOCK.as_str())?),
        false => seen(asked, &bucket, &key).await?,
    };
    // The query's other read options do not apply to the read that precedes a delete.
    let RawReadQuorums { r, pr, n_val, sloppy_quorum, timeout, .. } = query.reads()?;
    let reads = RawReadQuorums { r, pr, n_val, sloppy_quorum, timeout, ..RawReadQuorums::default() };
    let delete = Delete { bucket, key, vclock, rw: query.quorum("rw")?, reads, writes: query.writes()? };
    let deleted = match is_consistent {
        true => Box::pin(asked.call(conditional(asked, delete))).await?,
        false => asked.call(delete).await?,
    };
    match deleted {
        Deleted::Done => Ok(done(asked)),
        Deleted::Absent => Err(Refusal::not_found()),
    }
}

/// Returns the causal context of a delete, from its vector clock or from the object that satisfies its precondition.
async fn seen(asked: &ParsedRequest<'_>, bucket: &Bucket, key: &Bytes) -> Result<Option<Bytes>, Refusal> {
    let seen = asked.bytes(VCLOCK.as_str())?;
    let conditions = Conditions::read(&asked.headers);
    let known = asked.bytes(IF_NOT_MODIFIED)?;
    if !conditions.concern_a_write() && known.is_none() {
        return Ok(seen);
    }
    let (validators, context, is_unmodified) =
        match look(asked, bucket, key).await?.ok_or_else(Refusal::not_found)? {
            FoundValue::Object(found) => {
                let known = asked.context(IF_NOT_MODIFIED)?;
                let is_unmodified = known.is_none_or(|known| known.has_seen_the_same(&found.context));
                (siblings::validators(&found), found.context.to_bytes(), is_unmodified)
            }
            // A CRDT has neither an entity tag nor a modification time.
            FoundValue::DataType(found) => {
                let context = found.context.to_bytes();
                let is_unmodified = known.is_none_or(|known| known == context);
                (Validators { tag: String::new(), modified_us: 0 }, context, is_unmodified)
            }
        };
    if conditions.judge(Some(&validators), false) != Verdict::Holds {
        return Err(Refusal::condition_failed());
    }
    if !is_unmodified {
        return Err(Refusal::new(StatusCode::CONFLICT, ""));
    }
    // A concurrent write survives the delete.
    Ok(seen.or(Some(context)))
}
