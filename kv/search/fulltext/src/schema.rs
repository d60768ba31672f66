//! Schemas: which fields of a document are indexed, with which type, and which are returned.
//!
//! A schema is written in Solr's XML, as in Yokozuna. A name resolves to the field of exactly that name, else to the
//! longest dynamic field that matches it. Names that begin with `_yz_` are reserved and the same in every schema.

mod field_type;
mod language;
mod parse;
#[cfg(test)]
mod tests;

use crate::{FORMAT, PREVIOUS_FORMAT, analysis::Analyzer};
use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

/// The fields of an index. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Schema(Arc<Rules>);

/// What a schema says about one field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FieldDef {
    /// The type of the field's values.
    pub kind: Kind,
    /// Whether queries can search the field.
    pub is_indexed: bool,
    /// Whether results include the field.
    pub is_stored: bool,
    /// Whether a document may have several values in the field. Always true for [`Kind::Auto`].
    pub is_multi_valued: bool,
}

/// The type of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// Text that is one term, exactly as written.
    String,
    /// Text that the analyzer splits into terms.
    Text(Analyzer),
    /// A signed 64-bit integer.
    Integer,
    /// A finite 64-bit floating-point number.
    Float,
    /// True or false.
    Boolean,
    /// An instant, to the millisecond.
    Date,
    /// Each value keeps its JSON type. A string is indexed both whole and with [`Analyzer::STANDARD`].
    /// A string that is a number or a timestamp compares and sorts as one.
    Auto,
}

/// Why a schema was refused. Retrying with the same XML does not help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SchemaError {
    /// The text is not well-formed XML, or exceeds a limit of the XML parser.
    #[error("cannot read the schema: {0}")]
    Xml(String),
    /// The schema contradicts itself, lacks something, or exceeds a limit.
    #[error("line {line} of the schema: {reason}")]
    Invalid {
        /// Counted from 1.
        line: u32,
        /// What is wrong.
        reason: String,
    },
    /// The schema uses a feature of Solr that Rondel lacks.
    #[error("line {line} of the schema: {feature} is not supported")]
    Unsupported {
        /// Counted from 1.
        line: u32,
        /// The element, class or attribute, as the schema names it.
        feature: String,
    },
    /// The index format is neither [`FORMAT`] nor [`PREVIOUS_FORMAT`].
    #[error("this release has no index format {0}")]
    Format(u32),
}

impl Schema {
    /// Reads a schema in Solr's XML.
    ///
    /// # Errors
    ///
    /// If the XML is malformed or larger than 1 MiB, or if a field needs a class, tokenizer or filter that Rondel
    /// lacks. Field types that no field uses are not checked.
    pub fn parse(xml: &[u8]) -> Result<Schema, SchemaError> {
        Self::parse_in(xml, FORMAT)
    }

    /// Like [`Schema::parse`], for an index of the given format.
    ///
    /// # Errors
    ///
    /// As [`Schema::parse`], or if the format is unknown. [`PREVIOUS_FORMAT`] has fewer classes and filters.
    pub fn parse_in(xml: &[u8], format: u32) -> Result<Schema, SchemaError> {
        if !matches!(format, FORMAT | PREVIOUS_FORMAT) {
            return Err(SchemaError::Format(format));
        }
        parse::rules(xml, format).map(|rules| Schema(Arc::new(rules)))
    }

    /// The built-in schema `_yz_default` or `_auto`.
    pub fn builtin(name: &str) -> Option<Schema> {
        Self::builtin_in(name, FORMAT)
    }

    /// Like [`Schema::builtin`], for an index of the given format.
    pub fn builtin_in(name: &str, format: u32) -> Option<Schema> {
        Builtin::find(name, format).map(|builtin| builtin.schema.clone())
    }

    /// The XML of a built-in schema, which [`Schema::parse`] accepts.
    pub fn builtin_xml(name: &str) -> Option<&'static str> {
        Self::builtin_xml_in(name, FORMAT)
    }

    /// Like [`Schema::builtin_xml`], for an index of the given format.
    pub fn builtin_xml_in(name: &str, format: u32) -> Option<&'static str> {
        Builtin::find(name, format).map(|builtin| builtin.xml.as_str())
    }

    /// The format of the documents, segments and queries that are made with this schema.
    pub fn format(&self) -> u32 {
        self.0.format
    }

    /// A stable hash of the format and the XML, without comments, layout and the order of attributes.
    pub fn fingerprint(&self) -> u64 {
        self.0.fingerprint
    }

    /// The definition of a field, or `None` if the field is undefined, or neither indexed nor stored.
    pub fn field(&self, name: &str) -> Option<FieldDef> {
        if name.starts_with(RESERVED_PREFIX) {
            let field =
                FieldDef { kind: Kind::String, is_indexed: true, is_stored: true, is_multi_valued: false };
            return RESERVED_FIELDS.contains(&name).then_some(field);
        }
        self.0.declaration(name).flatten()
    }

    /// The field that a query searches when it names none: `text`, unless the schema has a `defaultSearchField`.
    pub fn default_field(&self) -> &str {
        &self.0.default_field
    }

    /// The field that a query with the parameter `df` searches. In `_auto`, `df=text` means all strings.
    pub(crate) fn resolve_default_field<'a>(&'a self, df: Option<&'a str>) -> &'a str {
        let has_catch_all = self.format() != PREVIOUS_FORMAT && self.default_field() == CATCH_ALL_FIELD;
        match df {
            None | Some("") => self.default_field(),
            Some(TEXT_FIELD) if has_catch_all && self.is_auto(TEXT_FIELD) => CATCH_ALL_FIELD,
            Some(name) => name,
        }
    }

    /// The `copyField` rules for the values of the field `name`, which itself need not be defined.
    pub(crate) fn copies(&self, name: &str) -> impl Iterator<Item = &CopyField> {
        self.0.copies.iter().filter(move |copy| copy.source.matches(name) && copy.destination != name)
    }

    /// Whether `name` is a field of [`Kind::Auto`], or the catch-all field beside such fields.
    pub(crate) fn is_auto(&self, name: &str) -> bool {
        let is_auto = |field: Option<FieldDef>| field.is_some_and(|field| field.kind == Kind::Auto);
        is_auto(self.field(name))
            || (name == self.default_field()
                && self.0.dynamic_fields.iter().any(|(_, field)| is_auto(*field)))
    }
}

