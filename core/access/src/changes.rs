//! Security administration: changes to users, groups, grants, sources and the security mode.
//!
//! Each change is an atomic read-modify-write of one property set, so concurrent administrators lose no updates.

use crate::{
    Access,
    directory::{
        ALL, AUTHORITY, Authority, GUEST, Proof, Role, SWITCH, Security, created_s, role_name, roles, switch,
        switched,
    },
    grants::Target,
    password::{self, PASSWORD_BYTES_MAX},
    permission::Permission,
};
use ipnet::IpNet;
use rondel_core::{consensus::PropertySet, node::ChangeError};
use std::collections::BTreeMap;

/// The longest name of a user or a group.
const NAME_BYTES_MAX: usize = 256;
/// Characters that separate names in lists, or a name from its password in HTTP.
const SEPARATORS: [char; 3] = [',', ':', '/'];

/// A change to a user or group. Unset fields keep their values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Change {
    /// The password; empty for none.
    pub password: Option<String>,
    /// The role's groups. They replace its current groups.
    pub groups: Option<Vec<String>>,
    /// Free-form attributes. An empty value removes one.
    pub options: BTreeMap<String, String>,
}

/// Why a change has failed. Nothing was changed, unless [`AccessError::Change`] says that the outcome is unknown.
#[derive(Debug, Clone, thiserror::Error)]
pub enum AccessError {
    /// No user or group can have this name.
    #[error("`{name}` can't be the name of a user or a group: {why}")]
    Name {
        /// The name of the user or group.
        name: String,
        /// The naming rule that the name breaks.
        why: &'static str,
    },
    /// The name is taken.
    #[error("the {} `{name}` already exists", kind(*.is_group))]
    Taken {
        /// The name of the user or group.
        name: String,
        /// Whether the name belongs to a group.
        is_group: bool,
    },
    /// No user or group has this name.
    #[error("there is no {0} `{1}`")]
    Unknown(&'static str, String),
    /// A group has no password.
    #[error("a group cannot have a password: only users authenticate")]
    PasswordOfGroup,
    /// The password is too long.
    #[error("a password has at most {PASSWORD_BYTES_MAX} bytes")]
    LongPassword,
    /// Guests can't be granted administration, because they would keep it in enforcing mode.
    #[error("`{}` can't be granted to guests", Permission::Administer)]
    GuestsAdminister,
    /// Guests do not authenticate, so they can't have a source.
    #[error("guests do not authenticate, so they cannot have a source")]
    GuestsLogIn,
    /// Security has not been enabled.
    #[error("security is not enabled")]
    Off,
    /// These members are down, and would serve without checks if they came back isolated.
    #[error("these members are down, and would not enforce grants if they restarted alone: {}", .0.join(", "))]
    Down(Vec<String>),
    /// Enforcing mode would refuse requests that are served now.
    #[error("some requests that are served now would be refused")]
    WouldRefuse,
    /// The cluster did not commit the change, or the outcome is unknown.
    #[error(transparent)]
    Change(#[from] ChangeError),
}

fn kind(is_group: bool) -> &'static str {
    if is_group { "group" } else { "user" }
}

/// A resolved [`Change`] that can be applied to any current state of the role.
struct ResolvedChange<'a> {
    /// The hash; empty for no password.
    password: Option<String>,
    groups: Option<BTreeMap<String, u64>>,
    options: &'a BTreeMap<String, String>,
}

impl ResolvedChange<'_> {
    /// Sets what the change names, and nothing else.
    fn set(&self, role: &mut Role) {
        if let Some(password) = &self.password {
            role.password = Some(password.clone()).filter(|hash| !hash.is_empty());
            // Earlier releases stored `Password=…` as an option, in clear text.
            role.options.retain(|name, _| !name.eq_ignore_ascii_case("password"));
        }
        if let Some(groups) = &self.groups {
            role.groups.clone_from(groups);
        }
        for (name, value) in self.options {
            match value.as_str() {
                "" => drop(role.options.remove(name)),
                value => drop(role.options.insert(name.clone(), value.to_owned())),
            }
        }
    }
}

impl Access {
    /// Returns all users and groups by name. Two are built in: `all` holds the grants of every authenticated user, and
    /// `guest` those of every client.
    #[must_use]
    pub fn roles(&self) -> BTreeMap<String, Role> {
        roles(&self.0.properties.current())
    }

    /// Creates a user or a group.
    ///
    /// # Errors
    /// [`AccessError`].
    pub async fn add(&self, name: &str, is_group: bool, change: &Change) -> Result<(), AccessError> {
        check_name(name)?;
        // An earlier release, or an interrupted removal, may have left the quota of an earlier user.
        self.forget_quota(name).await?;

        let mut wanted = Role { id: self.0.cluster.env().random_u64(), is_group, ..Role::default() };
        self.wanted(is_group, change, None).await?.set(&mut wanted);
        let created_s = Some(self.0.cluster.env().unix_time().as_secs());
        let to = |held: Option<&PropertySet>| match held.map(Role::read) {
            // An earlier attempt of this same call has succeeded.
            Some(held) if held.id == wanted.id => Ok(Some(wanted.write(created_s))),
            Some(held) => Err(AccessError::Taken { name: name.to_owned(), is_group: held.is_group }),
            None => Ok(Some(wanted.write(created_s))),
        };
        self.0.properties.change(&role_name(name), to).await
    }

