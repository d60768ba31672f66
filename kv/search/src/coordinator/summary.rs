//! What a search reports about all its matches besides their number: facets, statistics and warnings.

use super::{
    Execution, Replies, invalid,
    projection::SCORE,
    tallies::{Grouping, Votes},
};
use crate::{
    Error, Request, SearchResults,
    responder::{HitsReply, Phase, SummaryQuestion},
    spec::{Origin, PartSpec},
};
use rondel_fulltext::Tally;
use std::collections::BTreeSet;

/// The nodes' answers to a [`SummaryQuestion`], over the parts of an index.
pub(super) struct Summary {
    /// The named fields that no reply has had so far.
    absent_fields: BTreeSet<String>,
    /// The likely mistakes that owners have found in the query.
    warnings: BTreeSet<String>,
    tallies: Vec<Tally>,
    is_exact: bool,
}

impl Execution<'_> {
    pub(super) fn empty_summary(&self, request: &Request) -> Summary {
        let highlighted = self.options.highlight.iter().flat_map(|highlight| &highlight.fields);
        let returned =
            request.fields.iter().chain(highlighted).filter(|name| !name.contains('*') && *name != SCORE);
        // Segments know nothing of fields that are only stored, and most indexes have no `_yz_err`.
        let is_checked = |name: &&String| {
            !name.starts_with("_yz_") && self.spec.schema.field(name).is_none_or(|field| field.is_indexed)
        };

        let absent_fields = self.field_names.iter().chain(returned).filter(is_checked).cloned().collect();
        Summary { absent_fields, warnings: BTreeSet::new(), tallies: Vec::new(), is_exact: true }
    }

    /// Asks for the hits of a part, and adds the rest of the replies to `summary`. It takes at most three rounds.
    pub(super) async fn ask_with_summary(
        &self,
        part: &PartSpec,
        phase: impl Fn(SummaryQuestion) -> Phase,
        summary: &mut Summary,
    ) -> Result<Replies<HitsReply>, Error> {
        // Several owners always answer for consistent keys. The checksums in their tallies show whether they agree.
        let needs_tallies = self.aggregator.is_some() || part.origin == Origin::ConsistentObjects;

        // Any two majorities of a register's replicas intersect, so one that agrees has every acknowledged write.
        let majority = match part.selection.n_vals()[..] {
            [n_val] if part.origin == Origin::ConsistentObjects => Some(usize::from(n_val) / 2 + 1),
            _ => None,
        };

        let mut grouping = Grouping::Whole;
        loop {
            let question = SummaryQuestion {
                field_names: summary.absent_fields.clone(),
                aggregations: needs_tallies.then(|| Box::new(self.options.aggregations.clone())),
                grouping: grouping.clone(),
            };
            let mut all = self.ask::<HitsReply>(part, phase(question)).await?;

            let votes = Votes::count(all.replies.iter().flat_map(|(_, reply)| &reply.tallies), majority);
            for (_, reply) in &mut all.replies {
                let outvoted: BTreeSet<u16> =
                    reply.tallies.iter().flat_map(|tally| votes.outvoted(tally)).collect();
                reply.counts.retain(|(partition, _)| !outvoted.contains(partition));
            }

            // After a split between two replication factors' rounds, partitions of different rings can't be compared.
            let bits = all.replies.first().map(|(scope, _)| scope.bits);
            let mut tallies = Vec::new();
            for (scope, reply) in &mut all.replies {
                summary.absent_fields.retain(|name| reply.absent_fields.contains(name));
                summary.warnings.append(&mut reply.warnings);
                if Some(scope.bits) == bits {
                    tallies.append(&mut reply.tallies);
                } else {
                    summary.is_exact = false;
                }
            }

            match grouping.choose(tallies, &votes) {
                Ok(cover) => {
                    summary.tallies.extend(cover.tallies);
                    summary.is_exact &= cover.is_exact;
                    all.is_contested &= !(needs_tallies && summary.is_exact);
                    return Ok(all);
                }
                Err(finer) => grouping = finer,
            }
        }
    }

    /// Adds the facets, statistics and warnings to `results`.
    pub(super) async fn summarize(&self, summary: Summary, results: &mut SearchResults) -> Result<(), Error> {
        let warnings = &mut results.warnings;
        if self.spec.parts.is_empty() {
            warnings.push("the index is attached to no bucket".into());
        } else if !results.page.is_partial {
            let fields = summary.absent_fields.iter();
            warnings.extend(fields.map(|name| format!("no document of the index has the field `{name}`")));
        }
        warnings.extend(summary.warnings);
        if results.is_stale {
            warnings
                .push("the results are stale: they may lack recent writes, or a change of the index".into());
        }

        let Some(aggregator) = self.aggregator.clone() else { return Ok(()) };
        let tallies = summary.tallies;
        let merged = self.coordinator.scheduler.run(self.client, move || aggregator.merge(&tallies));
        let mut aggregates = merged.await?.map_err(invalid)?;
        aggregates.is_exact = summary.is_exact && !results.page.is_partial && !results.is_stale;

        if !summary.is_exact {
            warnings.push("facets and statistics are approximate, since replicas differ".into());
        }
        warnings.extend(aggregates.stats.iter().filter(|stats| stats.ignored > 0).map(|stats| {
            format!(
                "the statistics of `{}` leave out {} of its values, which have another type",
                stats.field, stats.ignored
            )
        }));
        results.aggregates = Some(aggregates);
        Ok(())
    }
}
