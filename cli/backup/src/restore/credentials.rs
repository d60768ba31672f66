//! Keeps a restore from reviving credentials: users, groups and access keys.
//!
//! A removal leaves no tombstone. So a credential counts as revoked if a cluster once had it and lacks it now. A cluster once
//! had the credentials of its own backups, and those that its *receipts* list: settings in which each restore records the
//! fingerprints of what it has brought. The evidence comes from the target cluster and from the directory's later backups.
//! Earlier releases wrote no receipts: a cluster without any that has one of the backup's credentials once had all of them.
//!
//! Passwords, grants and revocations come from the newest backup that has the user, whichever backup is restored.

use super::{
    Restore, receipts,
    settings::{full_name, json},
};
use rondel_s3::Owner;
use rondel_server::backup::Setting;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const ACCESS: &str = "access";
const RECEIPT_PREFIX: &str = "restored/";
/// Keeps a receipt well below the size limit of a property set.
pub(super) const RECEIPT_ENTRIES_MAX: usize = 2_000;

/// The settings of a backup, after the revocations that followed it.
#[derive(Default)]
pub(super) struct CredentialReview {
    /// The settings that may be restored.
    pub(super) sets: Vec<Setting>,
    pub(super) revoked: Vec<Setting>,
    /// The full names of the `sets` that come from a later backup.
    pub(super) updated: BTreeSet<String>,
    /// The full names of the users and groups whose names belong to others now.
    pub(super) superseded: Vec<String>,
}

/// What has become of credentials since the backup.
pub(super) struct CredentialHistory {
    /// The states of later backups, newest first.
    later: Vec<LaterState>,
    target: LaterState,
}

/// The access settings of a cluster at some time after the backup.
struct LaterState {
    sets: BTreeMap<String, Setting>,
    /// The fingerprints in its receipts.
    received: BTreeSet<String>,
    /// Whether this cluster once had all of the backup's credentials.
    is_source: bool,
}

impl Restore<'_> {
    /// Reviews the settings of the backup.
    pub(super) fn review_credentials(&self) -> CredentialReview {
        let mut sets: Vec<Setting> =
            self.sets.iter().filter(|set| !is_receipt(set) && !receipts::is_receipt(set)).cloned().collect();
        if !self.options.includes_users() {
            return CredentialReview { sets, ..CredentialReview::default() };
        }

        let CredentialHistory { later, target } = self.credential_history();
        let superseded = take_superseded(&mut sets, &target);
        let mut review = match self.options.revive_users {
            true => CredentialReview { sets, ..CredentialReview::default() },
            false => review(sets, &later, &target),
        };
        drop_pins_of_stand_ins(&mut review.sets, &later, &target);
        CredentialReview { superseded, ..review }
    }

    pub(super) fn credential_history(&self) -> CredentialHistory {
        let had_all = self.is_in_place || was_restored_without_receipts(self.sets, &self.current.sets);
        CredentialHistory {
            later: self
                .later
                .iter()
                .map(|backup| LaterState::new(&backup.sets, backup.is_of_source))
                .collect(),
            target: LaterState::new(&self.current.sets, had_all),
        }
    }
}

impl CredentialHistory {
    /// Returns the id of the target cluster's user of this name.
    pub(super) fn present_id(&self, user: &str) -> Option<u64> {
        let role = json(self.target.sets.get(&format!("role/{user}"))?);
        role["id"].as_u64().filter(|_| role["is_group"] != true)
    }

    /// Whether the target cluster or a later backup shows that a user was removed.
    pub(super) fn was_removed(&self, user: &Owner) -> bool {
        let properties = serde_json::json!({ "id": user.id }).to_string();
        let role =
            Setting { service: ACCESS.into(), name: format!("role/{}", user.name), n_val: 1, properties };

        let newest = [&self.target].into_iter().chain(&self.later).find(|state| state.once_had(&role));
        newest.is_some_and(|state| state.version_of(&role).is_none())
    }
}

