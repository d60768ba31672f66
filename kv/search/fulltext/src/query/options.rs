//! The choice of a query parser, and its parameters.

use crate::QueryError;
use serde::{Deserialize, Serialize};
use std::str::FromStr;

/// How a [`QueryText`](crate::QueryText) is read. The default is Solr's standard syntax, without `NOW`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct QueryOptions {
    /// Solr's `defType`: the parser of `q`. Filters and boost queries always use the standard parser.
    pub parser: Parser,
    /// Solr's `qf`, such as `title^3 body`: the fields to search instead of the default field.
    pub query_fields: Option<String>,
    /// Solr's `pf`, in the form of `qf`: fields that score extra if they have the words as a phrase.
    pub phrase_fields: Option<String>,
    /// Solr's `mm`, such as `2`, `-1`, `75%` or `3<90%`: how many of the optional clauses must match.
    pub minimum_match: Option<String>,
    /// Solr's `tie`, from 0 to 1: how much the fields other than a clause's best add to its score.
    pub tie: f32,
    /// Solr's `bq`: queries that add to the score of a match.
    pub boost_queries: Vec<String>,
    /// The Unix time that `NOW` stands for. It must be the same on all nodes and for all pages of a search.
    pub now_ms: Option<u64>,
}

/// The syntax of a query.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Parser {
    /// Solr's standard syntax. Of the other options, it uses only `now_ms`.
    #[default]
    Standard,
    /// The standard syntax over several weighted fields. A malformed query is read as plain words.
    Edismax,
    /// Plain words, which also match with other accents, as prefixes and with typos. No text is refused.
    SearchBox,
}

impl FromStr for Parser {
    type Err = QueryError;

    /// Reads a value of `defType`.
    fn from_str(name: &str) -> Result<Self, QueryError> {
        match name {
            "lucene" => Ok(Self::Standard),
            "edismax" => Ok(Self::Edismax),
            "searchbox" => Ok(Self::SearchBox),
            _ => Err(QueryError::Parameter { name: "defType", expected: "lucene, edismax or searchbox" }),
        }
    }
}