    /// Changes a user or a group.
    ///
    /// # Errors
    /// [`AccessError`].
    pub async fn alter(&self, name: &str, is_group: bool, change: &Change) -> Result<(), AccessError> {
        let unknown = || AccessError::Unknown(kind(is_group), name.to_owned());
        let held = self.roles().remove(name).filter(|role| role.is_group == is_group).ok_or_else(unknown)?;
        let wanted = self.wanted(is_group, change, held.password.as_deref()).await?;
        self.change(name, |role| {
            if role.id != held.id {
                return Err(unknown());
            }
            wanted.set(role);
            Ok(())
        })
        .await
    }

    /// Resolves a change. `hash` is that of the user's current password.
    async fn wanted<'a>(
        &self,
        is_group: bool,
        change: &'a Change,
        hash: Option<&str>,
    ) -> Result<ResolvedChange<'a>, AccessError> {
        let password = match change.password.as_deref() {
            None => None,
            Some(_) if is_group => return Err(AccessError::PasswordOfGroup),
            Some("") => Some(String::new()),
            Some(password) if password.len() > PASSWORD_BYTES_MAX => return Err(AccessError::LongPassword),
            // A new hash would end the user's sessions each time that a provisioning script sets the same password.
            Some(password)
                if hash.is_some()
                    && self.0.passwords.is_right(hash, password.as_bytes()).await == Ok(true) =>
            {
                hash.map(str::to_owned)
            }
            Some(password) => {
                let ends = || ChangeError::Undecided("the node is stopping; nothing has changed".to_owned());
                Some(password::hash(self.0.cluster.env(), password).await.ok_or_else(ends)?)
            }
        };
        let all = self.roles();
        let group = |name: &String| match all.get(name).filter(|role| role.is_group && !is_reserved(name)) {
            Some(group) => Ok((name.clone(), group.id)),
            None => Err(AccessError::Unknown("group", name.clone())),
        };
        let groups = change.groups.as_ref().map(|groups| groups.iter().map(group).collect::<Result<_, _>>());
        Ok(ResolvedChange { password, groups: groups.transpose()?, options: &change.options })
    }

    /// Removes a user or a group, with its grants, access keys and quota.
    ///
    /// # Errors
    /// [`AccessError`].
    pub async fn remove(&self, name: &str, is_group: bool) -> Result<(), AccessError> {
        let to = |held: Option<&PropertySet>| match held.map(Role::read) {
            Some(role) if role.is_group == is_group && !is_reserved(name) => Ok(None),
            _ => Err(AccessError::Unknown(kind(is_group), name.to_owned())),
        };
        self.0.properties.change(&role_name(name), to).await?;
        self.forget_revocations(name).await;
        self.forget_keys(name).await;
        if let Err(error) = self.forget_quota(name).await {
            tracing::warn!(user = name, %error, "cannot remove the quota of a removed user");
        }
        Ok(())
    }

    /// Grants permissions on a target to users and groups.
    ///
    /// # Errors
    /// [`AccessError`]. Roles earlier in the list may have received the grant.
    pub async fn grant(&self, all: &[Permission], on: &Target, to: &[String]) -> Result<(), AccessError> {
        self.check_known(to)?;
        if all.contains(&Permission::Administer) && to.iter().any(|name| name == GUEST) {
            return Err(AccessError::GuestsAdminister);
        }
        for name in to {
            self.change(name, |role| {
                let granted = role.grants.entry(on.to_string()).or_default();
                granted.extend(all.iter().map(Permission::to_string));
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Revokes permissions that were granted on exactly this target.
    ///
    /// # Errors
    /// [`AccessError`]. Roles earlier in the list may have lost the grant.
    pub async fn revoke(&self, all: &[Permission], on: &Target, from: &[String]) -> Result<(), AccessError> {
        self.check_known(from)?;
        for name in from {
            self.change(name, |role| {
                let on = on.to_string();
                if let Some(granted) = role.grants.get_mut(&on) {
                    granted.retain(|word| !all.iter().any(|permission| permission.word() == word));
                    if granted.is_empty() {
                        role.grants.remove(&on);
                    }
                }
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Sets how users authenticate from a network. `None` removes the source.
    ///
    /// # Errors
    /// [`AccessError`]. Roles earlier in the list may have been changed.
    pub async fn set_source(
        &self,
        of: &[String],
        network: IpNet,
        proof: Option<Proof>,
    ) -> Result<(), AccessError> {
        self.check_known(of)?;
        // An existing source of `guest` can still be removed.
        if proof.is_some() && of.iter().any(|name| name == GUEST) {
            return Err(AccessError::GuestsLogIn);
        }
        for name in of {
            self.change(name, |role| {
                match proof {
                    Some(proof) => role.sources.insert(network.trunc(), proof),
                    None => role.sources.remove(&network.trunc()),
                };
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Enables security in permissive mode or, with `closed`, in enforcing mode. Enforcing mode is never relaxed by
    /// this call.
    ///
    /// # Errors
    /// [`AccessError::Down`] if `closed` is set while a member is down; [`close`](Self::close) can override that.
    /// [`AccessError::Change`]: a member runs a release without access control, or consensus is unavailable.
    pub async fn enable(&self, closed: bool) -> Result<(), AccessError> {
        if closed && self.directory().security != Security::Closed {
            self.check_members_up()?;
        }
        self.0.cluster.operator().exclude_earlier_releases().await?;
        self.0.noted.clear();
        let is_closed =
            |held: Option<&PropertySet>| held.is_some_and(|set| switched(set) == Security::Closed);
        let wanted = |held: Option<&PropertySet>| {
            if closed || is_closed(held) { Security::Closed } else { Security::Open }
        };
        self.0.properties.with_reserve().change(SWITCH, |held| Ok(Some(switch(wanted(held))))).await
    }

    /// Switches to enforcing mode, which refuses requests without a grant.
    ///
    /// # Errors
    /// [`AccessError::Down`] and [`AccessError::WouldRefuse`], unless `anyway` is set; and others.
    pub async fn close(&self, anyway: bool) -> Result<(), AccessError> {
        if self.security() == Security::Off {
            return Err(AccessError::Off);
        }
        if !anyway {
            self.check_members_up()?;
            if !self.would_refuse().is_empty() {
                return Err(AccessError::WouldRefuse);
            }
        }
        self.0.properties.with_reserve().change(SWITCH, |_| Ok(Some(switch(Security::Closed)))).await
    }

    /// Disables all checks. Users and grants are kept.
    ///
    /// # Errors
    /// [`AccessError::Change`].
    pub async fn disable(&self) -> Result<(), AccessError> {
        self.0.properties.with_reserve().change(SWITCH, |_| Ok(Some(switch(Security::Off)))).await
    }

    /// Returns the cluster's own CA, if it has one.
    #[must_use]
    pub fn authority(&self) -> Option<Authority> {
        serde_json::from_slice(&self.0.properties.current().get(AUTHORITY)?.properties).ok()
    }

    /// Returns the cluster's own CA, after installing `new` if it has none.
    ///
    /// # Errors
    /// [`AccessError::Change`].
    pub async fn authority_or(&self, new: Authority) -> Result<Authority, AccessError> {
        if let Some(installed) = self.authority() {
            return Ok(installed);
        }

        let set = PropertySet::new(1, serde_json::to_vec(&new).expect("text becomes JSON"));
        let to = |held: Option<&PropertySet>| Ok::<_, AccessError>(Some(held.unwrap_or(&set).clone()));
        self.0.properties.with_reserve().change(AUTHORITY, to).await?;
        Ok(self.authority().unwrap_or(new))
    }

    /// Changes an existing user or group, or a built-in role.
    async fn change(
        &self,
        name: &str,
        to: impl Fn(&mut Role) -> Result<(), AccessError>,
    ) -> Result<(), AccessError> {
        let to = |held: Option<&PropertySet>| {
            let everybodys = is_reserved(name).then(|| Role { is_group: true, ..Role::default() });
            let role = held.map(Role::read).or(everybodys);
            let mut role = role.ok_or_else(|| AccessError::Unknown("user or group", name.to_owned()))?;
            to(&mut role)?;
            Ok(Some(role.write(held.and_then(created_s))))
        };
        self.0.properties.change(&role_name(name), to).await
    }

    fn check_members_up(&self) -> Result<(), AccessError> {
        let down = self.members_down();
        if down.is_empty() { Ok(()) } else { Err(AccessError::Down(down)) }
    }

    /// Checks that all roles exist, before any of them is changed.
    fn check_known(&self, names: &[String]) -> Result<(), AccessError> {
        let roles = self.roles();
        let unknown = names.iter().find(|name| !is_reserved(name) && !roles.contains_key(*name));
        unknown.map_or(Ok(()), |name| Err(AccessError::Unknown("user or group", name.clone())))
    }
}

fn is_reserved(name: &str) -> bool {
    [ALL, GUEST].contains(&name)
}

fn check_name(name: &str) -> Result<(), AccessError> {
    let why = match name {
        "" => "it is empty",
        _ if is_reserved(name) => "it is reserved for all users",
        _ if name.len() > NAME_BYTES_MAX => "it has more than 256 bytes",
        _ if name.trim() != name => "it begins or ends with a space",
        _ if name.contains(SEPARATORS) => "it has a comma, a colon or a slash",
        _ if name.chars().any(char::is_control) => "it contains an unprintable character",
        _ => return Ok(()),
    };
    Err(AccessError::Name { name: name.to_owned(), why })
}
