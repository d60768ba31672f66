//! Checks that the `.proto` files declare the same messages, fields, enum values and message codes as the Rust sources.
//!
//! Both sides are reduced to declarations such as `RpbPutReq: optional uint64 ttl_s = 1001`, and the two sets must be
//! equal. The `.proto` files must have one declaration on each line, and no nested types.

use super::{Finding, files, read};
use anyhow::Context as _;
use quote::ToTokens as _;
use std::{
    collections::BTreeMap,
    ops::Range,
    path::{Path, PathBuf},
};
use syn::{Attribute, Field, Ident, Item, ItemConst, ItemEnum, ItemMacro, ItemStruct, LitStr, Token};

/// The folder of the `.proto` files.
const SCHEMA: &str = "proto/schema";
/// The folders whose prost types are messages of the client protocol.
const SOURCES: [&str; 2] = ["proto/src/riak", "server/src/pbc"];
/// Riak's codes of time series, replication and anti-entropy. Rondel knows only their names.
const FOREIGN_CODES: Range<u8> = 90..240;
/// Declarations that Rust has in another form with the same encoding, and their form in the `.proto` files.
const EQUIVALENTS: [(&str, &str); 17] = [
    ("message ServerInfoExtension", "message RpbGetServerInfoResp"),
    (
        "ServerInfoExtension: repeated RpbPair listeners = 100",
        "RpbGetServerInfoResp: repeated RpbPair listeners = 100",
    ),
    ("message ImpairmentExtension", "message RpbGetServerInfoResp"),
    (
        "ImpairmentExtension: optional string impairment = 102",
        "RpbGetServerInfoResp: optional string impairment = 102",
    ),
    ("message MemberFaultsExtension", "message RpbGetServerInfoResp"),
    (
        "MemberFaultsExtension: optional string member_faults = 103",
        "RpbGetServerInfoResp: optional string member_faults = 103",
    ),
    ("message ServerTimeExtension", "message RpbGetServerInfoResp"),
    (
        "ServerTimeExtension: optional uint64 passed_ms = 101",
        "RpbGetServerInfoResp: optional uint64 passed_ms = 101",
    ),
    ("RondelBatchReq: repeated bytes gets = 1", "RondelBatchReq: repeated RpbGetReq gets = 1"),
    ("RondelBatchReq: repeated bytes puts = 2", "RondelBatchReq: repeated RpbPutReq puts = 2"),
    ("message PutExtension", "message RpbPutReq"),
    ("PutExtension: optional uint32 attempt = 1003", "RpbPutReq: optional uint32 attempt = 1003"),
    ("message DeleteExtension", "message RpbDelReq"),
    ("DeleteExtension: optional bytes request_id = 1002", "RpbDelReq: optional bytes request_id = 1002"),
    ("DeleteExtension: optional uint32 attempt = 1003", "RpbDelReq: optional uint32 attempt = 1003"),
    ("message ErrorExtension", "message RpbErrorResp"),
    (
        "ErrorExtension: optional RondelError detail = 1001",
        "RpbErrorResp: optional RondelError detail = 1001",
    ),
];

/// A declaration, and its line.
type Declaration = (String, usize);
/// The file and line of each declaration.
type Declarations = BTreeMap<String, (PathBuf, usize)>;

/// Returns the declarations that only one side has.
pub(super) fn check(root: &Path) -> anyhow::Result<Vec<Finding>> {
    let rust = collect(root, &SOURCES, "rs", rust_declarations)?;
    let schema = collect(root, &[SCHEMA], "proto", |text| Ok(schema_declarations(text)))?;
    Ok(differences(&rust, &schema))
}

fn collect(
    root: &Path,
    folders: &[&str],
    extension: &str,
    parse: fn(&str) -> anyhow::Result<Vec<Declaration>>,
) -> anyhow::Result<Declarations> {
    let mut declarations = Declarations::new();
    for folder in folders {
        for path in files(&root.join(folder))? {
            if path.extension().is_some_and(|found| found == extension) {
                let name = path.strip_prefix(root)?;
                let parsed =
                    parse(&read(&path)?).with_context(|| format!("cannot parse {}", name.display()))?;
                declarations.extend(parsed.into_iter().map(|(text, line)| (text, (name.to_owned(), line))));
            }
        }
    }
    Ok(declarations)
}

fn differences(rust: &Declarations, schema: &Declarations) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (side, other, other_name) in [(rust, schema, SCHEMA), (schema, rust, "the Rust sources")] {
        for (declaration, (path, line)) in side.iter().filter(|(text, _)| !other.contains_key(*text)) {
            let text = format!("`{declaration}` is not in {other_name}");
            findings.push(Finding { path: path.clone(), line: *line, text });
        }
    }
    findings
}

