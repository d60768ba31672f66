//! The checks before a run. It deletes the keys that Riak lacks, so both clusters must be the right ones.

use super::{Migration, survey::Survey};
use crate::{commands::kv::source, failure::failure, output::one_line};
use serde_json::Value;
use std::collections::BTreeSet;

impl Migration<'_> {
    /// Fails unless `--from` names Riak, and the cluster of the earlier runs.
    pub(super) async fn check_source(&self) -> anyhow::Result<()> {
        let mut names = BTreeSet::new();
        // The client asks its servers in turn.
        for _ in &self.options.from {
            if !source::is_riak(&self.riak).await {
                let advice = "name Riak with --from, and Rondel with --url. A backup or a link copies a cluster of Rondel";
                return Err(failure("--from names a node of Rondel", advice));
            }
            let info = self.riak.converse(async |connection, _| connection.server_info().await).await;
            names.extend(
                info.map_err(|error| self.explain(error))?.node.map(|name| name.escape_ascii().to_string()),
            );
        }

        let known = &mut self.state.borrow_mut().riak_nodes;
        if let Some(earlier) = known.first().filter(|_| known.is_disjoint(&names)) {
            return Err(failure(
                format!("--from names none of the nodes that the earlier runs have read, such as {earlier}"),
                "if this is the same cluster of Riak, add one of those to --from",
            ));
        }
        known.extend(names);
        Ok(())
    }

    /// Fails if a run would take over a bucket of an application, or delete all that it has copied.
    pub(super) fn check_buckets(&self, survey: &Survey) -> anyhow::Result<()> {
        let mut in_use = survey.buckets.iter().filter(|bucket| bucket.is_in_use).peekable();
        if let Some(bucket) = in_use.clone().find(|it| !self.state.borrow().buckets.contains_key(&it.label)) {
            return Err(failure(
                format!("{} has keys in Rondel that this migration has not written", bucket.label),
                "name the file of the earlier run with --state, or empty the bucket with `rondel kv erase`",
            ));
        }
        if in_use.peek().is_some() && in_use.all(|bucket| bucket.is_gone) {
            return Err(failure(
                "Riak has none of the buckets that were copied, so nothing was deleted",
                "check --from; if they were emptied on purpose, empty them with `rondel kv erase`",
            ));
        }
        Ok(())
    }

    /// Warns of types that the run leaves out, and in a dry run of properties that raise the cluster's `replicas`.
    pub(super) fn warn_of_effects(&self, survey: &Survey, replicas: u64) {
        let state = self.state.borrow();
        let copied = BTreeSet::from_iter(state.buckets.keys().filter_map(|label| label.split('/').next()));
        for name in copied.into_iter().filter(|name| survey.types.iter().all(|kind| kind.name != *name)) {
            self.output.warn(format!(
                "an earlier run has copied the type {}, but --type does not name it now",
                one_line(name)
            ));
        }

        let props = survey
            .types
            .iter()
            .map(|kind| &kind.props)
            .chain(survey.buckets.iter().map(|bucket| &bucket.props));
        let highest = props.filter_map(|props| props.get("n_val").and_then(Value::as_u64)).max();
        if let Some(n_val) = highest.filter(|n_val| self.options.dry_run && *n_val > replicas) {
            self.output.warn(format!("the cluster will go from {replicas} to {n_val} replicas of each partition, which can't be undone"));
        }
    }
}
