//! Structured logs on standard error, as text or JSON lines.

use anyhow::Context as _;
use parking_lot::Mutex;
use rondel_admin::serve::LogFilter;
use rondel_app::{
    escape::{EscapedFields, EscapedLines},
    log_filter::with_aliases,
    log_queue::{self, QueuedLines},
};
use rondel_core::vnode::BoxError;
use rondel_node::config::{LogFormat, check_filter};
use std::{
    backtrace::Backtrace,
    io::{self, IsTerminal, Write},
    panic::{self, PanicHookInfo},
    sync::Arc,
};
use tracing::Metadata;
use tracing_subscriber::{
    EnvFilter, Registry,
    fmt::{self, MakeWriter},
    layer::SubscriberExt,
    registry, reload,
    util::SubscriberInitExt as _,
};

/// The aliases of modules outside core: see [`with_aliases`].
const ALIASES: &[(&str, &str)] = &[
    ("rondel_kv", "rondel_buckets"),
    ("rondel_server::door", "rondel_server::connection_limit"),
    ("rondel::serve", "rondel_server"),
    ("rondel::serve", "rondel_admin::serve"),
    ("rondel::admin_client", "rondel_admin::client"),
    ("rondel::rules", "rondel_admin::rules"),
    ("rondel::rates", "rondel_admin::rates"),
    ("rondel::config", "rondel_node::config"),
    ("rondel::commands::start", "rondel_node"),
    ("rondel::commands::start", "rondel_admin::serve::server"),
    ("rondel::commands::start::again", "rondel_node::shortage"),
    ("rondel::commands::start::sought", "rondel_node::probe"),
    ("rondel::commands::backup", "rondel_backup"),
    ("rondel::commands::backup::folder", "rondel_backup::directory"),
    ("rondel::commands::kv::import", "rondel_import"),
    ("rondel::commands::kv::record", "rondel_import::record"),
];

/// Sends this process's logs to standard error, and returns the means to change their filter.
///
/// # Errors
/// The filter does not parse, or logging was set up before.
pub(crate) fn start(format: LogFormat, filter: &str) -> anyhow::Result<Arc<dyn LogFilter>> {
    let (filtered, handle) = reload::Layer::new(parse_filter(filter)?);
    let logs = registry().with(filtered);
    // Reporting a failed write on standard error would panic once the terminal has hung up.
    let lines = fmt::layer().with_writer(LogWriter(format)).log_internal_errors(false);
    let started = if format == LogFormat::Json {
        logs.with(lines.json().flatten_event(true)).try_init()
    } else {
        let lines = lines.with_ansi(io::stderr().is_terminal()).with_target(false);
        logs.with(lines.fmt_fields(EscapedFields::default())).try_init()
    };
    started.context("cannot start logging")?;

    log_queue::start().context("cannot start logging")?;
    panic::set_hook(Box::new(log_panic));
    Ok(Arc::new(ReloadableFilter { handle, configured: filter.into(), current: Mutex::new(filter.into()) }))
}

struct LogWriter(LogFormat);

impl LogWriter {
    fn escaped(&self, out: impl Write + 'static) -> Box<dyn Write> {
        if self.0 == LogFormat::Json { Box::new(EscapedLines::new(out)) } else { Box::new(out) }
    }
}

impl MakeWriter<'_> for LogWriter {
    type Writer = Box<dyn Write>;

    fn make_writer(&self) -> Self::Writer {
        self.escaped(QueuedLines::default())
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self::Writer {
        // The audit log has its own thread and queue, in which a flood of other lines displaces no change.
        if event.target() == rondel_server::audit::LOG_TARGET {
            return self.escaped(io::stderr());
        }
        self.escaped(QueuedLines::for_event(event))
    }
}

struct ReloadableFilter {
    handle: reload::Handle<EnvFilter, Registry>,
    configured: String,
    current: Mutex<String>,
}

impl LogFilter for ReloadableFilter {
    fn current(&self) -> String {
        self.current.lock().clone()
    }

    fn check(&self, filter: &str) -> Result<(), BoxError> {
        Ok(check_filter(filter)?)
    }

    fn set(&self, filter: Option<&str>) {
        let filter = filter.unwrap_or(&self.configured);
        let mut current = self.current.lock();
        if parse_filter(filter).is_ok_and(|parsed| self.handle.reload(parsed).is_ok()) {
            filter.clone_into(&mut current);
            tracing::info!(target: log_queue::LOG_TARGET, filter, "the log level was set");
        }
    }
}

/// Replaces the default report of a panic, which may block for ever, and whose lines are not JSON.
fn log_panic(panic: &PanicHookInfo<'_>) {
    let location = panic.location().map(ToString::to_string);
    let backtrace = Backtrace::capture();
    tracing::error!(target: log_queue::LOG_TARGET, panic = panic.payload_as_str(), location, %backtrace, "a thread has panicked");
    // The process may be about to abort.
    log_queue::flush();
}

