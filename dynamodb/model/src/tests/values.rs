//! Numbers, keys, sizes and JSON.

use super::{nested, sample};
use crate::{
    AttributeValue, Item, Number, ValueError, decode_item, encode_item, item_from_json, item_size,
    item_to_json,
};
use fastrand::Rng;
use num_bigint::BigInt;
use serde_json::json;

#[test]
fn numbers_are_normalized_or_refused_but_never_rounded() {
    for (text, normal) in
        [("0042", "42"), ("-0.0", "0"), ("+1.5E2", "150"), ("-.0310", "-0.031"), ("5.e-1", "0.5")]
    {
        assert_eq!(number(text).to_string(), normal);
    }
    for text in ["", ".", "-", "+-1", " 1", "1e", "e1", "1.2.3", "NaN", "0x1", "١"] {
        assert_eq!(text.parse::<Number>(), Err(ValueError::NotANumber(text.into())));
    }

    assert_eq!("1".repeat(39).parse::<Number>(), Err(ValueError::Precision));
    assert_eq!("-1E126".parse::<Number>(), Err(ValueError::Overflow));
    assert_eq!("10E9223372036854775807".parse::<Number>(), Err(ValueError::Overflow));
    assert_eq!("9E-131".parse::<Number>(), Err(ValueError::Underflow));
    assert_eq!(number("1E38").minus(&1.into()), Ok(number(&"9".repeat(38))));
    assert_eq!(number("1E38").plus(&1.into()), Err(ValueError::Precision));
    assert_eq!(number("9E125").plus(&number("1E125")), Err(ValueError::Overflow));

    let floors = ["12.9", "1E3", "1E-130", "-0.1", "2E19", "1E125"].map(|text| number(text).floor_u64());
    assert_eq!(floors, [Some(12), Some(1000), Some(0), None, None, None]);
}

#[test]
fn arithmetic_agrees_with_scaled_integers() {
    let mut rng = Rng::with_seed(1);
    for _ in 0..2000 {
        let scale = rng.i32(-130..88);
        let scaled = |integer: i128| number(&format!("{integer}E{scale}"));
        let [left, right] =
            [(); 2].map(|()| i128::from(rng.i64(..) >> rng.u32(..64)) * 10i128.pow(rng.u32(..19)));

        assert_eq!(scaled(left).plus(&scaled(right)), Ok(scaled(left + right)));
        assert_eq!(scaled(left).minus(&scaled(right)), Ok(scaled(left - right)));
    }
}

#[test]
fn number_keys_sort_numerically_and_are_prefix_free() {
    let mut rng = Rng::with_seed(2);
    let mut numbers: Vec<_> = (0..3000).map(|_| random_number(&mut rng)).collect();
    numbers.sort_by_cached_key(|number| {
        BigInt::from(10).pow(number.exponent.abs_diff(-200)) * number.coefficient
    });
    numbers.dedup();

    for pair in numbers.windows(2) {
        let [low, high] = [0, 1].map(|at| key(&AttributeValue::Number(pair[at].clone())));
        assert!(pair[0] < pair[1] && low < high && !high.starts_with(&low), "{pair:?}");
    }
}

#[test]
fn binary_keys_keep_order_and_prefixes() {
    let mut rng = Rng::with_seed(3);
    for _ in 0..5000 {
        let [left, right] = [(); 2].map(|()| random_bytes(&mut rng));
        let [left_key, right_key] = [&left, &right].map(|bytes| key(&AttributeValue::Binary(bytes.clone())));
        let mut prefix = Vec::new();
        AttributeValue::Binary(right.clone()).encode_key_prefix(&mut prefix);

        assert_eq!(left_key.cmp(&right_key), left.cmp(&right));
        assert_eq!(left_key.starts_with(&right_key), left == right);
        assert_eq!(left_key.starts_with(&prefix), left.starts_with(&right));
    }
}

