//! `rondel config`: validates a configuration, prints its effective values, and describes the keys.

use crate::{
    config::{self, Flags},
    failure::{Advise, failure},
    output::{Output, Report, Table},
    rt,
};
use clap::{Args, Subcommand};
use rondel_core::node::Resources;
use rondel_node::config::{Config, ConfigPlace, KEYS, Key, Kind, Layers};
use serde::Serialize;
use std::{
    io::{self, Write},
    time::Duration,
};

/// What to do with the configuration.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Validate the configuration file, environment, flags and TLS files, and report every problem
    Check(Flags),
    /// Show every key's value and where it comes from
    Show(Flags),
    /// Describe the configuration keys: type, default and meaning
    Describe(Describe),
}

/// What to describe.
#[derive(Args, Debug)]
pub(crate) struct Describe {
    /// A key or a section [default: all keys]
    key: Option<String>,
}

/// Runs the command.
pub(crate) fn run(command: Command, output: Output) -> anyhow::Result<()> {
    match command {
        Command::Check(flags) => check(&flags, output),
        Command::Show(flags) => show(&flags, output),
        Command::Describe(options) => describe(&options, output),
    }
}

fn check(flags: &Flags, output: Output) -> anyhow::Result<()> {
    let config = Config::from_layers(config::read(flags)?).advise(|| {
        "fix these settings; `rondel config describe` shows the valid values of each key".into()
    })?;
    config.check_tls(Duration::from_millis(rt::unix_ms())).advise(|| {
        "correct the files that tls.cert, tls.key, tls.client_ca and tls.client_crl name".into()
    })?;
    config.load_webhooks(rondel_import::read_text)?;
    config.load_s3_remotes(rondel_import::read_text)?;
    if let Some(file) = config.s3_key_file(rondel_import::read_text) {
        file.read().advise(|| {
            "copy the cluster's key file to s3.key_file, or create the first one with `rondel s3 key generate`".into()
        })?;
    }

    config.warnings.iter().for_each(|warning| output.warn(warning));
    Ok(output.report(&CheckReport { ok: true })?)
}

fn show(flags: &Flags, output: Output) -> anyhow::Result<()> {
    let mut layers = config::read(flags)?;
    layers.size_for(Resources::detect());

    output.report(&ConfigReport { keys: KEYS.iter().flat_map(|key| shown(key, &layers)).collect() })?;
    for problem in layers.problems() {
        output.note(format!("ignored as invalid: {problem}"));
    }
    Ok(())
}

fn shown(key: &Key, layers: &Layers) -> Vec<ShownKey> {
    let shown = |name: String| {
        let (value, place) = match layers.get(&name) {
            Some((_, place)) if matches!(key.kind, Kind::Secret | Kind::Url | Kind::Urls) => {
                (Some("(secret)".into()), place.clone())
            }
            Some((value, place)) => (Some(value.to_string()), place.clone()),
            None => (None, ConfigPlace::Default),
        };
        ShownKey { key: name, value, from: place }
    };
    layers.names_of(key).into_iter().map(shown).collect()
}

fn describe(options: &Describe, output: Output) -> anyhow::Result<()> {
    let wanted = options.key.as_deref().unwrap_or_default();
    let matches = |key: &&Key| {
        wanted.is_empty()
            || key.name == wanted
            || key.name.strip_prefix(wanted).is_some_and(|rest| rest.starts_with('.'))
    };
    let keys = KEYS.iter().filter(matches).map(KeyDescription::new).collect::<Vec<_>>();
    if keys.is_empty() {
        return Err(failure(
            format!("there is no key or section `{wanted}`"),
            "run `rondel config describe` for all of them",
        ));
    }
    Ok(output.report(&Description { keys })?)
}

#[derive(Serialize)]
struct CheckReport {
    ok: bool,
}

impl Report for CheckReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "the configuration is valid")
    }
}

#[derive(Serialize)]
struct ConfigReport {
    keys: Vec<ShownKey>,
}

#[derive(Serialize)]
struct ShownKey {
    key: String,
    value: Option<String>,
    from: ConfigPlace,
}

impl Report for ConfigReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut table = Table::new(["KEY", "VALUE", "FROM"]);
        for key in &self.keys {
            let value = key.value.clone().unwrap_or_else(|| "-".into());
            table.row([key.key.clone(), value, key.from.to_string()]);
        }
        table.write(out)
    }
}

#[derive(Serialize)]
struct Description {
    keys: Vec<KeyDescription>,
}

#[derive(Serialize)]
struct KeyDescription {
    key: &'static str,
    kind: String,
    default: Option<&'static str>,
    variable: String,
    about: &'static str,
}

impl KeyDescription {
    fn new(key: &Key) -> Self {
        Self {
            key: key.name,
            kind: key.kind.to_string(),
            default: (!key.default.is_empty()).then_some(key.default),
            variable: key.variable(),
            about: key.about,
        }
    }
}

impl Report for Description {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut section = "";
        for key in &self.keys {
            let (of, name) = key.key.split_once('.').unwrap_or(("", key.key));
            if of != section {
                section = of;
                writeln!(out, "[{section}]")?;
            }
            let default = key.default.map_or_else(|| "none".into(), |default| format!("`{default}`"));
            writeln!(out, "  {name}: {}; default {default}; ${}", key.kind, key.variable)?;
            writeln!(out, "      {}", key.about)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Format;

    #[test]
    fn an_unknown_section_is_refused() {
        let options = Describe { key: Some("lisen".into()) };
        assert!(describe(&options, Output::new(Format::Text)).unwrap_err().to_string().contains("`lisen`"));
    }

    #[test]
    fn a_secret_is_not_shown() {
        let mut layers = Layers::defaults();
        layers.assignment("cluster.join=hunter2");
        let key = KEYS.iter().find(|key| key.name == "cluster.join").unwrap();
        assert_eq!(shown(key, &layers)[0].value.as_deref(), Some("(secret)"));
    }

    #[test]
    fn the_description_names_every_key_under_its_section() {
        let mut out = Vec::new();
        Description { keys: KEYS.iter().map(KeyDescription::new).collect() }.text(&mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        assert_eq!(text.matches("[listen]").count(), 1);
        assert!(
            text.contains("  admin: address:port; default `127.0.0.1:8093`; $RONDEL_LISTEN_ADMIN"),
            "{text}"
        );
    }
}
