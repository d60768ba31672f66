//! `--routing owners`: sends the load through the ring-aware client instead of fixed connections.

use super::{BenchArgs, timeout};
use crate::{commands::kv::Overwrite, failure::failure, output::message};
use rondel_client::{Client, ConnectionError, Options, RetryPolicy};
use rondel_proto::riak::{
    Coded,
    messages::{RpbPutReq, RpbPutResp},
};

/// Which servers receive the requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Routing {
    /// Each connection stays with one of --hosts
    Seeds,
    /// Each request goes to an owner of its key; --hosts only supply the ring
    Owners,
}

/// A ring-aware client that makes one attempt per request, so that every failure is counted.
#[derive(Debug, Clone)]
pub(super) struct Routed(Client);

impl Routed {
    /// Fetches the ring and connects to the members. Fails if that would measure the seeds instead.
    pub(super) async fn connect(args: &BenchArgs) -> anyhow::Result<Self> {
        let options = Options {
            timeout: timeout(args),
            connections: args.connections as usize,
            spread: true,
            persistence: RetryPolicy { attempts: 1, despite_refusals: false },
        };
        let client = Client::with_login(&args.hosts, options, args.login.as_ref())
            .with_routing(rondel_client::Routing::Owners);
        let status = client.connect_to_owners().await.map_err(|error| {
            failure(
                format!("cannot fetch the ring: {}", message(&error.into())),
                "--routing owners needs a release that hands out its ring, and the permission riak_kv.get_preflist on any",
            )
        })?;
        if status.connected == 0 {
            return Err(failure(
                "no member can be reached at the address that it advertises",
                "set advertise.pb on the nodes, or leave out --routing owners",
            ));
        }
        Ok(Self(client))
    }

    /// Returns how many requests so far were sent to an owner, and how many were sent in all.
    pub(super) fn counts(&self) -> (u64, u64) {
        let status = self.0.routing_status();
        (status.to_owners, status.to_owners + status.to_seeds)
    }

    pub(super) async fn call<A: Coded>(&self, request: &impl Coded) -> Result<A, ConnectionError> {
        self.0.call(request).await.map_err(|error| error.cause)
    }

    /// Reads the key and writes it again, after a conflict in a consistent bucket. A seed does both.
    pub(super) async fn overwrite(&self, request: &RpbPutReq) -> Result<RpbPutResp, ConnectionError> {
        let put =
            self.0.converse(async |connection, _| Overwrite::default().attempt(connection, request).await);
        put.await.map_err(|error| error.cause)
    }
}
