//! `POST /v1/security/grant`: grants or revokes permissions, and reports where that does not have the expected effect.

use super::{Inventory, JsonBody, Node, bad};
use crate::{
    api::security::{Grant, Outcome},
    serve::{
        cluster::ErrorResponse,
        confirmation::{Confirmation, ConfirmedAnswer},
    },
};
use axum::{Json, extract::State};
use rondel_access::{Access, DYNAMODB_TYPE, INDEX_TYPE, Permission, S3_TYPE, SCHEMA_TYPE, Target};

pub(super) async fn grant(State(node): State<Node>, wanted: JsonBody<Grant>) -> ConfirmedAnswer<Outcome> {
    let (access, Json(wanted)) = (node.access()?, wanted?);
    let permissions = wanted.permissions.iter().map(|word| word.parse());
    let permissions: Vec<Permission> = permissions
        .collect::<Result<_, _>>()
        .map_err(|unknown| bad(unknown, "`rondel security permissions` lists them"))?;
    let types = node.node.client().map(|client| client.types()).unwrap_or_default();
    // Permissions on search indexes, schemas, S3 buckets and tables are granted on types that hold no data.
    let type_exists = |name: &[u8]| {
        [INDEX_TYPE, SCHEMA_TYPE, S3_TYPE, DYNAMODB_TYPE].contains(&name)
            || types.iter().any(|kind| kind.name == name)
    };
    // The name of a type may contain a slash.
    let on = match wanted.bucket.is_some() || type_exists(wanted.r#type.as_bytes()) {
        true => Target::of(&wanted.r#type, wanted.bucket.as_deref()),
        false => Target::parse(&wanted.r#type),
    };
    let on = on.map_err(|error| bad(error, "name a bucket type, and a bucket of it"))?;
    if wanted.revoke {
        let mut outcome = revoke(access, &permissions, &on, &wanted.whose).await?;
        outcome.warnings.extend(ownership_warning(&node, &on, &wanted.whose).await);
        outcome.warnings.extend(Inventory::take(&node.node).await.pause_warnings(&node.node));
        // Even if nothing has changed: this may repeat a revocation that a member still lacks.
        return Ok(Confirmation::new(true).of(outcome));
    }
    let warnings = check_effect(&permissions, &on, type_exists)?;
    access.grant(&permissions, &on, &wanted.whose).await?;
    Ok(Confirmation::new(false).of(Outcome { unchanged: None, warnings }))
}

/// Says so if one of the users owns the table or S3 bucket, and so keeps all access to it.
async fn ownership_warning(node: &Node, on: &Target, users: &[String]) -> Option<String> {
    let Target::Bucket(bucket) = on else { return None };
    let name = str::from_utf8(bucket.name()).ok()?;
    let (command, owner) = match &bucket.kind()[..] {
        DYNAMODB_TYPE => ("dynamodb", node.node.tables()?.table(name).await.ok()?.definition.owner.id),
        S3_TYPE => ("s3", node.node.s3()?.bucket(name).await.ok()?.owner.id),
        _ => return None,
    };

    let access = node.access().ok()?;
    let user = users.iter().find(|user| access.user_id(user) == Some(owner))?;
    Some(format!(
        "{user} owns {on}, and needs no grant for it; `rondel {command} set-owner` gives it to another user"
    ))
}

/// Refuses a grant that can never allow anything, and returns warnings about one that allows less than it names.
fn check_effect(
    permissions: &[Permission],
    on: &Target,
    type_exists: impl Fn(&[u8]) -> bool,
) -> Result<Vec<String>, ErrorResponse> {
    let idle = permissions.iter().filter(|permission| !permission.applies_to(on));
    let mut warnings: Vec<String> =
        idle.map(|permission| format!("{permission} has no effect on {on}")).collect();
    if warnings.len() == permissions.len() {
        let advice =
            "grant `rondel.*` permissions on `any`, and those that concern a whole bucket type on that type";
        return Err(bad(
            if warnings.is_empty() { "no permission is named".into() } else { warnings.join("; ") },
            advice,
        ));
    }
    match on {
        Target::Bucket(bucket) if bucket.kind() == &b"any"[..] => {
            return Err(bad(
                "`any` can't be followed by a bucket",
                "name the bucket's type, such as `default`",
            ));
        }
        Target::Bucket(bucket) if bucket.name() == &b"*"[..] => {
            warnings.push("`*` is the name of one bucket; for all buckets, name only the type".into());
        }
        // Provisioning may create the type after its grants.
        Target::Bucket(bucket) if !type_exists(bucket.kind()) => {
            warnings.push(format!(
                "there is no bucket type `{}` yet",
                Target::Type(bucket.kind().to_vec().into())
            ));
        }
        Target::Type(kind) if !type_exists(kind) => {
            warnings
                .push(format!("there is no bucket type `{on}` yet; a bucket of that name is `default/{on}`"));
        }
        _ => {}
    }
    Ok(warnings)
}

async fn revoke(
    access: &Access,
    permissions: &[Permission],
    on: &Target,
    names: &[String],
) -> Result<Outcome, ErrorResponse> {
    let pairs =
        || names.iter().flat_map(|name| permissions.iter().map(move |permission| (name, *permission)));
    let absent: Vec<String> = pairs()
        .filter(|(name, permission)| {
            !access.grants_reaching(name, *permission, on).contains(&((*name).clone(), on.clone()))
        })
        .map(|(name, permission)| format!("{name} has no grant of {permission} on {on}"))
        .collect();
    access.revoke(permissions, on, names).await?;
    let remaining = pairs().flat_map(|(name, permission)| {
        let grants = access.grants_reaching(name, permission, on).into_iter();
        // On the types `s3` and `dynamodb`, this permission only lets a user create buckets or tables.
        let grants = grants.filter(move |(_, target)| {
            !matches!((permission, target, on), (Permission::SetBucket, Target::Type(kind), Target::Bucket(_))
                if kind == S3_TYPE || kind == DYNAMODB_TYPE)
        });
        grants.map(move |(holder, target)| {
            format!("{name} still has {permission} by the grant on {target} to {holder}")
        })
    });
    Ok(match absent.len() == pairs().count() {
        true => Outcome { unchanged: Some(absent.join("; ")), warnings: remaining.collect() },
        false => Outcome { unchanged: None, warnings: absent.into_iter().chain(remaining).collect() },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use Permission::{Get, ListBuckets, View};

    #[test]
    fn a_grant_without_effect_is_refused_and_one_with_less_effect_warns() {
        let check = |permissions: &[Permission], on: &str| {
            let checked = check_effect(permissions, &Target::parse(on).unwrap(), |kind| kind == b"default");
            checked.map(|warnings| warnings.join("; ")).map_err(|refused| refused.message)
        };
        assert_eq!(check(&[Get], "default/carts").unwrap(), "");
        assert_eq!(check(&[View], "any").unwrap(), "");
        assert_eq!(check(&[View], "default").unwrap_err(), "rondel.view has no effect on default");
        assert_eq!(check(&[Get], "any/carts").unwrap_err(), "`any` can't be followed by a bucket");
        assert!(
            check(&[Get, ListBuckets], "default/carts").unwrap().starts_with("riak_kv.list_buckets has no")
        );
        assert!(check(&[Get], "carts").unwrap().ends_with("is `default/carts`"));
        assert_eq!(check(&[Get], "maps/carts").unwrap(), "there is no bucket type `maps` yet");
    }
}