/// Removes the users and groups whose names the target has given to others since it had them, and returns their full names.
/// The successor of a user then gets no quota from the backup, and that of a group gets no members.
fn take_superseded(sets: &mut Vec<Setting>, target: &LaterState) -> Vec<String> {
    let is_superseded = |set: &mut Setting| {
        quota_name(set).is_some()
            && target.sets.contains_key(&set.name)
            && target.once_had(set)
            && target.version_of(set).is_none()
    };
    let roles: Vec<Setting> = sets.extract_if(.., is_superseded).collect();

    let quotas: BTreeSet<String> = roles.iter().filter_map(quota_name).collect();
    sets.retain(|set| !(set.is_of_users() && quotas.contains(&set.name)));
    roles.iter().map(full_name).collect()
}

/// An operator may have created users in a new cluster to stand for those of the backup. The pin of a user who was never removed
/// must not take the webhooks and remotes from its stand-in.
fn drop_pins_of_stand_ins(sets: &mut Vec<Setting>, later: &[LaterState], target: &LaterState) {
    let was_removed =
        |role: &Setting| later.iter().any(|state| state.once_had(role) && state.version_of(role).is_none());
    let stood_for = sets.iter().filter(|set| {
        target.sets.contains_key(&set.name) && target.version_of(set).is_none() && !was_removed(set)
    });
    let pins: BTreeMap<String, String> = stood_for
        .filter_map(|role| {
            Some((format!("listed/{}", role.name.strip_prefix("role/")?), json(role)["id"].to_string()))
        })
        .collect();
    sets.retain(|set| pins.get(&set.name) != Some(&set.properties));
}

/// Returns the name of the setting with the quota of a role, or `None` if `set` is no role.
fn quota_name(set: &Setting) -> Option<String> {
    set.name.strip_prefix("role/").filter(|_| set.is_of_users()).map(|user| format!("quota/user/{user}"))
}

/// Returns the receipts that a cluster lacks: for the `handled` settings, for the backup's credentials that the cluster has
/// already, and for those that the backed-up cluster had received and revoked.
pub(super) fn receipts<'a>(
    backup: &'a [Setting],
    current: &[Setting],
    handled: impl Iterator<Item = &'a Setting>,
) -> Vec<Setting> {
    let target = LaterState::new(current, false);
    let live: BTreeSet<String> = backup.iter().filter_map(fingerprint).collect();
    let present = backup.iter().filter(|set| target.version_of(set).is_some());

    let mut fingerprints = &LaterState::new(backup, true).received - &live;
    fingerprints.extend(handled.chain(present).filter_map(fingerprint));
    let new: Vec<&String> = fingerprints.difference(&target.received).collect();

    new.chunks(RECEIPT_ENTRIES_MAX).map(receipt).collect()
}

/// Returns the empty receipt that must precede the first credential, so that an interrupted restore is not taken for the
/// complete restore of an earlier release.
pub(super) fn opening_receipt(missing: &[Setting], current: &[Setting]) -> Option<Setting> {
    let has_credentials = missing.iter().any(|set| fingerprint(set).is_some());
    (has_credentials && !current.iter().any(is_receipt)).then(|| receipt(&[]))
}

fn receipt(fingerprints: &[&String]) -> Setting {
    let properties = serde_json::json!(fingerprints).to_string();
    let name = format!("{RECEIPT_PREFIX}{}", short_hash(&properties));
    Setting { service: ACCESS.to_owned(), name, n_val: 1, properties }
}

fn was_restored_without_receipts(backup: &[Setting], current: &[Setting]) -> bool {
    let held: BTreeSet<String> = current.iter().filter_map(fingerprint).collect();
    !current.iter().any(is_receipt)
        && backup.iter().filter_map(fingerprint).any(|entry| held.contains(&entry))
}

