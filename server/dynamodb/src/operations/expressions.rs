//! Reads the expressions of a request, or the legacy parameters that stand for them.

use super::legacy;
use crate::{document::Document, error::ApiError, reader::Fields};
use rondel_dynamodb::model::{Condition, EncodedItem, ExpressionParser, KeyCondition, Projection, Update};

/// An expression that an operation accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Clause {
    Projection,
    Update,
    Condition,
    QueryFilter,
    ScanFilter,
    KeyCondition,
}

/// The expressions of a request, or of one action of a transaction.
#[derive(Default)]
pub(super) struct Expressions {
    pub(super) projection: Option<Projection>,
    pub(super) update: Update,
    /// A write's condition, or a read's filter.
    pub(super) condition: Option<Condition>,
    pub(super) key_conditions: Vec<KeyCondition>,
}

impl Expressions {
    /// Reads expressions only, as transactions do.
    pub(super) fn read(fields: &mut Fields<'_>, clauses: &[Clause]) -> Self {
        let parsed = Self::parse(fields, clauses);
        fields.accept(parsed).unwrap_or_default()
    }

    pub(super) fn read_with_legacy(fields: &mut Fields<'_>, clauses: &[Clause]) -> Self {
        refuse_mixed(fields, clauses);

        let mut read = Self::read(fields, clauses);
        for clause in clauses {
            let Some(field) = fields.optional(clause.legacy_name()) else { continue };
            match clause {
                Clause::Projection => read.projection = Some(legacy::projection(&field)),
                Clause::Update => read.update = legacy::update(&field),
                Clause::KeyCondition => read.key_conditions = legacy::key_conditions(&field),
                Clause::Condition => read.condition = legacy::expected(fields, &field),
                Clause::QueryFilter | Clause::ScanFilter => read.condition = legacy::filter(fields, &field),
            }
        }
        read
    }

    /// Returns the attributes of an item that the request has asked for.
    pub(super) fn project(&self, item: &EncodedItem) -> Document {
        match &self.projection {
            Some(projection) => Document::from(&projection.apply_in(item)),
            None => Document::from(item),
        }
    }

    fn parse(fields: &mut Fields<'_>, clauses: &[Clause]) -> Result<Self, ApiError> {
        let names = fields.optional("ExpressionAttributeNames").map(|field| field.json());
        let values = fields.optional("ExpressionAttributeValues").map(|field| field.json());
        let with_values =
            clauses.iter().filter(|clause| **clause != Clause::Projection).map(|clause| clause.name());
        if values.is_some() && !clauses.iter().any(|clause| fields.has(clause.name())) {
            let absent = match with_values.collect::<Vec<_>>().as_slice() {
                [] => String::new(),
                [name] => format!(": {name} is null"),
                names => format!(": {} are null", names.join(" and ")),
            };
            return Err(ApiError::validation(format!(
                "ExpressionAttributeValues can only be specified when using expressions{absent}"
            )));
        }

        let mut parser = ExpressionParser::new(names, values)?;
        let mut parsed = Self::default();
        for clause in clauses {
            let Some(text) = fields.string(clause.name()) else { continue };
            match clause {
                Clause::Projection => parsed.projection = Some(parser.projection(text)?),
                Clause::Update => parsed.update = parser.update(text)?,
                Clause::KeyCondition => parsed.key_conditions = parser.key_condition(text)?,
                Clause::Condition => parsed.condition = Some(parser.condition(text)?),
                Clause::QueryFilter | Clause::ScanFilter => parsed.condition = Some(parser.filter(text)?),
            }
        }
        parser.finish()?;
        Ok(parsed)
    }
}

impl Clause {
    fn name(self) -> &'static str {
        match self {
            Self::Projection => "ProjectionExpression",
            Self::Update => "UpdateExpression",
            Self::Condition => "ConditionExpression",
            Self::QueryFilter | Self::ScanFilter => "FilterExpression",
            Self::KeyCondition => "KeyConditionExpression",
        }
    }

    fn legacy_name(self) -> &'static str {
        match self {
            Self::Projection => "AttributesToGet",
            Self::Update => "AttributeUpdates",
            Self::Condition => "Expected",
            Self::QueryFilter => "QueryFilter",
            Self::ScanFilter => "ScanFilter",
            Self::KeyCondition => "KeyConditions",
        }
    }
}

fn refuse_mixed(fields: &Fields<'_>, clauses: &[Clause]) {
    let legacy = clauses.iter().map(|clause| clause.legacy_name()).chain(["ConditionalOperator"]);
    let legacy: Vec<_> = legacy.filter(|name| fields.has(name)).collect();
    // Clients that are older than `KeyConditionExpression` combine `KeyConditions` with the other expressions.
    if legacy.is_empty() || legacy == ["KeyConditions"] && !fields.has("KeyConditionExpression") {
        return;
    }

    let expressions: Vec<_> =
        clauses.iter().map(|clause| clause.name()).filter(|name| fields.has(name)).collect();
    if !expressions.is_empty() {
        fields.refuse(ApiError::validation(format!(
            "Can not use both expression and non-expression parameters in the same request: \
             Non-expression parameters: {{{}}} Expression parameters: {{{}}}",
            legacy.join(", "),
            expressions.join(", ")
        )));
    }
}
