//! The command-line syntax of CRDT map fields: a dotted path of names with type suffixes, as in Riak's JSON.

use bytes::Bytes;
use rondel_proto::riak::messages::*;
use rondel_server::riak_json::{field, field_name};
use std::{fmt, str::FromStr};

/// The suffix and separator after the name of an enclosing map.
const IN_MAP: &str = "_map.";
/// Encoding a request recurses into its maps. No server decodes one that is nested deeper than this.
const DEPTH_MAX: usize = 64;

/// A field, such as `name_register` or `address_map.city_register`.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct FieldPath {
    /// The enclosing maps, outermost first.
    maps: Vec<MapField>,
    field: MapField,
}

/// An update of a field, such as `visits_counter=+1`.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct FieldChange {
    maps: Vec<MapField>,
    update: MapUpdate,
    /// Why the change may not be what the user has meant.
    pub(super) warning: Option<String>,
}

impl FromStr for FieldPath {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (mut maps, mut rest) = (Vec::new(), text);
        while let Some((name, within)) = rest.split_once(IN_MAP) {
            maps.push(MapField {
                name: Bytes::copy_from_slice(name.as_bytes()),
                r#type: MapFieldType::Map as i32,
            });
            rest = within;
            if maps.len() > DEPTH_MAX {
                return Err(format!("maps are nested more than {DEPTH_MAX} levels deep"));
            }
        }
        let field = field(rest).ok_or_else(|| {
            format!("`{text}` names no type; end it with _counter, _set, _register, _flag or _map")
        })?;
        Ok(Self { maps, field })
    }
}

impl FromStr for FieldChange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (path, change) =
            text.split_once('=').ok_or("give FIELD=CHANGE, such as name_register=Ada".to_owned())?;
        let FieldPath { maps, field } = path.parse()?;
        let mut update = MapUpdate { field, ..MapUpdate::default() };
        match MapFieldType::try_from(update.field.r#type) {
            Ok(MapFieldType::Counter) => {
                let by = change
                    .parse()
                    .map_err(|_| format!("invalid amount `{change}`: expected a number such as +1 or -1"))?;
                update.counter_op = Some(CounterOp { increment: Some(by) });
            }
            Ok(MapFieldType::Set) => {
                let element = |element: &str| vec![Bytes::copy_from_slice(element.as_bytes())];
                update.set_op = Some(match (change.strip_prefix('+'), change.strip_prefix('-')) {
                    (Some(added), _) => SetOp { adds: element(added), removes: vec![] },
                    (_, Some(removed)) => SetOp { adds: vec![], removes: element(removed) },
                    _ => return Err(format!("write {path}=+{change} to add, {path}=-{change} to remove")),
                });
            }
            Ok(MapFieldType::Flag) => {
                let op = match &*change.to_ascii_lowercase() {
                    "on" | "true" => FlagOp::Enable,
                    "off" | "false" => FlagOp::Disable,
                    _ => return Err(format!("`{change}` is neither on nor off")),
                };
                update.flag_op = Some(op as i32);
            }
            Ok(MapFieldType::Register) => {
                update.register_op = Some(Bytes::copy_from_slice(change.as_bytes()))
            }
            Ok(MapFieldType::Map) | Err(_) => {
                return Err(format!("name a field of the map, such as {path}.name_register=Ada"));
            }
        }

        let warning = if update.counter_op.is_some() && !change.starts_with(['+', '-']) {
            Some(format!(
                "{path}={change} adds {change}, since a counter can't be set; write +{change}, or remove the field to reset it"
            ))
        } else if update.set_op.is_some() && (change.contains(",+") || change.contains(",-")) {
            Some(format!(
                "`{}` is one element; for several, repeat the field, as in {path}=+a {path}=+b",
                &change[1..]
            ))
        } else {
            None
        };
        Ok(Self { maps, update, warning })
    }
}

impl fmt::Display for FieldPath {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.maps.iter().try_for_each(|map| write!(out, "{}.", field_name(map)))?;
        write!(out, "{}", field_name(&self.field))
    }
}

impl FieldPath {
    /// Whether `map` contains this field.
    pub(super) fn is_in(&self, map: &[MapEntry]) -> bool {
        find(map, &self.maps, &self.field).is_some()
    }

    /// The operation that removes it.
    pub(super) fn into_removal(self) -> MapOp {
        within(self.maps, MapOp { removes: vec![self.field], updates: vec![] })
    }
}

impl FieldChange {
    /// Whether this change is a removal, which needs a causal context.
    pub(super) fn removes(&self) -> bool {
        let from_set = self.update.set_op.as_ref().is_some_and(|op| !op.removes.is_empty());
        from_set || self.update.flag_op == Some(FlagOp::Disable as i32)
    }

    /// Returns the element that this change removes from a set, if `map` does not have it there.
    pub(super) fn missing_element(&self, map: &[MapEntry]) -> Option<&Bytes> {
        let held = find(map, &self.maps, &self.update.field).map_or(&[][..], |entry| &entry.set_value);
        self.update.set_op.as_ref()?.removes.iter().find(|element| !held.contains(element))
    }

    pub(super) fn into_op(self) -> MapOp {
        within(self.maps, MapOp { removes: vec![], updates: vec![self.update] })
    }
}

/// Returns the entry of `field` inside the nested `maps`.
fn find<'a>(map: &'a [MapEntry], maps: &[MapField], field: &MapField) -> Option<&'a MapEntry> {
    let entry = |map: &'a [MapEntry], field: &MapField| map.iter().find(|entry| entry.field == *field);
    entry(maps.iter().try_fold(map, |map, field| Some(&entry(map, field)?.map_value[..]))?, field)
}

/// Nests `op` in updates of the enclosing `maps`.
fn within(maps: Vec<MapField>, op: MapOp) -> MapOp {
    maps.into_iter().rev().fold(op, |op, field| {
        let update = MapUpdate { field, map_op: Some(Box::new(op)), ..MapUpdate::default() };
        MapOp { removes: vec![], updates: vec![update] }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_may_be_in_maps_and_is_written_as_it_is_read() {
        let path: FieldPath = "home_map.address_map.zip_code_register".parse().unwrap();
        assert_eq!(path.to_string(), "home_map.address_map.zip_code_register");
        let removal = path.into_removal();
        let inner = removal.updates[0].map_op.as_ref().unwrap().updates[0].map_op.as_ref().unwrap();
        assert_eq!(inner.removes, [field("zip_code_register").unwrap()]);
    }

    #[test]
    fn changes_say_what_they_lack() {
        for (text, says) in [
            ("name", "give FIELD=CHANGE"),
            ("name=Ada", "names no type"),
            ("n_counter=many", "invalid amount"),
            ("tags_set=red", "tags_set=+red to add"),
            ("vip_flag=maybe", "neither on nor off"),
            ("address_map=x", "address_map.name_register"),
            (&format!("{}a_flag=on", "a_map.".repeat(DEPTH_MAX + 1)), "levels deep"),
        ] {
            let error = text.parse::<FieldChange>().unwrap_err();
            assert!(error.contains(says), "{text}: {error}");
        }
        assert!("tags_set=-red".parse::<FieldChange>().unwrap().removes());
        let signed: FieldChange = "n_counter=+2".parse().unwrap();
        assert_eq!(signed.update.counter_op, Some(CounterOp { increment: Some(2) }));
    }
}
