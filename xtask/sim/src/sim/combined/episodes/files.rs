//! Faults of logs and state files, and the deletion of open files. None of them may lose a write.

use crate::sim::combined::{
    client::Contract,
    driver::Driver,
    site::{CheckResult, DETECTION, failed},
};
use rondel_core::{
    store::inspect::{Inspection, LogRecord, Recorded},
    testing::{CrashMode, DATA_DIR},
};
use std::{ops::ControlFlow, path::Path, time::Duration};

/// Two of a store's checks for deleted files.
const NOTICED_WITHIN: Duration = Duration::from_secs(10);
/// The size of a state file's header. That of a log segment is a little larger.
const HEADER_BYTES: u64 = 40;
/// The store corrects a bit in any record with a value of up to this size, whatever its table.
const CORRECTED_VALUE_BYTES: usize = 512;

impl Driver {
    pub(super) async fn damage_files(&mut self) -> CheckResult {
        self.site.settle().await?;
        if self.rng.chance(0.5) {
            self.with_clients(Contract::OWNERS, Self::delete_open_files).await
        } else {
            self.with_clients(Contract::OWNERS, Self::corrupt_logs_and_headers).await
        }
    }

    async fn delete_open_files(&mut self) -> CheckResult {
        let node = self.shuffled_nodes()[0];
        let deleted = self.pick(&["store", "store/log", "store/rows-001.redb"]);
        self.control.sleep(DETECTION).await;
        self.control.disk(node).remove_directory(&Path::new(DATA_DIR).join(deleted));

        self.control.sleep(NOTICED_WITHIN).await;
        // A compaction may replace a deleted data file before the store misses it.
        if self.site.cluster.is_serving(node) && deleted != "store/rows-001.redb" {
            return Err(format!("node {node} serves without {deleted}"));
        }
        let mode = self.pick(&CrashMode::ALL);
        self.site.cluster.crash(node, mode);
        self.site.start(&[node]);
        self.control.sleep(DETECTION).await;
        Ok(())
    }

    /// Flips a bit on each of two nodes, which may be a majority, or ruins a record of one node.
    async fn corrupt_logs_and_headers(&mut self) -> CheckResult {
        let (count, bits) = self.pick(&[(2, 1), (2, 1), (1, 8)]);
        let mut nodes = self.shuffled_nodes();
        nodes.truncate(count);
        self.control.sleep(DETECTION).await;
        self.site.kill(&nodes);

        for node in &nodes {
            self.corrupt_log(*node, bits)?;
            let state_file = Path::new(DATA_DIR).join(self.pick(&["identity", "boot", "decided"]));
            self.control.disk(*node).flip_bit_at(&state_file, self.rng.below(HEADER_BYTES));
        }
        self.site.start(&nodes);
        self.control.sleep(DETECTION).await;
        Ok(())
    }

    /// Flips `bits` bits in a log record of a stopped node, and one in the header of its segment.
    fn corrupt_log(&mut self, node: u32, bits: u64) -> CheckResult {
        let mut records = Vec::new();
        let mut proven = 0;
        let note = |record: LogRecord| {
            match record.recorded {
                Recorded::Sealed { durable } => proven = durable,
                Recorded::Put { value_bytes, .. } if value_bytes > CORRECTED_VALUE_BYTES => {}
                _ => records.push(record),
            }
            ControlFlow::Continue(())
        };
        Inspection::open(self.control.node_env(node).disk(), Path::new(DATA_DIR))
            .and_then(|store| store.log(note))
            .map_err(failed("reading the log"))?;
        // The inspection ran as a process of the node's machine.
        self.control.kill(node);

        // Damage in the last group can't be told from a torn write.
        records.retain(|record| record.number <= proven);
        let Some(record) = self.rng.choose(&records) else { return Ok(()) };
        let disk = self.control.disk(node);
        let first = record.offset + self.rng.below(12);
        (first..first + bits).for_each(|offset| disk.flip_bit_at(&record.segment, offset));

        // Parity repairs one page, so only a second ruined record leads to a rebuild.
        if bits > 1 && self.rng.chance(0.5) {
            let last = &records[records.len() - 1];
            (last.offset..last.offset + bits).for_each(|offset| disk.flip_bit_at(&last.segment, offset));
        }
        disk.flip_bit_at(&record.segment, self.rng.below(HEADER_BYTES));
        Ok(())
    }
}
