//! `GET /v1/search/query`: a search for the command line and the console, with typed values and cursors.
//!
//! `parse` has the parameters. Most are flags of `rondel search query`; `filter`, `field`, `facet`, `facet_range`, `facet_query`,
//! `boost_query` and `stats` can be repeated. `query_fields`, `phrase_fields`, `minimum_match`, `tie` and `boost_query` are Solr's
//! `qf`, `pf`, `mm`, `tie` and `bq`. The first page's `cursor` is `*`.

use super::{Context, authorize, invalid};
use crate::{
    api::search::{Document, Results},
    serve::{
        admission::Admitted,
        cluster::{Answer, ErrorResponse},
    },
};
use axum::{
    Extension, Json,
    extract::{Query, State, rejection::QueryRejection},
};
use rondel_access::{INDEX_TYPE, Permission::SearchQuery};
use rondel_search::{
    FieldFacet, HighlightOptions, Parser, QueryOptions, RELEVANCE_FIELD, RangeFacet, Request, SearchOptions,
};
use rondel_server::admission::client_name;
use serde_json::{Map, Value};
use std::{collections::BTreeMap, str::FromStr};

/// The page size of a query that names none.
const ROWS_DEFAULT: u32 = 10;
/// The number of values of a field facet in a query that names none.
const FACET_LIMIT_DEFAULT: u32 = 10;
/// The most fields that a query names. Each is matched against every field of every returned document.
const FIELDS_MAX: usize = 256;
const FIELD_BYTES_MAX: usize = 1024;
/// The fields that become a [`Document`]'s type, bucket, key and score.
const HEAD_FIELDS: [&str; 4] = ["_yz_rt", "_yz_rb", "_yz_rk", RELEVANCE_FIELD];
/// The field that joins type, bucket and key. It is returned only on request.
const ID_FIELD: &str = "_yz_id";

/// A parsed query string.
struct Parameters {
    request: Request,
    options: SearchOptions,
    /// Text values are cut to this many characters.
    chars_max: Option<usize>,
}

pub(super) async fn run(
    State(context): State<Context>,
    Extension(admitted): Admitted,
    query: Result<Query<Vec<(String, String)>>, QueryRejection>,
) -> Answer<Results> {
    let Query(pairs) = query.map_err(|rejection| invalid(rejection.body_text()))?;
    let Parameters { mut request, options, chars_max } = parse(pairs)?;
    authorize(&admitted, &[SearchQuery], INDEX_TYPE, &request.index)?;
    let named = request.fields.clone();
    if named.is_empty() {
        request.fields.push("*".into());
    }
    request.fields.extend(HEAD_FIELDS.map(str::to_owned));
    let results =
        context.search()?.query_with(&client_name(admitted.principal()), &request, &options).await?;

    let response = results.page;
    let mut highlights = results.highlights.into_iter();
    let documents = response.documents.into_iter().map(|fields| Document {
        highlights: highlights.next().unwrap_or_default().fields,
        ..document(fields, &named, chars_max)
    });
    Ok(Json(Results {
        found: response.found,
        exact: response.is_exact,
        partial: response.is_partial,
        documents: documents.collect(),
        cursor: response.next_cursor,
        stale: results.is_stale,
        facets: results.aggregates,
        warnings: results.warnings,
    }))
}

