//! Solr's extended DisMax parser: a clause without a field searches several fields, and its best one counts.

use super::{
    check_limit,
    plan::{Field, Node, Planner, any_of, multiply},
    syntax::{self, Leaf, Literal, Occur, Syntax},
};
use crate::{QueryError, term};

/// A field of `qf` or `pf`, and the factor of its scores.
pub(super) type WeightedField<'a> = (Field<'a>, f32);

impl<'a> Planner<'a> {
    /// Plans `q`. With `all_terms`, clauses without an operator are required, unless `mm` is given.
    pub(super) fn edismax(&mut self, q: &str, all_terms: bool) -> Result<Node, QueryError> {
        self.require_upgrade("edismax queries")?;
        let all_terms = all_terms && self.minimum_match(0)?.is_none();
        let clauses = match syntax::parse(q, all_terms, &mut self.clauses) {
            Ok(Syntax::Group(clauses)) => clauses,
            Ok(clause) => vec![(Occur::Must, clause)],
            Err(QueryError::Syntax { .. }) => syntax::plain_words(q, all_terms, &mut self.clauses)?,
            Err(error) => return Err(error),
        };

        self.query_fields = self.searched_fields()?;
        let mut group = self.group(&clauses, Some(1.0))?;
        self.query_fields.clear();

        if let Some(count @ 1..) = self.minimum_match(group.should.len())? {
            group.must.push(Node::AtLeast { clauses: std::mem::take(&mut group.should), count });
        }

        let words: Vec<&str> = clauses.iter().flat_map(wanted_words).collect();
        self.with_boosts(group.into_node(Some(1.0)).unwrap_or_else(|| any_of(Vec::new())), &words)
    }

    /// Plans `leaf` in each query field whose type it fits.
    pub(super) fn in_query_fields(
        &mut self,
        leaf: &Leaf,
        boost: Option<f32>,
    ) -> Result<Option<Node>, QueryError> {
        let mut clauses = Vec::new();
        let mut is_stop_word = false;
        let mut misfit = None;
        for (field, weight) in self.query_fields.clone() {
            match self.leaf(field, leaf, multiply(boost, weight)?) {
                Ok(Some(clause)) => clauses.push(clause),
                Ok(None) => is_stop_word = true,
                Err(error @ QueryError::Field { .. }) => misfit = Some(error),
                Err(error) => return Err(error),
            }
        }

        match misfit {
            _ if !clauses.is_empty() => Ok(Some(Node::DisMax { clauses, tie: self.options.tie })),
            Some(error) if !is_stop_word => Err(error),
            _ => Ok(None),
        }
    }

    /// The fields of `qf`, or else the default field.
    pub(super) fn searched_fields(&mut self) -> Result<Vec<WeightedField<'a>>, QueryError> {
        let fields = self.weighted_fields("qf", self.options.query_fields.as_deref())?;
        if fields.is_empty() { Ok(vec![(self.field(None)?, 1.0)]) } else { Ok(fields) }
    }

    /// Adds the scores of `pf` and `bq` to the matches of `main`.
    pub(super) fn with_boosts(&mut self, main: Node, words: &[&str]) -> Result<Node, QueryError> {
        let options = self.options;
        let mut should = Vec::new();
        for query in options.boost_queries.iter().filter(|query| !query.trim().is_empty()) {
            should.push(self.standard(query, false, Some(1.0))?);
        }

        let mut phrases = Vec::new();
        for (field, weight) in self.weighted_fields("pf", options.phrase_fields.as_deref())? {
            if let (Some(analyzer), [_, _, ..]) = (term::analyzer(field.kind), words) {
                // A phrase beyond the limits only loses its boost.
                phrases.extend(self.words(field, analyzer, &words.join(" "), 0, Some(weight)).ok().flatten());
            }
        }
        if !phrases.is_empty() {
            should.push(Node::DisMax { clauses: phrases, tie: options.tie });
        }

        Ok(Node::Boolean { must: vec![main], should, must_not: Vec::new() })
    }

    /// How many of `optional` clauses must match, if `mm` is given.
    pub(super) fn minimum_match(&self, optional: usize) -> Result<Option<usize>, QueryError> {
        let malformed = QueryError::Parameter { name: "mm", expected: "a form such as 2, -1, 75% or 3<90%" };
        let rules = self.options.minimum_match.as_deref().filter(|rules| !rules.trim().is_empty());
        rules.map(|rules| required_clauses(rules, optional).ok_or(malformed)).transpose()
    }

    fn weighted_fields(
        &mut self,
        parameter: &'static str,
        list: Option<&'a str>,
    ) -> Result<Vec<WeightedField<'a>>, QueryError> {
        let malformed =
            || QueryError::Parameter { name: parameter, expected: "a list such as `title^3 body`" };
        let entries = list.unwrap_or_default().split(',').flat_map(str::split_whitespace);

        let mut fields = Vec::new();
        for entry in entries {
            let (name, weight) = entry.split_once('^').unwrap_or((entry, "1"));
            let weight = weight
                .parse()
                .ok()
                .filter(|weight| *weight >= 0.0 && !name.is_empty())
                .ok_or_else(malformed)?;
            multiply(None, weight)?;

            fields.push((self.field(Some(name))?, weight));
            check_limit(fields.len(), FIELDS_MAX, "fields in `qf` or `pf`")?;
        }
        Ok(fields)
    }
}

/// The texts of a clause that name no field and are not excluded.
fn wanted_words((occur, clause): &(Occur, Syntax)) -> Vec<&str> {
    let clause = if let Syntax::Boost(inner, _) = clause { inner } else { clause };
    match clause {
        _ if *occur == Occur::MustNot => Vec::new(),
        Syntax::Leaf(None, Leaf::Text(Literal { text, .. }, _)) => vec![text],
        Syntax::Group(clauses) => clauses.iter().flat_map(wanted_words).collect(),
        _ => Vec::new(),
    }
}

/// Applies the rules of `mm`. A rule `3<90%` holds for more than 3 clauses, and the last rule that holds counts.
fn required_clauses(rules: &str, optional: usize) -> Option<usize> {
    let rules = rules.split('<').map(str::trim).collect::<Vec<_>>().join("<");

    let mut required = optional;
    for rule in rules.split_whitespace() {
        let (threshold, amount) = rule.split_once('<').unwrap_or(("0", rule));
        let size = amount.strip_prefix('-').unwrap_or(amount);
        let count = match size.strip_suffix('%') {
            Some(percent) => optional.saturating_mul(percent.parse().ok()?) / 100,
            None => size.parse().ok()?,
        };

        if optional > threshold.parse().ok()? {
            required =
                if amount.starts_with('-') { optional.saturating_sub(count) } else { count.min(optional) };
        }
    }
    Some(required)
}

/// Each field multiplies the work of a query.
const FIELDS_MAX: usize = 32;
