//! The grammar of conditions, filters and key conditions.
//!
//! ```text
//! condition   = conjunction { "OR" conjunction }
//! conjunction = term { "AND" term }
//! term        = "NOT" term | "(" condition ")" | function "(" operands ")" | comparison
//! comparison  = operand ( comparator operand | "BETWEEN" operand "AND" operand | "IN" "(" operands ")" )
//! operand     = path | value | "size" "(" ( path | value ) ")" | "(" operand ")"
//! ```

use super::cursor::{Cursor, Parsed, check_type, path_required, unknown_function};
use crate::{
    AttributePath, AttributeValue, Comparator, Condition, Operand, condition::length, error::excerpt,
};
use std::cmp::Ordering;

impl Cursor<'_> {
    pub(super) fn condition(&mut self) -> Parsed<Condition> {
        self.separated("OR", Self::conjunction).map(|terms| join(terms, Condition::Or))
    }

    fn conjunction(&mut self) -> Parsed<Condition> {
        self.separated("AND", Self::term).map(|terms| join(terms, Condition::And))
    }

    fn term(&mut self) -> Parsed<Condition> {
        if self.accept("NOT") {
            return self.nested(Self::term).map(|inner| Condition::Not(inner.into()));
        }
        // In `(a) = b`, the parenthesis holds an operand.
        if self.peek(0) == "(" && !follows_operand(self.peek_after_group()) {
            return self.group(Self::condition);
        }

        match self.function() {
            Some(function @ "attribute_exists") => self.path_argument(function).map(Condition::Exists),
            Some(function @ "attribute_not_exists") => self.path_argument(function).map(Condition::NotExists),
            Some(function) if PREDICATES.contains(&function) => self.binary_predicate(function),
            _ => self.comparison(),
        }
    }

    fn binary_predicate(&mut self, function: &str) -> Parsed<Condition> {
        let [left, right] = self.arguments(Self::operand)?;
        check_distinct(function, &left, &right)?;

        match function {
            "attribute_type" => {
                check_operands(function, &[&right], &["S"])?;
                if !matches!(right, Operand::Value(_)) {
                    return Err(format!(
                        "The type must be an expression attribute value; operator or function: {function}"
                    ));
                }
                check_type_code(&right)?;
                Ok(Condition::HasType(left, right))
            }
            "begins_with" => {
                check_operands(function, &[&left, &right], &["S", "B"])?;
                Ok(Condition::BeginsWith(left, right))
            }
            _ => Ok(Condition::Contains(left, right)),
        }
    }

    fn comparison(&mut self) -> Parsed<Condition> {
        let left = self.operand()?;
        if self.accept("BETWEEN") {
            let low = self.operand()?;
            self.require("AND")?;
            let high = self.operand()?;

            check_operands("BETWEEN", &[&left, &low, &high], ORDERED_TYPES)?;
            check_bounds(&low, &high)?;
            return Ok(Condition::Between(left, low, high));
        }
        if self.accept("IN") {
            let choices = self.list(Self::operand)?;
            return match choices.len() {
                ..=CHOICES_MAX => Ok(Condition::In(left, choices)),
                count => Err(format!(
                    "The IN operator is provided with too many operands; number of operands: {count}"
                )),
            };
        }

        let Some((symbol, comparator)) = COMPARATORS.into_iter().find(|(symbol, _)| self.accept(symbol))
        else {
            return Err(if matches!(left, Operand::Size(_)) {
                misplaced("size")
            } else {
                self.syntax_error()
            });
        };
        let right = self.operand()?;

        check_distinct(symbol, &left, &right)?;
        if !matches!(comparator, Comparator::Equal | Comparator::NotEqual) {
            check_operands(symbol, &[&left, &right], ORDERED_TYPES)?;
        }
        Ok(Condition::Compare(left, comparator, right))
    }

    fn operand(&mut self) -> Parsed<Operand> {
        match self.function() {
            Some(function @ "size") => self.size(function),
            Some(function @ ("if_not_exists" | "list_append")) => {
                Err(format!("The function is not allowed in a condition expression; function: {function}"))
            }
            Some(function) if PREDICATES.contains(&function) => Err(misplaced(function)),
            Some(function) => Err(unknown_function(function)),
            None if self.peek(0) == "(" => self.group(Self::operand),
            None if self.is_at_value() => self.value().map(Operand::Value),
            None => self.path().map(Operand::Path),
        }
    }

    fn size(&mut self, function: &str) -> Parsed<Operand> {
        match self.arguments(Self::operand)? {
            [Operand::Path(path)] => Ok(Operand::Size(path)),
            [Operand::Value(value)] => {
                check_type(function, value.type_code(), &["S", "B", "L", "M", "SS", "NS", "BS"])?;
                Ok(Operand::Value(AttributeValue::Number(length(&value).unwrap_or(0).into()).into()))
            }
            _ => Err(path_required(function)),
        }
    }

    fn path_argument(&mut self, function: &str) -> Parsed<AttributePath> {
        match self.arguments(Self::operand)? {
            [Operand::Path(path)] => Ok(path),
            _ => Err(path_required(function)),
        }
    }
}

