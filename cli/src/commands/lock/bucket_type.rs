//! Checks that a lock's bucket type is consistent, and creates the default one.

use super::TYPE_DEFAULT;
use crate::{
    commands::{kv::gave_up, standard_types},
    failure::{Advise, Kind, failure, failure_of},
    output::{Output, shell_word, visible},
    targets::AdminHosts,
};
use anyhow::Context;
use rondel_client::{Client, Error, ErrorCode};
use rondel_proto::riak::messages::{RpbGetBucketResp, RpbGetBucketTypeReq};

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
            standard_types::create(client, admin, name, output)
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
