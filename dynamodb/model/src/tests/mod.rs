//! Examples from DynamoDB's rules, golden bytes, and seeded checks of laws.

mod encodings;
mod expressions;
mod values;

use crate::{ExpressionParser, Item, item_from_json};
use serde_json::{Value, json};

/// An item with a value of every type.
fn sample() -> Item {
    item(json!({
        "b": {"B": "AP8B"}, "bs": {"BS": ["AQ=="]}, "f": {"BOOL": false}, "l": list(&[0, 1, 2]),
        "m": {"M": {"t": {"BOOL": true}, "z": {"NULL": true}}}, "n": {"N": "-1.5"}, "ns": {"NS": ["1", "200"]},
        "s": {"S": "hé"}, "ss": {"SS": ["h", "i"]},
    }))
}

fn parser() -> ExpressionParser {
    let values = json!({
        ":1": {"N": "1"}, ":2": {"N": "2"}, ":h": {"S": "h"}, ":b": {"B": "/wE="}, ":t": {"S": "NS"},
        ":l": list(&[9]), ":ss": {"SS": ["h", "i", "j"]}, ":ns": {"NS": ["1"]},
    });
    ExpressionParser::new(Some(&json!({"#m": "m", "#dot": "m.t"})), Some(&values)).unwrap()
}

fn item(json: Value) -> Item {
    item_from_json(&json).unwrap()
}

fn list(numbers: &[i32]) -> Value {
    json!({"L": numbers.iter().map(|number| json!({"N": number.to_string()})).collect::<Value>()})
}

fn nested(levels: usize) -> Value {
    (1..levels).fold(json!({"NULL": true}), |inner, _| json!({"L": [inner]}))
}