fn parse(pairs: Vec<(String, String)>) -> Result<Parameters, ErrorResponse> {
    let (mut request, mut chars_max) = (Request { rows: ROWS_DEFAULT, ..Request::default() }, None);
    let mut options = SearchOptions::default();
    let mut facet_limit = FACET_LIMIT_DEFAULT;
    for (name, value) in pairs {
        match name.as_str() {
            "index" => request.index = value,
            "q" => request.text.q = value,
            "filter" => request.text.filters.push(value),
            "default_field" => request.text.default_field = Some(value),
            "all_terms" => request.text.all_terms = parsed(&name, &value, BOOLEAN)?,
            "sort" => request.text.sort = Some(value),
            "field" => request.fields.push(value),
            "start" => request.start = parsed(&name, &value, NUMBER)?,
            "rows" => request.rows = parsed(&name, &value, NUMBER)?,
            "cursor" => request.cursor = Some(value),
            "partial" => request.is_tolerant = parsed(&name, &value, BOOLEAN)?,
            "chars" => chars_max = Some(parsed(&name, &value, NUMBER)?),
            "stale" => options.allows_stale = parsed(&name, &value, BOOLEAN)?,
            "parser" => options.query.parser = parsed(&name, &value, "`lucene`, `edismax` or `searchbox`")?,
            "query_fields" => options.query.query_fields = Some(value),
            "phrase_fields" => options.query.phrase_fields = Some(value),
            "minimum_match" => options.query.minimum_match = Some(value),
            "tie" => options.query.tie = parsed(&name, &value, "a number")?,
            "boost_query" => options.query.boost_queries.push(value),
            "facet" => options.aggregations.fields.push(FieldFacet::new(&value)),
            "facet_limit" => facet_limit = parsed(&name, &value, NUMBER)?,
            "facet_range" => options.aggregations.ranges.push(range_facet(&value)?),
            "facet_query" => options.aggregations.queries.push(value),
            "stats" => options.aggregations.stats.push(value),
            "highlight" => {
                options.highlight = parsed::<bool>(&name, &value, BOOLEAN)?.then(HighlightOptions::default)
            }
            _ => return Err(invalid(format!("there is no parameter `{name}`"))),
        }
    }
    if request.fields.len() > FIELDS_MAX || request.fields.iter().any(|name| name.len() > FIELD_BYTES_MAX) {
        return Err(invalid(format!(
            "a query names at most {FIELDS_MAX} fields of {FIELD_BYTES_MAX} bytes each"
        )));
    }

    if options.query.parser == Parser::Standard && options.query != QueryOptions::default() {
        return Err(invalid(
            "field weights, boosts and a minimum match need the parser edismax or searchbox".to_owned(),
        ));
    }

    for facet in &mut options.aggregations.fields {
        facet.limit = Some(facet_limit);
    }
    if let Some(highlight) = &mut options.highlight {
        highlight.fields.clone_from(&request.fields);
        let chars_max = chars_max.and_then(|chars| u32::try_from(chars).ok()).unwrap_or(u32::MAX);
        highlight.snippet_chars = chars_max.clamp(1, highlight.snippet_chars);
    }
    Ok(Parameters { request, options, chars_max })
}

/// Parses `FIELD,START,END,GAP` from the right, since a field's name may have commas.
fn range_facet(text: &str) -> Result<RangeFacet, ErrorResponse> {
    match text.rsplitn(4, ',').map(str::trim).collect::<Vec<_>>()[..] {
        [gap, end, start, field] => Ok(RangeFacet::new(field, start, end, gap)),
        _ => Err(invalid(format!(
            "the range facet `{text}` is not NAME,START,END,GAP, such as born,1970,2000,10"
        ))),
    }
}

fn parsed<T: FromStr>(name: &str, value: &str, expected: &str) -> Result<T, ErrorResponse> {
    value.parse().map_err(|_| invalid(format!("`{name}` is `{value}`, which is not {expected}")))
}

/// Separates a document's head from its fields. A field that the client has `named` stays a field.
fn document(fields: Vec<(String, Value)>, named: &[String], chars_max: Option<usize>) -> Document {
    let mut fields: Map<String, Value> = fields.into_iter().collect();
    let text = |name| fields.get(name).and_then(Value::as_str).unwrap_or_default().to_owned();
    let (bucket_type, bucket, key) = (text("_yz_rt"), text("_yz_rb"), text("_yz_rk"));
    let score = fields.get(RELEVANCE_FIELD).and_then(Value::as_f64).unwrap_or_default();
    fields.retain(|name, _| {
        named.contains(name) || !(HEAD_FIELDS.contains(&name.as_str()) || name == ID_FIELD)
    });
    if let Some(chars_max) = chars_max {
        fields.values_mut().for_each(|value| shorten(value, chars_max));
    }
    Document { bucket_type, bucket, key, score, fields, highlights: BTreeMap::new() }
}

/// Cuts a text to `chars_max` characters and an array to as many elements, and marks the cut with an ellipsis.
fn shorten(value: &mut Value, chars_max: usize) {
    match value {
        Value::String(text) => {
            if let Some((end, _)) = text.char_indices().nth(chars_max) {
                text.replace_range(end.., "…");
            }
        }
        Value::Array(values) => {
            let is_cut = values.len() > chars_max;
            values.truncate(chars_max);
            values.iter_mut().for_each(|value| shorten(value, chars_max));
            values.extend(is_cut.then(|| "…".into()));
        }
        _ => {}
    }
}

const NUMBER: &str = "a whole number from 0 to 4294967295";
const BOOLEAN: &str = "`true` or `false`";

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_document_has_its_head_apart_and_long_values_cut_between_characters() {
        let fields = json!({
            "_yz_rt": "default", "_yz_rb": "cities", "_yz_rk": "tokyo", "_yz_id": "x", "_yz_err": "1", "_yz_score": 1.5,
            "score": 7, "name": "東京都", "tags": ["ab", "abc", "c"], "people": 14_000_000,
        });
        let fields = fields.as_object().unwrap().clone().into_iter().collect();
        let expected = json!({
            "type": "default", "bucket": "cities", "key": "tokyo", "score": 1.5,
            "fields": { "_yz_err": "1", "score": 7, "name": "東京…", "tags": ["ab", "ab…", "…"], "people": 14_000_000 },
        });
        assert_eq!(json!(document(fields, &[], Some(2))), expected);
    }
}
