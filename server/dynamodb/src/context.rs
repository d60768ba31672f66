//! What an operation knows of its request, and its checks of permissions and quotas.
//!
//! A request is allowed if its user owns the table or has a grant on it. The cluster's security mode plays no part.

use crate::error::ApiError;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rondel_access::{DYNAMODB_TYPE, Denied, On, Permission, Principal, S3_PERMISSIONS};
use rondel_buckets::Bucket;
use rondel_dynamodb::{Table, TableError, TableOwner, TableStore};
use rondel_server::{
    admission::{Permit, RequestContext},
    audit::Event,
    gateway::Gateway,
};
use serde_json::Value;
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

pub(crate) const ACCESS_DENIED: &str = "AccessDeniedException";
const TABLE_NAME_BYTES_MAX: usize = 255;
/// Amazon's default quota.
const TABLES_PER_USER_MAX: usize = 2_500;

/// An admitted request.
pub(crate) struct ApiContext {
    pub(crate) store: TableStore,
    pub(crate) account: u64,
    pub(crate) caller: Arc<Caller>,
    pub(crate) request: RequestContext,
    /// Whether the request was allowed on a table. No other may add a name to the usage report.
    pub(crate) is_authorized: AtomicBool,
}

/// The authenticated client of one request.
pub(crate) struct Caller {
    pub(crate) gateway: Gateway,
    pub(crate) who: Principal,
    pub(crate) key_id: String,
    pub(crate) operation: &'static str,
    pub(crate) region: String,
    pub(crate) host: String,
    /// A read ends if the user loses one of these grants. `None` stands for all tables.
    pub(crate) used_grants: Mutex<Vec<(Permission, Option<Bucket>)>>,
}

/// What a request does with a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TableAccess {
    Describe,
    Get,
    /// Scans and streams need this besides `Get`.
    List,
    Put,
    Delete,
    Administer,
}

impl ApiContext {
    pub(crate) fn store(&self) -> &TableStore {
        &self.store
    }

    /// Returns the region that the client has signed for. All regions have the same tables.
    pub(crate) fn region(&self) -> &str {
        &self.caller.region
    }

    pub(crate) fn host(&self) -> &str {
        &self.caller.host
    }

    pub(crate) fn account(&self) -> u64 {
        self.account
    }

    pub(crate) fn user(&self) -> TableOwner {
        let who = &self.caller.who;
        TableOwner { id: who.login_id().unwrap_or_default(), name: who.to_string() }
    }

    pub(crate) fn table_arn(&self, name: &str) -> String {
        format!("arn:aws:dynamodb:{}:{}:table/{name}", self.region(), self.account())
    }

