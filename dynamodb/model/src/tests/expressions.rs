//! What expressions mean, which are refused, and what they may cost.

use super::{item, list, nested, parser, sample};
use crate::{
    AttributeValue, Comparator, Condition, ExpressionParser, KeyTest, NESTING_MAX, Update, UpdateError,
    ValueError, item_to_json,
};
use serde_json::json;

#[test]
fn conditions_follow_precedence_and_tolerate_other_types() {
    for (text, expected) in [
        ("n < :1 and l[1] <= :1 AND s > :h AND :2 >= l[2] AND (size(s)) = :2", true),
        ("x <> :1 AND s <> :1 AND l[1] BETWEEN :1 AND :1 AND l[2] IN (:h, :2)", true),
        ("contains(s, :h) AND contains(ss, :h) AND contains(l, :2) AND contains(b, :b)", true),
        ("attribute_exists(#m.z) AND attribute_not_exists(#dot) AND attribute_type(ns, :t)", true),
        ("begins_with(s, :h) OR x = :1 AND x = :2", true),
        ("(begins_with(s, :h) OR x = :1) AND x = :2", false),
        ("NOT x = :1 AND x = :2", false),
        ("x = y OR x < :1 OR s >= :1 OR size(n) < :2 OR begins_with(b, :b) OR contains(ns, :ns)", false),
        ("l[1] < :1 OR l[1] > :1 OR l[1] <> :1 OR n BETWEEN :1 AND :2 OR attribute_type(n, :t)", false),
    ] {
        assert_eq!(parser().condition(text).unwrap().holds(&sample()), expected, "{text}");
    }
}

#[test]
fn an_update_is_idempotent_only_if_a_repeat_changes_nothing() {
    for (text, expected) in [
        ("SET n = :1, m.x = :2 + :1 REMOVE s", true),
        ("SET x = if_not_exists(x, :2)", true),
        ("ADD ss :ss DELETE ns :ns", true),
        ("ADD n :1", false),
        ("SET s = :h, n = n + :1", false),
        ("SET x = if_not_exists(x, :2) + :1", false),
        ("SET l = list_append(l, :l)", false),
        ("SET x = n, n = :1", false),
        ("SET x = if_not_exists(n, :2), n = :1", false),
        ("SET l[9] = :1", false),
        ("REMOVE l[0]", false),
    ] {
        let update = parser().update(text).unwrap();
        let once = update.apply(&sample()).unwrap();
        let twice = update.apply(&once).unwrap();

        assert_eq!(once == twice, expected, "{text}");
        assert_eq!(update.is_idempotent(), expected, "{text}");
    }
}

#[test]
fn updates_refer_to_the_item_before_the_update() {
    for (text, name, expected) in [
        ("SET n = :1, x = n - :2", "x", json!({"N": "-3.5"})),
        ("SET x = if_not_exists(x, :2) + if_not_exists(n, y)", "x", json!({"N": "0.5"})),
        ("SET l = list_append(:l, l)", "l", list(&[9, 0, 1, 2])),
        ("REMOVE l[0], l[2], l[3] SET l[9] = :1, l[1] = :2, l[7] = l[0]", "l", list(&[2, 0, 1])),
        ("remove m.t, m.z, m.x add m.n :1", "m", json!({"M": {"n": {"N": "1"}}})),
        ("ADD ss :ss", "ss", json!({"SS": ["h", "i", "j"]})),
        ("DELETE ns :ns, x :ns", "ns", json!({"NS": ["200"]})),
        ("DELETE ss :ss", "ss", json!(null)),
    ] {
        let new = parser().update(text).unwrap().apply(&sample()).unwrap();
        assert_eq!(item_to_json(&new)[name], expected, "{text}");
    }

    for (text, error) in [
        ("SET x = y", UpdateError::MissingAttribute),
        ("SET x = l + l", UpdateError::WrongType),
        ("ADD ss :ns", UpdateError::WrongType),
        ("SET l[3] = m, m[0] = :1", UpdateError::InvalidPath),
        ("REMOVE x.y", UpdateError::InvalidPath),
    ] {
        assert_eq!(parser().update(text).unwrap().apply(&sample()), Err(error), "{text}");
    }

    let deep = item(json!({"a": nested(32)}));
    assert!(parser().update("SET b = a").unwrap().apply(&deep).is_ok());
    assert_eq!(parser().update("SET a[0] = a").unwrap().apply(&deep), Err(ValueError::TooDeep.into()));
}

#[test]
fn projections_and_returned_values_have_only_the_named_parts() {
    let projection = parser().projection("l[2], m.t, l[0], l[5], s.x, x").unwrap();
    assert_eq!(
        projection.apply(&sample()),
        item(json!({"l": list(&[0, 2]), "m": {"M": {"t": {"BOOL": true}}}}))
    );

    let update = parser().update("REMOVE l[0] SET l[8] = :1").unwrap();
    assert_eq!(update.updated_old(&sample()), item(json!({"l": list(&[0])})));
    assert_eq!(update.updated_new(&sample()), item(json!({"l": list(&[1])})));
}

