//! Golden bytes, and fuzzing by mutation of inputs that have every kind of node.

use super::{parser, sample};
use crate::{Condition, EncodedItem, Update, decode_item, encode_item, item_size, item_to_json};
use fastrand::Rng;

#[test]
fn encodings_have_golden_bytes() {
    let hex = encodings().map(|bytes| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>());
    assert_eq!(hex, GOLDEN);
}

#[test]
fn mutated_expressions_are_refused_or_survive_encoding() {
    let mut rng = Rng::with_seed(5);
    let seeds = [CONDITION, UPDATE, "l [ 0 ] , #m . t , s", "p = :h AND s > :1"]
        .map(|text| Vec::from_iter(text.split(' ')));
    let tokens = [seeds.concat(), vec!["é", "#", ":", "\0", "<EOF>", "99999999999999999999"]].concat();
    let item = sample();
    let encoded = EncodedItem::from(&item);
    let mut parser = parser();

    let mut accepted = [0; 4];
    for seed in seeds.iter().cycle().take(FUZZ_ROUNDS) {
        let text = mutate(&mut rng, seed, &tokens).join(if rng.u8(..8) == 0 { "" } else { " " });
        if let Ok(condition) = parser.condition(&text) {
            condition.holds(&item);
            assert_eq!(Condition::decode(&condition.encode()), Ok(condition), "{text}");
            accepted[0] += 1;
        }
        if let Ok(update) = parser.update(&text) {
            accepted[1] += usize::from(update.apply(&item).is_ok());
            let is_mentioned = |name: &str| update.mentions(name);
            let in_place = update
                .apply(&encoded.decode_only(is_mentioned))
                .map(|part| encoded.with(&part, is_mentioned));
            assert_eq!(in_place, update.apply(&item).map(|new| EncodedItem::from(&new)), "{text}");
            assert_eq!(Update::decode(&update.encode()), Ok(update), "{text}");
        }
        if let Ok(paths) = parser.projection(&text) {
            assert_eq!(paths.apply_in(&encoded), EncodedItem::from(&paths.apply(&item)), "{text}");
        }
        accepted[2] +=
            usize::from(parser.projection(&text).is_ok_and(|paths| !paths.apply(&item).is_empty()));
        accepted[3] += usize::from(parser.key_condition(&text).is_ok());
    }
    assert!(accepted.iter().all(|&count| count > 20), "{accepted:?}");
}

#[test]
fn damaged_encodings_are_refused_or_usable() {
    let mut rng = Rng::with_seed(6);
    let alphabet = Vec::from_iter((0..12).chain([b'l', b'm', 0x7f, 0x80, 0xff]));
    let item = sample();

    for seed in encodings().iter().cycle().take(FUZZ_ROUNDS) {
        let bytes = mutate(&mut rng, seed, &alphabet);
        if let Ok(condition) = Condition::decode(&bytes) {
            condition.holds(&item);
        }
        let updated = Update::decode(&bytes).ok().and_then(|update| update.apply(&item).ok());
        assert_eq!(
            EncodedItem::new(bytes.clone()).map(|item| item.decode()),
            decode_item(&bytes),
            "{bytes:?}"
        );
        for item in decode_item(&bytes).into_iter().chain(updated) {
            let encoded = EncodedItem::from(&item);
            let mut json = Vec::new();
            encoded.write_json(&mut json);
            assert_eq!((encoded.size(), json), (item_size(&item), item_to_json(&item).to_string().into()));
            assert_eq!(decode_item(&encode_item(&item)), Ok(item), "{bytes:?}");
        }
    }

    let endless = |head: &[u8], unit: &[u8]| [head, &unit.repeat(100_000)].concat();
    assert!(decode_item(&endless(&[1], &[0xff])).is_err());
    assert!(decode_item(&endless(&[1, 1, 0], &[6, 1])).is_err());
    assert!(Condition::decode(&endless(&[1], &[9, 1])).is_err());
    assert!(Update::decode(&endless(&[1, 1, 0, 0, 0, 0], &[3])).is_err());
}

fn encodings() -> [Vec<u8>; 3] {
    [
        encode_item(&sample()),
        parser().condition(CONDITION).unwrap().encode(),
        parser().update(UPDATE).unwrap().encode(),
    ]
}

/// Replaces one or two short ranges of `seed`, and sometimes cuts off its end.
fn mutate<T: Copy>(rng: &mut Rng, seed: &[T], alphabet: &[T]) -> Vec<T> {
    let mut mutant = seed.to_vec();
    for _ in 0..rng.u8(1..3) {
        let start = rng.usize(..=mutant.len());
        let end = mutant.len().min(start + rng.usize(..3));
        mutant.splice(start..end, (0..rng.u8(..3)).map(|_| alphabet[rng.usize(..alphabet.len())]));
    }
    mutant.truncate(rng.usize(..4 * seed.len()));
    mutant
}

const FUZZ_ROUNDS: usize = 8000;
const CONDITION: &str = "NOT ( n = :1 OR n <> :1 ) AND n < :1 AND n <= :1 AND n > :1 OR size ( s ) >= :2 \
    OR l [ 1 ] BETWEEN :1 AND :2 AND s IN ( :h , n ) OR attribute_exists ( #m . t ) \
    AND attribute_not_exists ( #m ) OR attribute_type ( s , :t ) OR begins_with ( s , :h ) \
    AND contains ( b , :b )";
const UPDATE: &str = "SET x = if_not_exists ( x , :1 ) + n , #m . y = list_append ( l , :l ) , \
    l [ 1 ] = n - :1 REMOVE l [ 0 ] ADD n :2 DELETE ns :ns";
/// Other releases read and write these bytes.
const GOLDEN: [&str; 3] = [
    "01090162020300ff010262730a010101016603016c0603010000010200010400016d0702017404017a05016e011d01026e73\
     0902020004040173000368c3a9027373080201680169",
    "010a060904080a02000000016e00000100010200000000016e00010101000000016e00020101000000016e00030101000000\
     016e000401010002000173000501000104000902010000016c010101010101020200000173000201000001680000016e0009\
     020300016d0100000174040a00050000017300010000024e530902060000017300010307000001620001000202ff01",
    "0106000178000004020001780001000102000000016e0000016d010000017900030000016c000100060101120000016c0101\
     0100050000016e00010100016c0101000100016e00020001040000026e7300030009010200",
];
