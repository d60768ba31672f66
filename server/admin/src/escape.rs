//! Escapes untrusted names and values for display, and for commands that an operator may paste into a shell.

/// Returns stored bytes as text, with control characters and invalid UTF-8 escaped so that a terminal only displays them.
pub fn visible(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '\n' | '\t' => text.push(character),
                control if control.is_control() || turns(control) => text.extend(control.escape_default()),
                other => text.push(other),
            }
        }
        chunk.invalid().iter().for_each(|byte| text.extend(byte.escape_ascii().map(char::from)));
    }
    text
}

/// Whether a character is an invisible bidirectional control, with which one name could pass for another.
fn turns(character: char) -> bool {
    matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Quotes a name, if necessary, so that a POSIX shell reads it as one word.
pub fn shell_word(name: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-./:@%+=,".contains(&byte);
    if !name.is_empty() && !name.starts_with('-') && name.bytes().all(is_plain) {
        return name.to_owned();
    }
    format!("'{}'", name.replace('\'', "'\\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_stored_does_nothing_to_a_terminal_or_a_shell() {
        assert_eq!(visible(b"a\x1b[2J\tz\xc3\xab\xff\r\n"), "a\\u{1b}[2J\tzë\\xff\\r\n");
        assert_eq!(visible("a\u{202e}b".as_bytes()), "a\\u{202e}b");
        assert_eq!(shell_word("key-1.txt"), "key-1.txt");
        assert_eq!(shell_word("it's $(reboot)"), r"'it'\''s $(reboot)'");
        assert_eq!((shell_word(""), shell_word("-x")), ("''".to_owned(), "'-x'".to_owned()));
    }
}
