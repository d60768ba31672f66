//! Parses CRDT operations from Riak's JSON, such as `{"add":"red","context":"…"}`.
//!
//! Reference: riak_kv_crdt_json.erl. Differences from Riak: the error for an unknown operation lists the valid ones
//! instead of echoing the body, and binary data can be sent as it is returned, as `{"base64":"…"}`.

use super::{field, pairs::Json};
use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use rondel_kv::DataType;
use rondel_proto::riak::messages::*;
use std::collections::BTreeMap;

/// Why a body is not a valid operation. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BadChange {
    #[error("Couldn't decode JSON: {0}")]
    NoJson(#[from] serde_json::Error),
    #[error("Couldn't decode the context: send back exactly what an answer has given, or leave it out")]
    Context,
    /// `at` is the path to the invalid field or operation, from the outermost map.
    #[error("Invalid operation on datatype '{of}'{}: expected {expected}", place(at))]
    Operation { of: &'static str, at: Vec<String>, expected: &'static str },
    #[error("Invalid map field name '{0}': end it with _counter, _set, _register, _flag or _map")]
    Field(String),
}

fn place(at: &[String]) -> String {
    if at.is_empty() { String::new() } else { format!(" at '{}'", at.join(".")) }
}

impl BadChange {
    /// Prefixes the error's path with the field of an enclosing map.
    fn within(mut self, field: &str) -> Self {
        if let Self::Operation { at, .. } = &mut self {
            at.insert(0, field.to_owned());
        }
        self
    }
}

/// Parses a body into an operation and the client's causal context.
pub(crate) fn change(of: DataType, body: &[u8]) -> Result<(DtOp, Option<Bytes>), BadChange> {
    let mut json: Json = serde_json::from_slice(body)?;
    let context = take_context(&mut json)?;
    let mut op = DtOp::default();
    match of {
        DataType::Counter => op.counter_op = Some(count(json)?),
        DataType::Set => op.set_op = Some(set(json)?),
        DataType::Map => op.map_op = Some(map(json)?),
        DataType::GSet => op.gset_op = Some(GSetOp { adds: growth("gset", json)? }),
        DataType::Hll => op.hll_op = Some(HllOp { adds: growth("hll", json)? }),
    }
    Ok((op, context))
}

fn take_context(json: &mut Json) -> Result<Option<Bytes>, BadChange> {
    let Json::Pairs(pairs) = json else { return Ok(None) };
    let Some(at) = pairs.iter().position(|(name, _)| name == "context") else { return Ok(None) };
    match pairs.remove(at).1 {
        Json::Text(text) => {
            BASE64.decode(text).map(|bytes| Some(bytes.into())).map_err(|_| BadChange::Context)
        }
        _ => Err(BadChange::Context),
    }
}

fn count(json: Json) -> Result<CounterOp, BadChange> {
    let expected = "a whole number, \"increment\", \"decrement\", {\"increment\":N} or {\"decrement\":N}";
    let wrong = BadChange::Operation { of: "counter", at: Vec::new(), expected };
    let (word, by) = match json {
        Json::Whole(by) => return Ok(CounterOp { increment: Some(by) }),
        Json::Text(word) => (word, 1),
        Json::Pairs(mut pairs) if pairs.len() == 1 => match pairs.remove(0) {
            (word, Json::Whole(by)) => (word, by),
            _ => return Err(wrong),
        },
        _ => return Err(wrong),
    };
    let increment = match &*word {
        "increment" => Some(by),
        "decrement" => by.checked_neg(),
        _ => None,
    };
    increment.map(|by| CounterOp { increment: Some(by) }).ok_or(wrong)
}

/// JSON operations apply in order, but a message applies its adds before its removes. So an element that is removed and
/// then added is only added.
fn set(json: Json) -> Result<SetOp, BadChange> {
    let (mut op, mut is_last_added) = (SetOp::default(), BTreeMap::new());
    let expected = "an object with add or remove and a text, or add_all or remove_all and a list of texts";
    each_operation(json, &mut |name, elements| {
        let adds = matches!(name, "add" | "add_all");
        is_last_added.extend(elements.iter().map(|element| (element.clone(), adds)));
        if adds { op.adds.extend(elements) } else { op.removes.extend(elements) }
    })
    .map_err(|at| BadChange::Operation { of: "set", at, expected })?;
    op.removes.retain(|element| !is_last_added[element]);
    Ok(op)
}

