//! `rondel dynamodb`: administers tables through the admin API. DynamoDB's clients handle their definitions and items.

use super::{
    backup::TableImport,
    cluster::change,
    s3::{STATUS_TIMEOUT, get_within},
};
use crate::{irreversible, output::Output, rt, targets::AdminHosts};
use clap::Subcommand;
use rondel_admin::api::dynamodb::{SetTableOwner, TablesEnabled, TablesOverview};
use serde_json::json;

/// The subcommands of `rondel dynamodb`.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Enable DynamoDB's API in the cluster. All members must be up. This can't be undone
    Enable(AdminHosts),
    /// Show the tables, their owners and sizes, and the lag of their streams and global indexes
    Status(AdminHosts),
    /// Give a table, with all of its items, to another user
    SetOwner {
        /// The table
        table: String,
        /// The new owner
        user: String,
        #[command(flatten)]
        hosts: AdminHosts,
    },
    /// Import DynamoDB's JSON export, or the output of a scan, into a table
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
        Command::SetOwner { table, user, hosts } => {
            let request = SetTableOwner::new(table, user);
            let done: SetTableOwner =
                rt::single_threaded()?.block_on(change(&hosts, "/v1/dynamodb/set-owner", &request))?;
            Ok(output.report(&done)?)
        }
        Command::Import(import) => import.run(output),
    }
}
