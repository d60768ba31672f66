//! Users, groups, grants and security itself, through the admin listener.

use super::{
    cluster::{Answer, Refused, running},
    gate::{Gate, Resources},
    node::NodeAdmin,
};
use crate::api::security::{
    Certificate, CertificateRequest, ChangeRole, Grant, Role, RoleAction, Roles, Security, Source, Switch,
    UngrantedAccess,
};
use axum::{
    Json, Router,
    extract::{State, rejection::JsonRejection},
    http::StatusCode,
    routing::{get, post},
};
use rondel_access::{
    Access, AccessError, Authority, Change, Permission, Permission::Administer, Proof, Security as Is, Target,
};
use rondel_server::tls;
use serde_json::{Value, json};
use std::sync::Arc;

/// A node, and who may ask it for what.
#[derive(Clone)]
pub(super) struct Node {
    pub(super) gate: Gate,
    pub(super) node: Arc<NodeAdmin>,
}

/// The resources. All are for administrators: a name tells whom to attack.
pub(crate) fn router(gate: &Gate, node: Arc<NodeAdmin>) -> Router {
    Resources::new(gate)
        .route(Administer, "/v1/security", get(status))
        .route(Administer, "/v1/security/roles", get(roles))
        .route(Administer, "/v1/security/role", post(role))
        .route(Administer, "/v1/security/grant", post(grant))
        .route(Administer, "/v1/security/source", post(source))
        .route(Administer, "/v1/security/switch", post(switch))
        .route(Administer, "/v1/security/ca", post(ca))
        .route(Administer, "/v1/security/certificate", post(certificate))
        .with_state(Node { gate: gate.clone(), node })
}

impl Node {
    pub(super) fn access(&self) -> Result<&Access, Refused> {
        running(&self.node)?;
        let access = self.gate.guard().and_then(|guard| guard.access());
        access.ok_or_else(|| bad("this node has no users", "ask another"))
    }
}

impl From<AccessError> for Refused {
    fn from(error: AccessError) -> Self {
        let (status, advice) = match &error {
            AccessError::Change(change) => return change.clone().into(),
            AccessError::Unknown(..) => {
                (StatusCode::NOT_FOUND, "`rondel security users` lists all users and groups")
            }
            AccessError::Taken { .. } => {
                (StatusCode::CONFLICT, "`rondel security users` lists all users and groups")
            }
            AccessError::Off => (StatusCode::CONFLICT, "turn it on with `rondel security enable`"),
            AccessError::Down(_) => (StatusCode::CONFLICT, "start them, or close with --anyway"),
            AccessError::WouldRefuse => {
                (StatusCode::CONFLICT, "see `rondel security preview`, or close with --anyway")
            }
            AccessError::GuestsAdminister => (StatusCode::BAD_REQUEST, "grant it to a user or a group"),
            AccessError::GuestsLogIn => {
                (StatusCode::BAD_REQUEST, "name users or groups, or `all` for everybody who logs in")
            }
            AccessError::PasswordOfGroup => {
                (StatusCode::BAD_REQUEST, "give users passwords, and let them be in it")
            }
            AccessError::Name { .. } | AccessError::LongPassword => {
                (StatusCode::BAD_REQUEST, "choose another")
            }
        };
        Self { status, message: error.to_string(), advice }
    }
}

pub(super) fn bad(message: impl ToString, advice: &'static str) -> Refused {
    Refused { status: StatusCode::BAD_REQUEST, message: message.to_string(), advice }
}

type Said<T> = Result<Json<T>, JsonRejection>;

async fn status(State(node): State<Node>) -> Answer<Security> {
    let (access, cluster) = (node.access()?, running(&node.node)?);
    let told = |request: rondel_access::WouldRefuse| UngrantedAccess {
        from: request.from.map(|from| from.to_string()),
        user: request.user,
        permission: request.permission.to_string(),
        on: request.on.to_string(),
        last_ms: u64::try_from(request.last.as_millis()).unwrap_or(u64::MAX),
    };
    Ok(Json(Security {
        security: word(access.security()).to_owned(),
        node: cluster.name().to_owned(),
        members: cluster.members().borrow().members.iter().map(|member| member.name.clone()).collect(),
        would_refuse: access.would_refuse().into_iter().map(told).collect(),
    }))
}

fn word(security: Is) -> &'static str {
    match security {
        Is::Off => "off",
        Is::Open => "open",
        Is::Closed => "closed",
    }
}

async fn roles(State(node): State<Node>) -> Answer<Roles> {
    let told = |role: rondel_access::Role| Role {
        is_group: role.is_group,
        has_password: role.password.is_some(),
        groups: role.groups.into_keys().collect(),
        grants: role.grants,
        sources: role.sources.iter().map(|(network, proof)| (network.to_string(), name_of(*proof))).collect(),
        options: role.options,
    };
    let roles = node.access()?.roles().into_iter().map(|(name, role)| (name, told(role)));
    Ok(Json(Roles { roles: roles.collect() }))
}

