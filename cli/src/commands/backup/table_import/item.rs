//! Reads the item in a record, or names what the record is instead.

use rondel_dynamodb_model::{AttributeValue, Item, item_from_json};
use serde_json::Value;

/// `serde_json` would parse the string under this key as further JSON.
const RESERVED_NAME: &str = "$serde_json::private::RawValue";

/// Why a record is no item.
#[derive(Debug, thiserror::Error)]
pub(super) enum ItemError {
    #[error("the text is not UTF-8")]
    Encoding,
    #[error("this is Amazon Ion")]
    Ion,
    #[error("this is a record of an incremental export")]
    Incremental,
    #[error("invalid JSON: {0}")]
    Json(String),
    #[error("expected a JSON object with the attributes of an item")]
    NoObject,
    #[error("this is a request, a response or a model, and no item")]
    Wrapper,
    #[error("the attributes have no types, so this is not DynamoDB's JSON")]
    Untyped,
    #[error("the attribute name {RESERVED_NAME} is reserved")]
    Reserved,
    #[error("{0}")]
    Invalid(String),
}

impl ItemError {
    /// Returns the advice for a file of which this is the first record, if all others would fail too.
    pub(super) fn advice_for_file(&self) -> Option<&'static str> {
        match self {
            Self::Encoding => Some("convert the file, as with `iconv -f WINDOWS-1252 -t UTF-8`"),
            Self::Ion | Self::Incremental => Some("make a full export in the format DYNAMODB_JSON"),
            Self::Json(_) | Self::NoObject => {
                Some("give an export in the format DYNAMODB_JSON, or the JSON output of a scan")
            }
            Self::Wrapper => Some("extract its items first, as with `jq -c '.Responses[][]'`"),
            Self::Untyped => {
                Some(r#"give each value its type, as in {"id": {"S": "a"}, "total": {"N": "12.5"}}"#)
            }
            Self::Reserved | Self::Invalid(_) => None,
        }
    }
}

/// Reads an item by itself, as the `Item` of an export, or as a `PutRequest`.
pub(super) fn read_item(record: &[u8]) -> Result<Item, ItemError> {
    let text = str::from_utf8(record).map_err(|_| ItemError::Encoding)?;
    if text.starts_with("$ion_") {
        return Err(ItemError::Ion);
    }
    if text
        .match_indices(&format!("\"{RESERVED_NAME}\""))
        .any(|(at, name)| text[at + name.len()..].trim_start().starts_with(':'))
    {
        return Err(ItemError::Reserved);
    }

    // The position would be that within the record, without its indentation.
    let without_position = |error: serde_json::Error| error.to_string().split(" at line ").take(1).collect();
    let json: Value = serde_json::from_str(text).map_err(|error| ItemError::Json(without_position(error)))?;

    // An item may have a sole attribute with the name of a wrapper.
    let unwrapped = ["PutRequest", "Item"].iter().fold(&json, |json, name| match json.as_object() {
        Some(fields) if fields.len() == 1 => fields.get(*name).unwrap_or(json),
        _ => json,
    });
    item_from_json(unwrapped).or_else(|_| item_from_json(&json)).map_err(|_| explain(unwrapped))
}

fn explain(json: &Value) -> ItemError {
    let Some(attributes) = json.as_object() else { return ItemError::NoObject };
    if attributes.contains_key("Keys")
        && ["Metadata", "NewImage", "OldImage"].iter().any(|name| attributes.contains_key(*name))
    {
        return ItemError::Incremental;
    }

    // A list may be an untyped attribute too, but then it has no typed value within.
    let has_items =
        |list: &Value| ["{\"S\":", "{\"N\":", "{\"B\":"].iter().any(|typed| list.to_string().contains(typed));
    let is_response =
        ["Responses", "ScannedCount", "ConsumedCapacity"].iter().any(|name| attributes.contains_key(*name));
    if is_response || attributes.values().any(|value| value.is_array() && has_items(value)) {
        return ItemError::Wrapper;
    }

    let errors =
        attributes.iter().filter_map(|(name, value)| Some((name, AttributeValue::from_json(value).err()?)));
    let errors = Vec::from_iter(errors);
    if errors.len() == attributes.len() && attributes.values().any(|value| !value.is_object()) {
        return ItemError::Untyped;
    }

    ItemError::Invalid(match errors.first() {
        Some((name, error)) => format!("the attribute `{:.100}`: {error}", name.escape_debug().to_string()),
        None => item_from_json(json).err().map(|error| error.to_string()).unwrap_or_default(),
    })
}
