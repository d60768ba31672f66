//! Link walking: follows Riak's object links step by step, and returns a multipart body of multipart bodies. Reference:
//! riak_kv_wm_link_walker.erl.

use super::{
    asked::{ParsedRequest, bucket},
    body::Pieces,
    content,
    refusal::Refusal,
    siblings::{self, Part},
};
use crate::{
    admission::RequestContext,
    operations::{FoundValue, Get},
};
use axum::{
    http::{HeaderName, StatusCode, header},
    response::Response,
};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use rondel_kv::Fetched;
use rondel_proto::riak::http::{BucketPath, Step};
use rondel_spool::SpoolError;
use std::{collections::BTreeSet, mem};

/// The most steps of a walk.
const STEPS_MAX: usize = 64;
/// The most objects that one step may lead to.
const OBJECTS_MAX: usize = 10_000;
/// The most bytes of bucket names and keys in one step.
const NAMES_BYTES_MAX: usize = 8 << 20;
/// The number of objects that are read concurrently.
const READS_MAX: usize = 8;
const SIBLING_VTAGS: HeaderName = HeaderName::from_static("x-riak-sibling-vtags");

pub(super) async fn get(
    asked: &ParsedRequest<'_>,
    path: &BucketPath,
    key: Bytes,
    steps: &[String],
) -> Result<Response, Refusal> {
    if path.kind.is_some() {
        let text = "Link-walking is not allowed on keys stored in bucket-types.";
        return Err(Refusal::new(StatusCode::FORBIDDEN, text));
    }
    if steps.len() > STEPS_MAX {
        return Err(Refusal::bad_request(format!("a link walk has at most {STEPS_MAX} steps: split it\n")));
    }
    let steps = Step::read(steps).map_err(|error| Refusal::bad_request(format!("{error}\n")))?;
    let http = asked.http;
    let (start, _) = read(asked, path, key, true).await?.ok_or_else(Refusal::not_found)?;
    // Reserve the largest possible response, since the objects' sizes are unknown.
    let mut bytes_left = http.limits.body_bytes_max;
    asked.memory.reserve(bytes_left).await?;
    let mut targets = Targets::default();
    targets.add(&start, steps.first())?;
    let outer = siblings::boundary(http.env.random_u128());
    let mut pieces = Vec::new();
    for (index, step) in steps.iter().enumerate() {
        let places = mem::take(&mut targets)
            .names
            .into_iter()
            .map(|(name, key)| (BucketPath { name, ..path.clone() }, key));
        let reads = places.map(async |(path, key)| {
            let found = read(asked, &path, key.clone(), !step.keep).await?;
            Ok::<_, Refusal>(found.map(|(found, meter)| (path, key, found, meter)))
        });
        let mut reads = stream::iter(reads).buffered(READS_MAX);
        let mut parts = Vec::new();
        while let Some(found) = reads.next().await {
            let Some((path, key, found, meter)) = found? else { continue };
            targets.add(&found, steps.get(index + 1))?;
            if step.keep {
                let part = part(found, &path, &key, http.env.unix_ms())?;
                let header_bytes: usize =
                    part.0.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
                let left = bytes_left.checked_sub(header_bytes + part.1.len());
                bytes_left =
                    left.ok_or_else(|| too_much(&format!("{} bytes", http.limits.body_bytes_max)))?;
                // The parts wait here for the other reads.
                if !asked.memory.try_reserve(http.limits.body_bytes_max - bytes_left) {
                    return Err(SpoolError::Full.into());
                }
                meter.count_sent(part.1.len() as u64);
                parts.push(part);
            }
        }
        if step.keep {
            let inner = siblings::boundary(http.env.random_u128());
            let head = format!("\r\n--{outer}\r\nContent-Type: multipart/mixed; boundary={inner}\r\n\r\n");
            pieces.push(head.into());
            pieces.extend(siblings::multipart(&inner, parts));
        }
    }
    pieces.push(format!("\r\n--{outer}--\r\n").into());
    let mut response = Response::new(Pieces::body(pieces));
    let media_type = format!("multipart/mixed; boundary={outer}");
    response.headers_mut().insert(header::CONTENT_TYPE, content::value(media_type.as_bytes()));
    Ok(response)
}

/// The objects that the next step reads.
#[derive(Default)]
struct Targets {
    /// Buckets and keys.
    names: BTreeSet<(Bytes, Bytes)>,
    names_bytes: usize,
}

impl Targets {
    /// Adds the links of an object that `step` follows; none after the last step.
    fn add(&mut self, object: &Fetched, step: Option<&Step>) -> Result<(), Refusal> {
        let Some(step) = step else { return Ok(()) };
        let links = object.siblings.iter().flat_map(|sibling| content::links(&sibling.content));
        for link in links.filter(|link| step.follows(link)) {
            let bytes = link.bucket.len() + link.key.len();
            if self.names.insert((link.bucket, link.key)) {
                self.names_bytes += bytes;
            }
            if self.names.len() > OBJECTS_MAX {
                return Err(too_much(&format!("{OBJECTS_MAX} objects")));
            }
            if self.names_bytes > NAMES_BYTES_MAX {
                return Err(too_much(&format!("{NAMES_BYTES_MAX} bytes of buckets and keys")));
            }
        }
        Ok(())
    }
}

fn too_much(what: &str) -> Refusal {
    Refusal::bad_request(format!(
        "the links lead to more than {what}: narrow the steps, or keep fewer of them\n"
    ))
}

/// Reads an object, if it exists.
async fn read(
    asked: &ParsedRequest<'_>,
    path: &BucketPath,
    key: Bytes,
    head: bool,
) -> Result<Option<(Fetched, RequestContext)>, Refusal> {
    let reads = asked.query.reads()?;
    let (found, meter) = asked.ask(Get { bucket: bucket(path)?, key, reads, head }).await?;
    let found = found.and_then(FoundValue::object).filter(|found| !found.is_deleted());
    Ok(found.map(|found| (found, meter)))
}

/// Converts an object to a part: its newest value, and the vtags of its siblings.
fn part(mut found: Fetched, path: &BucketPath, key: &[u8], now_ms: u64) -> Result<Part, Refusal> {
    let newest = found.siblings.iter().position(|sibling| !sibling.is_deleted()).unwrap_or(0);
    let newest = found.siblings.remove(newest);
    let mut location = path.of_key(key);
    if !found.siblings.is_empty() {
        location.extend(["?vtag=", &newest.vtag()]);
    }
    let (mut headers, value) = siblings::part(newest, path, now_ms)?;
    headers.insert(content::VCLOCK, siblings::vclock(&found.context));
    headers.insert(header::LOCATION, content::value(location.as_bytes()));
    if !found.siblings.is_empty() {
        let others = found.siblings.iter().map(|sibling| sibling.vtag()).collect::<Vec<_>>().join(",");
        headers.insert(SIBLING_VTAGS, content::value(others.as_bytes()));
    }
    Ok((headers, value))
}
