//! The bucket types that commands create at their first use, and the advice for a type that does not exist.

use super::{bucket_type, cluster::change};
use crate::{
    failure::{error_code, with_advice},
    output::{Output, one_line, shell_word},
    rt,
    targets::AdminHosts,
};
use rondel_admin::api::bucket_types::{BucketType, TypeChange, TypeName};
use rondel_client::{Client, ErrorCode};
use rondel_proto::riak::messages::{RpbGetBucketResp, RpbGetBucketTypeReq};
use serde_json::{Map, Value};
use std::time::Duration;

/// The consistent type that a write creates in a cluster of `rondel dev`.
pub(crate) const STRONG: &str = "strong";
/// The types of `rondel dt`. Each is the plural of its data type.
pub(crate) const CRDT_TYPES: [&str; 5] = ["counters", "sets", "maps", "gsets", "hlls"];

const POLL_EVERY: Duration = Duration::from_millis(50);
const POLLS_MAX: u32 = 200;

/// Returns the property that makes the type of this name what it is.
fn defining_property(name: &str) -> Option<(&'static str, Value)> {
    match name {
        STRONG | "locks" => Some(("consistent", true.into())),
        _ if CRDT_TYPES.contains(&name) => Some(("datatype", name.trim_end_matches('s').into())),
        _ => None,
    }
}

/// Whether the server has answered that it knows no active type of this name.
pub(crate) async fn is_missing(client: &Client, name: &str) -> bool {
    let answer =
        client.call::<RpbGetBucketResp>(&RpbGetBucketTypeReq { r#type: name.to_owned().into() }).await;
    answer.is_err_and(|error| error.code() == Some(ErrorCode::UnknownBucketType))
}

/// Creates and activates a standard type, and waits until the client's server knows it. Other processes may be doing the same.
pub(crate) async fn create(
    client: &Client,
    admin: &AdminHosts,
    name: &str,
    output: Output,
) -> anyhow::Result<()> {
    let props = Map::from_iter(defining_property(name).map(|(property, value)| (property.to_owned(), value)));
    let is_standard =
        |found: &BucketType| props.iter().all(|(name, value)| found.props.get(name) == Some(value));
    let created = async {
        match find(admin, name).await? {
            None => {
                let body = TypeChange { name: name.to_owned(), props: props.clone() };
                change::<Value>(admin, "/v1/bucket-types/create", &body).await?;
            }
            Some(found) if found.deleting => anyhow::bail!("a type of this name is being deleted"),
            Some(found) if is_standard(&found) => {}
            Some(_) => anyhow::bail!("a type of this name has been created with other properties"),
        }
        change::<Value>(admin, "/v1/bucket-types/activate", &TypeName { name: name.to_owned() }).await
    };

    let kind = if props.contains_key("consistent") { "consistent " } else { "" };
    match created.await {
        Ok(_) => output.note(format!("created the {kind}bucket type `{name}`")),
        Err(error) => {
            let found = find(admin, name).await.ok().flatten();
            if !found.is_some_and(|found| found.matches(name, &props)) {
                return Err(error);
            }
        }
    }

    for _ in 0..POLLS_MAX {
        if !is_missing(client, name).await {
            break;
        }
        rt::sleep(POLL_EVERY).await;
    }
    Ok(())
}

async fn find(admin: &AdminHosts, name: &str) -> anyhow::Result<Option<BucketType>> {
    Ok(bucket_type::all(admin).await?.bucket_types.into_iter().find(|found| found.name == name))
}

/// Returns the command that creates a type, with the property that its name suggests.
pub(crate) fn create_command(name: &str) -> String {
    let property = defining_property(name).map(|(property, value)| format!(" {property}={value}"));
    format!(
        "rondel bucket-type create {}{} --activate",
        shell_word(name),
        property.unwrap_or_default().replace('"', "")
    )
}

/// Adds the name to a server's refusal of an unknown type, in which Riak's words leave it out.
pub(crate) fn explain(error: anyhow::Error, name: Option<&str>) -> anyhow::Error {
    let Some(name) = name.filter(|_| error_code(&error) == Some(ErrorCode::UnknownBucketType)) else {
        return error;
    };
    let advice =
        format!("`rondel bucket-type list` shows the types, and `{}` creates this one", create_command(name));
    with_advice(error.context(format!("there is no active bucket type `{}`", one_line(name))), advice)
}