fn join(mut terms: Vec<Condition>, operator: fn(Vec<Condition>) -> Condition) -> Condition {
    if terms.len() == 1 { terms.remove(0) } else { operator(terms) }
}

fn follows_operand(token: &str) -> bool {
    COMPARATORS
        .iter()
        .map(|(symbol, _)| symbol)
        .chain(&["BETWEEN", "IN"])
        .any(|word| word.eq_ignore_ascii_case(token))
}

pub(super) fn misplaced(function: &str) -> String {
    format!("The function is not allowed to be used this way in an expression; function: {function}")
}

/// Checks the types that are known without an item.
fn check_operands(operator: &str, operands: &[&Operand], allowed: &[&str]) -> Parsed<()> {
    operands.iter().try_for_each(|operand| match operand {
        Operand::Path(_) => Ok(()),
        Operand::Value(value) => check_type(operator, value.type_code(), allowed),
        Operand::Size(_) => check_type(operator, "N", allowed),
    })
}

fn check_distinct(operator: &str, left: &Operand, right: &Operand) -> Parsed<()> {
    match left {
        Operand::Path(path) if left == right => Err(format!(
            "The first operand must be distinct from the remaining operands for this operator or function; \
             operator: {operator}, first operand: {path}"
        )),
        _ => Ok(()),
    }
}

fn check_type_code(operand: &Operand) -> Parsed<()> {
    if let Operand::Value(value) = operand
        && let AttributeValue::String(code) = &**value
        && !TYPE_CODES.split(',').any(|valid| valid == code)
    {
        let code = excerpt(code);
        return Err(format!(
            "Invalid attribute type name found; type: {code}, valid types: {{{TYPE_CODES}}}"
        ));
    }
    Ok(())
}

fn check_bounds(low: &Operand, high: &Operand) -> Parsed<()> {
    let (Operand::Value(low), Operand::Value(high)) = (low, high) else { return Ok(()) };
    let requirement = match low.compare(high) {
        None => "same data type for lower and upper bounds",
        Some(Ordering::Greater) => "upper bound to be greater than or equal to lower bound",
        Some(_) => return Ok(()),
    };

    let [low, high] = [low, high].map(|bound| {
        let code = bound.type_code();
        format!("AttributeValue: {{{code}:{}}}", excerpt(bound.to_json()[code].as_str().unwrap_or_default()))
    });
    Err(format!(
        "The BETWEEN operator requires {requirement}; lower bound operand: {low}, upper bound operand: {high}"
    ))
}

/// The functions that are conditions themselves.
pub(super) const PREDICATES: [&str; 5] =
    ["attribute_exists", "attribute_not_exists", "attribute_type", "begins_with", "contains"];
const COMPARATORS: [(&str, Comparator); 6] = [
    ("=", Comparator::Equal),
    ("<>", Comparator::NotEqual),
    ("<", Comparator::Less),
    ("<=", Comparator::LessOrEqual),
    (">", Comparator::Greater),
    (">=", Comparator::GreaterOrEqual),
];
const ORDERED_TYPES: &[&str] = &["S", "N", "B"];
const TYPE_CODES: &str = "B,NULL,SS,BOOL,L,BS,N,NS,S,M";
/// DynamoDB's limit for the list of an `IN`.
const CHOICES_MAX: usize = 100;
