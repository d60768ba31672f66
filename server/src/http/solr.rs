//! Solr's query parameters and its JSON response.
//!
//! A parameter that is not supported is refused if it would change the result, and is otherwise ignored.
//!
//! Reference: <https://solr.apache.org/guide/solr/latest/query-guide/common-query-parameters.html>.

mod facets;
mod highlighting;

use crate::operations::search::{ROWS_DEFAULT, field_names, invalid, requires_all_terms};
use rondel_search::{Error, Parser, QueryOptions, QueryText, Request, SearchOptions, SearchResults};
use serde_json::{Map, Value, json};
use std::{str::FromStr, time::Duration};

/// Parameters that turn on a feature, and are refused unless they are false. Solr ignores their own parameters, such as
/// `group.field`, while the feature is off.
const SWITCHES: [&str; 9] =
    ["clustering", "debug", "debugQuery", "expand", "group", "mlt", "spellcheck", "terms", "tv"];
/// Parameters that are refused with any value, as are all that begin with `json.` but `json.nl`.
const UNSUPPORTED: [&str; 9] = ["TZ", "bf", "boost", "json", "pt", "q.alt", "rq", "sfield", "shards"];
/// Parameters of Solr's edismax that are refused, as are its aliases `f.NAME.qf`. The standard parser ignores them.
const DISMAX_UNSUPPORTED: [&str; 10] =
    ["lowercaseOperators", "mm.autoRelax", "pf2", "pf3", "ps", "ps2", "ps3", "qs", "stopwords", "uf"];
/// Parameters that the standard parser has no use for.
const DISMAX_ONLY: [&str; 5] = ["bq", "mm", "pf", "qf", "tie"];
/// Parameters that are supported with only these values.
const RESTRICTED: [(&str, &[&str]); 4] = [
    ("distrib", &["true"]),
    ("qt", &["select", "/select", "standard"]),
    ("sow", &["true"]),
    ("wt", &["json"]),
];

/// The names and values of a request's URL and form, in order.
pub(super) struct Parameters<'a>(pub(super) Vec<(&'a str, &'a str)>);

impl<'a> Parameters<'a> {
    /// Returns the search that the parameters ask for, without its index.
    pub(super) fn request(&self) -> Result<Request, Error> {
        self.0
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .try_for_each(|(name, value)| check(name, value))?;
        let owned = |name| self.first(name).map(str::to_owned);
        let is_search_box = self.parser()? == Parser::SearchBox;
        let mut fields = field_names(self.all("fl"))?;
        if fields.is_empty() {
            fields.push("*".to_owned());
        }
        Ok(Request {
            text: QueryText {
                q: owned("q")
                    .or_else(|| is_search_box.then(String::new))
                    .ok_or_else(|| invalid("q is missing; q=*:* matches all documents"))?,
                // Riak's clients pass on `filter`, the parameter's name in Protocol Buffers.
                filters: self.all("fq").chain(self.all("filter")).map(str::to_owned).collect(),
                default_field: owned("df"),
                all_terms: requires_all_terms(self.first("q.op"))?,
                sort: owned("sort"),
            },
            fields,
            start: self.number("start")?.unwrap_or(0),
            rows: self.number("rows")?.unwrap_or(ROWS_DEFAULT),
            cursor: owned("cursorMark"),
            is_tolerant: self.flag("shards.tolerant")?,
            ..Request::default()
        })
    }

    /// Returns what the parameters ask for beyond the [request](Self::request).
    pub(super) fn options(&self) -> Result<SearchOptions, Error> {
        let mut options = SearchOptions::default();
        options.query = self.query_options()?;
        options.aggregations = self.aggregations()?;
        options.highlight = self.highlight_options()?;
        options.allows_stale = self.flag("stale")?;
        Ok(options)
    }

    /// Returns Solr's response to the [request](Self::request).
    pub(super) fn response(&self, results: SearchResults, elapsed: Duration) -> Value {
        let response = results.page;
        let mut header = json!({
            "status": 0,
            "QTime": u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX),
            "params": self.echo(),
        });
        if response.is_partial {
            header["partialResults"] = true.into();
        }
        if results.is_stale {
            header["stale"] = true.into();
        }
        if let Some(aggregates) = &results.aggregates {
            header["facetsExact"] = aggregates.is_exact.into();
        }
        if !results.warnings.is_empty() {
            header["warnings"] = results.warnings.into();
        }