#[test]
fn keys_have_golden_bytes() {
    let keys = ["-12.3", "0", "12.3"].map(|text| key(&AttributeValue::Number(number(text))));
    assert_eq!(keys, [vec![1, !131, !13, !31, !0], vec![2], vec![3, 131, 13, 31, 0]]);
    assert_eq!(key(&AttributeValue::String("a\0b".into())), b"a\0\x01b\0\0");
}

#[test]
fn items_survive_json_and_the_binary_encoding() {
    let mut rng = Rng::with_seed(4);
    for _ in 0..1000 {
        let item = random_item(&mut rng, 3);
        assert_eq!(item_from_json(&item_to_json(&item)).as_ref(), Ok(&item));
        assert_eq!(decode_item(&encode_item(&item)), Ok(item));
    }

    let deepest = item_from_json(&json!({"a": nested(32)})).unwrap();
    assert_eq!(decode_item(&encode_item(&deepest)), Ok(deepest));
}

#[test]
fn sizes_count_names_and_the_overhead_of_documents() {
    assert_eq!(sample().values().map(AttributeValue::size).collect::<Vec<_>>(), [3, 1, 1, 11, 9, 2, 4, 3, 2]);
    assert_eq!(item_size(&sample()), 36 + 12);
}

#[test]
fn invalid_json_is_refused_with_its_reason() {
    for (json, reason) in [
        (json!({}), "is empty"),
        (json!({"S": "a", "N": "1"}), "more than one"),
        (json!({"L": [{"SS": []}]}), "An string set  may not be empty"),
        (json!({"NS": ["1", "1.0"]}), "Input collection [1, 1.0] contains duplicates."),
        (json!({"NULL": false}), "must have the value of true"),
        (json!({"M": {"": {"S": ""}}}), "Empty attribute name"),
        (nested(33), "Nesting Levels"),
    ] {
        let error = AttributeValue::from_json(&json).unwrap_err();
        assert!(error.to_string().contains(reason) && !error.is_serialization(), "{error}");
    }
    for json in [json!("a"), json!({"N": 1}), json!({"B": "!"}), json!({"SS": [1]})] {
        assert!(AttributeValue::from_json(&json).unwrap_err().is_serialization(), "{json}");
    }
}

fn number(text: &str) -> Number {
    text.parse().unwrap()
}

fn key(value: &AttributeValue) -> Vec<u8> {
    let mut key = Vec::new();
    value.encode_key(&mut key);
    key
}

/// Draws from few digits and magnitudes, so that numbers often share a prefix.
fn random_number(rng: &mut Rng) -> Number {
    let length = rng.choice([0, 1, 2, 3, 36, 37]).unwrap();
    let fraction: String = (0..length).filter_map(|_| rng.choice(['0', '1', '9'])).collect();
    match rng.choice([-9, -1, 0, 1, 9]).unwrap() {
        0 => 0.into(),
        first => number(&format!("{first}.{fraction}E{}", rng.choice([-130, -1, 0, 1, 20, 125]).unwrap())),
    }
}

fn random_bytes(rng: &mut Rng) -> Vec<u8> {
    (0..rng.u8(..4)).filter_map(|_| rng.choice([0, 1, 2, 255])).collect()
}

fn random_item(rng: &mut Rng, levels: u8) -> Item {
    let value = |rng: &mut Rng| match rng.u8(..6) {
        0 => AttributeValue::Number(random_number(rng)),
        1 => AttributeValue::Binary(random_bytes(rng)),
        2 => AttributeValue::String(rng.char(..).to_string().repeat(rng.usize(..50))),
        3 => AttributeValue::List(random_item(rng, levels - 1).into_values().collect()),
        4 => AttributeValue::Map(random_item(rng, levels - 1)),
        _ => rng.choice(sample().into_values()).unwrap(),
    };
    (0..rng.u8(..=levels)).map(|_| (rng.char(..).to_string(), value(rng))).collect()
}
