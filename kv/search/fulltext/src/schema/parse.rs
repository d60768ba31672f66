//! Reads the fields, dynamic fields and `copyField` rules of Solr's `schema.xml`.
//!
//! Whatever would change the matches of a query and is not implemented is refused by name. Attributes that only tune
//! Lucene's storage, such as `precisionStep` or `termVectors`, are ignored.

use super::{
    CopyField, FieldDef, Kind, NAME_BYTES_MAX, Pattern, RESERVED_PREFIX, Rules, SchemaError, TEXT_FIELD,
    field_type,
};
use crate::{PREVIOUS_FORMAT, extract::xml, term};
use roxmltree::Node;
use std::{cmp::Reverse, collections::BTreeMap};

/// Parses and checks a schema.
pub(super) fn rules(bytes: &[u8], format: u32) -> Result<Rules, SchemaError> {
    if bytes.len() > SCHEMA_BYTES_MAX {
        return Err(SchemaError::Xml(format!("it is larger than {SCHEMA_BYTES_MAX} bytes")));
    }
    let text = xml::decode(bytes, None).map_err(SchemaError::Xml)?;
    let tree = xml::parse(&text).map_err(SchemaError::Xml)?;
    let root = Element(tree.root_element());
    if root.tag() != "schema" {
        return Err(root.invalid(format!("the root element is <{}>, not <schema>", root.tag())));
    }
    let declarations = Declarations::collect(root)?;
    let mut rules = Rules {
        default_field: TEXT_FIELD.to_owned(),
        format,
        fingerprint: fingerprint(root, format),
        ..Rules::default()
    };
    let mut kinds = BTreeMap::new();
    for &element in &declarations.fields {
        let name = element.required("name")?;
        if !name.starts_with(RESERVED_PREFIX) {
            let field = definition(element, &declarations.types, &mut kinds, format)?;
            add_field(&mut rules, element, name, field)?;
        }
    }
    // The sort is stable: among patterns of one length, the first declared wins, as in Solr.
    rules.dynamic_fields.sort_by_key(|(pattern, _)| Reverse(pattern.literal().len()));
    for &element in &declarations.copies {
        add_copy(&mut rules, element)?;
    }
    if let Some(element) = declarations.default_field {
        let name = element.text();
        if !rules.declaration(name).flatten().is_some_and(|field| field.is_indexed) {
            return Err(element.invalid(format!("the default search field `{name}` is not an indexed field")));
        }
        rules.default_field = name.to_owned();
    }
    Ok(rules)
}

#[expect(clippy::cast_possible_truncation, reason = "both halves of the hash are folded into one")]
fn fingerprint(root: Element<'_>, format: u32) -> u64 {
    let describe = |element: Element<'_>| {
        let attributes: BTreeMap<_, _> =
            element.0.attributes().map(|attribute| (attribute.name(), attribute.value())).collect();
        serde_json::json!([element.tag(), attributes, element.text(), element.children().count()]).to_string()
    };
    let elements: String = root.0.descendants().filter(Node::is_element).map(Element).map(describe).collect();

    let hash = term::hash(format!("{format}{elements}").as_bytes());
    (hash ^ (hash >> 64)) as u64
}

/// An element of a schema, whose errors carry its line.
#[derive(Clone, Copy)]
pub(super) struct Element<'a>(Node<'a, 'a>);

impl<'a> Element<'a> {
    pub(super) fn tag(self) -> &'a str {
        self.0.tag_name().name()
    }

    pub(super) fn children(self) -> impl Iterator<Item = Element<'a>> {
        self.0.children().filter(Node::is_element).map(Element)
    }

    pub(super) fn attribute(self, name: &str) -> Option<&'a str> {
        self.0.attribute(name)
    }

    pub(super) fn required(self, name: &str) -> Result<&'a str, SchemaError> {
        let value = self.attribute(name).filter(|value| !value.is_empty());
        value.ok_or_else(|| self.invalid(format!("<{}> needs the attribute `{name}`", self.tag())))
    }

    pub(super) fn flag(self, name: &str) -> Result<Option<bool>, SchemaError> {
        let parse = |value: &str| {
            let flag = value.to_ascii_lowercase().parse();
            flag.map_err(|_| self.invalid(format!("`{name}` is `{value}`, not true or false")))
        };
        self.attribute(name).map(parse).transpose()
    }

    pub(super) fn invalid(self, reason: String) -> SchemaError {
        SchemaError::Invalid { line: self.line(), reason }
    }

    pub(super) fn unsupported(self, feature: String) -> SchemaError {
        SchemaError::Unsupported { line: self.line(), feature }
    }

    fn text(self) -> &'a str {
        self.0.text().unwrap_or_default().trim()
    }

    fn line(self) -> u32 {
        self.0.document().text_pos_at(self.0.range().start).row
    }
}

/// The elements of a schema by their role. They may refer to each other in any order.
#[derive(Default)]
struct Declarations<'a> {
    types: BTreeMap<&'a str, Element<'a>>,
    fields: Vec<Element<'a>>,
    copies: Vec<Element<'a>>,
    default_field: Option<Element<'a>>,
}

