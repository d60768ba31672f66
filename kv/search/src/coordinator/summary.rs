//! What a search reports about all its matches besides their number: facets, statistics and warnings.

use super::{Execution, Replies, invalid, projection::SCORE, tallies::Grouping};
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
    tallies: Vec<Tally>,
    is_unanimous: bool,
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
        Summary { absent_fields, tallies: Vec::new(), is_unanimous: true }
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

        let mut grouping = Grouping::Whole;
        loop {
            let question = SummaryQuestion {
                field_names: summary.absent_fields.clone(),
                aggregations: needs_tallies.then(|| Box::new(self.options.aggregations.clone())),
                grouping: grouping.clone(),
            };
            let mut all = self.ask::<HitsReply>(part, phase(question)).await?;

            // After a split between two replication factors' rounds, partitions of different rings can't be compared.
            let bits = all.replies.first().map(|(scope, _)| scope.bits);
            let mut tallies = Vec::new();
            for (scope, reply) in &mut all.replies {
                summary.absent_fields.retain(|name| reply.absent_fields.contains(name));
                if Some(scope.bits) == bits {
                    tallies.append(&mut reply.tallies);
                } else {
                    summary.is_unanimous = false;
                }
            }

            match grouping.choose(tallies) {
                Ok(cover) => {
                    summary.tallies.extend(cover.tallies);
                    summary.is_unanimous &= cover.is_unanimous;
                    all.is_contested &= !(needs_tallies && summary.is_unanimous);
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
        if results.is_stale {
            warnings
                .push("the results are stale: they may lack recent writes, or a change of the index".into());
        }

        let Some(aggregator) = self.aggregator.clone() else { return Ok(()) };
        let tallies = summary.tallies;
        let merged = self.coordinator.scheduler.run(self.client, move || aggregator.merge(&tallies));
        let mut aggregates = merged.await?.map_err(invalid)?;
        aggregates.is_exact = summary.is_unanimous && !results.page.is_partial && !results.is_stale;

        if !summary.is_unanimous {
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
