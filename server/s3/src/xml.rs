//! Reads an XML document exactly, or refuses it.
//!
//! The parser of `s3s` drops CDATA, stray text and some unknown elements, and ends a number at its first other character.
//! So a client's document is first checked against its [`schema`], and rewritten in a canonical form that `s3s` reads
//! correctly: known elements, plain text, and the entities `&amp;` and `&lt;`. `s3s` then refuses missing and repeated
//! elements, and malformed dates and booleans.
//!
//! Unlike XML 1.0, values may have control characters, because keys may.

pub(crate) mod escape;
pub(crate) mod schema;
#[cfg(test)]
mod tests;

use quick_xml::{
    Reader,
    escape::{minimal_escape, resolve_xml_entity},
    events::{BytesDecl, BytesRef, BytesStart, Event},
};
use s3s::{S3Error, S3Result, s3_error};
use schema::{Content, Element};
use std::fmt::Display;

/// S3's namespace.
pub(crate) const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

/// Bounds the memory of the parsed document. A completion of 10,000 parts with one checksum each has 40,001 elements.
const ELEMENTS_MAX: usize = 100_000;
/// No list in a request is longer than that of an upload's parts.
const CHILDREN_MAX: usize = rondel_s3::PARTS_MAX as usize;
/// Clients send at most a few namespace declarations and a grantee's type.
const ATTRIBUTES_MAX: usize = 8;
/// The longest value. It is far above the limits for keys and tags, which have their own errors.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// The limit for the canonical form, in which the text of a CDATA section can be five times as long.
const CANONICAL_BYTES_MAX: usize = 8 << 20;
/// Declared encodings in which a document of ASCII bytes means the same as in UTF-8.
const ASCII_SUPERSETS: [&str; 4] = ["ascii", "us-ascii", "iso-8859-1", "windows-1252"];

/// Returns the canonical form of a document whose root must be `root`. Fails with `MalformedXML`.
pub(crate) fn canonicalize(document: &[u8], root: &Element) -> S3Result<String> {
    let text = str::from_utf8(document).map_err(|_| malformed("the document is not UTF-8"))?;
    let mut parser = Canonicalizer { reader: Reader::from_str(text), output: String::new(), elements: 0 };
    parser.reader.config_mut().expand_empty_elements = true;
    parser.reader.config_mut().check_comments = true;

    let mut event = parser.next_markup()?;
    if let Event::Decl(declaration) = &event {
        check_declaration(declaration, text.is_ascii())?;
        event = parser.next_markup()?;
    }
    match event {
        Event::Start(start) if start.name().into_inner() == root.name => parser.element(&start, root, "")?,
        _ => return Err(malformed(format_args!("the document must begin with <{}>", root.name))),
    }

    match parser.next_markup()? {
        Event::Eof => Ok(parser.output),
        _ => Err(malformed(format_args!("the document continues after </{}>", root.name))),
    }
}

/// A recursive descent parser. The schema bounds its depth.
struct Canonicalizer<'a> {
    reader: Reader<&'a [u8]>,
    output: String,
    /// The number of elements that have begun so far.
    elements: usize,
}

impl<'a> Canonicalizer<'a> {
    /// Copies the element that `start` begins, including its end tag.
    fn element(&mut self, start: &BytesStart<'_>, element: &Element, parent: &str) -> S3Result<()> {
        let name = element.name;
        self.elements += 1;
        if self.elements > ELEMENTS_MAX || self.output.len() > CANONICAL_BYTES_MAX {
            return Err(malformed("the document is too large"));
        }

        let output_start = self.output.len();
        self.output.extend(["<", name]);
        self.attributes(start, name)?;
        self.output.push('>');

        match element.content {
            Content::Children(allowed) => self.children(name, allowed)?,
            Content::Omitted(allowed) => {
                self.children(name, allowed)?;
                self.output.truncate(output_start);
                return Ok(());
            }
            Content::OneOf(words) => {
                let text = self.value(name)?;
                if !words.contains(&text.as_str()) {
                    let words = words.join(" or ");
                    return Err(malformed(format_args!("<{name}> can only be {words} in <{parent}>")));
                }
                self.output.push_str(&text);
            }
            Content::Text => {
                let text = self.value(name)?;
                self.output.push_str(&minimal_escape(text));
            }
            Content::Integer => {
                let number = self.value(name)?.trim_ascii().parse::<i64>();
                let number = number.map_err(|_| malformed(format_args!("<{name}> must be an integer")))?;
                self.output.push_str(&number.to_string());
            }
        }

        self.output.extend(["</", name, ">"]);
        Ok(())
    }

