//! Simulated nodes that run the services of a real node. The benchmark `request_path` measures them too.

use crate::pb_client::PORT;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};
use rondel_access::Access;
use rondel_core::{
    Cluster,
    node::Builder,
    testing::{Link, Shape, Sim, TestCluster},
};
use rondel_dt::DtVnode;
use rondel_dynamodb::TableStore;
use rondel_kv::{Client, ConsistentObject, KvVnode, VnodeConfig};
use rondel_search::Search;
use rondel_server::{
    Guard, NodeServices,
    admission::SlowLog,
    audit::Audit,
    interfaces::{ListenerContext, Serve},
    links::CarriesBuckets,
    tls::{Tls, TlsFiles},
};
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;

/// The last replica of a put has answered by then.
pub(crate) const DRAIN: Duration = Duration::from_millis(20);
pub(crate) const MINUTE: Duration = Duration::from_secs(60);

/// Runs a scenario on an empty cluster that has finished the work of its start.
pub(crate) fn simulate<T>(
    nodes: u32,
    anti_entropy_interval: Duration,
    scenario: impl AsyncFnOnce(&TestCluster, &[ListenerContext<'_>]) -> T,
) -> T {
    let sim = Sim::new(1);
    sim.net().set_links(Link::perfect());
    let recorder = Arc::new(PrometheusBuilder::new().build_recorder());
    let application = {
        let recorder = recorder.clone();
        move |builder: Builder| add_vnodes(builder.recorder(recorder.clone()))
    };
    let cluster = TestCluster::with_config(&sim, Shape::of(nodes), application, move |_, config| {
        config.exchange_every = anti_entropy_interval;
    });

    sim.run_until(async {
        cluster.form().await;
        let mut contexts = Vec::new();
        for node in cluster.nodes() {
            // Random stalls of a disk would change how much background work falls into a phase.
            sim.disk(node).set_slowness(0.01);
            contexts.push(serve(&cluster.node(node).await, &recorder));
        }

        // The phases then begin and end between two runs of the jobs that run once a minute.
        sim.sleep(MINUTE * 3 / 2).await;
        scenario(&cluster, &contexts).await
    })
}

/// Adds the vnodes of `rondel-node`, except that of the admin listener.
fn add_vnodes(builder: Builder) -> Builder {
    let builder = builder
        .service::<KvVnode>(VnodeConfig::default())
        .service::<DtVnode>(())
        .register::<ConsistentObject>()
        .transactions()
        .call_logs();
    rondel_dynamodb::add_services(rondel_access::counting(rondel_s3::add_services(builder)))
}

/// Starts the services and the Protocol Buffers listener as `rondel-node` does, with its metrics and its slow log.
fn serve<'a>(cluster: &Cluster, recorder: &'a Arc<PrometheusRecorder>) -> ListenerContext<'a> {
    let env = cluster.env();
    let access = Access::new(cluster, false);
    let tls = Tls::new(env, TlsFiles::default(), Vec::new(), &**recorder);
    let audit = Audit::new(env, None, &**recorder).unwrap();
    let slow_log = SlowLog::new(cluster, Duration::from_millis(500), &**recorder);
    let guard =
        Guard::new(env, access.clone(), tls, audit, &[]).with_recorder(&**recorder).with_slow_log(slow_log);

    let s3_config = rondel_s3::Config { recorder: recorder.clone(), ..rondel_s3::Config::default() };
    let search_config = rondel_search::Config { recorder: recorder.clone(), disk_reserve_bytes: 0 };
    let mut node = NodeServices::new(cluster, Client::new(cluster, rondel_kv::Config::default()), guard);
    node.search = Some(Search::start(cluster, search_config));
    node.registry = node
        .registry
        .with_s3(rondel_s3::Store::start(cluster, s3_config))
        .with_tables(TableStore::start(cluster, &**recorder));
    rondel_server::cleanup::start(&node.registry, access.clone());
    cluster.keep_links(Arc::new(CarriesBuckets::from_registry(&node.registry).with_access(access)));

    let context = ListenerContext::new(Arc::new(node), &**recorder, Arc::new(String::new), 100);
    listen(&context, PORT, rondel_server::pbc::open_with(&context));
    context
}

pub(crate) fn listen(context: &ListenerContext<'_>, port: u16, serve: Serve) {
    let env = context.node.cluster.env();
    let listener = env.listen(([0, 0, 0, 0], port).into()).unwrap();
    env.spawn("clients", async move {
        let (_stop, stopped) = watch::channel(false);
        serve(listener, stopped).await;
    });
}