/// Applies the revocations of the `later` backups, which are newest first, and those of the target cluster.
fn review(backup: Vec<Setting>, later: &[LaterState], target: &LaterState) -> CredentialReview {
    let (access, sets): (Vec<_>, Vec<_>) = backup.into_iter().partition(Setting::is_of_users);
    let mut review = CredentialReview { sets, ..CredentialReview::default() };
    let mut kept = LaterState::new(&access, true).sets;

    for set in access.iter().filter(|set| fingerprint(set).is_some() && !target.sets.contains_key(&set.name))
    {
        let certificates = set.name.strip_prefix("role/").map(|user| format!("certificates/{user}"));
        let mut is_revoked = target.once_had(set);
        if let Some(state) = later.iter().find(|state| state.once_had(set)) {
            let newest = state.version_of(set);
            is_revoked |= newest.is_none();
            for newer in newest.into_iter().chain(certificates.as_ref().and_then(|name| state.sets.get(name)))
            {
                if kept.insert(newer.name.clone(), newer.clone()).as_ref().map(json) != Some(json(newer)) {
                    review.updated.insert(full_name(newer));
                }
            }
        }

        // The target keeps its own revocations for the name, so the user's revoked certificates would work again.
        let revocations = certificates.and_then(|name| kept.get(&name).zip(target.sets.get(&name)));
        if is_revoked || revocations.is_some_and(|(needed, held)| needed != held) {
            review.revoked.extend(kept.remove(&set.name));
            quota_name(set).and_then(|name| kept.remove(&name));
        }
    }

    // A pin keeps the webhooks and remotes of a removed user from the next user of that name. The backup's own
    // CA may have been retired, together with its certificates.
    for state in later.iter().rev().filter(|state| access.iter().any(|set| state.once_had(set))) {
        let newer = state.sets.iter().filter(|(name, _)| name.starts_with("listed/") || *name == "authority");
        kept.extend(newer.map(|(name, set)| (name.clone(), set.clone())));
    }

    // In the order of names, certificate revocations precede their users.
    review.sets.extend(kept.into_values());
    review
}

impl LaterState {
    fn new(sets: &[Setting], is_source: bool) -> Self {
        let entries =
            |set: &Setting| serde_json::from_str::<Vec<String>>(&set.properties).unwrap_or_default();
        Self {
            sets: sets
                .iter()
                .filter(|set| set.is_of_users())
                .map(|set| (set.name.clone(), set.clone()))
                .collect(),
            received: sets.iter().filter(|set| is_receipt(set)).flat_map(entries).collect(),
            is_source,
        }
    }

    fn once_had(&self, credential: &Setting) -> bool {
        self.is_source || fingerprint(credential).is_some_and(|entry| self.received.contains(&entry))
    }

    fn version_of(&self, credential: &Setting) -> Option<&Setting> {
        self.sets.get(&credential.name).filter(|held| fingerprint(held) == fingerprint(credential))
    }
}

fn is_receipt(set: &Setting) -> bool {
    set.is_of_users() && set.name.starts_with(RECEIPT_PREFIX)
}

/// Identifies a credential across its changes, and tells it from another of the same name. `None` for other settings.
fn fingerprint(set: &Setting) -> Option<String> {
    let fields = json(set);
    let identity = match set.name.split_once('/').filter(|_| set.is_of_users())? {
        ("role", _) => fields["id"].to_string(),
        ("key", _) => format!("{}/{}", fields["user_id"], fields["created_s"]),
        _ => return None,
    };
    Some(short_hash(&format!("{}/{identity}", set.name)))
}

