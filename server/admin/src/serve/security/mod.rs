//! Admin routes for users, groups, grants and the security mode.

mod authority;
mod certificates;
mod grants;
mod keys;

use super::{
    authorization::{Authorizer, Resources},
    cluster::{Answer, ErrorResponse, running},
    confirmation::{Confirmation, ConfirmedAnswer},
    delegations::{Inventory, name_reuse_warning, remove_user},
    methods::{get, post},
    node::NodeAdmin,
};
use crate::api::security::{
    ChangeRole, Outcome, Role, RoleAction, Roles, Security, Source, Switch, UngrantedAccess,
};
use axum::{
    Json, Router,
    extract::{State, rejection::JsonRejection},
    http::StatusCode,
};
use rondel_access::{Access, AccessError, Change, Permission::Administer, Proof, Security as Is, Target};
use rondel_server::{Principal, audit::Event};
use serde_json::{Value, json};
use std::sync::Arc;

/// The state of these routes: the node and its authorizer.
#[derive(Clone)]
pub(super) struct Node {
    pub(super) authorizer: Authorizer,
    pub(super) node: Arc<NodeAdmin>,
}

/// Returns the routes. All are for administrators only, since even user names help an attacker.
pub(crate) fn router(authorizer: &Authorizer, node: Arc<NodeAdmin>) -> Router {
    Resources::new(authorizer)
        .route(Administer, "/v1/security", get(status))
        .route(Administer, "/v1/security/roles", get(roles))
        .route(Administer, "/v1/security/role", post(role))
        .route(Administer, "/v1/security/grant", post(grants::grant))
        .route(Administer, "/v1/security/source", post(source))
        .route(Administer, "/v1/security/switch", post(switch))
        .route(Administer, "/v1/security/ca", post(authority::show))
        .route(Administer, "/v1/security/rotate-ca", post(authority::rotate))
        .route(Administer, "/v1/security/certificate", post(certificates::issue))
        .route(Administer, "/v1/security/revoke-certificate", post(certificates::revoke))
        .route(Administer, "/v1/security/keys", get(keys::list))
        .route(Administer, "/v1/security/add-key", post(keys::add))
        .route(Administer, "/v1/security/del-key", post(keys::delete))
        .with_state(Node { authorizer: authorizer.clone(), node })
}

impl Node {
    pub(super) fn access(&self) -> Result<&Access, ErrorResponse> {
        running(&self.node)?;
        let access = self.authorizer.guard().and_then(|guard| guard.access());
        access.ok_or_else(|| bad("this node has no users", "ask another"))
    }

    /// Adds a successful change of S3 or its keys to the audit log, with its target. It does so while security is off
    /// too, because S3 always checks permissions.
    pub(super) fn audit(&self, who: &Principal, what: &str, on: String, more: Value) {
        if let Some(guard) = self.authorizer.guard() {
            guard.note_change(&Event { who, what, on: Some(on), result: "ok", more: Some(more) }, true);
        }
    }
}

impl From<AccessError> for ErrorResponse {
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
            AccessError::Down(_) => (StatusCode::CONFLICT, "start them, or add --anyway"),
            AccessError::WouldRefuse => {
                (StatusCode::CONFLICT, "see `rondel security preview`, or close with --anyway")
            }
            AccessError::GuestsAdminister => (StatusCode::BAD_REQUEST, "grant it to a user or a group"),
            AccessError::GuestsLogIn => {
                (StatusCode::BAD_REQUEST, "name users or groups, or `all` for all authenticated users")
            }
            AccessError::PasswordOfGroup => {
                (StatusCode::BAD_REQUEST, "give passwords to users, and add them to the group")
            }
            AccessError::Name { .. } | AccessError::LongPassword => {
                (StatusCode::BAD_REQUEST, "choose another")
            }
        };
        Self { status, message: error.to_string(), advice }
    }
}

pub(super) fn bad(message: impl ToString, advice: &'static str) -> ErrorResponse {
    ErrorResponse { status: StatusCode::BAD_REQUEST, message: message.to_string(), advice }
}

pub(super) type JsonBody<T> = Result<Json<T>, JsonRejection>;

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
        options: role.options.into_iter().map(hide_password).collect(),
    };
    let access = node.access()?;
    let roles = access.roles().into_iter().map(|(name, role)| (name, told(role)));
    Ok(Json(Roles { roles: roles.collect(), without_source: access.users_without_source() }))
}

/// Earlier releases stored `Password=…` as an option, in clear text.
fn hide_password((name, value): (String, String)) -> (String, String) {
    let value =
        if name.eq_ignore_ascii_case("password") { "(hidden, and not in effect)".into() } else { value };
    (name, value)
}

fn name_of(proof: Proof) -> String {
    match proof {
        Proof::Trust => "trust",
        Proof::Password => "password",
        Proof::Certificate => "certificate",
    }
    .to_owned()
}

async fn role(State(node): State<Node>, wanted: JsonBody<ChangeRole>) -> ConfirmedAnswer<Outcome> {
    let (access, Json(mut wanted)) = (node.access()?, wanted?);
    for (name, value) in std::mem::take(&mut wanted.options) {
        wanted.set_option(&name, &value);
    }
    let ChangeRole { r#do, name, is_group, password, groups, options } = wanted;
    let (change, before) = (Change { password, groups, options }, SourceCoverage::of(access));
    let restricts = match r#do {
        RoleAction::Add => false,
        RoleAction::Alter => may_take_access(access, &name, &change),
        RoleAction::Remove => true,
    };

    let mut warnings = Vec::new();
    match r#do {
        RoleAction::Add => access.add(&name, is_group, &change).await?,
        RoleAction::Alter => access.alter(&name, is_group, &change).await?,
        RoleAction::Remove if holds_last_source(access, &name) => {
            return Err(bad(
                format!(
                    "`{name}` has the last source: without it, all other users could log in from anywhere"
                ),
                "first `rondel security add-source` for other users, or `del-source` to admit them from anywhere",
            ));
        }
        RoleAction::Remove if is_group => access.remove(&name, is_group).await?,
        RoleAction::Remove => warnings = remove_user(&node, &name).await?,
    }

    if r#do == RoleAction::Add {
        warnings.extend(name_reuse_warning(&node, &name));
    } else if is_group || change.groups.is_some() {
        warnings.extend(Inventory::take(&node.node).await.pause_warnings(&node.node));
    }
    warnings.extend(before.warnings(access));
    Ok(Confirmation::new(restricts).of(Outcome { unchanged: None, warnings }))
}

