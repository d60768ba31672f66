//! Writes items from other sources into a table, by the route and with the retries of a restore.

use crate::{
    Cluster, ClusterError,
    cluster::{TABLES_PATH, query_value},
    restore::upload,
};
use rondel_admin::api::backup::{Taken, Trial};
use rondel_server::backup::Row;

impl Cluster<'_> {
    /// Returns whether the cluster has this DynamoDB table.
    ///
    /// # Errors
    /// [`ClusterError`].
    pub async fn has_table(&self, name: &str) -> Result<bool, ClusterError> {
        self.get(&format!("{TABLES_PATH}?name={}", query_value(name))).await
    }

    /// Returns the names of the attributes in a table's primary key. A node of release 0.1.5 names none.
    ///
    /// # Errors
    /// [`ClusterError`].
    pub async fn key_attributes(&self, table: &str) -> Result<Vec<String>, ClusterError> {
        let names = self.get(&format!("{TABLES_PATH}?name={}&keys=true", query_value(table))).await?;
        Ok(serde_json::from_value(names).unwrap_or_default())
    }

    /// Stores a few MiB of [items](Row::of_table_item), in any order. Existing items stay unless `replace` is set.
    ///
    /// # Errors
    /// [`ClusterError`], after retries over all nodes. Some items may have been stored, and trying again is harmless.
    pub async fn import_items(&self, items: Vec<Row>, replace: bool) -> Result<Taken, ClusterError> {
        upload::send(self, Trial { replace, dry_run: false, keep_history: false }, items).await
    }
}
