//! The sections `webhooks.NAME` of a configuration.

use super::{Layers, maybe_path, text, value::list_items};
use rondel_server::webhooks::WebhookConfig;

/// Adds a problem for each required key that a target lacks.
pub(super) fn check(layers: &mut Layers) {
    for name in layers.section_names() {
        let keys = ["url", "secret_file", "ca_file", "users"].map(|key| format!("webhooks.{name}.{key}"));
        let Some(present) = keys.iter().find(|key| layers.get(key).is_some()) else { continue };

        let [url, secret_file, ..] = &keys;
        for required in [url, secret_file] {
            if layers.get(required).is_none() {
                layers.complain_about(present, format!("is set, and {required} is not; a target needs it"));
            }
        }
    }
}

pub(super) fn targets(layers: &Layers) -> Vec<WebhookConfig> {
    let target = |name: String| {
        let key = |key: &str| format!("webhooks.{name}.{key}");
        let url = text(layers, &key("url"))?.parse().ok()?;
        let users = text(layers, &key("users")).unwrap_or_default();

        let mut target = WebhookConfig::new(&name, url, maybe_path(layers, &key("secret_file"))?);
        target.ca_file = maybe_path(layers, &key("ca_file"));
        target.users = list_items(&users).map(str::to_owned).collect();
        Some(target)
    };
    layers.section_names().into_iter().filter_map(target).collect()
}
