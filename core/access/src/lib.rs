//! Authentication and authorization by Riak's rules: users, groups, sources and grants.
//!
//! All of it is part of the cluster state, so every node has it in memory, even while isolated, and a change is in effect on
//! all nodes when the command returns. Only the node that receives a client's request checks it: members trust each other.
//! The size of the cluster state limits a cluster to about 4,000 users.

mod backoff;
mod bills;
mod certificates;
mod changes;
mod demand;
mod directory;
mod grants;
mod journal;
mod keys;
mod listed_names;
mod login;
mod month;
mod noted;
mod password;
mod permission;
mod quotas;
mod remains;
mod review;
mod rotation;
mod shared_usage;
mod who;

pub use bills::{Bills, Line, Traffic, Used};
pub use certificates::{CertificateStamp, ClientCertificate, Fingerprint, Issuer};
pub use changes::{AccessError, Change};
pub use demand::{Demand, DemandReports, DemandVnode, Demands};
pub use directory::{Authority, Proof, Role, Security};
pub use grants::Target;
pub use journal::{JournalEntry, JournaledProperties};
pub use keys::{AccessKey, DYNAMODB_TYPE, KeyError, S3_PERMISSIONS, S3_TYPE};
pub use login::LoginAttempt;
pub use month::{Month, NoMonth};
pub use noted::WouldRefuse;
pub use permission::{INDEX_TYPE, On, Permission, SCHEMA_TYPE, UnknownPermission};
pub use quotas::{Limited, Quota, Quotas};
pub use rotation::{Authorities, MemberTrust, RotationError, RotationReadiness, RotationStep};
pub use shared_usage::{QuotaUsage, SharedUsage};
pub use who::{Denied, Login, LoginError, Principal};

/// The earlier name of [`Traffic`].
#[deprecated(since = "0.1.4", note = "renamed to `Traffic`")]
pub type Asked = Traffic;

/// The earlier name of [`DemandReports`].
#[deprecated(since = "0.1.4", note = "renamed to `DemandReports`")]
pub type Told = DemandReports;

/// The earlier name of [`Principal`].
#[deprecated(since = "0.1.4", note = "renamed to `Principal`")]
pub type Who = Principal;

use backoff::LoginBackoff;
use directory::{Directory, Person, SERVICE};
use noted::RequestKindLog;
use password::Passwords;
use rondel_buckets::Known;
use rondel_core::{
    Cluster,
    node::{Builder, Properties},
    vnode::Storage,
};
use std::{fmt, sync::Arc};
use tokio::sync::Semaphore;
use who::Kind;

/// The most logins that may wait out a backoff at once. Further ones are refused.
const WAITING_MAX: usize = 1_000;

/// Adds the services for usage accounting and rate limiting to a node.
#[must_use]
pub fn counting(builder: Builder) -> Builder {
    builder.table::<Used>(Storage::Durable).service::<DemandVnode>(DemandReports::default())
}

/// Access control for a node: its cluster's users and their permissions. Cheap to clone.
#[derive(Clone)]
pub struct Access(Arc<Inner>);

struct Inner {
    cluster: Cluster,
    properties: JournaledProperties,
    directory: Known<Directory>,
    /// Whether this node enforces grants regardless of the cluster's security mode.
    is_required: bool,
    passwords: Passwords,
    backoff: LoginBackoff,
    waiting: Semaphore,
    noted: RequestKindLog,
}

/// Why permissions are checked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CheckPurpose {
    Request,
    Filter,
    DelegatedWork,
}

impl fmt::Debug for Access {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Access").field("security", &self.security()).finish_non_exhaustive()
    }
}

impl Access {
    /// Returns the access control of a node. If security is `required`, the node refuses requests without a grant, even
    /// if the cluster is not in enforcing mode or the node has not learned of that yet.
    #[must_use]
    pub fn new(cluster: &Cluster, required: bool) -> Self {
        let env = cluster.env();
        Self(Arc::new(Inner {
            cluster: cluster.clone(),
            properties: JournaledProperties::new(SERVICE, cluster.properties_of(SERVICE)),
            directory: Known::default(),
            is_required: required,
            passwords: Passwords::new(env),
            backoff: LoginBackoff::new(env),
            waiting: Semaphore::new(WAITING_MAX),
            noted: RequestKindLog::default(),
        }))
    }

    /// Returns the security mode in effect on this node.
    #[must_use]
    pub fn security(&self) -> Security {
        self.security_of(&self.directory())
    }

    fn security_of(&self, directory: &Directory) -> Security {
        if self.0.is_required { Security::Closed } else { directory.security }
    }

    /// Returns a handle that signals changes to users, grants and security settings.
    #[must_use]
    pub fn changes(&self) -> Properties {
        self.0.cluster.properties_of(SERVICE)
    }

    /// Returns the usage records for billing.
    ///
    /// # Panics
    /// If the node was built without [`counting`].
    #[must_use]
    pub fn bills(&self) -> Bills {
        Bills::of(&self.0.cluster)
    }

