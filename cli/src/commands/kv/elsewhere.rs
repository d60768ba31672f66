//! Looks under the other bucket types for a name that a command has not found.

use super::{Connection, counter::untyped_counter, names::ObjectNames, prefix, query};
use crate::{
    admin_client,
    commands::standard_types::{CRDT_TYPES, STRONG},
    credentials,
    output::{Output, one_line, shell_word, visible},
    rt,
};
use bytes::Bytes;
use futures_util::future::join_all;
use rondel_admin::api::bucket_types::BucketTypes;
use rondel_client::Client;
use rondel_proto::riak::messages::{RpbGetReq, RpbGetResp, RpbIndexReq};
use serde_json::Value;
use std::{
    io::{self, IsTerminal as _},
    time::Duration,
};

/// The search only improves a message, so it must not hold up a script.
const TIMEOUT: Duration = Duration::from_secs(2);
const TYPES_MAX: usize = 32;
const DEFAULT: &str = "default";

/// A bucket type, and the data type of its keys.
struct KeyKind {
    bucket_type: String,
    datatype: Option<String>,
}

/// Says where a key exists that the type `searched` lacks, and which command does `verb` there.
pub(crate) async fn of_key(
    connection: &Connection,
    object: &ObjectNames,
    searched: Option<&str>,
    verb: &str,
) -> Option<String> {
    let client = connection.client().ok()?;
    let search = async {
        let has_key = async |kind: &str| {
            let ObjectNames { bucket, key } = object.clone();
            let head = RpbGetReq {
                bucket,
                key,
                r#type: Some(kind.to_owned().into()),
                head: Some(true),
                ..RpbGetReq::default()
            };
            client.call::<RpbGetResp>(&head).await.is_ok_and(|found| !found.content.is_empty())
        };
        if let Some(kind) = find(connection, searched, has_key).await {
            return Some(kind);
        }
        untyped_counter(&client, None, object).await.ok()??;
        Some(KeyKind { bucket_type: DEFAULT.into(), datatype: Some("counter".into()) })
    };

    let kind = bounded(search).await?;
    let what = kind.datatype.as_deref().map_or("an object".into(), |name| format!("a {name}"));
    let command = kind.command(verb, &object.words());
    Some(format!(
        "{} exists as {what} under the type `{}`: `{command}`",
        object.shown(),
        one_line(&kind.bucket_type)
    ))
}

/// Says where a bucket has keys with a prefix, other than under the type `searched`.
pub(crate) async fn of_keys(
    connection: &Connection,
    bucket: &Bytes,
    prefix: &[u8],
    searched: Option<&str>,
) -> Option<String> {
    let client = connection.client().ok()?;
    let kind =
        bounded(find(connection, searched, async |kind| has_keys(&client, kind, bucket, prefix).await))
            .await?;
    Some(format!(
        "the bucket `{}` has such keys under the type `{}`: add --type {}",
        visible(bucket),
        one_line(&kind.bucket_type),
        shell_word(&kind.bucket_type)
    ))
}

/// Reports why a command has found no keys. A bucket under another type is a warning, unless the user has named a type of their own.
pub(super) async fn report_no_keys(
    connection: &Connection,
    (bucket, prefix): (&Bytes, &[u8]),
    named_type: Option<&str>,
    likely_cause: String,
    output: Output,
) {
    let is_worth_asking =
        named_type.is_none_or(|name| CRDT_TYPES.contains(&name)) || io::stderr().is_terminal();
    let found = if is_worth_asking { of_keys(connection, bucket, prefix, named_type).await } else { None };
    match found {
        Some(place) => output.warn(format!("nothing found; {place}")),
        None if prefix.ends_with(b"*") => output.warn(likely_cause),
        None => output.hint(likely_cause),
    }
}

pub(super) async fn has_keys(client: &Client, kind: &str, bucket: &Bytes, prefix: &[u8]) -> bool {
    let first = RpbIndexReq {
        r#type: Some(kind.to_owned().into()),
        max_results: Some(1),
        ..prefix::keys(bucket, prefix)
    };
    query::page(client, &first).await.is_ok_and(|page| page.keys.iter().any(|key| key.starts_with(prefix)))
}

async fn bounded(search: impl Future<Output = Option<KeyKind>>) -> Option<KeyKind> {
    // Each read that a user may not make is an entry in the audit log, which a script would fill.
    if credentials::settings().user.is_some() && !io::stderr().is_terminal() {
        return None;
    }
    rt::timeout(TIMEOUT, Box::pin(search)).await.ok()?
}

async fn find(
    connection: &Connection,
    searched: Option<&str>,
    has_it: impl AsyncFn(&str) -> bool,
) -> Option<KeyKind> {
    let mut kinds = listed_types(connection).await.unwrap_or_else(standard_types);
    kinds.retain(|kind| kind.bucket_type != searched.unwrap_or(DEFAULT));
    kinds.truncate(TYPES_MAX);

    let answers = join_all(kinds.iter().map(|kind| has_it(&kind.bucket_type))).await;
    kinds.into_iter().zip(answers).find_map(|(kind, has_it)| has_it.then_some(kind))
}

/// Only the admin listener lists the types.
async fn listed_types(connection: &Connection) -> Option<Vec<KeyKind>> {
    const PATH: &str = "/v1/bucket-types";
    let admin = connection.hosts.admin_beside().await?;
    let answer = admin_client::get_within(&admin, PATH, TIMEOUT / 2).await.ok()?;
    let listed: BucketTypes = answer.json(&admin, PATH).ok().filter(|_| answer.status.is_success())?;

    let kinds = listed.bucket_types.into_iter().filter(|kind| kind.active).map(|kind| KeyKind {
        datatype: kind.props.get("datatype").and_then(Value::as_str).map(Into::into),
        bucket_type: kind.name,
    });
    Some(kinds.collect())
}

fn standard_types() -> Vec<KeyKind> {
    let objects = [DEFAULT, STRONG].map(|name| KeyKind { bucket_type: name.into(), datatype: None });
    let crdts = CRDT_TYPES
        .map(|name| KeyKind { bucket_type: name.into(), datatype: name.strip_suffix('s').map(Into::into) });
    objects.into_iter().chain(crdts).collect()
}

impl KeyKind {
    fn command(&self, verb: &str, operands: &str) -> String {
        let (group, implied_type) = match &self.datatype {
            Some(datatype) => (format!("dt {datatype}"), format!("{datatype}s")),
            None => ("kv".to_owned(), DEFAULT.to_owned()),
        };
        let flag =
            (self.bucket_type != implied_type).then(|| format!(" --type {}", shell_word(&self.bucket_type)));
        format!("rondel {group} {verb} {operands}{}", flag.unwrap_or_default())
    }
}
