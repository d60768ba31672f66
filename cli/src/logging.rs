//! Structured logs on standard error, as text or JSON lines.

use rondel_node::config::{LogFormat, check_filter};
use std::io::{self, IsTerminal};
use tracing_subscriber::EnvFilter;

/// Parts of modules that are crates of their own: a filter for the module holds for the crate, too.
const CRATES: &[(&str, &str)] = &[
    // module, crate
    ("rondel_core::env", "rondel_env"),
    ("rondel_core::store", "rondel_store"),
    ("rondel_kv", "rondel_buckets"),
    ("rondel::serve", "rondel_server"),
    ("rondel::serve", "rondel_admin::serve"),
];

/// Sends this process's logs to standard error.
///
/// # Errors
/// The filter does not parse, or logging was set up before.
pub(crate) fn start(format: LogFormat, filter: &str) -> anyhow::Result<()> {
    let filter = parse_filter(filter)?;
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(io::stderr);
    let started = match format {
        LogFormat::Json => builder.json().flatten_event(true).try_init(),
        _ => builder.with_ansi(io::stderr().is_terminal()).with_target(false).try_init(),
    };
    started.map_err(|error| anyhow::anyhow!("cannot start logging: {error}"))
}

/// A filter such as `info` or `info,rondel_core::transport=debug`.
///
/// # Errors
/// It does not parse.
pub(crate) fn parse_filter(filter: &str) -> anyhow::Result<EnvFilter> {
    check_filter(filter)?;
    Ok(EnvFilter::builder().parse(with_crates(filter))?)
}

/// A filter with what it says of modules said of their [`CRATES`], where it does not say otherwise itself.
fn with_crates(filter: &str) -> String {
    let mut parts = Vec::new();
    // The fields of a span may have commas between them.
    for part in filter.split(',').map(str::trim).filter(|part| !part.contains(['{', '}'])) {
        let (target, rest) = part.split_at(part.find(['=', '[']).unwrap_or(0));
        for (module, its_crate) in CRATES.iter().filter(|_| !target.is_empty()) {
            let inside = target.strip_prefix(module).filter(|path| path.is_empty() || path.starts_with("::"));
            let is_around = module.starts_with(target) && !its_crate.starts_with(target);
            if let Some(path) = inside.or(is_around.then_some("")) {
                parts.push((target.len(), format!("{its_crate}{path}{rest}")));
            }
        }
    }
    // Of two that are about the same, the later one counts.
    parts.sort_by_key(|(target_len, _)| *target_len);
    parts.into_iter().map(|(_, part)| part).chain([filter.to_owned()]).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing::{Level, enabled, subscriber::with_default};
    use tracing_subscriber::{layer::SubscriberExt, registry};

    #[test]
    fn levels_and_lists_are_filters_and_nonsense_is_not() {
        assert!(parse_filter("info").is_ok());
        assert!(parse_filter("warn,rondel_core=debug").is_ok());
        for wrong in ["rondel_core=loud", "inf", "info,rondel_core", ""] {
            let error = parse_filter(wrong).unwrap_err().to_string();
            assert!(error.contains(&format!("`{wrong}`")), "{error}");
        }
    }

    #[test]
    fn what_is_said_of_a_module_holds_for_its_crates() {
        let shows = |filter: &str| {
            with_default(registry().with(parse_filter(filter).unwrap()), || {
                [
                    enabled!(target: "rondel_kv::get", Level::DEBUG),
                    enabled!(target: "rondel_buckets::props::change", Level::DEBUG),
                    enabled!(target: "rondel_server::pbc::connection", Level::DEBUG),
                ]
            })
        };
        let shows_core = |filter: &str| {
            with_default(registry().with(parse_filter(filter).unwrap()), || {
                [
                    enabled!(target: "rondel_env::production", Level::DEBUG),
                    enabled!(target: "rondel_store::log_store", Level::DEBUG),
                ]
            })
        };
        assert_eq!(shows_core("info,rondel_core=debug"), [true, true]);
        assert_eq!(shows_core("info,rondel_core::env=debug"), [true, false]);
        assert_eq!(shows_core("info,rondel_core::store::log_store=debug"), [false, true]);
        assert_eq!(shows_core("info,rondel_core::transport=debug"), [false, false]);
        assert_eq!(shows("info"), [false, false, false]);
        assert_eq!(shows("info,rondel=debug"), [true, true, true]);
        assert_eq!(shows("info,rondel_kv=debug"), [true, true, false]);
        assert_eq!(shows("info,rondel_kv::props=debug"), [false, true, false]);
        assert_eq!(shows("info,rondel::serve::pbc=debug"), [false, false, true]);
        assert_eq!(shows("rondel_kv::props=info,rondel_kv=debug"), [true, false, false]);
        assert_eq!(shows("rondel_buckets=info,rondel_kv=debug"), [true, false, false], "it says so itself");
    }
}