fn schema_declarations(text: &str) -> Vec<Declaration> {
    let mut declarations = Vec::new();
    let mut parent = None;
    for (line, number) in text.lines().zip(1..) {
        let code = line.split("//").next().unwrap_or_default();
        let words: Vec<&str> = code.split_whitespace().collect();
        match (&words[..], parent) {
            ([] | ["syntax" | "package" | "import" | "option", ..], _) => {}
            ([kind, name, "{" | "{}"], None) => {
                declarations.push((format!("{kind} {name}"), number));
                parent = words.ends_with(&["{"]).then_some(*name);
            }
            (["}"], _) => parent = None,
            _ => {
                let member = words.join(" ");
                declarations.push((
                    format!("{}: {}", parent.unwrap_or_default(), member.trim_end_matches(';')),
                    number,
                ));
            }
        }
    }
    declarations
}

fn rust_declarations(text: &str) -> anyhow::Result<Vec<Declaration>> {
    let mut declarations = Vec::new();
    for item in syn::parse_file(text)?.items {
        match item {
            Item::Struct(item) if derives(&item.attrs, "Message") => declarations.extend(message(&item)?),
            Item::Enum(item) if derives(&item.attrs, "Enumeration") => {
                declarations.extend(enumeration(&item)?)
            }
            Item::Macro(item) if item.mac.path.is_ident("codes") => declarations.extend(riak_codes(&item)?),
            Item::Const(item) if item.ident.to_string().ends_with("_CODE") => {
                declarations.push(extension_code(&item)?);
            }
            _ => {}
        }
    }

    for (text, _) in &mut declarations {
        if let Some((_, equivalent)) = EQUIVALENTS.iter().find(|(rust, _)| *rust == text.as_str()) {
            *text = (*equivalent).to_owned();
        }
    }
    Ok(declarations)
}

fn derives(attributes: &[Attribute], name: &str) -> bool {
    let mut lists = attributes.iter().filter(|attribute| attribute.path().is_ident("derive"));
    lists.any(|list| names(&list.to_token_stream().to_string()).any(|derived| derived == name))
}

fn message(item: &ItemStruct) -> anyhow::Result<Vec<Declaration>> {
    let mut declarations = vec![(format!("message {}", item.ident), line_of(&item.ident))];
    for field in &item.fields {
        let name = field.ident.as_ref().context("a message's fields need names")?;
        declarations.push((format!("{}: {}", item.ident, field_text(name, field)?), line_of(name)));
    }
    Ok(declarations)
}

/// Returns a field in the syntax of proto2. A field without a label is encoded like an optional one.
fn field_text(name: &Ident, field: &Field) -> anyhow::Result<String> {
    let mut label = "optional".to_owned();
    let mut kind = String::new();
    let mut tag = String::new();
    let mut options = String::new();

    for attribute in field.attrs.iter().filter(|attribute| attribute.path().is_ident("prost")) {
        attribute.parse_nested_meta(|meta| {
            let key = meta.path.require_ident()?.to_string();
            let has_value = meta.input.peek(Token![=]);
            let value = if has_value { meta.value()?.parse::<LitStr>()?.value() } else { String::new() };
            match key.as_str() {
                "optional" | "required" | "repeated" => label = key,
                "tag" => tag = value,
                "default" | "packed" => options = format!(" [{key} = {value}]"),
                "boxed" => {}
                "enumeration" => kind = value,
                "message" => {
                    let rust_type = field.ty.to_token_stream().to_string();
                    kind = names(&rust_type).last().unwrap_or_default().to_owned();
                }
                _ => kind = key,
            }
            Ok(())
        })?;
    }
    Ok(format!("{label} {kind} {} = {tag}{options}", name.to_string().trim_start_matches("r#")))
}

fn enumeration(item: &ItemEnum) -> anyhow::Result<Vec<Declaration>> {
    let mut declarations = vec![(format!("enum {}", item.ident), line_of(&item.ident))];
    for variant in &item.variants {
        let (_, number) = variant.discriminant.as_ref().context("an enum's variants need numbers")?;
        let number = number.to_token_stream().to_string();
        let text = enum_value(&item.ident.to_string(), &variant.ident.to_string(), &number);
        declarations.push((text, line_of(&variant.ident)));
    }
    Ok(declarations)
}