    /// Returns the client through which nodes share users' current demand.
    ///
    /// # Panics
    /// If the node was built without [`counting`].
    #[must_use]
    pub fn demands(&self) -> Demands {
        Demands::of(&self.0.cluster)
    }

    fn directory(&self) -> Arc<Directory> {
        let source = self.0.properties.current();
        let known = self.0.directory.get(|known| known.is_of(&source));
        known.unwrap_or_else(|| self.0.directory.set(Directory::read(source)))
    }

    /// Checks that a client has all permissions that its request `needs`. Permissive mode records the missing grants for
    /// [`would_refuse`](Self::would_refuse).
    ///
    /// # Errors
    /// [`Denied`].
    pub fn may(&self, who: &Principal, needs: &[Permission], on: On<'_>) -> Result<(), Denied> {
        self.check(CheckPurpose::Request, who, needs, on)
    }

    /// As [`may`](Self::may), but records nothing. It suits a check whose failure refuses no request, such as the filter of
    /// a listing.
    #[must_use]
    pub fn would_allow(&self, who: &Principal, needs: &[Permission], on: On<'_>) -> bool {
        self.check(CheckPurpose::Filter, who, needs, on).is_ok()
    }

    /// As [`may`](Self::may), for work that a node does [on behalf of](Principal::on_behalf_of) a user. While security is
    /// off, the rules of permissive mode apply, because an operator gets to that mode by turning security off and on.
    ///
    /// # Errors
    /// [`Denied`].
    pub fn may_delegate(&self, who: &Principal, needs: &[Permission], on: On<'_>) -> Result<(), Denied> {
        self.check(CheckPurpose::DelegatedWork, who, needs, on)
    }

    fn check(
        &self,
        purpose: CheckPurpose,
        who: &Principal,
        needs: &[Permission],
        on: On<'_>,
    ) -> Result<(), Denied> {
        let directory = self.directory();
        let security = self.security_of(&directory);
        if security == Security::Off && purpose != CheckPurpose::DelegatedWork {
            return Ok(());
        }

        let person = match who.login.as_ref().filter(|_| who.is_private).map(|login| &login.0) {
            Some(Kind::Machine) => return Ok(()),
            login => login.and_then(|login| directory.person_of_login(login)),
        };
        for &permission in needs {
            let is_granted = match person {
                Some(person) => person.may(permission, on),
                None => directory.guest_may(permission, on),
            };
            if is_granted {
                continue;
            }
            if security == Security::Closed || !permission.is_for_open_guests() {
                return Err(denied(who, person, permission, on));
            }
            if security == Security::Open && purpose != CheckPurpose::Filter {
                let from = who.from.map(|from| from.ip());
                let user = person.map(|person| &*person.name);
                self.0.noted.note(self.0.cluster.env().now(), from, user, permission, on);
            }
        }
        Ok(())
    }

    /// Checks that a client has authenticated, if the security mode requires that.
    ///
    /// # Errors
    /// [`Denied`].
    pub fn knows(&self, who: &Principal) -> Result<(), Denied> {
        let directory = self.directory();
        let is_known = match who.login.as_ref().filter(|_| who.is_private).map(|login| &login.0) {
            Some(Kind::Machine) => true,
            login => login.is_some_and(|login| directory.person_of_login(login).is_some()),
        };
        match self.security_of(&directory) {
            Security::Closed if !is_known => {
                Err(if who.is_private { Denied::NeedsLogin } else { Denied::NeedsTls })
            }
            _ => Ok(()),
        }
    }

    /// Returns the id of the user whose grants a client has, or `None` for a guest and for a revoked login.
    #[must_use]
    pub fn id_of(&self, who: &Principal) -> Option<u64> {
        let login = who.login.as_ref().filter(|_| who.is_private)?;
        self.directory().person_of_login(&login.0).map(|person| person.id)
    }

    /// Whether guests have any grant.
    #[must_use]
    pub fn guests_have_grants(&self) -> bool {
        self.directory().guests_have_grants()
    }

    /// Returns the kinds of requests that this node has served recently and that enforcing mode would refuse, newest
    /// first.
    #[must_use]
    pub fn would_refuse(&self) -> Vec<WouldRefuse> {
        let requests = self.0.noted.all(self.0.cluster.env().now());
        let directory = self.directory();
        // Some of them may have been granted since.
        let is_granted = |request: &WouldRefuse| {
            let on = match &request.on {
                Target::Any => On::Cluster,
                Target::Type(kind) => On::Type(kind),
                Target::Bucket(bucket) => On::Bucket(bucket),
            };
            match request.user.as_deref().and_then(|user| directory.person(user)) {
                Some(person) => person.may(request.permission, on),
                None => directory.guest_may(request.permission, on),
            }
        };
        requests.into_iter().filter(|request| !is_granted(request)).collect()
    }
}

fn denied(who: &Principal, person: Option<&Person>, permission: Permission, on: On<'_>) -> Denied {
    match person {
        Some(person) => Denied::Lacks { user: person.name.to_string(), permission, on: on.to_string() },
        None if who.is_private => Denied::NeedsLogin,
        None => Denied::NeedsTls,
    }
}

#[cfg(test)]
mod tests;
