//! The services of one node, assembled as `rondel-node` does.

use super::{ServiceMutant, tasks::Probe, workloads::Failure};
use metrics::NoopRecorder;
use rondel_core::{Cluster, mutant::Mutants, node::Builder};
use rondel_dt::DtVnode;
use rondel_kv::{ConsistentObject, KvVnode, VnodeConfig};
use rondel_search::Search;
use rondel_server::{backup::Backups, links::CarriesBuckets, services::ServiceRegistry};
use rondel_spool::Spool;
use std::{sync::Arc, time::Duration};
use tokio::sync::oneshot;

/// The clients of one process of a node.
pub(super) struct Node {
    pub(super) number: u32,
    pub(super) cluster: Cluster,
    pub(super) kv: rondel_kv::Client,
    pub(super) dt: rondel_dt::Client,
    pub(super) s3: rondel_s3::Store,
    pub(super) search: Search,
    pub(super) backups: Backups,
}

impl Node {
    pub(super) fn add_vnodes(builder: Builder, mutants: Mutants) -> Builder {
        let builder = builder.service::<KvVnode>(VnodeConfig { mutants }).service::<DtVnode>(());
        rondel_s3::add_services(builder.register::<ConsistentObject>())
            .task::<Probe>()
            .transactions()
            .call_logs()
    }

    /// Starts the services' background work. Call it once per process.
    pub(super) fn start(number: u32, cluster: Cluster, mutant: Option<ServiceMutant>) -> Self {
        let kv = rondel_kv::Client::new(&cluster, rondel_kv::Config::default());
        let dt = rondel_dt::Client::new(&cluster, rondel_dt::Config::default());
        let spool = Spool::new(cluster.env(), cluster.data_dir(), 0, &NoopRecorder);
        let s3 = rondel_s3::Store::start_with_spool(&cluster, s3_config(mutant), spool);
        let search_config = rondel_search::Config { recorder: Arc::new(NoopRecorder), disk_reserve_bytes: 0 };
        let search = Search::start(&cluster, search_config);

        let registry = ServiceRegistry::new(&cluster, kv.clone()).with_s3(s3.clone());
        cluster.keep_links(Arc::new(CarriesBuckets::from_registry(&registry)));
        let mut backups = Backups::from_registry(&registry);
        if let Some(ServiceMutant::Restore(mutant)) = mutant {
            backups = backups.with_mutant(mutant);
        }
        Self { number, cluster, kv, dt, s3, search, backups }
    }

    /// Runs a request as a task of this node, so that it dies with the node and outlives its sender.
    pub(super) async fn call<T: Send + 'static>(
        &self,
        request: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Result<T, Failure> {
        let (respond, response) = oneshot::channel();
        self.cluster.env().spawn("client", async move { drop(respond.send(request.await)) });
        response.await.unwrap_or_else(|_| Err(Failure::Unknown("the node has died".into())))
    }
}

/// Gives small objects several chunks and parts, and makes the collector race with readers and writers.
fn s3_config(mutant: Option<ServiceMutant>) -> rondel_s3::Config {
    rondel_s3::Config {
        chunk_bytes: 512,
        inline_bytes: 256,
        part_bytes_min: 100,
        keep_replaced: Duration::from_secs(1),
        mutant: match mutant {
            Some(ServiceMutant::S3(mutant)) => Some(mutant),
            _ => None,
        },
        ..rondel_s3::Config::default()
    }
}
