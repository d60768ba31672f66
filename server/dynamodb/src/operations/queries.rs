//! `Query` and `Scan`. The store returns a page of whole items, which are filtered and projected here.

use super::{
    capacity::{CapacityReport, entry_of, is_projected},
    expressions::{Clause, Expressions},
};
use crate::{
    context::{ApiContext, TableAccess},
    document::Document,
    error::ApiError,
    reader::{Field, Fields, read_request},
};
use rondel_core::proto::boxed;
use rondel_dynamodb::{
    EncodedPage, IndexProjection, ItemQuery, ItemSelection, KeyAttribute, KeySchema, SecondaryIndex,
    SortCondition, Table,
    model::{self, AttributeValue, Comparator, EncodedItem, KeyCondition, KeyTest},
};
use serde_json::{Value, json};

const SPECIFIC: &str = "SPECIFIC_ATTRIBUTES";
const COUNT: &str = "COUNT";
const ALL: &str = "ALL_ATTRIBUTES";
const PROJECTED: &str = "ALL_PROJECTED_ATTRIBUTES";
const SEGMENTS_MAX: i64 = 1_000_000;

/// What the two operations have in common.
struct PageRequest<'a> {
    table: &'a str,
    query: ItemQuery,
    select: &'static str,
    is_consistent: bool,
    expressions: Expressions,
    report: CapacityReport,
}

#[boxed]
pub(crate) async fn query(cx: &ApiContext, body: &Value) -> Result<Document, ApiError> {
    let mut request = read_request(body, |fields| {
        let limit = fields.optional("Limit").map(|limit| limit.reported_at("Limit"));
        let mut request = PageRequest::read(
            fields,
            limit,
            &[Clause::Projection, Clause::QueryFilter, Clause::KeyCondition],
        );
        request.query.is_reverse = fields.boolean("ScanIndexForward") == Some(false);
        request
    })?;
    if request.expressions.key_conditions.is_empty() {
        return Err(ApiError::validation(
            "Either the KeyConditions or KeyConditionExpression parameter must be specified in the request.",
        ));
    }

    let table = cx.table(request.table, &[TableAccess::Get]).await?;
    let index = request.index(&table)?;
    let keys = index.map_or(&table.schema().keys, |index| &index.keys);
    request.query.selection = select_collection(keys, &request.expressions.key_conditions)?;
    if let Some(filter) = &request.expressions.condition
        && let Some(key) = keys.attributes().find(|key| filter.touches(&key.name))
    {
        return Err(ApiError::validation(format!(
            "Filter Expression can only contain non-primary key attributes: Primary key attribute: {}",
            key.name
        )));
    }

    // Such a collection has at most one item, so it has no second page.
    let is_single = index.is_none() && keys.sort.is_empty();
    if is_single && request.query.start_after.is_some() {
        return Err(ApiError::validation(
            "A query on a table without a sort key can't have an ExclusiveStartKey",
        ));
    }

    let mut page = request.read_page(cx, &table).await?;
    page.last_key.take_if(|_| is_single);
    Ok(request.respond(&table, index, page))
}

#[boxed]
pub(crate) async fn scan(cx: &ApiContext, body: &Value) -> Result<Document, ApiError> {
    let (mut request, segment, segments) = read_request(body, |fields| {
        let limit = fields.optional("Limit");
        (
            PageRequest::read(fields, limit, &[Clause::Projection, Clause::ScanFilter]),
            fields.optional("Segment").map(|number| number.integer(0..=SEGMENTS_MAX - 1)),
            fields.optional("TotalSegments").map(|total| total.integer(1..=SEGMENTS_MAX)),
        )
    })?;
    request.query.selection = select_segment(segment, segments)?;

    let table = cx.table(request.table, &[TableAccess::Get, TableAccess::List]).await?;
    let index = request.index(&table)?;
    let page = request.read_page(cx, &table).await?;
    Ok(request.respond(&table, index, page))
}