        let documents =
            response.documents.into_iter().map(|fields| Value::Object(fields.into_iter().collect()));
        let mut body = json!({
            "responseHeader": header,
            "response": {
                "numFound": response.found,
                "start": self.number("start").ok().flatten().unwrap_or(0),
                "maxScore": response.max_score,
                "numFoundExact": response.is_exact,
            },
        });
        // Assigned, since the macro would copy the documents.
        body["response"]["docs"] = documents.collect();
        if let Some(cursor) = response.next_cursor {
            body["nextCursorMark"] = cursor.into();
        }

        let aggregates = results.aggregates.unwrap_or_default();
        if self.is_on("facet") {
            body["facet_counts"] = self.facet_counts(&aggregates);
        }
        if self.is_on("stats") {
            body["stats"] = facets::stats(&aggregates.stats);
        }
        if self.is_on("hl") {
            body["highlighting"] = self.highlighting(&results.highlights);
        }
        body
    }

    fn parser(&self) -> Result<Parser, Error> {
        let parser = self.parsed("defType", "lucene, edismax or searchbox")?;
        Ok(parser.unwrap_or_default())
    }

    fn query_options(&self) -> Result<QueryOptions, Error> {
        let mut options = QueryOptions::default();
        options.parser = self.parser()?;
        if options.parser == Parser::Standard
            && let Some(name) = DISMAX_ONLY.iter().find(|name| self.first(name).is_some())
        {
            return Err(invalid(format!("the parameter {name} needs defType=edismax")));
        }

        let mut names = self.0.iter().filter(|(_, value)| !value.is_empty()).map(|(name, _)| *name);
        if options.parser != Parser::Standard
            && let Some(name) = names.find(|name| DISMAX_UNSUPPORTED.contains(name) || name.ends_with(".qf"))
        {
            return Err(unsupported(name));
        }

        let joined = |name| self.first(name).map(|_| self.all(name).collect::<Vec<_>>().join(" "));
        options.query_fields = joined("qf");
        options.phrase_fields = joined("pf");
        options.minimum_match = self.first("mm").map(str::to_owned);
        options.tie = self.parsed("tie", "a number from 0 to 1")?.unwrap_or_default();
        options.now_ms = self.parsed("NOW", "a Unix time in milliseconds")?;
        options.boost_queries = self.all("bq").map(str::to_owned).collect();
        Ok(options)
    }

    /// Returns the parameters as an object, with a list for a repeated one.
    fn echo(&self) -> Map<String, Value> {
        let mut echo = Map::new();
        for &(name, value) in &self.0 {
            match echo.entry(name).or_insert(Value::Null) {
                Value::Array(values) => values.push(value.into()),
                none @ Value::Null => *none = value.into(),
                first => *first = Value::Array(vec![first.take(), value.into()]),
            }
        }
        echo
    }

    /// Iterates over the values of a parameter. An empty one counts as absent.
    fn all(&self, name: &str) -> impl Iterator<Item = &'a str> {
        self.0
            .iter()
            .filter(move |(given, value)| *given == name && !value.is_empty())
            .map(|(_, value)| *value)
    }

    fn first(&self, name: &str) -> Option<&'a str> {
        self.all(name).next()
    }

    fn number(&self, name: &str) -> Result<Option<u32>, Error> {
        self.parsed(name, "an integer from 0 to 4294967295")
    }

    fn parsed<T: FromStr>(&self, name: &str, expected: &str) -> Result<Option<T>, Error> {
        self.first(name)
            .map(str::parse)
            .transpose()
            .map_err(|_| invalid(format!("{name} must be {expected}")))
    }

    fn flag(&self, name: &str) -> Result<bool, Error> {
        self.first(name)
            .map_or(Some(false), boolean)
            .ok_or_else(|| invalid(format!("{name} must be true or false")))
    }

    /// Like [`flag`](Self::flag), for a request that has been validated.
    fn is_on(&self, name: &str) -> bool {
        self.flag(name).unwrap_or(false)
    }

    fn check_choice(&self, name: &str, allowed: &[&str]) -> Result<(), Error> {
        self.all(name).try_for_each(|value| check_value(name, value, allowed))
    }

    /// Refuses the parameters `FAMILY.NAME` and `f.FIELD.FAMILY.NAME` whose `NAME` is not listed.
    fn check_family(&self, family: &str, global: &[&str], per_field: &[&str]) -> Result<(), Error> {
        let infix = format!(".{family}.");
        let is_supported = |name: &str| match (name.strip_prefix(&infix[1..]), name.strip_prefix("f.")) {
            (Some(name), _) => global.contains(&name) || per_field.contains(&name),
            (_, Some(rest)) => rest.rsplit_once(&infix).is_none_or(|(_, name)| per_field.contains(&name)),
            _ => true,
        };
        let refused = self.0.iter().find(|(name, value)| !value.is_empty() && !is_supported(name));
        refused.map_or(Ok(()), |(name, _)| Err(unsupported(name)))
    }
}

