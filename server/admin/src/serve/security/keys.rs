//! Admin routes for the access keys of S3 clients.

use super::{JsonBody, Node, bad};
use crate::{
    api::{
        access_keys::{AccessKey, AccessKeys, AddKey, DeleteKey, NewKey},
        security::Outcome,
    },
    serve::cluster::{Answer, ErrorResponse},
};
use axum::{Extension, Json, extract::State, http::StatusCode};
use rondel_access::KeyError;
use rondel_server::Principal;
use serde_json::json;

const SEE_KEYS: &str = "`rondel security keys` lists all access keys";

pub(super) async fn list(State(node): State<Node>) -> Answer<AccessKeys> {
    let keys = node.access()?.keys().into_iter();
    let keys = keys.map(|key| AccessKey { id: key.id, user: key.user, created_s: key.created_s }).collect();
    Ok(Json(AccessKeys { keys }))
}

pub(super) async fn add(
    State(node): State<Node>,
    Extension(who): Extension<Principal>,
    request: JsonBody<AddKey>,
) -> Answer<NewKey> {
    let (access, Json(AddKey { user, id, secret })) = (node.access()?, request?);
    if id.is_some() != secret.is_some() {
        return Err(bad("an imported key needs an id and a secret", "give both, or neither for a new key"));
    }
    let is_imported = id.is_some();
    let key = access.add_key(&user, id.zip(secret)).await?;
    node.audit(&who, "add-key", format!("user {user}"), json!({ "key": key.id, "imported": is_imported }));
    Ok(Json(NewKey { id: key.id, user, secret: (!is_imported).then_some(key.secret) }))
}

pub(super) async fn delete(
    State(node): State<Node>,
    Extension(who): Extension<Principal>,
    request: JsonBody<DeleteKey>,
) -> Answer<Outcome> {
    let (access, Json(DeleteKey { id })) = (node.access()?, request?);
    let Some(key) = access.keys().into_iter().find(|key| key.id == id) else {
        let message = format!("there is no access key `{id}`");
        return Err(ErrorResponse { status: StatusCode::NOT_FOUND, message, advice: SEE_KEYS });
    };
    access.delete_key(&id).await?;
    node.audit(&who, "del-key", format!("user {}", key.user), json!({ "key": id }));
    Ok(Json(Outcome::default()))
}

impl From<KeyError> for ErrorResponse {
    fn from(error: KeyError) -> Self {
        match error {
            KeyError::Access(error) => error.into(),
            KeyError::Taken(_) => {
                Self { status: StatusCode::CONFLICT, message: error.to_string(), advice: SEE_KEYS }
            }
            _ => bad(error, "correct the key, or leave out --id for a new one"),
        }
    }
}
