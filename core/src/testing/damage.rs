//! Corruption of chosen blocks of the data files, and the operator's acceptance of a loss.

use super::{DATA_DIR, RowKind, StoredRow, TestCluster};
use crate::{
    ring::Position,
    store::{
        RangeQuery, RowKey,
        inspect::{Inspection, locate_block},
    },
    vnode::{
        service::{entries_table, hints_table, items_table},
        service_code,
    },
};
use std::path::Path;

impl TestCluster {
    /// Flips `bits` bits in the block of a node's data file that holds `row`. In an uncompressed store they hit the row
    /// alone. The store corrects one bit of a block, and loses the block's rows to more.
    ///
    /// Returns `false` if no intact block has the row, as before it is flushed. A running node may have the block
    /// cached, and notice the corruption only after a restart.
    pub fn corrupt_block(&self, node: u32, row: &StoredRow, bits: u32) -> bool {
        let code = service_code(row.service);
        let (table, key) = match row.kind {
            RowKind::Item { .. } => (items_table(code), row.key.clone()),
            RowKind::Hint { slot } => (hints_table(code), [&[slot], &row.key[..]].concat().into()),
        };
        self.corrupt_block_at(node, &RowKey { table, position: row.position, key }, bits)
    }

    /// Like [`TestCluster::corrupt_block`], for a row of any table.
    pub fn corrupt_block_at(&self, node: u32, at: &RowKey, bits: u32) -> bool {
        let disk = self.control().disk(node);
        let files = disk.read_files(|path| path.extension().is_some_and(|it| it == "redb" || it == "run"));
        // The run file with the highest id usually has the newest version.
        let found = files.iter().rev().find_map(|(path, bytes)| Some((path, locate_block(bytes, at)?)));
        let Some((path, block)) = found else { return false };

        block.skip(2).take(bits as usize).for_each(|offset| disk.flip_bit_at(path, offset));
        true
    }

    /// Returns the row keys of a service's first index entries on a running node, for [`TestCluster::corrupt_block_at`].
    ///
    /// # Panics
    /// If the store fails.
    pub async fn index_entries(&self, node: u32, service: &str, rows_max: usize) -> Vec<RowKey> {
        let table = entries_table(service_code(service));
        let query = RangeQuery {
            table,
            first: Position(0),
            last: Position(u64::MAX),
            after: None,
            rows_max,
            bytes_max: usize::MAX,
        };
        let slice = self.node(node).await.shared().durable.range(query).await;
        slice.expect("the store is readable").rows.into_iter().map(|(at, _)| at).collect()
    }

    /// Stops a node, does what `rondel store accept-loss` does, and starts the node.
    ///
    /// # Panics
    /// If the store can't be opened or written.
    pub async fn accept_loss(&self, node: u32) {
        if let Some(running) = self.running(node) {
            running.shutdown().await;
        }
        self.kill(node);

        let env = self.control().node_env(node);
        let store = Inspection::open(env.disk(), Path::new(DATA_DIR)).expect("the node has a store");
        store.accept_loss(&env).await.expect("the store is writable");
        store.remove_damaged(&env).await.expect("the store is writable");
        drop(store);

        self.restart(node);
    }
}
