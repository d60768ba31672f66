//! The sections `s3_remotes.NAME` of a configuration.

use super::{Layers, maybe_path, text, value::list_items};
use rondel_server::s3_delivery::RemoteConfig;

pub(super) fn remotes(layers: &Layers) -> Vec<RemoteConfig> {
    let remote = |name: String| {
        let key = |key: &str| format!("s3_remotes.{name}.{key}");
        let urls = text(layers, &key("urls"))?;
        let users = text(layers, &key("users")).unwrap_or_default();

        let mut remote = RemoteConfig::default();
        remote.urls = list_items(&urls).flat_map(str::parse).collect();
        remote.credentials_file = maybe_path(layers, &key("credentials_file"))?;
        remote.ca_file = maybe_path(layers, &key("ca_file"));
        remote.users = list_items(&users).map(str::to_owned).collect();
        remote.name = name;
        Some(remote)
    };
    layers.section_names("s3_remotes.").into_iter().filter_map(remote).collect()
}
