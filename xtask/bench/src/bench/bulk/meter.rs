//! Measures what nodes spend on a piece of work, beyond their idle use.

use crate::bench::{clock, measure::rest, process::Usage};
use anyhow::ensure;
use std::time::{Duration, Instant};

const IDLE_WINDOW: Duration = Duration::from_secs(2);
/// The files are quiet while all nodes together read and write at most `QUIET_BYTES_MAX` per `POLL_INTERVAL`.
const QUIET_BYTES_MAX: u64 = 512 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const QUIET_WITHIN: Duration = Duration::from_secs(600);

/// A stopwatch for the resources of a set of nodes.
pub(super) struct Meter {
    /// The nodes. A process that is added during a measurement counts from its start.
    pub(super) pids: Vec<u32>,
    /// The share of a CPU that one idle node uses.
    idle_share: f64,
    started_at: Instant,
    usage_at_start: Usage,
}

/// What all nodes have spent since a meter's start.
pub(super) struct Cost {
    pub(super) elapsed_s: f64,
    pub(super) cpu_s: f64,
    pub(super) read_bytes: f64,
    pub(super) written_bytes: f64,
    pub(super) page_faults: f64,
}

impl Meter {
    /// Measures the idle use of the nodes.
    pub(super) async fn calibrate(pids: &[u32]) -> anyhow::Result<Self> {
        rest(pids).await?;
        let usage_at_start = Usage::of_all(pids)?;
        let mut meter =
            Self { pids: pids.to_vec(), idle_share: 0.0, started_at: clock::now(), usage_at_start };

        clock::sleep(IDLE_WINDOW).await;
        let idle = meter.cost()?;
        meter.idle_share = idle.cpu_s / idle.elapsed_s / pids.len() as f64;
        Ok(meter)
    }

    /// Starts a measurement once the nodes have finished earlier work.
    pub(super) async fn start(&mut self) -> anyhow::Result<()> {
        rest(&self.pids).await?;
        self.started_at = clock::now();
        self.usage_at_start = Usage::of_all(&self.pids)?;
        Ok(())
    }

    pub(super) fn cost(&self) -> anyhow::Result<Cost> {
        let before = self.usage_at_start;
        let now = Usage::of_all(&self.pids)?;
        let elapsed_s = (clock::now() - self.started_at).as_secs_f64();
        let idle_s = elapsed_s * self.idle_share * self.pids.len() as f64;
        Ok(Cost {
            elapsed_s,
            cpu_s: (now.cpu.saturating_sub(before.cpu).as_secs_f64() - idle_s).max(0.0),
            read_bytes: (now.read_bytes - before.read_bytes) as f64,
            written_bytes: (now.written_bytes - before.written_bytes) as f64,
            page_faults: (now.page_faults - before.page_faults) as f64,
        })
    }

    /// Waits until the nodes have hardly read or written for `period`.
    pub(super) async fn until_quiet(&self, period: Duration) -> anyhow::Result<()> {
        let bytes = || Usage::of_all(&self.pids).map(|usage| usage.read_bytes + usage.written_bytes);
        let give_up = clock::now() + QUIET_WITHIN;
        let mut quiet = Duration::ZERO;
        while quiet < period {
            ensure!(clock::now() < give_up, "the nodes still read or write after {QUIET_WITHIN:?}");
            let before = bytes()?;
            clock::sleep(POLL_INTERVAL).await;
            quiet = if bytes()? - before > QUIET_BYTES_MAX { Duration::ZERO } else { quiet + POLL_INTERVAL };
        }
        Ok(())
    }
}
