//! Strongly consistent bucket types in backups: their fencing tokens, and the checks that precede their restore.

use super::{Backups, Holds, RestoreError, Row, Setting};
use rondel_buckets::{DEFAULT_TYPE, SERVICE, is_active, is_consistent};
use rondel_core::{consensus::PropertySet, node::ChangeError, register::Register as _, vnode::Vnode as _};
use rondel_dt::DtVnode;
use rondel_kv::{ConsistentObject, KvVnode};
use serde_json::Value;

/// Allows for the fencing tokens that a cluster has issued after its last backup: those of 4,096 partition versions.
pub const TOKEN_MARGIN: u64 = 1 << 44;
/// The margin for a cluster's own backup, which matters only if all disks were rolled back. It must be far below
/// [`TOKEN_MARGIN`], so that a new cluster that gets the same backup still begins higher.
const IN_PLACE_MARGIN: u64 = 1 << 40;
/// Makes the floor grow with time, so that a later restore of the same backup begins with higher tokens.
const TOKENS_PER_SECOND: u64 = 1 << 20;
/// The start of 2026 in Unix seconds. Counting from here keeps tokens small enough for JSON parsers that use floats.
const EPOCH_S: u64 = 1_767_225_600;
/// The highest token that a backup may have. Core accepts no floor above 2⁶².
const TOKEN_MAX: u64 = 1 << 61;
/// A cluster with fewer replicas does not raise their number for a bucket type.
const RAISABLE_REPLICAS_MIN: u8 = 3;

impl Row {
    /// Returns the fencing token of a strongly consistent object; `None` for other rows, and for [`Holds::AsBefore`].
    #[must_use]
    pub fn token(&self) -> Option<u64> {
        let has_token = self.holds == Holds::Value && self.is_consistent();
        has_token.then(|| ConsistentObject::token_in_backup(&self.item)).flatten()
    }

    pub(super) fn is_consistent(&self) -> bool {
        self.service_and_key().0 == ConsistentObject::NAME.as_bytes()
    }
}

impl Setting {
    /// Whether the set defines a strongly consistent bucket type.
    #[must_use]
    pub fn is_consistent_type(&self) -> bool {
        self.bucket_type().is_some() && self.bucket().is_none() && is_consistent(&self.to_set())
    }

    fn to_set(&self) -> PropertySet {
        PropertySet::new(self.n_val, self.properties.clone().into_bytes())
    }
}

impl Backups {
    /// Enables registers for the consistent types among `types`, and makes all future fencing tokens exceed those of a backup.
    /// Call it once per restore, before [`Backups::adopt`], even if the types have no keys. A dry run only validates.
    ///
    /// `highest_token` is the maximum of [`Operator::register_token_bound`](rondel_core::node::Operator::register_token_bound) at the
    /// time of the backup, and of each [`Row::token`]. Take it from the newest backup, whichever is restored, and add
    /// [`TOKEN_MARGIN`] for each other cluster that was restored from these backups.
    ///
    /// # Errors
    /// [`ChangeError`]. `Refused` if the token is out of range, if a type is consistent in only one of the backup and the
    /// cluster, or if registers can't be enabled.
    pub async fn raise_tokens(
        &self,
        types: &[Setting],
        highest_token: u64,
        dry_run: bool,
    ) -> Result<(), ChangeError> {
        let floor = token_floor(highest_token, self.registry.cluster().env().unix_ms())?;
        self.raise_token_floor(types, floor, dry_run).await
    }

    /// As [`Backups::raise_tokens`], for a backup of this cluster. Repeating it raises nothing.
    ///
    /// # Errors
    /// As [`Backups::raise_tokens`].
    pub async fn raise_tokens_in_place(
        &self,
        types: &[Setting],
        highest_token: u64,
        dry_run: bool,
    ) -> Result<(), ChangeError> {
        self.raise_token_floor(types, restorable(highest_token)? + IN_PLACE_MARGIN, dry_run).await
    }

    /// As [`Backups::raise_tokens`], for the sequencers of S3 events, which are made of tokens. S3 must be enabled.
    ///
    /// # Errors
    /// As [`Backups::raise_tokens`].
    pub async fn raise_s3_sequencers(&self, highest_token: u64) -> Result<(), ChangeError> {
        let cluster = self.registry.cluster();
        cluster.operator().raise_register_tokens(token_floor(highest_token, cluster.env().unix_ms())?).await
    }

    async fn raise_token_floor(
        &self,
        types: &[Setting],
        floor: u64,
        dry_run: bool,
    ) -> Result<(), ChangeError> {
        self.check_consistent_types(types)?;
        if dry_run || !types.iter().any(Setting::is_consistent_type) {
            return Ok(());
        }
        self.enable_consistent_types(types).await?;
        self.registry.cluster().operator().raise_register_tokens(floor).await
    }