#[test]
fn key_conditions_put_the_attribute_on_the_left() {
    let keys = parser().key_condition("(p = :h AND (:1 < s))").unwrap();
    assert_eq!(keys[1].name, "s");
    assert_eq!(keys[1].test, KeyTest::Compare(Comparator::Greater, AttributeValue::Number(1.into()).into()));

    for text in
        ["p = :1 OR s = :1", "p <> :1", "p.x = :1", "p = s", ":1 = :2", "size(p) = :1", "p > :1 AND p < :2"]
    {
        assert!(parser().condition(text).is_ok() && parser().key_condition(text).is_err(), "{text}");
    }
}

#[test]
fn invalid_expressions_are_refused_with_their_reason() {
    for (text, reason) in [
        (" ", "The expression can not be empty;"),
        ("a =", r#"Syntax error; token: "<EOF>", near: "=""#),
        ("Status = :1", "reserved keyword: Status"),
        ("#x = :1", "not defined; attribute name: #x"),
        ("((a = :1))", "redundant parentheses"),
        ("a BETWEEN :2 AND :1", "upper bound operand: AttributeValue: {N:1}"),
        ("begins_with(a, :1)", "operand type: N"),
        ("contains(a)", "number of operands: 1"),
        ("attribute_type(a, :h)", "Invalid attribute type name"),
        (&format!("a IN (:1{})", ",:1".repeat(100)), "too many operands"),
        (&"a".repeat(4097), "expression size: 4097"),
    ] {
        let error = parser().filter(text).unwrap_err().to_string();
        assert!(error.starts_with("Invalid FilterExpression: ") && error.contains(reason), "{error}");
    }
    for (text, reason) in [
        ("INVALID SYNTAX HERE", r#"Syntax error; token: "INVALID", near: "INVALID SYNTAX""#),
        ("SET a = :v", "not defined; attribute value: :v"),
        ("SET a = :1 SET b = :1", "only be used once"),
        ("SET m.a[1] = :1 REMOVE x, #m", "path one: [m, a, [1]], path two: [m]"),
        ("REMOVE a[0], a.b", "paths conflict"),
        ("ADD a :l", "operand type: LIST"),
    ] {
        let error = parser().update(text).unwrap_err().to_string();
        assert!(error.starts_with("Invalid UpdateExpression: ") && error.contains(reason), "{error}");
    }

    let error = parser().projection("!!! INVALID !!!").unwrap_err();
    assert_eq!(error.to_string(), r#"Invalid ProjectionExpression: Syntax error; token: "!", near: "!!""#);
}

#[test]
fn placeholders_must_be_valid_and_used() {
    for values in [json!({}), json!({"v": {"S": ""}}), json!({":v": {"S": "x".repeat(2 << 20)}})] {
        assert!(ExpressionParser::new(None, Some(&values)).is_err());
    }

    let mut parser = parser();
    parser.projection("#m").unwrap();
    let error = parser.finish().unwrap_err();
    assert_eq!(
        error.to_string(),
        "Value provided in ExpressionAttributeNames unused in expressions: keys: {#dot}"
    );
}

#[test]
fn repeating_a_large_value_or_name_is_cheap_or_refused() {
    let large = "x".repeat(60_000);
    let mut parser =
        ExpressionParser::new(Some(&json!({"#n": large})), Some(&json!({":v": {"SS": [large]}}))).unwrap();

    let bytes = parser.condition(&["#n=:v"; 400].join(" OR ")).unwrap().encode();
    assert!(bytes.len() < 125_000);
    assert_eq!(Condition::decode(&bytes).unwrap().encode(), bytes, "a decoded tree shares them too");

    let old = item(json!({"v": {"S": large}, "z": {"NULL": true}, "l": {"L": vec![json!({"M": {}}); 250]}}));
    for (section, action) in [("SET", "a=:v"), ("SET", "a=v"), ("SET", "#n=z"), ("ADD", "a :v")] {
        let actions: Vec<_> = (0..250).map(|at| format!("l[{at}].{action}")).collect();
        let update = parser.update(&format!("{section} {}", actions.join(","))).unwrap();
        assert!(update.encode().len() < 65_000);
        assert_eq!(update.apply(&old).err(), Some(UpdateError::TooLarge), "{action}");
    }
}

#[test]
fn the_deepest_expressions_decode_and_deeper_ones_are_refused() {
    let nest = |open: &str, inner: &str, depth| format!("{}{inner}{}", open.repeat(depth), ")".repeat(depth));

    let condition =
        parser().condition(&nest("x=y OR x<>y AND(", "x=y OR x<>y AND n<:1", NESTING_MAX)).unwrap();
    assert!(Condition::decode(&condition.encode()).unwrap().holds(&sample()));
    let update = parser().update(&format!("SET l={}", nest("if_not_exists(x,", "l", NESTING_MAX))).unwrap();
    assert!(Update::decode(&update.encode()).unwrap().apply(&sample()).is_ok());

    for open in ["(", "NOT ", "size("] {
        let error = parser().condition(&nest(open, "a", NESTING_MAX + 1)).unwrap_err();
        assert!(error.to_string().contains("nesting levels"), "{error}");
    }
}
