//! DynamoDB's data model: values, exact numbers, sizes, ordered keys and expressions. Nothing here does I/O.
//!
//! The node that receives a request validates its JSON and parses its expressions. The replica that decides a write
//! decodes the trees and evaluates them. Errors that clients see have DynamoDB's texts.
//!
//! ```
//! use rondel_dynamodb_model::{ExpressionParser, item_from_json, item_to_json};
//! use serde_json::json;
//!
//! let mut parser = ExpressionParser::new(None, Some(&json!({":price": {"N": "0.1"}})))?;
//! let condition = parser.condition("credit >= :price")?;
//! let update = parser.update("SET credit = credit - :price")?;
//! parser.finish()?;
//!
//! let item = item_from_json(&json!({"credit": {"N": "0.3"}}))?;
//! assert!(condition.holds(&item));
//! assert_eq!(item_to_json(&update.apply(&item)?), json!({"credit": {"N": "0.2"}}));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![forbid(unsafe_code)]

mod condition;
mod decode;
mod encode;
mod encoded;
mod error;
mod json;
mod key_condition;
mod number;
mod parser;
mod path;
#[cfg(test)]
mod tests;
mod update;
mod value;

pub use condition::{Comparator, Condition, Operand};
pub use decode::decode_item;
pub use encode::encode_item;
pub use encoded::EncodedItem;
pub use error::{DecodeError, ExpressionError, UpdateError, ValueError};
pub use json::{item_from_json, item_to_json};
pub use key_condition::{KeyCondition, KeyTest};
pub use number::Number;
pub use parser::ExpressionParser;
pub use path::{AttributePath, PathStep, Projection};
pub use update::{Update, UpdateAction, UpdateOperand};
pub use value::{AttributeValue, Item, item_size};

/// The maximum [`item_size`].
pub const ITEM_BYTES_MAX: usize = 400 << 10;
/// The levels of an item or a path. A top-level attribute is on the first.
const LEVELS_MAX: usize = 32;
/// The nesting of parentheses, functions and `NOT`. It bounds the stack, and is generous because the expression
/// builders of SDKs add parentheses for every `AND` and `OR`.
const NESTING_MAX: usize = 150;
