//! The sections `webhooks.NAME` of a configuration.

use super::{Layers, maybe_number, maybe_path, text, value::list_items};
use rondel_server::webhooks::WebhookConfig;
use std::time::Duration;

pub(super) fn targets(layers: &Layers) -> Vec<WebhookConfig> {
    let target = |name: String| {
        let key = |key: &str| format!("webhooks.{name}.{key}");
        let url = text(layers, &key("url"))?.parse().ok()?;
        let users = text(layers, &key("users")).unwrap_or_default();

        let mut target = WebhookConfig::new(&name, url, maybe_path(layers, &key("secret_file"))?);
        target.ca_file = maybe_path(layers, &key("ca_file"));
        target.users = list_items(&users).map(str::to_owned).collect();
        target.timeout = maybe_number(layers, &key("timeout_s")).map_or(target.timeout, Duration::from_secs);
        target.batch_max = maybe_number(layers, &key("batch_max")).unwrap_or(target.batch_max);
        Some(target)
    };
    layers.section_names("webhooks.").into_iter().filter_map(target).collect()
}