/// A filter such as `info` or `info,rondel_core::transport=debug`. It always passes the audit log.
///
/// # Errors
/// It does not parse.
pub(crate) fn parse_filter(filter: &str) -> anyhow::Result<EnvFilter> {
    check_filter(filter)?;
    let filter = EnvFilter::builder().parse(with_aliases(filter, ALIASES))?;
    let filter = filter.add_directive(format!("{}=info", rondel_server::audit::LOG_TARGET).parse()?);
    let filter = filter.add_directive(format!("{}=info", log_queue::LOG_TARGET).parse()?);
    // The S3 protocol library logs every missing key as an error, and signatures at the debug level.
    Ok(filter.add_directive("s3s=off".parse()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing::{Level, enabled, subscriber::with_default};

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
    fn no_filter_hides_the_audit_log() {
        for filter in ["warn", "off", "info,rondel=error", "info,rondel_audit=off"] {
            let subscriber = registry().with(parse_filter(filter).unwrap());
            assert!(with_default(subscriber, || enabled!(target: "rondel_audit", Level::INFO)), "{filter}");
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

    /// Expands to whether `filter` shows debug events of each target. A target must be a constant.
    macro_rules! shown {
        ($filter:expr, [$($target:literal),+ $(,)?]) => {
            with_default(registry().with(parse_filter($filter).unwrap()), || [$(enabled!(target: $target, Level::DEBUG)),+])
        };
    }

    /// Asserts that a directive for each of the `paths` shows the target at the same index, and no other.
    fn assert_each_selects_one<const N: usize>(paths: [&str; N], shown: impl Fn(&str) -> [bool; N]) {
        for (index, path) in paths.iter().enumerate() {
            assert_eq!(shown(&format!("info,{path}=debug")), std::array::from_fn(|at| at == index), "{path}");
        }
    }

    #[test]
    fn handoff_paths_select_the_mechanisms_in_their_own_modules() {
        let shown = |filter: &str| {
            shown!(
                filter,
                [
                    "rondel_replica::anti_entropy::exchange",
                    "rondel_replica::anti_entropy::compare",
                    "rondel_core::gc::tombstones::answering",
                    "rondel_core::gc::pruning",
                    "rondel_core::gc::stale_replica",
                    "rondel_replication::live",
                    "rondel_core::maintenance::timers",
                    "rondel_replica::reindex",
                    "rondel_core::maintenance::migrate",
                    "rondel_replica::handoff::hinted",
                    "rondel_replica::handoff::ownership",
                ]
            )
        };
        let paths = [
            "exchange",
            "compare",
            "settling",
            "forgetting",
            "returning",
            "links",
            "waking",
            "indexing",
            "renewing",
            "hints",
            "moving",
        ]
        .map(|module| format!("rondel_core::handoff::{module}"));
        assert_each_selects_one(paths.each_ref().map(String::as_str), shown);
        for all in ["rondel_core::handoff", "rondel_core::hand", "rondel_core"] {
            assert_eq!(shown(&format!("info,{all}=debug")), [true; 11], "{all}");
        }
        assert_eq!(shown("debug,rondel_core::handoff=info"), [false; 11]);
        assert_eq!(shown("rondel_core=debug,rondel_core::handoff=info"), [false; 11]);
    }

    #[test]
    fn paths_in_the_binary_select_the_libraries() {
        let shown = |filter: &str| {
            shown!(
                filter,
                [
                    "rondel_admin::serve::gate",
                    "rondel_node::starting",
                    "rondel_backup::create",
                    "rondel_import::rows"
                ]
            )
        };
        assert_each_selects_one(
            [
                "rondel::serve",
                "rondel::commands::start",
                "rondel::commands::backup",
                "rondel::commands::kv::import",
            ],
            shown,
        );
        assert_eq!(shown("info,rondel::commands=debug"), [false, true, true, true]);
        assert_eq!(shown("info,rondel::serve::gate=debug"), [true, false, false, false]);
        let shown = |filter: &str| {
            shown!(filter, ["rondel_node::probe", "rondel_node::shortage", "rondel_admin::serve::server"])
        };
        assert_eq!(shown("info,rondel::commands::start=debug"), [true; 3]);
        assert_eq!(shown("info,rondel::commands::start::sought=debug"), [true, false, false]);
        assert_eq!(
            shown("rondel::commands::start::again=info,rondel::commands::start=debug"),
            [true, false, true]
        );
    }

    #[test]
    fn the_more_specific_directive_wins_whichever_path_it_names() {
        let shown =
            |filter: &str| shown!(filter, ["rondel_core::gc::tombstones", "rondel_replication::live"]);
        assert_eq!(shown("rondel_core::handoff::links=info,rondel_core::handoff=debug"), [true, false]);
        assert_eq!(shown("rondel_core::handoff=debug,rondel_core::gc=info"), [false, true]);
        assert_eq!(shown("info,rondel_core::handoff::links::live=debug"), [false, true]);
    }
}
