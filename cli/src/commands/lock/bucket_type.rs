//! Checks that a lock's bucket type is consistent, and creates the default one.

use super::TYPE_DEFAULT;
use crate::{
    commands::{
        cluster::{change, get},
        kv::gave_up,
    },
    failure::{Advise, Kind, failure, failure_of},
    output::{Output, shell_word, visible},
    targets::AdminHosts,
};
use anyhow::Context;
use rondel_admin::api::bucket_types::{BucketType, BucketTypes, TypeChange, TypeName};
use rondel_client::{Client, Error, ErrorCode};
use rondel_proto::riak::messages::{RpbGetBucketResp, RpbGetBucketTypeReq};
use serde_json::{Map, Value};

/// Fails if the type is missing or not consistent. A missing default type is created through `admin`.
pub(super) async fn prepare(
    client: &Client,
    name: &str,
    admin: &AdminHosts,
    output: Output,
) -> anyhow::Result<()> {
    let request = RpbGetBucketTypeReq { r#type: name.to_owned().into() };
    match client.call::<RpbGetBucketResp>(&request).await {
        Ok(answer) if answer.props.consistent == Some(true) => Ok(()),
        Ok(_) => Err(not_consistent(name)),
        Err(error) if is_missing_type(&error) => {
            let missing = format!("there is no active bucket type `{}`", visible(name.as_bytes()));
            let advice = format!("an administrator can create it: `{}`", create_command(&shell_word(name)));
            if name != TYPE_DEFAULT {
                return Err(failure_of(Kind::NotFound, missing, advice));
            }
            create(admin, name, output)
                .await
                .context(format!("{missing}, and creating it failed"))
                .advise(|| advice)
        }
        // A user needs no permission to read properties: the lease also refuses a version without a token.
        Err(error) if error.code() == Some(ErrorCode::PermissionDenied) => Ok(()),
        Err(error) => Err(gave_up(error)),
    }
}

/// Whether the server knows no active bucket type of the requested name.
pub(super) fn is_missing_type(error: &Error) -> bool {
    error.code() == Some(ErrorCode::UnknownBucketType)
}

pub(super) fn not_consistent(name: &str) -> anyhow::Error {
    failure(
        format!("the bucket type `{}` is not consistent, so it cannot hold a lock", visible(name.as_bytes())),
        format!("name a consistent type with --type; `{}` creates one", create_command("NAME")),
    )
}

fn create_command(name: &str) -> String {
    format!("rondel bucket-type create {name} consistent=true --activate")
}

/// Creates and activates a consistent type. Other processes may be doing the same.
async fn create(admin: &AdminHosts, name: &str, output: Output) -> anyhow::Result<()> {
    let props = Map::from_iter([("consistent".to_owned(), Value::Bool(true))]);
    let created = async {
        match find(admin, name).await? {
            None => {
                let body = TypeChange { name: name.to_owned(), props: props.clone() };
                change::<Value>(admin, "/v1/bucket-types/create", &body).await?;
            }
            Some(found) if found.props.get("consistent") == Some(&Value::Bool(true)) => {}
            Some(_) => anyhow::bail!("a type of this name has been created with other properties"),
        }
        change::<Value>(admin, "/v1/bucket-types/activate", &TypeName { name: name.to_owned() }).await
    };
    match created.await {
        Ok(_) => output.note(format!("created the consistent bucket type `{name}`")),
        Err(error) => {
            let found = find(admin, name).await.ok().flatten();
            if !found.is_some_and(|found| found.matches(name, &props)) {
                return Err(error);
            }
        }
    }
    Ok(())
}

async fn find(admin: &AdminHosts, name: &str) -> anyhow::Result<Option<BucketType>> {
    let all: BucketTypes = get(admin, "/v1/bucket-types").await?;
    Ok(all.bucket_types.into_iter().find(|found| found.name == name))
}