/// Parses an operation of a grow-only type.
fn growth(of: &'static str, json: Json) -> Result<Vec<Bytes>, BadChange> {
    let (mut adds, mut removal) = (Vec::new(), None);
    let taken = each_operation(json, &mut |name, elements| match name {
        "add" | "add_all" => adds.extend(elements),
        _ => removal = Some(name.to_owned()),
    });
    let expected = "an object with add and a text, or add_all and a list of texts";
    let wrong = |at| BadChange::Operation { of, at, expected };
    taken.map_err(wrong)?;
    removal.map_or(Ok(adds), |name| Err(wrong(vec![name])))
}

/// Visits the operations of a set. The error has the name of an invalid operation, if it has one.
fn each_operation(json: Json, take: &mut impl FnMut(&str, Vec<Bytes>)) -> Result<(), Vec<String>> {
    let Json::Pairs(pairs) = json else { return Err(Vec::new()) };
    for (name, what) in pairs {
        let elements = match (&*name, what) {
            ("update", Json::List(more)) => {
                more.into_iter().try_for_each(|json| each_operation(json, take))?;
                continue;
            }
            ("update", more) => {
                each_operation(more, take)?;
                continue;
            }
            ("add" | "remove", one) => bytes(one).map(|element| vec![element]),
            ("add_all" | "remove_all", Json::List(all)) => all.into_iter().map(bytes).collect(),
            _ => None,
        };
        match elements {
            Some(elements) => take(&name, elements),
            None => return Err(vec![name]),
        }
    }
    Ok(())
}

fn map(json: Json) -> Result<MapOp, BadChange> {
    let expected = "an object with update and an object of fields, or remove and a list of fields";
    let wrong = |at| BadChange::Operation { of: "map", at, expected };
    let Json::Pairs(pairs) = json else { return Err(wrong(Vec::new())) };
    let mut op = MapOp::default();
    for pair in pairs {
        match pair {
            (name, Json::Pairs(updates)) if name == "update" => {
                for (name, change) in updates {
                    op.updates.push(field_change(&name, change).map_err(|bad| bad.within(&name))?);
                }
            }
            (name, Json::Text(removed)) if name == "remove" => op.removes.push(named(&removed)?),
            (name, Json::List(removed)) if name == "remove" => {
                for name in removed {
                    let Json::Text(name) = name else { return Err(wrong(vec!["remove".to_owned()])) };
                    op.removes.push(named(&name)?);
                }
            }
            (name, _) => return Err(wrong(vec![name])),
        }
    }
    Ok(op)
}

fn named(name: &str) -> Result<MapField, BadChange> {
    field(name).ok_or_else(|| BadChange::Field(name.to_owned()))
}

fn field_change(name: &str, change: Json) -> Result<MapUpdate, BadChange> {
    let mut update = MapUpdate { field: named(name)?, ..MapUpdate::default() };
    match MapFieldType::try_from(update.field.r#type) {
        Ok(MapFieldType::Counter) => update.counter_op = Some(count(change)?),
        Ok(MapFieldType::Set) => update.set_op = Some(set(change)?),
        Ok(MapFieldType::Register) => update.register_op = Some(assignment(change)?),
        Ok(MapFieldType::Flag) => update.flag_op = Some(switch(&change)? as i32),
        Ok(MapFieldType::Map) | Err(_) => update.map_op = Some(Box::new(map(change)?)),
    }
    Ok(update)
}

fn assignment(json: Json) -> Result<Bytes, BadChange> {
    let text = match json {
        Json::Pairs(mut pairs) if pairs.len() == 1 && pairs[0].0 == "assign" => pairs.remove(0).1,
        text => text,
    };
    let expected = "a text or {\"assign\":TEXT}";
    bytes(text).ok_or(BadChange::Operation { of: "register", at: Vec::new(), expected })
}