/// A built-in schema in one format.
struct Builtin {
    name: &'static str,
    xml: String,
    schema: Schema,
}

impl Builtin {
    fn find(name: &str, format: u32) -> Option<&'static Builtin> {
        static ALL: LazyLock<[Builtin; 4]> = LazyLock::new(|| {
            // Nodes of the previous release compare hashes of its XML, so no byte of that may change.
            let yz_default = include_str!("schema/yz_default.xml");
            let last_field = "\n    <dynamicField name=\"*\" ";
            let additions = [include_str!("schema/yz_default_additions.xml"), last_field].concat();
            [
                Builtin::new("_yz_default", FORMAT, &yz_default.replace(last_field, &additions)),
                Builtin::new("_yz_default", PREVIOUS_FORMAT, yz_default),
                Builtin::new("_auto", FORMAT, include_str!("schema/auto.xml")),
                Builtin::new("_auto", PREVIOUS_FORMAT, include_str!("schema/auto_previous.xml")),
            ]
        });
        ALL.iter().find(|builtin| builtin.name == name && builtin.schema.format() == format)
    }

    fn new(name: &'static str, format: u32, xml: &str) -> Builtin {
        let schema = Schema::parse_in(xml.as_bytes(), format).expect("tests parse the built-in schemas");
        Builtin { name, xml: xml.to_owned(), schema }
    }
}

/// A rule that indexes the values of some fields in another field as well.
#[derive(Debug)]
pub(crate) struct CopyField {
    source: Pattern,
    pub(crate) destination: String,
    /// The definition of `destination`.
    pub(crate) field: FieldDef,
    /// How many characters of each value are copied; `None` for all.
    pub(crate) characters_max: Option<usize>,
}

/// The content of a schema. A definition of `None` is an ignored field, which hides shorter dynamic fields.
#[derive(Debug, Default)]
struct Rules {
    fields: BTreeMap<String, Option<FieldDef>>,
    /// Longest pattern first.
    dynamic_fields: Vec<(Pattern, Option<FieldDef>)>,
    copies: Vec<CopyField>,
    default_field: String,
    format: u32,
    fingerprint: u64,
}

impl Rules {
    /// `None` if nothing declares the name, and `Some(None)` if it is declared as ignored.
    fn declaration(&self, name: &str) -> Option<Option<FieldDef>> {
        let dynamic = || self.dynamic_fields.iter().find(|(pattern, _)| pattern.matches(name));
        self.fields.get(name).or_else(|| dynamic().map(|(_, field)| field)).copied()
    }
}

/// A field name with at most one `*`, at its start or its end.
#[derive(Debug, PartialEq, Eq)]
enum Pattern {
    Exact(String),
    Prefix(String),
    Suffix(String),
}

impl Pattern {
    fn parse(text: &str) -> Option<Pattern> {
        let pattern = match (text.strip_prefix('*'), text.strip_suffix('*')) {
            (Some(suffix), _) => Pattern::Suffix(suffix.to_owned()),
            (None, Some(prefix)) => Pattern::Prefix(prefix.to_owned()),
            (None, None) => Pattern::Exact(text.to_owned()),
        };
        (!pattern.literal().contains('*')).then_some(pattern)
    }

    fn literal(&self) -> &str {
        let (Pattern::Exact(literal) | Pattern::Prefix(literal) | Pattern::Suffix(literal)) = self;
        literal
    }

    fn matches(&self, name: &str) -> bool {
        match self {
            Pattern::Exact(exact) => name == exact,
            Pattern::Prefix(prefix) => name.starts_with(prefix),
            Pattern::Suffix(suffix) => name.ends_with(suffix),
        }
    }
}

/// Neither a schema nor an object can set a field with this prefix.
pub(crate) const RESERVED_PREFIX: &str = "_yz_";

/// The field of a plain text, and the default field of queries.
pub(crate) const TEXT_FIELD: &str = "text";

/// The field of `_auto` that has the words of all strings. Solr uses the same name.
const CATCH_ALL_FIELD: &str = "_text_";

/// The longest field name, which bounds the size of terms.
pub(crate) const NAME_BYTES_MAX: usize = 255;

/// The last four served Yokozuna's own bookkeeping. Queries may name them, but no document has them.
const RESERVED_FIELDS: [&str; 11] = [
    "_yz_rt",
    "_yz_rb",
    "_yz_rk",
    "_yz_id",
    "_yz_vtag",
    "_yz_err",
    "_yz_err_msg",
    "_yz_ed",
    "_yz_pn",
    "_yz_fpn",
    "_yz_node",
];