impl<'a> PageRequest<'a> {
    fn read(fields: &mut Fields<'a>, limit: Option<Field<'a>>, clauses: &[Clause]) -> Self {
        let table = fields.table_name();
        let report = CapacityReport::for_reads(fields);
        let is_consistent = fields.boolean("ConsistentRead").unwrap_or(false);
        let query = ItemQuery {
            index: fields.optional("IndexName").map(|index| index.name().into()),
            start_after: fields.optional("ExclusiveStartKey").map(|key| key.item()),
            limit: limit.map_or(usize::MAX, |limit| limit.integer(1..=i64::MAX)),
            ..ItemQuery::scan()
        };
        let expressions = Expressions::read_with_legacy(fields, clauses);

        let select =
            match (fields.one_of("Select", &[SPECIFIC, COUNT, ALL, PROJECTED]), &expressions.projection) {
                (None | Some(SPECIFIC), Some(_)) => Ok(SPECIFIC),
                (Some(select), Some(_)) => Err(format!(
                    "Cannot specify the AttributesToGet or ProjectionExpression when choosing to get {select}"
                )),
                (Some(SPECIFIC), None) => Err(format!(
                    "Must specify the AttributesToGet or ProjectionExpression when choosing to get {SPECIFIC}"
                )),
                (Some(PROJECTED), None) if query.index.is_none() => {
                    Err(format!("{PROJECTED} can be used only when Querying using an IndexName"))
                }
                (select, None) => Ok(select.unwrap_or(PROJECTED)),
            };
        let select = fields.accept(select.map_err(ApiError::validation)).unwrap_or_default();
        Self { table, query, select, is_consistent, expressions, report }
    }

    /// Reads the page, and charges each of its items.
    async fn read_page(&mut self, cx: &ApiContext, table: &Table) -> Result<EncodedPage, ApiError> {
        self.query.limit = self.query.limit.min(cx.request.page_items_max());
        let page = cx.store().query_encoded(table, &self.query).await?;
        cx.charge_items(page.items.len());
        Ok(page)
    }

    /// Returns the index that the request names, if it can answer the request.
    fn index<'t>(&self, table: &'t Table) -> Result<Option<&'t SecondaryIndex>, ApiError> {
        let Some(name) = &self.query.index else { return Ok(None) };
        let index = match table.schema().index(name) {
            None => {
                return Err(ApiError::validation(format!(
                    "The table does not have the specified index: {name}"
                )));
            }
            Some(index) if index.is_global() => index,
            local => return Ok(local),
        };

        if self.is_consistent {
            return Err(ApiError::validation(
                "Consistent reads are not supported on global secondary indexes",
            ));
        }
        if self.select == ALL && index.projection != IndexProjection::All {
            return Err(ApiError::invalid_parameter(format!(
                "Select type {ALL} is not supported for global secondary index {name} because its projection type is not ALL"
            )));
        }
        match self.unprojected_attribute(table, index) {
            Some(attribute) => Err(ApiError::invalid_parameter(format!(
                "Global secondary index {name} does not project [{attribute}]"
            ))),
            None => Ok(Some(index)),
        }
    }

    /// Returns an attribute that the request asks for by name, and that the index lacks.
    fn unprojected_attribute(&self, table: &Table, index: &SecondaryIndex) -> Option<&str> {
        let paths = self.expressions.projection.as_ref()?.paths();
        paths.iter().map(|path| &*path.name).find(|name| !is_projected(table, index, name))
    }

    fn respond(mut self, table: &Table, index: Option<&SecondaryIndex>, page: EncodedPage) -> Document {
        let mut items = page.items;
        let scanned = items.len();
        self.report.add_read(table, index, &items, self.is_consistent);

        // A local index fetches what it lacks from the table, also for a filter. A global index can't.
        let partial = index.filter(|index| index.projection != IndexProjection::All);
        match partial {
            Some(index) if index.is_global() => keep_projected(table, index, &mut items),
            Some(index) if self.select == ALL || self.unprojected_attribute(table, index).is_some() => {
                items.chunks(1).for_each(|item| self.report.add_read(table, None, item, self.is_consistent));
            }
            _ => {}
        }
        if let Some(filter) = &self.expressions.condition {
            items.retain(|item| filter.holds_in(item));
        }
        if let Some(index) = partial.filter(|index| !index.is_global() && self.select == PROJECTED) {
            keep_projected(table, index, &mut items);
        }

        let projected = items.iter().map(|item| self.expressions.project(item));
        let response = Document::from(json!({ "Count": items.len(), "ScannedCount": scanned }))
            .with_some("Items", (self.select != COUNT).then(|| Document::from_iter(projected)))
            .with_some("LastEvaluatedKey", page.last_key.as_ref().map(model::item_to_json));
        self.report.attach(response)
    }
}

