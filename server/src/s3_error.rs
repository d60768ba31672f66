//! Reads the XML error documents of S3.

use quick_xml::{Reader, escape::unescape, events::Event};

/// Returns the text of a child of `<Error>`, such as `Code`, or `None` if the body has no such element.
///
/// The body may come from a proxy, or be cut off, so only the part up to the element's end must be XML.
#[must_use]
pub fn error_field(body: &[u8], name: &str) -> Option<String> {
    let mut reader = Reader::from_reader(body);
    reader.config_mut().expand_empty_elements = true;
    reader.config_mut().allow_dangling_amp = true;

    let mut is_in_error = false;
    loop {
        match reader.read_event().ok()? {
            Event::Start(tag) if !is_in_error => is_in_error = tag.local_name().into_inner() == "Error",
            Event::Start(tag) if tag.local_name().into_inner() == name => {
                return read_text(&mut reader);
            }
            Event::Start(tag) => {
                reader.read_to_end(tag.name()).ok()?;
            }
            Event::End(_) if is_in_error => return None,
            Event::Eof => return None,
            _ => {}
        }
    }
}

/// Reads the text up to the next tag. An undefined entity stays as it is written.
fn read_text(reader: &mut Reader<&[u8]>) -> Option<String> {
    let mut text = String::new();
    loop {
        match reader.read_event().ok()? {
            Event::Text(part) => text.push_str(&part),
            Event::CData(part) => text.push_str(&part),
            Event::GeneralRef(name) => {
                let reference = format!("&{};", &*name);
                text.push_str(unescape(&reference).as_deref().unwrap_or(&reference));
            }
            Event::Start(_) | Event::End(_) => return Some(text),
            Event::Eof => return None,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entities_and_cdata_are_decoded() {
        for (written, expected) in [
            ("can&apos;t &lt;b&gt; &amp;lt; &#34;&#xFC;", "can't <b> &lt; \"ü"),
            ("a <![CDATA[<b> &amp;]]><!-- no --> c", "a <b> &amp; c"),
            ("a&nbsp;b & c", "a&nbsp;b & c"),
            ("", ""),
        ] {
            let body = format!("<Error><Code>C</Code><Message>{written}</Message></Error>");
            assert_eq!(error_field(body.as_bytes(), "Message").as_deref(), Some(expected));
        }
    }

    #[test]
    fn a_field_is_found_despite_padding_nested_namesakes_and_truncation() {
        let body =
            b" \n<?xml version='1.0'?><Error xmlns='urn:s3'><A><Code>no</Code></A><Code>C</Code><Message>cut";
        assert_eq!(error_field(body, "Code").as_deref(), Some("C"));
        assert_eq!(error_field(body, "Message"), None);
    }

    #[test]
    fn a_body_that_is_no_error_document_has_no_fields() {
        let bodies: [&[u8]; 6] = [
            b"",
            b"Bad Gateway",
            b"\xff\x00<",
            br#"{"Code":"C"}"#,
            b"<html><hr><Code>C</Code></html>",
            b"<Result><![CDATA[<Error><Code>C</Code></Error>]]></Result>",
        ];
        for body in bodies {
            assert_eq!(error_field(body, "Code"), None, "{}", body.escape_ascii());
        }
    }
}
