//! Escapes the control characters in XML responses, which `s3s` writes raw.
//!
//! XML 1.0 parsers refuse most such references, so a client must list those keys with `encoding-type=url`.

use s3s::Body;

/// Writes the control characters in a result as references. A raw carriage return would be read as a line feed, and so
/// name another key.
pub(crate) fn result(body: &mut Body) {
    replace_controls(body, |control| format!("&#{};", u32::from(control)));
}

/// Spells out the control characters in an error. XML 1.0 forbids references to most of them, and a client that can't
/// parse the document loses the error's code.
pub(crate) fn error(body: &mut Body) {
    replace_controls(body, |control| control.escape_default().to_string());
}

fn replace_controls(body: &mut Body, spell: fn(char) -> String) {
    let Some(bytes) = body.bytes().filter(|bytes| bytes.starts_with(b"<?xml")) else { return };
    let Some(xml) = str::from_utf8(&bytes).ok().filter(|xml| xml.contains(needs_escape)) else { return };

    let mut escaped = String::with_capacity(xml.len());
    for character in xml.chars() {
        if needs_escape(character) {
            escaped.push_str(&spell(character));
        } else {
            escaped.push(character);
        }
    }
    *body = escaped.into();
}

/// Whether a parser of XML 1.0 or 1.1 would refuse or change the raw character.
fn needs_escape(character: char) -> bool {
    matches!(character, '\0'..='\x08' | '\x0b'..='\x1f' | '\x7f'..='\u{9f}' | '\u{2028}' | '\u{fffe}' | '\u{ffff}')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn escaped(escape: fn(&mut Body), text: &str) -> String {
        let mut body = Body::from(format!("<?xml version=\"1.0\"?><a>{text}</a>"));
        escape(&mut body);
        String::from_utf8(body.bytes().unwrap().into()).unwrap()
    }

    #[test]
    fn result_has_references_for_control_characters() {
        assert!(escaped(result, "é\r\n\x1b\u{85}").ends_with("<a>é&#13;\n&#27;&#133;</a>"));
    }

    #[test]
    fn error_is_well_formed_whatever_it_quotes() {
        let text: String = ('\0'..' ').chain(['\u{fffe}', '\u{ffff}']).collect();
        roxmltree::Document::parse(&escaped(error, &text)).unwrap();
    }
}
