//! Injects one fault after the other into a cluster.

use super::cluster::{Cluster, NODES, name};
use crate::bench::clock;
use anyhow::{Context, ensure};
use nix::sys::signal::Signal;
use std::{ops::Range, time::Duration};

/// How long a fault lasts, in milliseconds. Some are shorter than failure detection, and some outlast requests.
const FAULT_MS: Range<u64> = 1_000..8_000;
/// The pause before each fault, in milliseconds.
const PAUSE_MS: Range<u64> = 1_000..4_000;

/// A fault, with the number of nodes that it affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// Kills nodes, and restarts them.
    Kill(usize),
    /// Stops nodes with SIGSTOP, and resumes them.
    Pause(usize),
    /// Separates nodes from the others.
    Partition(usize),
    /// Drops the datagrams that nodes send to the others, but not those that they receive.
    OneWayPartition(usize),
    /// Separates two nodes from the others, except for one that reaches both sides.
    Bridge,
    /// Kills a node, deletes its data, and lets it rejoin.
    Wipe,
    /// Adds a node. Its handoff may overlap the next faults.
    Join,
    /// Doubles the number of partitions.
    Split,
}

/// The faults that repeat, in order. A short run has each of the main kinds.
const CYCLE: [Fault; 9] = [
    Fault::Kill(1),
    Fault::Partition(2),
    Fault::Pause(1),
    Fault::OneWayPartition(1),
    Fault::Kill(2),
    Fault::Bridge,
    Fault::Pause(2),
    Fault::Partition(1),
    Fault::Kill(NODES),
];

/// Injects faults for at least `duration` and until `may_end`, and returns their number. All nodes are up and connected
/// afterwards.
///
/// The faults in `once` interrupt the cycle at equal distances. `may_end` is awaited before each fault, and can delay it.
pub(super) async fn inject(
    cluster: &mut Cluster,
    duration: Duration,
    seed: u64,
    once: &[Fault],
    may_end: impl AsyncFn() -> bool,
) -> anyhow::Result<usize> {
    let began = clock::now();
    let distance = duration / u32::try_from(once.len() + 1)?;
    let mut scheduled = (1..).zip(once).peekable();
    let mut random = fastrand::Rng::with_seed(seed);
    let mut cycled = 0;

    while !may_end().await || began.elapsed() < duration || scheduled.peek().is_some() {
        clock::sleep(Duration::from_millis(random.u64(PAUSE_MS))).await;
        cluster.check_running()?;
        let fault = match scheduled.next_if(|(number, _)| began.elapsed() >= distance * *number) {
            Some((_, fault)) => *fault,
            None => {
                cycled += 1;
                CYCLE[(cycled - 1) % CYCLE.len()]
            }
        };

        let mut nodes = Vec::from_iter(0..cluster.members);
        random.shuffle(&mut nodes);
        let (affected, others) = nodes.split_at(fault.nodes().min(nodes.len()));
        let lasts = Duration::from_millis(random.u64(FAULT_MS));
        let names = affected.iter().map(|node| name(*node)).collect::<Vec<_>>().join(", ");
        let label = match affected {
            [] => format!("{fault:?}"),
            _ => format!("{fault:?} of {names} for {lasts:.1?}"),
        };
        println!("{:>6.1} s  {label}", began.elapsed().as_secs_f64());
        fault.apply(cluster, affected, others, lasts).await.context(label)?;
    }
    Ok(cycled + once.len())
}

impl Fault {
    fn nodes(self) -> usize {
        match self {
            Self::Kill(nodes)
            | Self::Pause(nodes)
            | Self::Partition(nodes)
            | Self::OneWayPartition(nodes) => nodes,
            Self::Bridge => 2,
            Self::Wipe => 1,
            Self::Join | Self::Split => 0,
        }
    }

    /// Injects the fault, and ends it after `lasts`.
    async fn apply(
        self,
        cluster: &mut Cluster,
        affected: &[usize],
        others: &[usize],
        lasts: Duration,
    ) -> anyhow::Result<()> {
        match self {
            Self::Kill(_) | Self::Wipe => {
                cluster.kill(affected)?;
                clock::sleep(lasts).await;
                if self == Self::Wipe {
                    cluster.wipe(affected[0]).await?;
                }
                cluster.start(affected).await
            }
            Self::Join => cluster.join().await,
            Self::Split => cluster.split().await,
            Self::Pause(_) => {
                cluster.signal(affected, Signal::SIGSTOP)?;
                clock::sleep(lasts).await;
                cluster.signal(affected, Signal::SIGCONT)
            }
            Self::Partition(_) | Self::OneWayPartition(_) | Self::Bridge => {
                let others = if self == Self::Bridge { &others[1..] } else { others };
                cluster.network.block(affected, others);
                if !matches!(self, Self::OneWayPartition(_)) {
                    cluster.network.block(others, affected);
                }
                clock::sleep(lasts).await;
                ensure!(
                    cluster.network.heal() > 0,
                    "the partition dropped nothing: the nodes bypass the relay"
                );
                Ok(())
            }
        }
    }
}