    /// Returns the name in a table's ARN. Any other text is taken as a name.
    pub(crate) fn table_name<'a>(&self, name_or_arn: &'a str) -> Result<&'a str, ApiError> {
        if !name_or_arn.starts_with("arn:") {
            return Ok(name_or_arn);
        }

        match split_arn(name_or_arn).filter(|(_, name)| !name.contains('/')) {
            Some((account, name)) if account.parse() == Ok(self.account) => Ok(name),
            Some(_) => {
                Err(self.refuse(None, format!("The ARN is not of this cluster's account, {}", self.account)))
            }
            None => Err(ApiError::validation(
                "Invalid TableArn: the form is arn:aws:dynamodb:REGION:ACCOUNT:table/NAME",
            )),
        }
    }

    /// Resolves a table, and authorizes the request for it.
    pub(crate) async fn table(
        &self,
        name_or_arn: &str,
        needs: &[TableAccess],
    ) -> Result<Arc<Table>, ApiError> {
        let name = self.table_name(name_or_arn)?;
        let table = self.store.table(name).await.map_err(|error| self.unless_hidden(error, name, needs))?;
        self.authorize(&table, needs)?;
        Ok(table)
    }

    pub(crate) fn authorize(&self, table: &Table, needs: &[TableAccess]) -> Result<(), ApiError> {
        if !self.owns(table) {
            // The refusal must be the same as for a table that does not exist.
            if table.deleted_ms.is_some() && !self.may_see(table) {
                self.check_may_know(table.name(), needs)?;
            }
            needs.iter().try_for_each(|access| self.use_grant(access.permission(), grant_target(table)))?;
        }
        self.is_authorized.store(true, Relaxed);
        Ok(())
    }

    /// Whether the user has an access that the request can do without. The lack of it is no refusal.
    pub(crate) fn may(&self, table: &Table, access: TableAccess) -> bool {
        self.owns(table) || self.caller.has_grant(access.permission(), grant_target(table).as_ref())
    }

    /// Converts the error of a table's lookup. Only a user who could learn it otherwise is told that the table does not exist.
    pub(crate) fn unless_hidden(&self, error: TableError, name: &str, needs: &[TableAccess]) -> ApiError {
        let refusal =
            matches!(error, TableError::NoSuchTable(_)).then(|| self.check_may_know(name, needs).err());
        refusal.flatten().unwrap_or_else(|| error.into())
    }

    /// Fails as for another user's table, unless the user would see a table of this name or may create one.
    pub(crate) fn check_may_know(&self, name: &str, needs: &[TableAccess]) -> Result<(), ApiError> {
        let target = target_named(name);
        if self.caller.has_grant(Permission::SetBucket, None) || self.has_any_grant(target.as_ref()) {
            return Ok(());
        }
        needs.iter().try_for_each(|access| self.use_grant(access.permission(), target.clone()))
    }

    /// Whether the user may do anything with a table, and so sees it in listings.
    pub(crate) fn may_see(&self, table: &Table) -> bool {
        self.owns(table) || self.has_any_grant(grant_target(table).as_ref())
    }

    /// Fails if the user owns as many tables as one may.
    pub(crate) async fn check_table_count(&self) -> Result<(), ApiError> {
        match self.store.owns_at_least(self.user().id, TABLES_PER_USER_MAX).await? {
            true => Err(TableError::LimitExceeded("a user can own at most 2,500 tables").into()),
            false => Ok(()),
        }
    }

    pub(crate) fn authorize_create(&self, name: &str) -> Result<(), ApiError> {
        if !self.caller.has_grant(Permission::SetBucket, None) {
            self.use_grant(Permission::SetBucket, target_named(name))?;
        }
        self.is_authorized.store(true, Relaxed);
        Ok(())
    }

    /// Fails if a storage quota of the table or its owner is full.
    pub(crate) fn check_room(&self, table: &Table) -> Result<(), ApiError> {
        let room = self.caller.gateway.check_table_room(table);
        room.map_err(|full| self.refuse(grant_target(table).as_ref(), full.to_string()))
    }

    /// Counts each item of a batch, transaction or page as a request. The user's next requests pay for any excess.
    pub(crate) fn charge_items(&self, count: usize) {
        self.request.count_items(count.saturating_sub(1) as u64);
    }

    /// Deletes a table with its grants and its quota.
    pub(crate) async fn delete_table(&self, table: &Table) -> Result<(), ApiError> {
        if table.definition.is_protected {
            return Err(TableError::Protected(table.name().into()).into());
        }

        self.store.fence_table(table.name()).await?;

        // The grants go first, so that no crash can leave them to the next table of this name.
        if let Some(target) = grant_target(table) {
            let revoked = self.caller.gateway.revoke_grants_and_quota(&self.caller.who, target).await;
            revoked
                .map_err(|_| ApiError::unavailable("The table's grants and quota can't be removed now"))?;
        }
        Ok(self.store.delete_table(table).await?)
    }

    /// Audits a refusal that is not for lack of a grant, and returns its error.
    fn refuse(&self, target: Option<&Bucket>, message: String) -> ApiError {
        self.caller.audit(target, "denied", Some(message.clone().into()));
        ApiError::new(ACCESS_DENIED, message)
    }

    fn has_any_grant(&self, target: Option<&Bucket>) -> bool {
        // On all tables, `SetBucket` only lets a user create one.
        let mut permissions =
            S3_PERMISSIONS.iter().filter(|it| target.is_some() || **it != Permission::SetBucket);
        permissions.any(|permission| self.caller.has_grant(*permission, target))
    }

    fn owns(&self, table: &Table) -> bool {
        self.caller.who.login_id() == Some(table.definition.owner.id)
    }

    fn use_grant(&self, permission: Permission, target: Option<Bucket>) -> Result<(), ApiError> {
        let checked = self.caller.check_grant(permission, target.as_ref());
        checked.map_err(|denied| ApiError::new(ACCESS_DENIED, denied.to_string()))?;

        self.caller.used_grants.lock().push((permission, target));
        Ok(())
    }
}

