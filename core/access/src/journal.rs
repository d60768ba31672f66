//! Reports the committed changes of access control to the request that has made them, for the audit log.
//!
//! A report compares the two sides of one compare-and-swap. So it is exact even if a command fails halfway, or another
//! administrator changes the same user. It has only the fields that this module names, which keeps secrets out.
//!
//! In the audit log, `more.added` and `more.removed` list these attributes. A changed password is in both lists.
//!
//! | `on` | attributes |
//! |---|---|
//! | `user NAME`, `group NAME` | a `permission` with `on`, a `group` with `group_id`, a `source` with `method`, the name of an `option`, and `password` |
//! | `key ID` | `user` with `user_id` |
//! | `listed NAME` | the `user_id` that the name stands for in the `users` of webhooks and remotes |
//! | `mode` | `mode` |
//! | `ca` | the certificates of the `issuer`, and of each `trusted` CA |
//! | `certificates NAME` | each `revoked` certificate, and a `generation` that rises when all are revoked |
//! | `quota on/TARGET`, `quota user/NAME` | each limit |

use crate::{
    Authorities, Role,
    directory::{AUTHORITY, SERVICE, SWITCH, switched},
};
use parking_lot::Mutex;
use rondel_core::{
    consensus::PropertySet,
    node::{ChangeError, Properties, PropertySets},
};
use serde_json::{Value, json};
use std::collections::BTreeMap;

tokio::task_local! {
    static OBSERVER: Box<dyn Fn(JournalEntry) + Send + Sync>;
}

/// A change of one user, group, access key or security setting.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JournalEntry {
    /// `access.create`, `access.update` or `access.delete`.
    pub action: &'static str,
    /// What has changed, such as `user ann`.
    pub subject: String,
    /// A JSON object with the attributes that were `added` and `removed`, and a role's `id`.
    pub content: Value,
    /// False if the cluster has not confirmed the change. It may take effect all the same.
    pub is_confirmed: bool,
}

impl JournalEntry {
    /// Runs `work`, and passes each change that it makes to `observer`. Tasks that `work` spawns are not observed.
    pub fn observe<F: Future>(
        observer: impl Fn(Self) + Send + Sync + 'static,
        work: F,
    ) -> impl Future<Output = F::Output> {
        OBSERVER.scope(Box::new(observer), work)
    }

    /// Returns `None` if the two versions of the set are equal.
    fn between(name: &str, before: Option<&PropertySet>, after: Option<&PropertySet>) -> Option<Self> {
        let action = match (before, after) {
            (Some(before), Some(after)) if before.properties == after.properties => return None,
            (Some(_), Some(_)) => "access.update",
            (None, _) => "access.create",
            (_, None) => "access.delete",
        };
        let latest = after.or(before)?;

        let [old, new] =
            [before, after].map(|set| set.map(|set| Attributes::of(name, set)).unwrap_or_default());
        let mut content = json!({ "added": new.without(&old), "removed": old.without(&new) });

        let subject = match name.split_once('/') {
            Some(("role", name)) => {
                let role = Role::read(latest);
                content["id"] = hex_id(role.id);
                format!("{} {name}", if role.is_group { "group" } else { "user" })
            }
            None if name == SWITCH => "mode".to_owned(),
            None if name == AUTHORITY => "ca".to_owned(),
            _ => name.replacen('/', " ", 1),
        };
        Some(Self { action, subject, content, is_confirmed: false })
    }
}

/// A service's property sets. Changes to those of access control reach [`JournalEntry::observe`].
#[derive(Debug)]
pub struct JournaledProperties {
    properties: Properties,
    is_of_access: bool,
}

impl JournaledProperties {
    /// Wraps the property sets of `service`.
    #[must_use]
    pub fn new(service: &str, properties: Properties) -> Self {
        Self { properties, is_of_access: service == SERVICE }
    }

    /// As [`Properties::with_reserve`].
    pub(crate) fn with_reserve(&self) -> Self {
        Self { properties: self.properties.with_reserve(), is_of_access: self.is_of_access }
    }

    /// As [`Properties::current`].
    #[must_use]
    pub fn current(&self) -> PropertySets {
        self.properties.current()
    }