impl<'a> Declarations<'a> {
    fn collect(root: Element<'a>) -> Result<Declarations<'a>, SchemaError> {
        let mut declarations = Declarations::default();
        for element in root.children() {
            match element.tag() {
                "fields" | "types" => element.children().try_for_each(|child| declarations.add(child))?,
                _ => declarations.add(element)?,
            }
        }
        Ok(declarations)
    }

    fn add(&mut self, element: Element<'a>) -> Result<(), SchemaError> {
        match element.tag() {
            "field" | "dynamicField" => self.fields.push(element),
            "copyField" => self.copies.push(element),
            "defaultSearchField" => self.default_field = Some(element),
            "fieldType" | "fieldtype" => {
                let name = element.required("name")?;
                if self.types.insert(name, element).is_some() {
                    return Err(element.invalid(format!("the field type `{name}` is defined twice")));
                }
            }
            "uniqueKey" if element.text() == "_yz_id" => {}
            "uniqueKey" => return Err(element.invalid("the unique key must be `_yz_id`".to_owned())),
            "solrQueryParser" => {
                if let Some(operator) = element.attribute("defaultOperator").filter(|name| *name != "OR") {
                    let feature = format!("defaultOperator=\"{operator}\" (send q.op with each query)");
                    return Err(element.unsupported(feature));
                }
            }
            tag => return Err(element.unsupported(format!("<{tag}>"))),
        }
        Ok(())
    }
}

/// The definition of a field, or `None` if it is ignored. `kinds` caches the field types that were already read.
fn definition<'a>(
    field: Element<'a>,
    types: &BTreeMap<&str, Element<'a>>,
    kinds: &mut BTreeMap<&'a str, Kind>,
    format: u32,
) -> Result<Option<FieldDef>, SchemaError> {
    let type_name = field.required("type")?;
    let undefined = || field.invalid(format!("the field type `{type_name}` is not defined"));
    let field_type = *types.get(type_name).ok_or_else(undefined)?;
    let flag = |name, default| Ok(field.flag(name)?.or(field_type.flag(name)?).unwrap_or(default));
    let (is_indexed, is_stored) = (flag("indexed", true)?, flag("stored", true)?);
    if !is_indexed && !is_stored {
        return Ok(None);
    }
    if field.attribute("default").is_some() {
        return Err(field.unsupported("the attribute `default`".to_owned()));
    }
    if flag("sortMissingFirst", false)? {
        return Err(field.unsupported("the attribute `sortMissingFirst`".to_owned()));
    }
    if format != PREVIOUS_FORMAT && field_type::is_unsearchable(field_type) {
        let is_multi_valued = flag("multiValued", false)?;
        return Ok(is_stored.then_some(FieldDef {
            kind: Kind::String,
            is_indexed: false,
            is_stored,
            is_multi_valued,
        }));
    }
    let kind = match kinds.get(type_name) {
        Some(&kind) => kind,
        None => field_type::kind(field_type, format)?,
    };
    kinds.insert(type_name, kind);
    let is_multi_valued = flag("multiValued", false)? || kind == Kind::Auto;
    Ok(Some(FieldDef { kind, is_indexed, is_stored, is_multi_valued }))
}

fn add_field(
    rules: &mut Rules,
    element: Element<'_>,
    name: &str,
    field: Option<FieldDef>,
) -> Result<(), SchemaError> {
    let is_duplicate = match (element.tag(), pattern(element, name)?) {
        ("field", Pattern::Exact(name)) => rules.fields.insert(name, field).is_some(),
        ("field", _) => {
            return Err(element.invalid(format!("`{name}` has a `*`, so it must be a <dynamicField>")));
        }
        (_, Pattern::Exact(_)) => {
            return Err(element.invalid(format!("the dynamic field `{name}` must begin or end with `*`")));
        }
        (_, pattern) => {
            let is_duplicate = rules.dynamic_fields.iter().any(|(declared, _)| *declared == pattern);
            rules.dynamic_fields.push((pattern, field));
            is_duplicate
        }
    };
    if is_duplicate {
        return Err(element.invalid(format!("the field `{name}` is defined twice")));
    }
    if rules.dynamic_fields.len() > PATTERNS_MAX {
        return Err(element.invalid(format!("a schema has at most {PATTERNS_MAX} dynamic fields")));
    }
    Ok(())
}

fn add_copy(rules: &mut Rules, element: Element<'_>) -> Result<(), SchemaError> {
    let source = pattern(element, element.required("source")?)?;
    let Pattern::Exact(destination) = pattern(element, element.required("dest")?)? else {
        return Err(element.unsupported("a `*` in the `dest` of <copyField>".to_owned()));
    };
    if source.literal().starts_with(RESERVED_PREFIX) || destination.starts_with(RESERVED_PREFIX) {
        return Err(element.unsupported(format!("a <copyField> from or to a `{RESERVED_PREFIX}` field")));
    }
    let undefined = |name: &str| element.invalid(format!("<copyField> names `{name}`, which is not defined"));
    if let Pattern::Exact(name) = &source {
        rules.declaration(name).ok_or_else(|| undefined(name))?;
    }
    let characters_max = element.attribute("maxChars").map(str::parse::<usize>).transpose();
    let characters_max = characters_max
        .map_err(|_| element.invalid("`maxChars` is not a whole number".to_owned()))?
        // In Solr, 0 means no limit.
        .filter(|&characters| characters > 0);
    if let Some(field) = rules.declaration(&destination).ok_or_else(|| undefined(&destination))? {
        rules.copies.push(CopyField { source, destination, field, characters_max });
    }
    if rules.copies.len() > PATTERNS_MAX {
        return Err(element.invalid(format!("a schema has at most {PATTERNS_MAX} <copyField> rules")));
    }
    Ok(())
}

fn pattern(element: Element<'_>, name: &str) -> Result<Pattern, SchemaError> {
    if name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
        let reason = format!("a field name has at most {NAME_BYTES_MAX} bytes and no control characters");
        return Err(element.invalid(reason));
    }
    Pattern::parse(name)
        .ok_or_else(|| element.invalid(format!("`{name}` may have only one `*`, at its start or its end")))
}

const SCHEMA_BYTES_MAX: usize = 1 << 20;

/// Bounds the dynamic fields and the `copyField` rules, since extraction tries each of them for each value.
const PATTERNS_MAX: usize = 256;
