//! A limit on the time that a case-insensitive regular expression takes to compile.
//!
//! The compiler visits every character of every class to fold its case, and can't be interrupted. That takes
//! milliseconds for `[\s\S]`, which no limit on the size of the pattern or of its automaton accounts for.

use crate::preemption::checkpoint;
use regex_syntax::{
    ast::{self, Ast, ClassBracketed, ClassSet, ClassSetBinaryOp, ClassSetItem, ClassUnicode, Visitor},
    hir::{Class, Hir, HirKind, translate::Translator},
};

/// Checks the cost of compiling `pattern`. Syntax errors are left to the compiler.
///
/// # Errors
/// A message for the user, if the pattern ignores case and its classes have too many characters.
pub fn check_case_folding(pattern: &str, ignores_case: bool) -> Result<(), String> {
    let sets_flag = |flags: &str| flags.chars().take_while(char::is_ascii_alphabetic).any(|flag| flag == 'i');
    if !ignores_case && !pattern.split('?').skip(1).any(sets_flag) {
        return Ok(());
    }

    let Ok(tree) = ast::parse::Parser::new().parse(pattern) else { return Ok(()) };
    ast::visit(&tree, FoldedCharacters { pattern, count: 0 })
}

/// Counts the characters of the sets that the compiler folds. It folds a set before it negates it.
struct FoldedCharacters<'a> {
    pattern: &'a str,
    count: usize,
}

impl FoldedCharacters<'_> {
    fn add_set(&mut self, set: &ClassSet) -> Result<(), String> {
        self.add(&Ast::class_bracketed(ClassBracketed {
            span: *set.span(),
            negated: false,
            kind: set.clone(),
        }))
    }

    fn add_property(&mut self, class: &ClassUnicode) -> Result<(), String> {
        // `\p{name!=value}` is a second way to negate.
        let negated = class.negated ^ class.is_negated();
        self.add(&Ast::class_unicode(ClassUnicode { negated, ..class.clone() }))
    }

    fn add(&mut self, class: &Ast) -> Result<(), String> {
        checkpoint();
        let translated = Translator::new().translate(self.pattern, class).map(Hir::into_kind);
        if let Ok(HirKind::Class(Class::Unicode(class))) = translated {
            self.count += class.iter().map(|range| range.len()).sum::<usize>();
        }

        if self.count > CHARACTERS_MAX {
            return Err(format!(
                "the classes of a pattern that ignores case exceed the limit of {CHARACTERS_MAX} characters; \
                 write `.` for any character"
            ));
        }
        Ok(())
    }
}

impl Visitor for FoldedCharacters<'_> {
    type Output = ();
    type Err = String;

    fn finish(self) -> Result<(), String> {
        Ok(())
    }

    fn visit_pre(&mut self, tree: &Ast) -> Result<(), String> {
        match tree {
            Ast::ClassBracketed(class) => self.add_set(&class.kind),
            Ast::ClassUnicode(class) => self.add_property(class),
            _ => Ok(()),
        }
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), String> {
        match item {
            ClassSetItem::Bracketed(class) => self.add_set(&class.kind),
            ClassSetItem::Unicode(class) => self.add_property(class),
            _ => Ok(()),
        }
    }

    fn visit_class_set_binary_op_pre(&mut self, operation: &ClassSetBinaryOp) -> Result<(), String> {
        self.add_set(&operation.lhs)?;
        self.add_set(&operation.rhs)
    }
}

/// Enough for four classes that span all of Unicode.
const CHARACTERS_MAX: usize = 5_000_000;

#[cfg(test)]
mod tests {
    use super::check_case_folding;

    #[test]
    fn many_wide_classes_are_refused_only_where_case_is_ignored() {
        for class in [r"[\s\S]", r"\p{Any}", r"\P{Any}", r"[a[^b]]", r"[\S&&a]", r"[^\x00-\x{10FFFF}]"] {
            let pattern = class.repeat(5);
            assert!(check_case_folding(class, true).is_ok(), "{class}");
            assert!(check_case_folding(&pattern, false).is_ok(), "{class}");
            assert!(check_case_folding(&pattern, true).is_err(), "{class}");
            assert!(check_case_folding(&format!("(?si){pattern}"), false).is_err(), "{class}");
        }
        assert!(check_case_folding(&r"[^a].\S[a-z]".repeat(50), true).is_ok());
    }
}
