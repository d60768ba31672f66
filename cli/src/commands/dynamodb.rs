//! `rondel dynamodb`: administers tables through the admin API. DynamoDB's clients handle their definitions and items.

use super::{
    backup::TableImport,
    cluster::change,
    s3::{STATUS_TIMEOUT, get_within},
};
use crate::{irreversible, output::Output, rt, targets::AdminHosts};
use clap::Subcommand;
use rondel_admin::{
    api::dynamodb::{TablesEnabled, TablesOverview},
    releases::downgrade_notice,
};
use rondel_core::consensus::FORMAT_OF_DELIVERY;
use serde_json::json;

/// The subcommands of `rondel dynamodb`.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Enable DynamoDB's API in the cluster. All members must be up. This can't be undone
    #[command(after_help = downgrade_notice("Enabling DynamoDB's API", FORMAT_OF_DELIVERY))]
    Enable(AdminHosts),
    /// Show the tables, their sizes, and the lag of their streams and global indexes
    Status(AdminHosts),
    /// Import DynamoDB's JSON export into a table
    Import(TableImport),
}

/// Runs a `rondel dynamodb` subcommand.
pub(crate) fn run(command: Command, output: Output) -> anyhow::Result<()> {
    match command {
        Command::Enable(hosts) => {
            irreversible::confirm("DynamoDB's API stays enabled in this cluster", output)?;
            let enabled: TablesEnabled =
                rt::single_threaded()?.block_on(change(&hosts, "/v1/dynamodb/enable", &json!({})))?;
            Ok(output.report(&enabled)?)
        }
        Command::Status(hosts) => {
            let overview: TablesOverview =
                rt::single_threaded()?.block_on(get_within(&hosts, "/v1/dynamodb", STATUS_TIMEOUT))?;
            Ok(output.report(&overview)?)
        }
        Command::Import(import) => import.run(output),
    }
}
