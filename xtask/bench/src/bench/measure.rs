//! One run against one cluster: its throughput, its latency, and its cost until the nodes are idle.

use super::{
    client::{Latency, Load, Report, Run},
    clock,
    cluster::Cluster,
    process::Usage,
    samples::{self, Sample, Samples},
};
use anyhow::{Context, ensure};
use std::{collections::BTreeMap, path::Path, time::Duration};

/// The nodes are idle when together they use less than this share of one CPU.
const REST_SHARE: f64 = 0.1;
/// The window over which idleness is measured.
const REST_WINDOW: Duration = Duration::from_millis(500);
/// The longest wait for the nodes to become idle.
const REST_WITHIN: Duration = Duration::from_secs(20);

/// The results of one run.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Figures {
    pub(crate) ops_per_s: f64,
    /// The latencies of gets and then puts, omitting a kind that the load did not include.
    pub(crate) latency_ms: Vec<Latency>,
    /// CPU time of all nodes per operation, from the start of the measurement until they were idle.
    pub(crate) nodes_cpu_us: f64,
    /// CPU time of the client per operation.
    pub(crate) client_cpu_us: f64,
    /// Bytes written to disk by all nodes per operation.
    pub(crate) written_bytes: f64,
    /// Mean resident memory of a node at the end of the run.
    pub(crate) resident_bytes: f64,
    /// The share of the machine's CPUs that other processes used, from 0 to 1.
    pub(crate) others_share: f64,
    /// Errors and anomalies, with their counts.
    pub(crate) faults: BTreeMap<String, u64>,
}

/// Runs a load to completion and waits until the nodes are idle.
///
/// # Errors
/// The client fails, a node ends, or nothing was answered.
pub(crate) async fn measure(client: &Path, cluster: &Cluster, load: Load) -> anyhow::Result<Figures> {
    let run = Run::start(client, &cluster.hosts, load)?;
    observe(&cluster.pids, run.pid, run.report()).await
}

/// Measures arbitrary node processes under the load that the process `client` generates.
pub(super) async fn observe(
    nodes: &[u32],
    client: u32,
    load: impl Future<Output = anyhow::Result<Report>>,
) -> anyhow::Result<Figures> {
    let mut samples = Samples::default();
    let report = tokio::select! {
        biased;
        report = load => report?,
        failed = keep_sampling(&mut samples, nodes, client) => return Err(failed),
    };
    rest(nodes).await?;
    let nodes_at_rest = Usage::of_all(nodes)?;
    let (from, to) = report.window();
    let processors = std::thread::available_parallelism()?.get();
    let (from, to) = (samples.at(from), samples.at(to));
    let (from, to) = from.zip(to).context("the run was too short for a sample of its processes")?;
    ensure!(report.ops() > 0, "not one request was answered: {:?}", report.faults());
    Ok(figures(&report, [from, to], nodes_at_rest, nodes.len(), processors))
}

/// Samples until something fails.
async fn keep_sampling(samples: &mut Samples, nodes: &[u32], client: u32) -> anyhow::Error {
    loop {
        if let Err(error) = samples.take(clock::unix_time(), nodes, client) {
            return error.context("a node has ended under the load");
        }
        clock::sleep(samples::EVERY).await;
    }
}

/// Waits until the nodes are idle.
pub(super) async fn rest(nodes: &[u32]) -> anyhow::Result<()> {
    let give_up = clock::now() + REST_WITHIN;
    let (mut at, mut cpu) = (clock::now(), Usage::of_all(nodes)?.cpu);
    while at < give_up {
        clock::sleep(REST_WINDOW).await;
        let (before, used_before) = (at, cpu);
        (at, cpu) = (clock::now(), Usage::of_all(nodes)?.cpu);
        let used = cpu.saturating_sub(used_before);
        if used < at.saturating_duration_since(before).mul_f64(REST_SHARE) {
            return Ok(());
        }
    }
    Ok(())
}

fn figures(
    report: &Report,
    [from, to]: [Sample; 2],
    at_rest: Usage,
    nodes: usize,
    processors: usize,
) -> Figures {
    let ops = report.ops() as f64;
    let us_per_op = |time: Duration| time.as_secs_f64() * 1e6 / ops;
    let machine = to.machine.saturating_sub(from.machine);
    let client = to.client.saturating_sub(from.client);
    let others = machine.saturating_sub(client).saturating_sub(to.nodes.cpu.saturating_sub(from.nodes.cpu));
    let capacity = to.at.saturating_sub(from.at).as_secs_f64() * processors as f64;
    Figures {
        ops_per_s: report.ops_per_s,
        latency_ms: report.latencies().collect(),
        nodes_cpu_us: us_per_op(at_rest.cpu.saturating_sub(from.nodes.cpu)),
        client_cpu_us: us_per_op(client),
        written_bytes: at_rest.written_bytes.saturating_sub(from.nodes.written_bytes) as f64 / ops,
        resident_bytes: at_rest.resident_bytes as f64 / nodes as f64,
        others_share: others.as_secs_f64() / capacity.max(f64::EPSILON),
        faults: report.faults(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::client::{LoadSummary, RequestStats};

    #[test]
    fn what_the_nodes_do_after_the_last_answer_is_a_part_of_its_cost() {
        let latency_ms = Some(Latency { p50: 1.0, p99: 2.0, p99_9: 3.0 });
        let kind = |ops, latency_ms| RequestStats { ops, notfound: 0, errors: BTreeMap::new(), latency_ms };
        let report = Report {
            ops_per_s: 500.0,
            gets: kind(0, None),
            puts: kind(1000, latency_ms),
            load: LoadSummary { measured_from_unix_ms: 10_000, seconds: 2, not_started: 0 },
        };
        let sample = |at, cpu_ms, client_ms, machine_ms| Sample {
            at: Duration::from_secs(at),
            nodes: Usage { cpu: Duration::from_millis(cpu_ms), written_bytes: cpu_ms, ..Usage::default() },
            client: Duration::from_millis(client_ms),
            machine: Duration::from_millis(machine_ms),
        };
        let window = [sample(10, 100, 50, 1000), sample(12, 300, 100, 2250)];
        let at_rest = Usage {
            cpu: Duration::from_millis(400),
            written_bytes: 5100,
            resident_bytes: 600,
            ..Usage::default()
        };
        let figures = figures(&report, window, at_rest, 3, 2);
        assert_eq!((figures.nodes_cpu_us, figures.client_cpu_us), (300.0, 50.0));
        assert_eq!((figures.written_bytes, figures.resident_bytes), (5.0, 200.0));
        assert_eq!(figures.others_share, 0.25);
        assert_eq!((figures.latency_ms.len(), figures.faults.len()), (1, 0));
    }
}
