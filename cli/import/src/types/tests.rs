//! Tests of the inference and conversion of column types.

use super::{
    ColumnType::{Boolean, DecimalComma, Integer, Number},
    InferredType::{Ambiguous, Lossy, Mixed, NoStrings, Uniform},
    *,
};
use proptest::prelude::*;
use serde_json::json;

/// Infers the type of `cells`, beside a column that always holds `neighbour`.
fn infer(cells: &str, neighbour: &str) -> InferredType {
    let mut inference = TypeInference::default();
    for (line, cell) in (1..).zip(cells.split('|')) {
        inference.observe(line, json!({"a": cell, "b": neighbour}).to_string().as_bytes());
    }
    inference.finish()["a"]
}

#[test]
fn a_column_gets_the_type_that_all_its_cells_have() {
    for (cells, expected) in [
        ("0| -7 ||NA", Uniform(Integer)),
        ("1|0.125|1e-3", Uniform(Number)),
        ("1,234|1,234.5", Uniform(Number)),
        ("1,234|1,5|1.000", Uniform(DecimalComma)),
        ("TRUE|false|", Uniform(Boolean)),
        ("1.10|24.99|5", Uniform(Number)),
        ("0.0|1.0|0.30000000000000004|+1.5|6.02e23", Uniform(Number)),
        ("1,234,567|12,345", Uniform(Number)),
        ("-9007199254740991", Uniform(Integer)),
        ("1|Na|3", Mixed { line: 2 }),
        ("1,234|12", Ambiguous),
        ("1,5|1.5", Ambiguous),
        ("1|many|3", Mixed { line: 2 }),
    ] {
        assert_eq!(infer(cells, ""), expected, "{cells}");
    }
    for cells in [
        "10115|01067",
        "+4930123",
        "12E3|1234",
        "|NA",
        "2024-01-02",
        "1.2.3",
        "-",
        "inf",
        "1e5",
        "yes|no",
        "NA|EU|null",
    ] {
        assert_eq!(infer(cells, ""), Uniform(ColumnType::String), "{cells}");
    }
}

#[test]
fn another_column_can_cast_doubt_on_a_separator_but_not_settle_it() {
    assert_eq!(infer("12.345", "0.5"), Ambiguous);
    assert_eq!(infer("12.345", "0,5"), Ambiguous);
    assert_eq!(infer("1,2|3", "0.5"), Ambiguous);
}

#[test]
fn a_comma_as_delimiter_casts_doubt_on_decimal_commas() {
    let options = crate::ReadOptions { key_column: Some("id".into()), ..Default::default() };
    for (file, expected) in [
        ("id,a\nx,\"1,2\"\ny,\"4,17\"\nz,3\n", Ambiguous),
        ("id,a\nx,\"1.234,5\"\ny,\"4,17\"\n", Uniform(DecimalComma)),
        ("id;a\nx;1,2\ny;4,17\nz;3\n", Uniform(DecimalComma)),
        ("id;firmware;a\nx;2.1;1.250\ny;2.10;12.000\nz;3.0;980\n", Ambiguous),
    ] {
        let inferred = TypeInference::of_file(file.as_bytes(), &options).unwrap().finish();
        assert_eq!(inferred["a"], expected, "{file}");
    }
}

#[test]
fn a_column_stays_text_if_a_number_would_mean_something_else() {
    for (cells, line, fitting) in [
        ("1|9007199254740993", 2, Integer),
        ("0.1234567890123456789", 1, Number),
        ("1e+400", 1, Number),
        ("1e-400", 1, Number),
        ("1.9|1.10", 2, Number),
        ("+49.30123456", 1, Number),
        ("192.168.100.200|10.100.200.101", 1, DecimalComma),
        ("101,102,103", 1, Number),
    ] {
        assert_eq!(infer(cells, ""), Lossy { line, fitting }, "{cells}");
    }
}

#[test]
fn a_version_differs_from_a_price_by_its_name_and_a_json_number_needs_no_type() {
    let mut inference = TypeInference::default();
    inference.observe(1, br#"{"appVersion":"3.10","price":"3.10","stock":3}"#);

    let inferred = Vec::from_iter(inference.finish().into_values());
    assert_eq!(inferred, [Lossy { line: 1, fitting: Number }, Uniform(Number), NoStrings]);
}

#[test]
fn conversion_keeps_every_digit_and_the_order_of_fields() {
    let types = BTreeMap::from([("z".into(), Integer), ("p".into(), DecimalComma), ("n".into(), Number)]);
    let big = "9".repeat(400);
    let row = format!(r#"{{"z":"{big}","p":"-1.234,50","n":"","a":[{big}],"s":"007"}}"#);

    let converted = String::from_utf8(convert_row(row.as_bytes(), &types).unwrap()).unwrap();
    assert_eq!(converted, format!(r#"{{"z":{big},"p":-1234.50,"n":null,"a":[{big}],"s":"007"}}"#));

    for row in [r#"{"z":"1.5"}"#, r#"{"p":"1.5"}"#, r#"{"n":"1,5"}"#] {
        assert!(matches!(convert_row(row.as_bytes(), &types), Err(RecordError::WrongType { .. })), "{row}");
    }
}

proptest! {
    #[test]
    fn every_printed_float_survives(float in any::<f64>()) {
        let json = format!("{float:?}");
        prop_assert!(number::survives_float(&json));
    }

    #[test]
    fn an_accepted_number_is_valid_json_of_the_same_value(cell in "[-+]?[0019]{0,3}[.,eé]?[0019]{1,3}[-.e]?1?") {
        if let Some(json) = Number.to_json(&cell) {
            prop_assert_eq!(json.parse::<f64>(), cell.replace(',', "").parse::<f64>());
            prop_assert!(RawValue::from_string(json).is_ok());
        }
    }
}
