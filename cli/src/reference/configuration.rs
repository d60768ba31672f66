//! Generates `configuration.md`: a node's keys, and the command line's environment variables.

use super::{compare, source::Source, wrap};
use rondel_node::config::{KEYS, Key};
use std::collections::BTreeSet;

const VARIABLES: [(&str, &str); 17] = [
    ("RONDEL_URL", "URLs of the nodes' HTTP or admin listeners."),
    ("RONDEL_HOSTS", "Protocol Buffers listeners, as `HOST:PORT`."),
    ("RONDEL_ADMIN", "Admin listeners."),
    ("RONDEL_PROFILE", "The profile to use if no flag or variable gives an address."),
    ("RONDEL_CA", "A PEM file of CA certificates. It turns on TLS."),
    ("RONDEL_USER", "The user to log in as."),
    ("RONDEL_PASSWORD", "The user's password."),
    ("RONDEL_PASSWORD_FILE", "A file with that password."),
    ("RONDEL_CERTIFICATE", "A PEM file with the user's certificate and key."),
    ("RONDEL_ADMIN_TIMEOUT_S", "The timeout of an admin request."),
    ("RONDEL_FORMAT", "The default of `--format`."),
    ("RONDEL_CONFIG", "The default of `--config`."),
    ("RONDEL_BACKUP_KEY_FILE", "The default of `--key-file`."),
    ("RONDEL_YES", "`1` acts as `--yes`."),
    ("RONDEL_LOCK_NAME", "Set by `rondel lock` for its command."),
    ("RONDEL_LOCK_TOKEN", "That lock's fencing token."),
    ("RONDEL_SHELL_PID", "Set by `rondel shell`, so that its commands ask for confirmation."),
];

#[test]
fn the_page_has_every_key_and_variable() {
    let keys = Vec::from_iter(KEYS.iter().filter(|key| !key.about.starts_with("Has no effect")));

    let mut blocks = Vec::new();
    for keys in keys.chunk_by(|one, next| section(one) == section(next)) {
        blocks.push(format!("## `{}`", section(keys[0])));
        blocks.push(Vec::from_iter(keys.iter().map(|key| entry(key))).join("\n"));
    }
    blocks.push("## Environment variables of the command line".into());
    blocks.push(VARIABLES.map(|(name, meaning)| format!("* `{name}`: {meaning}")).join("\n"));

    compare("configuration.md", &blocks);
}

#[test]
fn the_listed_variables_are_those_that_the_command_line_uses() {
    let sources = Source::find("cli/src", "\"RONDEL_");
    let is_variable = |text: &String| text.starts_with("RONDEL_") && !text.contains(' ');
    let mut used = BTreeSet::from_iter(sources.iter().flat_map(Source::strings).filter(is_variable));
    used.retain(|name| KEYS.iter().all(|key| key.variable() != *name));

    assert_eq!(used, BTreeSet::from(VARIABLES.map(|(name, _)| name.to_owned())));
}

fn section(key: &Key) -> &str {
    key.name.split_once('.').unwrap().0
}

fn entry(key: &Key) -> String {
    let kind = key.kind.to_string().replace(" | ", "/");
    let default = match key.default {
        "" => String::new(),
        default => format!("; default `{default}`"),
    };
    wrap(&format!("* `{}` ({kind}{default}): {}", key.name, key.about), "  ")
}
