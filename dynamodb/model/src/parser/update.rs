//! The grammar of updates. Each section appears at most once, in any order, and has actions separated by commas.
//!
//! ```text
//! section = "SET" path "=" sum | "REMOVE" path | "ADD" path value | "DELETE" path value
//! sum     = operand [ ( "+" | "-" ) operand ]
//! operand = path | value | function "(" operand "," operand ")" | "(" sum ")"
//! ```

use super::{
    condition::{PREDICATES, misplaced},
    cursor::{Cursor, Parsed, check_disjoint, check_type, path_required, unknown_function},
};
use crate::{AttributePath, AttributeValue, Update, UpdateAction, UpdateOperand};
use std::sync::Arc;

impl Cursor<'_> {
    pub(super) fn update(&mut self) -> Parsed<Update> {
        let mut sections = Vec::new();
        let mut actions = Vec::new();
        while let Some(section) =
            ["SET", "REMOVE", "ADD", "DELETE"].into_iter().find(|word| self.accept(word))
        {
            if sections.contains(&section) {
                return Err(format!(
                    "The \"{section}\" section can only be used once in an update expression;"
                ));
            }
            sections.push(section);
            actions.extend(self.separated(",", |cursor| cursor.action(section))?);
        }

        check_disjoint(actions.iter().map(|(path, _)| path).zip(0..).collect())?;
        Ok(Update { actions })
    }

    fn action(&mut self, section: &str) -> Parsed<(AttributePath, UpdateAction)> {
        let path = self.path()?;
        let action = match section {
            "SET" => {
                self.require("=")?;
                UpdateAction::Set(self.sum()?)
            }
            "ADD" => UpdateAction::Add(self.delta(section)?),
            "DELETE" => UpdateAction::Delete(self.delta(section)?),
            _ => UpdateAction::Remove,
        };
        Ok((path, action))
    }

    /// The value of an `ADD` or `DELETE`.
    fn delta(&mut self, section: &str) -> Parsed<Arc<AttributeValue>> {
        let value = self.value()?;
        let refused = match *value {
            AttributeValue::Number(_) if section == "DELETE" => "NUMBER",
            AttributeValue::String(_) => "STRING",
            AttributeValue::Binary(_) => "BINARY",
            AttributeValue::Bool(_) => "BOOLEAN",
            AttributeValue::Null => "NULL",
            AttributeValue::List(_) => "LIST",
            AttributeValue::Map(_) => "MAP",
            _ => return Ok(value),
        };
        Err(format!(
            "Incorrect operand type for operator or function; operator: {section}, operand type: {refused}"
        ))
    }

    fn sum(&mut self) -> Parsed<UpdateOperand> {
        let left = self.update_operand()?;
        let Some(sign) = ["+", "-"].into_iter().find(|sign| self.accept(sign)) else { return Ok(left) };
        let right = self.update_operand()?;

        let operator = if sign == "+" { UpdateOperand::Plus } else { UpdateOperand::Minus };
        Ok(operator(typed(sign, left, "N")?, typed(sign, right, "N")?))
    }

    fn update_operand(&mut self) -> Parsed<UpdateOperand> {
        match self.function() {
            Some(function @ "if_not_exists") => match self.arguments(Self::update_operand)? {
                [UpdateOperand::Path(path), default] => Ok(UpdateOperand::IfNotExists(path, default.into())),
                _ => Err(path_required(function)),
            },
            Some(function @ "list_append") => {
                let [left, right] = self.arguments(Self::update_operand)?;
                if [&left, &right].into_iter().any(|operand| matches!(operand, UpdateOperand::ListAppend(..)))
                {
                    return Err(misplaced(function));
                }
                Ok(UpdateOperand::ListAppend(typed(function, left, "L")?, typed(function, right, "L")?))
            }
            Some(function) if function == "size" || PREDICATES.contains(&function) => {
                Err(format!("The function is not allowed in an update expression; function: {function}"))
            }
            Some(function) => Err(unknown_function(function)),
            None if self.peek(0) == "(" => self.group(Self::sum),
            None if self.is_at_value() => self.value().map(UpdateOperand::Value),
            None => self.path().map(UpdateOperand::Path),
        }
    }
}

/// The operand, unless it is a value of another type than `code`.
fn typed(operator: &str, operand: UpdateOperand, code: &str) -> Parsed<Box<UpdateOperand>> {
    if let UpdateOperand::Value(value) = &operand {
        check_type(operator, value.type_code(), &[code])?;
    }
    Ok(operand.into())
}
