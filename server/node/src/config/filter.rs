//! Validates log filters, such as the value of `log.level`.

use tracing_subscriber::{EnvFilter, filter::LevelFilter};

/// A log filter is malformed.
#[derive(Debug, thiserror::Error)]
#[error(
    "`{filter}` is not a log level (error, warn, info, debug, trace) or a list such as `info,rondel_core=debug`{}",
    cause.as_ref().map(|cause| format!(": {cause}")).unwrap_or_default()
)]
pub struct FilterError {
    filter: String,
    cause: Option<String>,
}

/// Checks that `filter` is a level such as `info`, or a list such as `info,rondel_core::transport=debug`.
///
/// # Errors
/// The filter does not parse, or has a bare word that is no level.
pub fn check_filter(filter: &str) -> Result<(), FilterError> {
    let wrong = |cause| FilterError { filter: filter.to_owned(), cause };
    // A misspelt level would be taken for the name of a module, and nothing would be logged.
    let is_level = |part: &str| !part.is_empty() && part.parse::<LevelFilter>().is_ok();
    if !filter.split(',').all(|part| part.contains(['=', '[']) || is_level(part.trim())) {
        return Err(wrong(None));
    }
    EnvFilter::builder().parse(filter).map(drop).map_err(|error| wrong(Some(error.to_string())))
}