/// Reads the table `codes! { RpbErrorResp = 0, … }`.
fn riak_codes(item: &ItemMacro) -> anyhow::Result<Vec<Declaration>> {
    let line = item.mac.bang_token.span.start().line;
    let table = item.mac.tokens.to_string();

    let mut declarations = vec![("enum MessageCode".to_owned(), line)];
    for (name, number) in table.split(',').filter_map(|row| row.split_once('=')) {
        if !FOREIGN_CODES.contains(&number.trim().parse::<u8>()?) {
            declarations.push((enum_value("MessageCode", name.trim(), number.trim()), line));
        }
    }
    Ok(declarations)
}

/// Reads a constant whose documentation names the message that has this code.
fn extension_code(item: &ItemConst) -> anyhow::Result<Declaration> {
    let docs: String = item.attrs.iter().map(|attribute| attribute.to_token_stream().to_string()).collect();
    let message = docs.split('`').nth(1).with_context(|| format!("{} names no message", item.ident))?;
    let number = item.expr.to_token_stream().to_string();
    Ok((enum_value("MessageCode", message, &number), line_of(&item.ident)))
}

/// Returns the declaration of an enum's value. Values have the scope of their package, so they begin with the enum's name.
fn enum_value(parent: &str, variant: &str, number: &str) -> String {
    format!("{parent}: {}_{} = {number}", upper_snake_case(parent), upper_snake_case(variant))
}

fn upper_snake_case(name: &str) -> String {
    let letters: Vec<char> = name.chars().collect();
    let mut converted = String::new();
    for (index, letter) in letters.iter().enumerate() {
        let follows_lower = index > 0 && letters[index - 1].is_lowercase();
        let precedes_lower = index > 0 && letters.get(index + 1).is_some_and(|next| next.is_lowercase());
        if letter.is_uppercase() && (follows_lower || precedes_lower) {
            converted.push('_');
        }
        converted.push(letter.to_ascii_uppercase());
    }
    converted
}

fn names(tokens: &str) -> impl Iterator<Item = &str> {
    tokens.split(|letter: char| !letter.is_alphanumeric()).filter(|name| !name.is_empty())
}

fn line_of(name: &Ident) -> usize {
    name.span().start().line
}

#[cfg(test)]
mod tests {
    use super::*;

    const RUST: &str = r#"
        codes! { RpbCSReq = 40, TsQueryReq = 90, }
        /// The message code of [`Ring`].
        const REQUEST_CODE: u8 = 240;
        #[derive(::prost::Enumeration)]
        enum FlagOp { Enable = 1 }
        #[derive(Clone, Message)]
        struct Ring {
            #[prost(bytes = "bytes", required, tag = "1")]
            r#type: Bytes,
            #[prost(message, optional, boxed, tag = "2")]
            next: Option<Box<Ring>>,
            #[prost(enumeration = "FlagOp", repeated, tag = "3")]
            flags: Vec<i32>,
            #[prost(bool, tag = "4", default = "true")]
            up: bool,
        }"#;

    const PROTO: &str = r#"
        syntax = "proto2";
        enum MessageCode {
          MESSAGE_CODE_RPB_CS_REQ = 40;
          MESSAGE_CODE_RING = 240;
        }
        enum FlagOp {
          FLAG_OP_ENABLE = 1;  // A comment.
        }
        message Ring {
          required bytes type = 1;
          optional Ring next = 2;
          repeated FlagOp flags = 3;
          optional bool up = 4 [default = true];
        }"#;

    fn compare(schema: &str) -> Vec<Finding> {
        let locate = |declarations: Vec<Declaration>| -> Declarations {
            declarations.into_iter().map(|(text, line)| (text, (PathBuf::new(), line))).collect()
        };
        differences(&locate(rust_declarations(RUST).unwrap()), &locate(schema_declarations(schema)))
    }

    #[test]
    fn the_proto_files_match_the_rust_sources() {
        let findings = check(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))).unwrap();
        assert!(findings.is_empty(), "{findings:#?}");
    }

    #[test]
    fn any_difference_is_found() {
        assert_eq!(compare(PROTO), []);

        for (right, wrong) in [
            ("message Ring", "message Rings"),
            ("type = 1", "kind = 1"),
            ("type = 1", "type = 5"),
            ("bytes type", "string type"),
            ("required bytes", "optional bytes"),
            ("optional Ring", "optional FlagOp"),
            ("default = true", "default = false"),
            ("ENABLE = 1", "ENABLE = 2"),
            ("REQ = 40", "REQ = 41"),
            ("RING = 240", "RING = 241"),
            ("repeated FlagOp flags = 3;", ""),
            ("flags = 3;", "flags = 3;\noptional bool more = 9;"),
        ] {
            assert_ne!(compare(&PROTO.replace(right, wrong)), [], "{wrong}");
        }
    }
}