    /// As [`Properties::change`].
    ///
    /// # Errors
    /// The error of `to`, or a [`ChangeError`].
    pub async fn change<E: From<ChangeError>>(
        &self,
        name: &str,
        to: impl Fn(Option<&PropertySet>) -> Result<Option<PropertySet>, E>,
    ) -> Result<(), E> {
        let proposed = Mutex::new(None);
        let propose = |held: Option<&PropertySet>| {
            let wanted = to(held)?;
            // A retry that finds nothing to do keeps the entry, since the previous attempt may have been committed.
            if self.is_of_access
                && let Some(entry) = JournalEntry::between(name, held, wanted.as_ref())
            {
                *proposed.lock() = Some(entry);
            }
            Ok(wanted)
        };
        let outcome = self.properties.change(name, propose).await;

        if let Some(entry) = proposed.into_inner() {
            // A program without an audit log has no observer.
            let _ = OBSERVER
                .try_with(|observer| observer(JournalEntry { is_confirmed: outcome.is_ok(), ..entry }));
        }
        outcome
    }
}

/// The reportable attributes of a set. The keys also have their hidden parts, so that a change of those is noticed.
#[derive(Default)]
struct Attributes(BTreeMap<String, Value>);

impl Attributes {
    fn of(name: &str, set: &PropertySet) -> Self {
        let stored: Value = serde_json::from_slice(&set.properties).unwrap_or_default();
        let mut attributes = Self::default();

        match name.split_once('/').map_or(name, |(kind, _)| kind) {
            "role" => attributes.add_role(&Role::read(set)),
            "key" => attributes
                .add(json!({ "user": stored["user"], "user_id": stored["user_id"].as_u64().map(hex_id) })),
            "listed" => attributes.add(json!({ "user_id": stored.as_u64().map(hex_id) })),
            "quota" => {
                for limit in ["bytes", "objects", "requests", "bandwidth"] {
                    stored.get(limit).into_iter().for_each(|value| attributes.add(json!({ limit: value })));
                }
            }
            "certificates" => {
                attributes.add(json!({ "generation": stored["generation"] }));
                for (fingerprint, not_after_s) in stored["revoked"].as_object().into_iter().flatten() {
                    attributes.add(json!({ "revoked": fingerprint, "not_after_s": not_after_s }));
                }
            }
            SWITCH => attributes.add(json!({ "mode": switched(set) })),
            AUTHORITY => {
                if let Some(authorities) = Authorities::decode(set) {
                    attributes.add(json!({ "issuer": authorities.issuer().certificate }));
                    authorities.trusted().for_each(|pem| attributes.add(json!({ "trusted": pem })));
                }
            }
            _ => {}
        }
        attributes
    }

    fn add_role(&mut self, role: &Role) {
        for (group, id) in &role.groups {
            self.add(json!({ "group": group, "group_id": hex_id(*id) }));
        }
        for (on, permissions) in &role.grants {
            permissions.iter().for_each(|permission| self.add(json!({ "permission": permission, "on": on })));
        }
        for (network, method) in &role.sources {
            self.add(json!({ "source": network, "method": method }));
        }

        if let Some(hash) = &role.password {
            self.add_hiding(json!({ "password": true }), hash);
        }
        // An option may hold anything, and earlier releases stored `Password=…` as one.
        for (option, value) in &role.options {
            self.add_hiding(json!({ "option": option }), value);
        }
    }

    fn add(&mut self, attribute: Value) {
        self.add_hiding(attribute, "");
    }

    fn add_hiding(&mut self, attribute: Value, hidden: &str) {
        self.0.insert(format!("{attribute}{hidden}"), attribute);
    }

    fn without(&self, other: &Self) -> Vec<&Value> {
        self.0.iter().filter(|(key, _)| !other.0.contains_key(*key)).map(|(_, attribute)| attribute).collect()
    }
}

/// Many JSON parsers would round an id that is written as a number.
fn hex_id(id: u64) -> Value {
    format!("{id:016x}").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(json: &str) -> PropertySet {
        PropertySet::new(1, json.into())
    }

    #[test]
    fn a_changed_secret_is_reported_without_its_value() {
        let before = set(r#"{"id":255,"password":"one","grants":{"any":["riak_kv.get"]}}"#);
        let after = set(r#"{"id":255,"password":"two","grants":{"any":["riak_kv.get"]}}"#);
        let entry = JournalEntry::between("role/ann", Some(&before), Some(&after)).unwrap();

        let password = json!([{ "password": true }]);
        assert_eq!(
            entry.content,
            json!({ "added": password, "removed": password, "id": "00000000000000ff" })
        );
        assert_eq!(JournalEntry::between("role/ann", Some(&after), Some(&after)), None);
    }

    #[test]
    fn a_set_of_an_unknown_kind_is_reported_without_its_content() {
        let entry = JournalEntry::between("token/ci", None, Some(&set(r#"{"user":"secret"}"#))).unwrap();

        assert_eq!((entry.action, &*entry.subject), ("access.create", "token ci"));
        assert_eq!(entry.content, json!({ "added": [], "removed": [] }));
    }
}
