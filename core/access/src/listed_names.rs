//! The user that a name in the nodes' configuration stands for, as in the `users` of a webhook.
//!
//! A configuration has no ids, so a listed name means the present user of that name until it is *pinned* to one id. A name
//! is pinned before its user is removed. Only listed names are pinned, so the configuration bounds their number.

use crate::{Access, AccessError};
use rondel_core::consensus::PropertySet;

impl Access {
    /// Whether a name in the configuration stands for the user with this id, and not for an earlier user of that name.
    #[must_use]
    pub fn listed_name_means(&self, name: &str, id: u64) -> bool {
        let sets = self.0.properties.current();
        sets.get(&set_name(name)).is_none_or(|pin| pin.properties == id.to_string().as_bytes())
    }

    /// Makes a name in the configuration stand for its present user, and for no later one.
    ///
    /// # Errors
    /// [`AccessError::Unknown`], or [`AccessError::Change`].
    pub async fn pin_listed_name(&self, name: &str) -> Result<(), AccessError> {
        let id = self.user_id(name).ok_or_else(|| AccessError::Unknown("user", name.to_owned()))?;
        let pin = PropertySet::new(1, id.to_string().into_bytes());
        self.0.properties.with_reserve().change(&set_name(name), |_| Ok(Some(pin.clone()))).await
    }
}

fn set_name(user: &str) -> String {
    format!("listed/{user}")
}
