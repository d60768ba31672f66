//! The table in backups. A restore repeats old values, so it runs between two histories, while no client does.

use super::history::{Contents, KEYS, contents_of, value_of};
use crate::sim::combined::swarm::DataKind;
use crate::sim::combined::{
    Episode,
    driver::Driver,
    site::{CheckResult, Site, eventually, failed},
};
use rondel_dynamodb::model::decode_item;
use rondel_server::{backup::Row, services::RestoreOptions};
use std::time::Duration;
use xtask_history::transactions::{Item as Access, Outcome};

/// The rows of the table's items, and then that of its definition.
#[derive(Clone)]
pub(in crate::sim::combined) struct TableBackup(Vec<Row>);

impl TableBackup {
    pub(in crate::sim::combined) fn take_from(rows: &mut Vec<Row>) -> Self {
        Self(rows.extract_if(.., |row| row.table_name().is_some()).collect())
    }

    /// Adds the backup to the history, as a read of each item.
    pub(in crate::sim::combined) fn observe(&self, site: &Site, began: Duration) -> CheckResult {
        let contents = self.contents()?;
        for key in (0..KEYS).filter(|_| site.run.scenario.has(DataKind::Tables)) {
            let read = Access::check(key, contents.get(&key).map(value_of));
            site.table_client().record(began, vec![read], Outcome::Committed);
        }
        Ok(())
    }

    fn contents(&self) -> CheckResult<Contents> {
        let items =
            self.0.iter().filter(|row| row.table_record().is_none()).map(|row| decode_item(&row.item));
        contents_of(items.collect::<Result<_, _>>().map_err(failed("decoding an item"))?)
    }

    async fn restore(&self, site: &Site, replace: bool) -> CheckResult {
        let (record, items) = self.0.split_last().ok_or("the backup has no table")?;
        let record = record.table_record().and_then(Result::ok).ok_or("the backup has no definition")?;
        let node = site.first_node().await?;
        let mut options = RestoreOptions::default();
        options.replace = replace;
        eventually(&site.run.control, async || {
            node.backups.restore_table(&record, options, false).await.map_err(failed("a restore"))?;
            let outcomes = node.backups.restore_all(items, options).await;
            outcomes
                .into_iter()
                .try_for_each(|outcome| outcome.map(drop).map_err(failed("restoring an item")))
        })
        .await?;

        let client = site.table_client();
        let contents = client.check_indexes().await?;
        client.read_stream().await?;

        let mut history = site.table.lock();
        let mut expected = history.base.clone();
        expected.extend(
            self.contents()?.into_iter().filter(|(key, _)| replace || !history.base.contains_key(key)),
        );
        if contents != expected {
            return Err(format!("the items are {contents:?}, not {expected:?}"));
        }
        history.check_replay(&contents)?;
        history.restart(contents);
        Ok(())
    }
}

impl Driver {
    /// Restores the table after an episode that may have restored the other data.
    pub(in crate::sim::combined) async fn restore_table(&self, episode: Episode) -> CheckResult {
        use Episode::*;
        let restores =
            matches!(episode, RestoreInPlace | RestoreIntoNew | RestoreAndLink | LoseRange | LoseMajority);
        let Some(backup) =
            self.backup.as_ref().filter(|_| restores && self.run.scenario.has(DataKind::Tables))
        else {
            return Ok(());
        };

        let replace = self.run.table_rng.lock().chance(0.5);
        backup
            .table
            .restore(&self.site, replace)
            .await
            .map_err(|violation| format!("in the restored table, {violation}"))
    }
}