/// Refuses a parameter that would change the result and is not supported.
fn check(name: &str, value: &str) -> Result<(), Error> {
    if let Some((_, allowed)) = RESTRICTED.iter().find(|(restricted, _)| *restricted == name) {
        return check_value(name, value, allowed);
    }
    let is_refused = UNSUPPORTED.contains(&name)
        || (name.starts_with("json.") && name != "json.nl")
        || (SWITCHES.contains(&name) && boolean(value) != Some(false));
    if is_refused { Err(unsupported(name)) } else { Ok(()) }
}

fn check_value(name: &str, value: &str, allowed: &[&str]) -> Result<(), Error> {
    if allowed.contains(&value) {
        return Ok(());
    }
    Err(invalid(format!("the parameter {name} is supported only as {name}={}", allowed.join(" or "))))
}

fn unsupported(name: &str) -> Error {
    invalid(format!("the parameter {name} is not supported"))
}

fn boolean(value: &str) -> Option<bool> {
    match value.to_ascii_lowercase().as_str() {
        "true" | "on" | "yes" => Some(true),
        "false" | "off" | "no" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parameters(query: &str) -> Parameters<'_> {
        Parameters(query.split('&').filter_map(|pair| pair.split_once('=')).collect())
    }

    #[test]
    fn lists_are_split_and_repeated_parameters_add_up() {
        let given = parameters("q=a&fq=b&fq=&filter=c&fl=x, y*&fl=score&q.op=AND&rows=0&shards.tolerant=on");
        let request = given.request().unwrap();
        assert_eq!(
            (request.text.filters.join("|"), request.fields.join("|")),
            ("b|c".into(), "x|y*|score".into())
        );
        assert_eq!((request.text.all_terms, request.rows, request.is_tolerant), (true, 0, true));
        assert_eq!((&given.echo()["q"], &given.echo()["fq"]), (&json!("a"), &json!(["b", ""])));
        let plain = parameters("q=a&facet=false&facet.field=x&indent=true&wt=json").request().unwrap();
        assert_eq!((plain.fields, plain.rows, plain.text.all_terms), (vec!["*".to_owned()], 10, false));
    }

    #[test]
    fn what_would_change_the_result_is_refused_by_name() {
        let many = format!("q=a&fl={}", "x,".repeat(257));
        for (query, why) in [
            ("rows=1", "q is missing"),
            ("q=a&group=false&group=true", "group is not supported"),
            ("q=a&facet=true&facet.pivot=a,b", "facet.pivot is not supported"),
            ("q=a&facet=true&f.a.b.facet.contains=x", "f.a.b.facet.contains is not supported"),
            ("q=a&facet=true&facet.field={!ex=t}a", "not supported in facet.field"),
            ("q=a&facet=true&facet.range=a", "needs facet.range.start"),
            ("q=a&stats=true&stats.facet=a", "stats.facet is not supported"),
            ("q=a&hl=true&hl.q=b", "hl.q is not supported"),
            ("q=a&json.facet={}", "json.facet is not supported"),
            ("q=a&qf=title", "qf needs defType=edismax"),
            ("q=a&defType=func", "defType must be"),
            ("q=a&defType=edismax&pf2=b", "pf2 is not supported"),
            ("q=a&wt=xml", "only as wt=json"),
            ("q=a&q.op=XOR", "q.op must be"),
            ("q=a&rows=-1", "rows must be"),
            ("q=a&fl=total:sum(a,b)", "functions"),
            (&many, "at most 256 names"),
        ] {
            let given = parameters(query);
            let error = given.request().and_then(|_| given.options()).err().unwrap().to_string();
            assert!(error.contains(why), "{query}: {error}");
        }
    }
}