fn switch(json: &Json) -> Result<FlagOp, BadChange> {
    match json {
        Json::Text(word) if word == "enable" => Ok(FlagOp::Enable),
        Json::Text(word) if word == "disable" => Ok(FlagOp::Disable),
        _ => Err(BadChange::Operation { of: "flag", at: Vec::new(), expected: "\"enable\" or \"disable\"" }),
    }
}

/// Returns the bytes of a string or of a Base64 object.
fn bytes(json: Json) -> Option<Bytes> {
    match json {
        Json::Text(text) => Some(text.into()),
        Json::Pairs(pairs) => match &pairs[..] {
            [(name, Json::Text(text))] if name == "base64" => BASE64.decode(text).ok().map(Bytes::from),
            _ => None,
        },
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn texts<const N: usize>(texts: [&'static str; N]) -> Vec<Bytes> {
        texts.map(Bytes::from).to_vec()
    }

    fn op(of: DataType, body: &str) -> DtOp {
        change(of, body.as_bytes()).unwrap_or_else(|error| panic!("{body}: {error}")).0
    }

    #[test]
    fn a_counter_is_told_by_how_much_in_several_ways() {
        for (body, by) in [
            ("5", 5),
            ("-3", -3),
            ("\"increment\"", 1),
            ("\"decrement\"", -1),
            ("{\"increment\":4}", 4),
            ("{\"decrement\":4}", -4),
            ("{\"decrement\":-4}", 4),
            ("{\"increment\":4,\"context\":\"\"}", 4),
        ] {
            assert_eq!(
                op(DataType::Counter, body).counter_op,
                Some(CounterOp { increment: Some(by) }),
                "{body}"
            );
        }
    }

    #[test]
    fn all_operations_of_a_set_count_even_if_they_have_one_name() {
        let body = r#"{"add":"a","add":"b","add_all":["c",{"base64":"/w=="}],"remove":"d","remove_all":["e"],
                       "update":[{"add":"f"},{"remove":"g"}],"context":"AQI="}"#;
        let (op, context) = change(DataType::Set, body.as_bytes()).unwrap();
        let mut adds = texts(["a", "b", "c"]);
        adds.extend([Bytes::from_static(b"\xff"), "f".into()]);
        assert_eq!(op.set_op, Some(SetOp { adds, removes: texts(["d", "e", "g"]) }));
        assert_eq!(context.as_deref(), Some(&[1, 2][..]));
        let adds = |of| op_of_growth(of, r#"{"add":"a","add_all":["b"]}"#);
        assert_eq!((adds(DataType::GSet), adds(DataType::Hll)), (texts(["a", "b"]), texts(["a", "b"])));
    }

    #[test]
    fn of_the_operations_on_one_element_the_last_counts() {
        let set_op = |body| op(DataType::Set, body).set_op.unwrap();
        let added_then = |removes| SetOp { adds: texts(["a"]), removes };
        assert_eq!(set_op(r#"{"add":"a","remove":"a"}"#), added_then(texts(["a"])));
        assert_eq!(set_op(r#"{"remove":"a","add":"a"}"#), added_then(vec![]));
    }

    fn op_of_growth(of: DataType, body: &str) -> Vec<Bytes> {
        let DtOp { gset_op, hll_op, .. } = op(of, body);
        gset_op.map(|op| op.adds).or(hll_op.map(|op| op.adds)).unwrap()
    }

    #[test]
    fn fields_of_maps_are_changed_as_their_types_are() {
        let body = r#"{"remove":["old_set","a_b_flag"],"update":{"n_counter":2,"t_set":{"add":"x"},"r_register":"y",
                       "s_register":{"assign":"z"},"f_flag":"disable","m_map":{"update":{"g_flag":"enable"},
                       "remove":"h_map"}}}"#;
        let map = op(DataType::Map, body).map_op.unwrap();
        assert_eq!(map.removes, [field("old_set").unwrap(), field("a_b_flag").unwrap()]);
        let [n, t, r, s, f, m] = &map.updates[..] else { panic!("{map:?}") };
        assert_eq!(n.counter_op, Some(CounterOp { increment: Some(2) }));
        assert_eq!(t.set_op.as_ref().unwrap().adds, texts(["x"]));
        assert_eq!((r.register_op.as_deref(), s.register_op.as_deref()), (Some(&b"y"[..]), Some(&b"z"[..])));
        assert_eq!(f.flag_op, Some(FlagOp::Disable as i32));
        let within = m.map_op.as_ref().unwrap();
        assert_eq!(within.updates[0].flag_op, Some(FlagOp::Enable as i32));
        assert_eq!(within.removes, [field("h_map").unwrap()]);
    }

    #[test]
    fn what_is_no_change_is_told_what_would_be_one() {
        use DataType::{Counter, GSet, Hll, Map, Set};
        for (of, body, says) in [
            (Counter, "", "decode JSON"),
            (Counter, "1 2", "decode JSON"),
            (Counter, "1.5", "'counter': expected a whole number"),
            (Counter, "99999999999999999999", "'counter'"),
            (Counter, "{\"decrement\":-9223372036854775808}", "'counter'"),
            (Counter, "{\"increment\":1,\"decrement\":1}", "'counter'"),
            (Set, "\"a\"", "'set'"),
            (Set, "{\"add\":[\"a\"]}", "'set'"),
            (Set, "{\"add_all\":[\"a\",1]}", "'set'"),
            (Set, "{\"plus\":\"a\"}", "'set' at 'plus'"),
            (Set, "{\"add\":\"a\",\"context\":\"%\"}", "the context"),
            (Set, "{\"add\":\"a\",\"context\":null}", "the context"),
            (GSet, "{\"remove\":\"a\"}", "'gset' at 'remove': expected an object with add"),
            (Hll, "{\"remove_all\":[]}", "'hll'"),
            (Map, "[]", "'map'"),
            (Map, "{\"update\":[]}", "'map' at 'update'"),
            (
                Map,
                "{\"update\":{\"a_map\":{\"update\":{\"n_counter\":\"up\"}}}}",
                "'counter' at 'a_map.n_counter'",
            ),
            (Map, "{\"update\":{\"a\":1}}", "field name 'a'"),
            (Map, "{\"remove\":[\"a_gset\"]}", "field name 'a_gset'"),
            (Map, "{\"update\":{\"a_flag\":true}}", "'flag'"),
            (Map, "{\"update\":{\"a_register\":1}}", "'register'"),
            (Map, "{\"update\":{\"a_map\":{\"context\":\"\"}}}", "'map'"),
        ] {
            let error = change(of, body.as_bytes()).expect_err(body).to_string();
            assert!(error.contains(says), "{body}: {error}");
        }
    }

    #[test]
    fn a_body_beyond_a_limit_is_refused_with_that_limit() {
        let refused = |of, body: String| change(of, body.as_bytes()).unwrap_err().to_string();
        let elements = |count| format!(r#"{{"add_all":[{}""]}}"#, r#""","#.repeat(count));
        assert!(change(DataType::GSet, elements(249_000).as_bytes()).is_ok());
        assert!(refused(DataType::GSet, elements(250_000)).contains("more than 250000 values"));
        let maps = |levels| format!("{}{{}}{}", r#"{"update":{"m_map":"#.repeat(levels), "}}".repeat(levels));
        assert!(change(DataType::Map, maps(32).as_bytes()).is_ok());
        assert!(refused(DataType::Map, maps(45)).contains("more than 80 levels"));
    }

    proptest! {
        #[test]
        fn no_body_is_too_strange(body: Vec<u8>, text in "[\\[\\]{}\":,a0]{0,20}") {
            for of in [DataType::Counter, DataType::Set, DataType::GSet, DataType::Map, DataType::Hll] {
                let _ = (change(of, &body).is_ok(), change(of, text.as_bytes()).is_ok());
            }
        }
    }
}