    /// Refuses settings that would mix consistent and ordinary keys in one type.
    pub(super) fn check_consistent_types(&self, settings: &[Setting]) -> Result<(), ChangeError> {
        let cluster = self.registry.cluster();
        let current = cluster.properties_of(SERVICE).current();
        for setting in settings {
            let Some(kind) = setting.bucket_type().filter(|_| setting.bucket().is_none()) else { continue };
            // The default type exists without a property set, and is never consistent.
            let here = if kind == DEFAULT_TYPE {
                Some(false)
            } else {
                current.get(&setting.name).map(is_consistent)
            };
            let cause = match (here, setting.is_consistent_type()) {
                (Some(false), true) => " only in the backup",
                (Some(true), false) => " only in the cluster",
                (_, true) if !cluster.has_registers::<ConsistentObject>() => {
                    ", which this node does not support"
                }
                _ => continue,
            };
            let kind = kind.escape_ascii();
            return Err(ChangeError::Refused(format!(
                "the bucket type `{kind}` is strongly consistent{cause}"
            )));
        }
        Ok(())
    }

    /// Enables registers as the creation of each consistent type among `settings` would.
    pub(super) async fn enable_consistent_types(&self, settings: &[Setting]) -> Result<(), ChangeError> {
        let cluster = self.registry.cluster();
        for setting in settings.iter().filter(|setting| setting.is_consistent_type()) {
            // A type that the cluster has keeps its own `n_val`.
            let current = cluster.properties_of(SERVICE).current();
            let held = current.get(&setting.name);
            if !is_active(&setting.to_set()) && !held.is_some_and(is_active) {
                cluster.prepare_registers().await?;
                continue;
            }

            let n_val = held.map_or(setting.n_val, |held| held.n_val);
            // A greater `n_val` raises the replica count only when the type is committed.
            cluster.enable_registers(n_val.min(cluster.replicas().unwrap_or(u8::MAX))).await?;
        }
        Ok(())
    }

    /// Returns the property set to commit for a setting. A consistent type needs all of its `n_val` replicas, so its `n_val` is
    /// lowered to the replica count of a cluster that can't raise that count.
    pub(super) fn fitted(&self, setting: &Setting) -> PropertySet {
        let replicas = self.registry.cluster().replicas();
        let limit = replicas.filter(|replicas| *replicas < setting.n_val.min(RAISABLE_REPLICAS_MIN));
        let Some(n_val) = limit.filter(|_| setting.is_consistent_type()) else { return setting.to_set() };
        // The type says that it is consistent, so both the set and its `props` are JSON objects.
        let mut json: Value = serde_json::from_str(&setting.properties).unwrap_or_default();
        json["props"]["n_val"] = n_val.into();
        PropertySet::new(n_val, json.to_string().into_bytes())
    }

    /// Refuses an object or a CRDT whose type is consistent here. No client would ever read it.
    pub(super) fn check_consistency_of(&self, row: &Row) -> Result<(), RestoreError> {
        let is_ordinary =
            [KvVnode::NAME, DtVnode::NAME].iter().any(|name| name.as_bytes() == row.service_and_key().0);
        let props = row.names().and_then(|[kind, ..]| self.registry.kv().buckets().type_props(kind).ok());
        match is_ordinary && props.is_some_and(|props| props.is_consistent()) {
            true => Err(RestoreError::Bad(
                "its bucket type is strongly consistent only in the cluster".to_owned(),
            )),
            false => Ok(()),
        }
    }
}

fn token_floor(highest_token: u64, now_ms: u64) -> Result<u64, ChangeError> {
    let seconds = (now_ms / 1000).saturating_sub(EPOCH_S).min(u32::MAX.into());
    Ok(restorable(highest_token)? + TOKEN_MARGIN + seconds * TOKENS_PER_SECOND)
}

fn restorable(highest_token: u64) -> Result<u64, ChangeError> {
    if highest_token > TOKEN_MAX {
        return Err(ChangeError::Refused(format!(
            "the backup's highest fencing token is {highest_token}, and at most {TOKEN_MAX} can be restored"
        )));
    }
    Ok(highest_token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_floor_grows_with_the_backup_and_the_clock_and_never_overflows() {
        let floor = |highest_token, now_s: u64| token_floor(highest_token, now_s.saturating_mul(1000)).ok();
        assert_eq!(floor(7, 0), Some(7 + (1 << 44)));
        assert_eq!(floor(1 << 50, EPOCH_S + 3), Some((1 << 50) + (1 << 44) + (3 << 20)));
        assert!(floor(TOKEN_MAX, u64::MAX).is_some_and(|floor| floor <= 1 << 62));
        assert_eq!(floor(TOKEN_MAX + 1, 0), None);
    }
}