pub(super) fn short_hash(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex()[..16].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn set(name: &str, properties: Value) -> Setting {
        Setting { service: ACCESS.into(), name: name.into(), n_val: 1, properties: properties.to_string() }
    }

    fn backup() -> Vec<Setting> {
        vec![
            set("key/K", json!({ "user": "ann", "user_id": 1, "created_s": 5 })),
            set("role/ann", json!({ "id": 1, "password": "old", "grants": { "any": ["riak_kv.put"] } })),
            set("role/web", json!({ "id": 2, "is_group": true })),
        ]
    }

    fn revoked(current: &[Setting], is_source: bool) -> Vec<String> {
        review(backup(), &[], &LaterState::new(current, is_source))
            .revoked
            .into_iter()
            .map(|set| set.name)
            .collect()
    }

    #[test]
    fn a_missing_credential_is_revoked_only_where_it_once_was() {
        let mut current = backup()[1..2].to_vec();
        assert_eq!(revoked(&current, true), ["key/K", "role/web"]);
        assert_eq!(revoked(&current, false), [""; 0], "an interrupted restore continues");

        current.extend(receipts(&backup(), &[], backup().iter()));
        assert_eq!(revoked(&current, false), ["key/K", "role/web"]);
        assert_eq!(receipts(&backup(), &current, backup().iter()), []);

        let successor = receipts(&current, &[], std::iter::empty());
        assert_eq!(revoked(&successor, false), ["key/K", "role/web"]);
    }

    #[test]
    fn the_restore_of_an_earlier_release_is_told_from_an_interrupted_one() {
        assert!(!was_restored_without_receipts(&backup(), &[set("role/ann", json!({ "id": 7 }))]));

        let mut current = backup()[1..2].to_vec();
        assert!(was_restored_without_receipts(&backup(), &current));

        current.extend(opening_receipt(&backup(), &[]));
        assert!(!was_restored_without_receipts(&backup(), &current));
        assert_eq!(opening_receipt(&backup(), &current), None);
    }

    #[test]
    fn a_later_backup_of_the_source_decides_passwords_grants_and_certificates() {
        let newer = [
            set("certificates/ann", json!({ "user_id": 1, "generation": 1 })),
            set("role/ann", json!({ "id": 1, "password": "new" })),
            set("role/web", json!({ "id": 3, "is_group": true })),
        ];
        let later = [LaterState::new(&[], false), LaterState::new(&newer, true)];

        let review = review(backup(), &later, &LaterState::new(&[], false));
        assert_eq!(review.sets, newer[..2]);
        assert_eq!((review.revoked.len(), review.updated.len()), (2, 2));
    }

    #[test]
    fn a_removed_user_leaves_its_pin_and_no_quota() {
        let sets = vec![set("quota/user/ann", json!({ "requests": 1 })), set("role/ann", json!({ "id": 1 }))];
        let pins = [set("listed/ann", json!(1))];

        assert_eq!(review(sets, &[LaterState::new(&pins, true)], &LaterState::new(&[], false)).sets, pins);
    }

    #[test]
    fn only_the_pin_of_a_removed_user_binds_a_stand_in() {
        let target = LaterState::new(&[set("role/ann", json!({ "id": 7 }))], false);
        for (pinned_id, left) in [(2, 1), (1, 2)] {
            let mut sets = vec![set("role/ann", json!({ "id": 2 })), set("listed/ann", json!(pinned_id))];
            drop_pins_of_stand_ins(&mut sets, &[], &target);
            assert_eq!(sets.len(), left);
        }
    }

    #[test]
    fn a_retired_ca_does_not_return() {
        let ca = |certificate| vec![set("authority", json!({ "certificate": certificate }))];
        let later = [LaterState::new(&ca("third"), true), LaterState::new(&ca("second"), true)];

        assert_eq!(review(ca("first"), &later, &LaterState::new(&[], false)).sets, ca("third"));
    }

    #[test]
    fn a_role_is_superseded_only_in_a_cluster_that_once_had_it() {
        let successors =
            [set("role/ann", json!({ "id": 7 })), set("role/web", json!({ "id": 8, "is_group": true }))];
        let mut sets = backup();
        sets.push(set("quota/user/ann", json!({ "requests": 1 })));

        assert_eq!(take_superseded(&mut sets, &LaterState::new(&successors, false)), [""; 0]);
        assert_eq!(
            take_superseded(&mut sets, &LaterState::new(&successors, true)),
            ["access/role/ann", "access/role/web"]
        );
        assert_eq!(sets, backup()[..1]);
    }

    #[test]
    fn a_user_is_withheld_if_its_certificate_revocations_cannot_be_restored() {
        let mut sets = backup();
        sets.push(set("certificates/ann", json!({ "user_id": 1, "generation": 1 })));
        let target = LaterState::new(&[set("certificates/ann", json!({ "revoked": { "ab": 9 } }))], false);

        assert_eq!(review(sets, &[], &target).revoked, backup()[1..2]);
    }
}