impl Caller {
    pub(crate) fn audit(&self, target: Option<&Bucket>, result: &'static str, more: Option<Value>) {
        let what = &format!("dynamodb:{}", self.operation);
        self.gateway.audit(&Event {
            who: &self.who,
            what,
            on: Some(resource(target).to_string()),
            result,
            more,
        });
    }

    /// A node without access control allows everything. Its listener knows no key, and so admits nobody.
    fn has_grant(&self, permission: Permission, target: Option<&Bucket>) -> bool {
        self.gateway
            .access()
            .is_none_or(|access| access.is_granted_to_key(&self.who, permission, resource(target)))
    }

    fn check_grant(&self, permission: Permission, target: Option<&Bucket>) -> Result<(), Denied> {
        if self.has_grant(permission, target) {
            return Ok(());
        }

        self.audit(target, "denied", None);
        Err(Denied::Lacks { user: self.who.to_string(), permission, on: resource(target).to_string() })
    }
}

impl Permit for Caller {
    fn check(&self) -> BoxFuture<'_, Result<(), Denied>> {
        Box::pin(async {
            if log_in(&self.gateway, &self.who, &self.key_id).and_then(|who| who.login_id())
                != self.who.login_id()
            {
                self.audit(None, "denied", None);
                return Err(Denied::NeedsLogin);
            }
            self.used_grants
                .lock()
                .iter()
                .try_for_each(|(permission, target)| self.check_grant(*permission, target.as_ref()))
        })
    }
}

impl TableAccess {
    fn permission(self) -> Permission {
        match self {
            Self::Describe => Permission::GetBucket,
            Self::Get => Permission::Get,
            Self::List => Permission::ListKeys,
            Self::Put => Permission::Put,
            Self::Delete => Permission::Delete,
            Self::Administer => Permission::SetBucket,
        }
    }
}

/// Returns the user of an access key, if that user may log in from the client's address.
pub(crate) fn log_in(gateway: &Gateway, client: &Principal, key_id: &str) -> Option<Principal> {
    let (login, _) = gateway.access()?.log_in_with_key(key_id, client.from?.ip().to_canonical())?;
    Some(Principal { login: Some(login), ..*client })
}

/// Returns the target of a table's grants, quota and bills.
pub(crate) fn target_named(name_or_arn: &str) -> Option<Bucket> {
    let name = split_arn(name_or_arn).map_or(name_or_arn, |(_, path)| path).split('/').next()?;
    (name.len() <= TABLE_NAME_BYTES_MAX).then(|| Bucket::typed(DYNAMODB_TYPE, name.to_owned()).ok())?
}

pub(crate) fn resource(target: Option<&Bucket>) -> On<'_> {
    target.map_or(On::Type(DYNAMODB_TYPE), On::Bucket)
}

/// A deleted table has no target: the grants on its name are for the next table, and must not open this one's stream.
fn grant_target(table: &Table) -> Option<Bucket> {
    target_named(table.name()).filter(|_| table.deleted_ms.is_none())
}

/// Returns an ARN's account, and what follows `table/`.
fn split_arn(arn: &str) -> Option<(&str, &str)> {
    let (_partition, rest) = arn.strip_prefix("arn:")?.split_once(":dynamodb:")?;
    let (_region, rest) = rest.split_once(':')?;
    rest.split_once(":table/")
}
