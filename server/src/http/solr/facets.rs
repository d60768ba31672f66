//! Solr's parameters and response sections for facets and field statistics.
//!
//! Reference: <https://solr.apache.org/guide/solr/latest/query-guide/faceting.html>.

use super::{Parameters, invalid};
use rondel_search::{Aggregates, Aggregations, Error, FieldFacet, FieldStats, RangeCounts, RangeFacet};
use serde_json::{Map, Value, json};

/// `facet.method` and `facet.threads` only tune Solr's speed, and have no effect.
const GLOBAL: [&str; 4] = ["field", "query", "range", "threads"];
/// The parameters that `f.FIELD.facet.NAME` sets for one field.
const PER_FIELD: [&str; 13] = [
    "limit",
    "method",
    "mincount",
    "missing",
    "offset",
    "prefix",
    "range.end",
    "range.gap",
    "range.hardend",
    "range.include",
    "range.other",
    "range.start",
    "sort",
];
const LIMIT_DEFAULT: i64 = 100;

impl<'a> Parameters<'a> {
    pub(super) fn aggregations(&self) -> Result<Aggregations, Error> {
        let mut aggregations = Aggregations::default();
        if self.flag("facet")? {
            self.check_family("facet", &GLOBAL, &PER_FIELD)?;
            self.check_choice("json.nl", &["flat", "map", "arrarr"])?;
            for field in self.targets("facet.field")? {
                aggregations.fields.push(self.field_facet(field)?);
            }
            for field in self.targets("facet.range")? {
                aggregations.ranges.push(self.range_facet(field)?);
            }
            aggregations.queries = self.targets("facet.query")?.into_iter().map(str::to_owned).collect();
        }

        if self.flag("stats")? {
            self.check_family("stats", &["field"], &[])?;
            aggregations.stats = self.targets("stats.field")?.into_iter().map(str::to_owned).collect();
        }
        Ok(aggregations)
    }

    /// Returns the section `facet_counts`.
    pub(super) fn facet_counts(&self, aggregates: &Aggregates) -> Value {
        let queries = aggregates.queries.iter().map(|(query, count)| (query, *count));
        let fields = aggregates.fields.iter().map(|facet| {
            let has_missing = self.is_on(&self.name_for(&facet.field, "facet.missing"));
            (&facet.field, self.named_list(&facet.counts, has_missing.then_some(facet.missing)))
        });
        let ranges = aggregates.ranges.iter().map(|facet| (&facet.field, self.range_counts(facet)));

        Value::from_iter([
            ("facet_queries", queries.collect::<Value>()),
            ("facet_fields", fields.collect()),
            ("facet_ranges", ranges.collect()),
            ("facet_intervals", Map::new().into()),
            ("facet_heatmaps", Map::new().into()),
        ])
    }

    /// Returns the fields or queries that the parameter `name` lists.
    fn targets(&self, name: &str) -> Result<Vec<&'a str>, Error> {
        let targets: Vec<_> = self.all(name).collect();
        if targets.len() > Aggregations::LEN_MAX {
            return Err(invalid(format!("{name} may be given at most {} times", Aggregations::LEN_MAX)));
        }
        if targets.iter().any(|target| target.starts_with("{!")) {
            return Err(invalid(format!("local parameters (`{{!…}}`) are not supported in {name}")));
        }
        Ok(targets)
    }

    fn field_facet(&self, field: &str) -> Result<FieldFacet, Error> {
        let name = |name| self.name_for(field, name);
        self.flag(&name("facet.missing"))?;
        self.check_choice(&name("facet.sort"), &["count", "index"])?;
        let limit = self.parsed(&name("facet.limit"), "an integer")?.unwrap_or(LIMIT_DEFAULT);

        let mut facet = FieldFacet::new(field);
        facet.limit = u32::try_from(limit).ok();
        facet.offset = self.number(&name("facet.offset"))?.unwrap_or(0);
        facet.prefix = self.first(&name("facet.prefix")).unwrap_or_default().into();
        facet.is_sorted_by_value = self.first(&name("facet.sort")).map_or(limit < 0, |sort| sort == "index");
        facet.count_min = self.number(&name("facet.mincount"))?.unwrap_or(1);
        if facet.count_min == 0 {
            return Err(invalid(
                "facet.mincount=0 is not supported for facet.field, which lists only the values of matches",
            ));
        }
        Ok(facet)
    }

    fn range_facet(&self, field: &str) -> Result<RangeFacet, Error> {
        let name = |name| self.name_for(field, name);
        let required = |parameter| {
            self.first(&name(parameter))
                .ok_or_else(|| invalid(format!("facet.range={field} needs {parameter}")))
        };
        self.check_choice(&name("facet.range.include"), &["lower"])?;
        self.check_choice(&name("facet.range.other"), &["before", "after", "between", "all", "none"])?;

        let start = required("facet.range.start")?;
        let mut facet =
            RangeFacet::new(field, start, required("facet.range.end")?, required("facet.range.gap")?);
        facet.is_end_hard = self.flag(&name("facet.range.hardend"))?;
        facet.count_min = self.number(&name("facet.mincount"))?.unwrap_or(0);
        Ok(facet)
    }

    fn range_counts(&self, facet: &RangeCounts) -> Value {
        let counts = self.named_list(&facet.counts, None);
        let mut section =
            json!({ "counts": counts, "gap": facet.gap, "start": facet.start, "end": facet.end });

        let others: Vec<_> = self.all(&self.name_for(&facet.field, "facet.range.other")).collect();
        for (name, count) in [("before", facet.before), ("after", facet.after), ("between", facet.between)] {
            if (others.contains(&name) || others.contains(&"all")) && !others.contains(&"none") {
                section[name] = count.into();
            }
        }
        section
    }

    /// Lays out counts as `json.nl` says. The count of matches without a value comes last, and has no name.
    fn named_list(&self, counts: &[(String, u64)], missing: Option<u64>) -> Value {
        let named = counts.iter().map(|(name, count)| (Some(name.as_str()), *count));
        let pairs = named.chain(missing.map(|count| (None, count)));
        match self.first("json.nl") {
            Some("map") => pairs.map(|(name, count)| (name.unwrap_or_default(), count)).collect(),
            Some("arrarr") => pairs.map(|pair| json!(pair)).collect(),
            _ => pairs.flat_map(|(name, count)| [json!(name), json!(count)]).collect(),
        }
    }

    /// Returns the name of the parameter that applies to `field`: its own, if the request has one.
    fn name_for(&self, field: &str, name: &str) -> String {
        let own = format!("f.{field}.{name}");
        if self.first(&own).is_some() { own } else { name.to_owned() }
    }
}

/// Returns the section `stats`.
pub(super) fn stats(fields: &[FieldStats]) -> Value {
    let sections = fields.iter().map(|stats| {
        let mut section = json!({
            "min": stats.min, "max": stats.max, "count": stats.count, "missing": stats.missing, "sum": stats.sum,
            "sumOfSquares": stats.sum_of_squares, "mean": stats.mean, "stddev": stats.stddev,
        });
        if stats.ignored > 0 {
            section["ignored"] = stats.ignored.into();
        }
        (&stats.field, section)
    });
    json!({ "stats_fields": sections.collect::<Value>() })
}