/// Whether a change sets a role's password, or sets its groups other than by adding some.
fn may_take_access(access: &Access, name: &str, change: &Change) -> bool {
    let held = access.roles().remove(name).map(|role| role.groups).unwrap_or_default();
    let only_adds = |groups: &Vec<String>| {
        held.keys().all(|group| groups.contains(group))
            && groups.iter().any(|group| !held.contains_key(group))
    };
    change.password.is_some() || !change.groups.as_ref().is_none_or(only_adds)
}

/// Whether removing a role would lift the restrictions of other users.
fn holds_last_source(access: &Access, name: &str) -> bool {
    let mut others = access.roles();
    others.remove("guest");
    others.remove(name).is_some_and(|role| !role.sources.is_empty())
        && others.values().all(|role| role.sources.is_empty())
        && others.values().any(|role| !role.is_group)
}

/// Which users the sources leave out. The first source locks out all others, and removing the last lets all in.
struct SourceCoverage {
    has_sources: bool,
    without_source: Vec<String>,
}

impl SourceCoverage {
    fn of(access: &Access) -> Self {
        Self { has_sources: access.has_sources(), without_source: access.users_without_source() }
    }

    /// Describes how the coverage has changed since `self` was taken.
    fn warnings(self, access: &Access) -> Vec<String> {
        let mut now = Self::of(access);
        now.without_source.retain(|user| self.without_source.binary_search(user).is_err());
        if self.has_sources && !now.has_sources {
            vec![
                "no source is left, so all users can log in from anywhere, by password or certificate".into(),
            ]
        } else if now.without_source.is_empty() {
            Vec::new()
        } else {
            vec![format!("these users have no source, and can't log in: {}", now.without_source.join(", "))]
        }
    }
}

async fn source(State(node): State<Node>, wanted: JsonBody<Source>) -> ConfirmedAnswer<Outcome> {
    let (access, Json(wanted)) = (node.access()?, wanted?);
    let networks = crate::api::security::networks(&wanted.network).unwrap_or_default();
    let [network] = networks[..] else {
        return Err(bad(format!("invalid network `{}`", wanted.network), "give one such as 10.0.0.0/8"));
    };
    let proofs = [Proof::Trust, Proof::Password, Proof::Certificate];
    let proof = |word: String| {
        let known = proofs.into_iter().find(|proof| name_of(*proof).eq_ignore_ascii_case(&word));
        known.ok_or_else(|| {
            bad(format!("unknown authentication method `{word}`"), "give trust, password or certificate")
        })
    };
    let (proof, roles, before) =
        (wanted.proof.map(proof).transpose()?, access.roles(), SourceCoverage::of(access));
    let lacks_it =
        |name: &&String| !roles.get(*name).is_some_and(|role| role.sources.contains_key(&network.trunc()));
    let absent = wanted.whose.iter().filter(|_| proof.is_none()).filter(lacks_it);
    let mut warnings: Vec<String> =
        absent.map(|name| format!("{name} has no source {}", network.trunc())).collect();
    access.set_source(&wanted.whose, network, proof).await?;
    if warnings.len() == wanted.whose.len() {
        let outcome = Outcome { unchanged: Some(warnings.join("; ")), warnings: Vec::new() };
        // This may repeat a removal that a member still lacks.
        return Ok(Confirmation::new(true).of(outcome));
    }
    warnings.extend(before.warnings(access));
    Ok(Confirmation::new(true).of(Outcome { unchanged: None, warnings }))
}

async fn switch(State(node): State<Node>, wanted: JsonBody<Switch>) -> Answer<Value> {
    let (access, Json(Switch { to, anyway, unless_down })) = (node.access()?, wanted?);
    if to != "off"
        && access.security() == Is::Off
        && !node.authorizer.admits_owner()
        && !has_administrator(access)
    {
        return Err(bad(
            "no user could turn security off again, and this node has no local socket (see its log)",
            "first grant rondel.administer on any to a user",
        ));
    }

    let inventory = Inventory::take(&node.node).await;
    let work_before = inventory.describe_all();
    match (to.as_str(), access.security()) {
        ("off", _) => access.disable().await?,
        ("open", _) => access.enable(false).await?,
        ("closed", _) if unless_down => access.enable(true).await?,
        ("closed", Is::Off) if anyway => {
            access.enable(false).await?;
            access.close(true).await?;
        }
        ("closed", _) => access.close(anyway).await?,
        _ => return Err(bad(format!("security can't be `{to}`"), "give off, open or closed")),
    }
    let mut warnings = inventory.resumption_warnings(&work_before);
    warnings.extend(inventory.pause_warnings(&node.node));
    Ok(Json(json!({ "security": word(access.security()), "warnings": warnings })))
}

fn has_administrator(access: &Access) -> bool {
    let mut users = access.roles().into_iter().filter(|(_, role)| !role.is_group);
    users.any(|(name, _)| {
        access.grants_reaching(&name, Administer, &Target::Any).iter().any(|(_, on)| *on == Target::Any)
    })
}