    /// Copies a grantee's type, drops namespace declarations, and refuses all other attributes.
    fn attributes(&mut self, start: &BytesStart<'_>, name: &str) -> S3Result<()> {
        // Clients disagree about the root's namespace. Below the root, a foreign namespace marks an extension.
        let is_root = self.elements == 1;
        for (index, attribute) in start.attributes().enumerate() {
            let attribute = attribute.map_err(malformed)?;
            let value = &*attribute.value;
            match attribute.key.into_inner() {
                _ if index == ATTRIBUTES_MAX => {
                    return Err(malformed(format_args!("<{name}> has too many attributes")));
                }
                "xmlns" if is_root || value.is_empty() || value == NAMESPACE => {}
                key if key.starts_with("xmlns:") => {}
                "xsi:type" if name == "Grantee" && value.bytes().all(|byte| byte.is_ascii_alphabetic()) => {
                    self.output.extend([" xsi:type=\"", value, "\""]);
                }
                key => return Err(malformed(format_args!("<{name}> has the unsupported attribute {key}"))),
            }
        }
        Ok(())
    }

    fn children(&mut self, parent: &str, allowed: &[Element]) -> S3Result<()> {
        for _ in 0..=CHILDREN_MAX {
            let start = match self.next_markup()? {
                Event::Start(start) => start,
                Event::End(_) => return Ok(()),
                _ => {
                    return Err(malformed(format_args!(
                        "<{parent}> must have only elements, and an end tag"
                    )));
                }
            };

            let name = start.name().into_inner();
            let Some(child) = allowed.iter().find(|child| child.name == name) else {
                return Err(malformed(format_args!("<{name}> is not supported in <{parent}>")));
            };
            self.element(&start, child, parent)?;
        }
        Err(malformed(format_args!("<{parent}> has more than {CHILDREN_MAX} elements")))
    }

    /// Reads the text of the element `name`, and its end tag.
    fn value(&mut self, name: &str) -> S3Result<String> {
        let mut value = String::new();
        while value.len() <= VALUE_BYTES_MAX {
            match self.reader.read_event().map_err(malformed)? {
                Event::Text(text) => value.push_str(literal(&text)?),
                Event::CData(text) => value.push_str(literal(&text)?),
                Event::GeneralRef(reference) => value.push(resolve(&reference)?),
                Event::Comment(_) | Event::PI(_) => {}
                Event::End(_) => return Ok(value),
                _ => return Err(malformed(format_args!("<{name}> must have only text, and an end tag"))),
            }
        }
        Err(malformed(format_args!("<{name}> has more than {VALUE_BYTES_MAX} bytes")))
    }

    /// Returns the next event that is not white space, a comment or a processing instruction.
    fn next_markup(&mut self) -> S3Result<Event<'a>> {
        loop {
            match self.reader.read_event().map_err(malformed)? {
                Event::Comment(_) | Event::PI(_) => {}
                Event::Text(text) if text.trim_ascii().is_empty() => {}
                Event::GeneralRef(reference) if resolve(&reference)?.is_ascii_whitespace() => {}
                event => return Ok(event),
            }
        }
    }
}

fn check_declaration(declaration: &BytesDecl<'_>, is_ascii: bool) -> S3Result<()> {
    if declaration.version().map_err(malformed)? != "1.0" {
        return Err(malformed("the XML version must be 1.0"));
    }

    let Some(encoding) = declaration.encoding() else { return Ok(()) };
    match encoding.map_err(malformed)?.to_ascii_lowercase().as_str() {
        "utf-8" | "utf8" => Ok(()),
        other if is_ascii && ASCII_SUPERSETS.contains(&other) => Ok(()),
        _ => Err(malformed("the encoding must be UTF-8")),
    }
}

/// Refuses a literal carriage return. XML reads it as a line feed, which would name another key than the client meant.
fn literal(text: &str) -> S3Result<&str> {
    if text.contains('\r') {
        return Err(malformed("a carriage return in a value must be written as &#13;"));
    }
    Ok(text)
}

fn resolve(reference: &BytesRef<'_>) -> S3Result<char> {
    let name: &str = reference;
    let character = reference.resolve_char_ref().map_err(malformed)?;
    character
        .or_else(|| resolve_xml_entity(name)?.chars().next())
        .ok_or_else(|| malformed(format_args!("the entity &{name}; is not defined")))
}

/// The reason is truncated, because it may quote a name of any length.
fn malformed(reason: impl Display) -> S3Error {
    s3_error!(MalformedXML, "{:.200}", reason.to_string())
}