fn name_of(proof: Proof) -> String {
    match proof {
        Proof::Trust => "trust",
        Proof::Password => "password",
        Proof::Certificate => "certificate",
    }
    .to_owned()
}

async fn role(State(node): State<Node>, wanted: Said<ChangeRole>) -> Answer<Value> {
    let (access, Json(wanted)) = (node.access()?, wanted?);
    let ChangeRole { r#do, name, is_group, password, groups, options } = wanted;
    let change = Change { password, groups, options };
    match r#do {
        RoleAction::Add => access.add(&name, is_group, &change).await?,
        RoleAction::Alter => access.alter(&name, is_group, &change).await?,
        RoleAction::Remove => access.remove(&name, is_group).await?,
    }
    Ok(Json(json!({})))
}

async fn grant(State(node): State<Node>, wanted: Said<Grant>) -> Answer<Value> {
    let (access, Json(wanted)) = (node.access()?, wanted?);
    let permissions = wanted.permissions.iter().map(|word| word.parse());
    let permissions: Vec<Permission> = permissions
        .collect::<Result<_, _>>()
        .map_err(|unknown| bad(unknown, "`rondel security permissions` lists them"))?;
    let on = Target::of(&wanted.r#type, wanted.bucket.as_deref());
    let on = on.map_err(|error| bad(error, "name a bucket type, and a bucket of it"))?;
    match wanted.revoke {
        true => access.revoke(&permissions, &on, &wanted.whose).await?,
        false => access.grant(&permissions, &on, &wanted.whose).await?,
    }
    Ok(Json(json!({})))
}

async fn source(State(node): State<Node>, wanted: Said<Source>) -> Answer<Value> {
    let (access, Json(wanted)) = (node.access()?, wanted?);
    let networks = crate::api::security::networks(&wanted.network).unwrap_or_default();
    let [network] = networks[..] else {
        return Err(bad(format!("`{}` is no network", wanted.network), "give one such as 10.0.0.0/8"));
    };
    let proofs = [Proof::Trust, Proof::Password, Proof::Certificate];
    let proof = |word: String| {
        let known = proofs.into_iter().find(|proof| name_of(*proof) == word);
        known.ok_or_else(|| {
            bad(format!("nobody can log in by `{word}`"), "give trust, password or certificate")
        })
    };
    access.set_source(&wanted.whose, network, wanted.proof.map(proof).transpose()?).await?;
    Ok(Json(json!({})))
}

async fn switch(State(node): State<Node>, wanted: Said<Switch>) -> Answer<Value> {
    let (access, Json(Switch { to, anyway })) = (node.access()?, wanted?);
    match (to.as_str(), access.security()) {
        ("off", _) => access.disable().await?,
        ("open", _) => access.enable(false).await?,
        ("closed", Is::Off) if anyway => access.enable(true).await?,
        ("closed", _) => access.close(anyway).await?,
        _ => return Err(bad(format!("security can't be `{to}`"), "give off, open or closed")),
    }
    Ok(Json(json!({ "security": word(access.security()) })))
}

async fn ca(State(node): State<Node>) -> Answer<Certificate> {
    Ok(Json(Certificate { certificate: authority(&node).await?.certificate, key: None }))
}

async fn certificate(State(node): State<Node>, wanted: Said<CertificateRequest>) -> Answer<Certificate> {
    let Json(CertificateRequest { user }) = wanted?;
    let is_user = |role: &rondel_access::Role| !role.is_group;
    if !node.access()?.roles().get(&user).is_some_and(is_user) {
        return Err(AccessError::Unknown("user", user).into());
    }
    let (authority, now) = (authority(&node).await?, running(&node.node)?.env().unix_time());
    let issued = tls::issue_for_user(&authority, &user, now).map_err(unable)?;
    Ok(Json(Certificate { certificate: issued.certificate, key: Some(issued.key) }))
}

/// The cluster's own authority, which is made when it is first needed.
async fn authority(node: &Node) -> Result<Authority, Refused> {
    let (access, cluster) = (node.access()?, running(&node.node)?);
    if let Some(authority) = access.authority() {
        return Ok(authority);
    }
    let new = tls::found(&cluster.status().cluster.unwrap_or_default(), cluster.env().unix_time())
        .map_err(unable)?;
    let authority = access.authority_or(new).await?;
    // Whoever asked for it may connect at once.
    if let Some(guard) = node.gate.guard() {
        guard.tls().trust(&authority).map_err(unable)?;
    }
    Ok(authority)
}

fn unable(error: impl ToString) -> Refused {
    Refused {
        status: StatusCode::INTERNAL_SERVER_ERROR,
        message: format!("no certificate can be made: {}", error.to_string()),
        advice: "see the node's log",
    }
}