fn keep_projected(table: &Table, index: &SecondaryIndex, items: &mut [EncodedItem]) {
    for item in items {
        *item = entry_of(table, index, item);
    }
}

/// The conditions must cover the partition key, and leading attributes of the sort key. Only the last may be a range.
fn select_collection(keys: &KeySchema, conditions: &[KeyCondition]) -> Result<ItemSelection, ApiError> {
    let unsupported = || ApiError::validation("Query key condition not supported");
    let owned = AttributeValue::clone;

    let mut equal = Vec::new();
    let mut range = None;
    for KeyAttribute { name, .. } in keys.attributes().take(conditions.len().max(keys.partition.len())) {
        let Some(condition) = conditions.iter().find(|condition| condition.name == *name) else {
            return Err(ApiError::validation(format!("Query condition missed key schema element: {name}")));
        };
        match &condition.test {
            _ if range.is_some() => return Err(unsupported()),
            KeyTest::Compare(Comparator::NotEqual, _) => return Err(unsupported()),
            KeyTest::Compare(Comparator::Equal, value) => equal.push(owned(value)),
            KeyTest::Compare(Comparator::Less, value) => range = Some(SortCondition::Less(owned(value))),
            KeyTest::Compare(Comparator::LessOrEqual, value) => {
                range = Some(SortCondition::LessOrEqual(owned(value)))
            }
            KeyTest::Compare(Comparator::Greater, value) => {
                range = Some(SortCondition::Greater(owned(value)))
            }
            KeyTest::Compare(Comparator::GreaterOrEqual, value) => {
                range = Some(SortCondition::GreaterOrEqual(owned(value)))
            }
            KeyTest::Between(low, high) => range = Some(SortCondition::Between(owned(low), owned(high))),
            KeyTest::BeginsWith(prefix) => range = Some(SortCondition::BeginsWith(owned(prefix))),
        }
    }

    if equal.len() < keys.partition.len() || conditions.len() > keys.attributes().count() {
        return Err(unsupported());
    }
    Ok(ItemSelection::Collection { equal, range })
}

fn select_segment(number: Option<u32>, total: Option<u32>) -> Result<ItemSelection, ApiError> {
    match (number, total) {
        (None, None) => Ok(ItemSelection::Segment { number: 0, total: 1 }),
        (Some(number), Some(total)) if number < total => Ok(ItemSelection::Segment { number, total }),
        (Some(number), Some(total)) => Err(ApiError::validation(format!(
            "The Segment parameter is zero-based and must be less than parameter TotalSegments: \
             Segment: {number} is not less than TotalSegments: {total}"
        ))),
        (Some(_), None) => Err(ApiError::validation(
            "The TotalSegments parameter is required but was not present in the request when Segment parameter is present",
        )),
        (None, Some(_)) => Err(ApiError::validation(
            "The Segment parameter is required but was not present in the request when parameter TotalSegments is present",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_dynamodb::{KeyType, model::ExpressionParser};

    #[test]
    fn key_conditions_cover_leading_attributes_and_end_at_their_range() {
        let part = |names: [&str; 2]| {
            names.map(|name| KeyAttribute { name: name.into(), kind: KeyType::String }).into()
        };
        let keys = KeySchema { partition: part(["a", "b"]), sort: part(["c", "d"]) };
        for (text, expected) in [
            ("b = :v AND a = :v", Some((2, false))),
            ("d > :v AND a = :v AND b = :v AND c = :v", Some((3, true))),
            ("a = :v", None),
            ("a = :v AND b > :v", None),
            ("a = :v AND b = :v AND d = :v", None),
            ("a = :v AND b = :v AND c > :v AND d = :v", None),
            ("a = :v AND b = :v AND c = :v AND d = :v AND e = :v", None),
        ] {
            let mut parser = ExpressionParser::new(None, Some(&json!({ ":v": { "S": "x" } }))).unwrap();
            let selected = match select_collection(&keys, &parser.key_condition(text).unwrap()) {
                Ok(ItemSelection::Collection { equal, range }) => Some((equal.len(), range.is_some())),
                _ => None,
            };
            assert_eq!(selected, expected, "{text}");
        }
    }
}
