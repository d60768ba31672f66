//! `rondel cluster confirm-move`, `confirm-copy` and `confirm-time`: facts that only an operator can know.

use super::cluster::{Confirmation, change, unsupported_release};
use crate::{irreversible, output::Output, rt, targets::AdminHosts};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

#[derive(Subcommand, Debug)]
pub(crate) enum ConfirmationCommand {
    /// Confirm that the cluster has moved and no longer runs elsewhere, so that its links and deliveries resume
    #[command(name = "confirm-move")]
    Move(AdminHosts),
    /// Confirm that the cluster is a copy of another: it drops its links, and the original keeps them
    #[command(name = "confirm-copy")]
    Copy(CopyOptions),
    /// Confirm that the clocks are right after an outage, so that data expires by them at once
    #[command(name = "confirm-time")]
    Time(AdminHosts),
}

#[derive(Args, Debug)]
pub(crate) struct CopyOptions {
    /// Also resume deliveries to the webhooks and S3 remotes in the nodes' configuration. Replace those of the original first
    #[arg(long)]
    deliver: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

impl ConfirmationCommand {
    pub(super) async fn run(self, output: Output) -> anyhow::Result<()> {
        let (name, hosts, body, done) = match self {
            Self::Move(hosts) => {
                irreversible::confirm(
                    "linked clusters, S3 remotes and webhooks will receive this cluster's writes and deletes",
                    output,
                )?;
                (
                    "confirm-move",
                    hosts,
                    json!({}),
                    "the cluster has moved, and resumes its links and deliveries",
                )
            }
            Self::Copy(CopyOptions { deliver, hosts }) => {
                let step = match deliver {
                    true => {
                        "this cluster keeps no link of its original, and sends its writes and deletes to the webhooks and S3 \
                             remotes that its nodes' configuration now names"
                    }
                    false => "this cluster drops the links that it has from its original",
                };
                irreversible::confirm(step, output)?;
                let done = match deliver {
                    true => "the cluster is a copy, and delivers to its configured targets",
                    false => "the cluster is a copy, and holds its deliveries until you add --deliver",
                };
                ("confirm-copy", hosts, json!({ "deliver": deliver }), done)
            }
            Self::Time(hosts) => {
                irreversible::confirm("the cluster deletes all data that has expired by its clocks", output)?;
                ("confirm-time", hosts, json!({ "unix_ms": rt::unix_ms() }), "the time is confirmed")
            }
        };

        let confirmed = change::<Value>(&hosts, &format!("/v1/cluster/{name}"), &body).await;
        confirmed.map_err(|error| unsupported_release(error, name))?;
        Ok(output.report(&Confirmation { done })?)
    }
}
