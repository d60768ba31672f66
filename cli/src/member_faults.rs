//! Adds the unhealthy members to the error of a request that a node could not serve.
//!
//! The node's own message can't name them, because Riak's clients compare it with Riak's texts.

use crate::{credentials, failure, output, rt};
use rondel_client::Connection;
use std::time::Duration;

/// The command has failed already, and must not wait long for a better message.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Asks the node that has refused the request for the cause. Returns any other error unchanged.
pub(crate) fn explain(error: anyhow::Error) -> anyhow::Error {
    let Some(host) = failure::refused_by(&error) else { return error };
    let Ok(Some(faults)) = ask(host) else { return error };

    let message = format!("{} ({faults})", output::message(&error));
    failure::failure_of(failure::kind(&error), message, failure::advice(&error).unwrap_or_default())
}

fn ask(host: &str) -> anyhow::Result<Option<String>> {
    let login = credentials::login()?;
    rt::single_threaded()?.block_on(async {
        let mut connection = Connection::connect_as(host, TIMEOUT, login.as_ref()).await?;
        Ok(connection.member_faults().await?)
    })
}
