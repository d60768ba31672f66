//! Bounds the memory of a request's JSON before it is parsed. A tree of small values is fifty times as large as its text.

use crate::error::ApiError;

/// The bound on a request's objects, arrays and commas. An attribute value takes about two.
const NODES_MAX: usize = 500_000;
/// The memory for each of them, in the JSON tree and in the items made from it.
const NODE_BYTES: usize = 320;
/// `serde_json` parses the string under this key as further JSON, outside all limits.
const RAW_VALUE_KEY: &str = "$serde_json::private::RawValue";

/// Estimates the memory that a body takes once it is parsed, and refuses one that would take too much.
pub(crate) fn parsed_bytes(json: &[u8]) -> Result<usize, ApiError> {
    let mut nodes = 0;
    let mut rest = json;
    while let Some(first) = rest.first() {
        let (token, after) = rest.split_at(if *first == b'"' { string_len(rest) } else { 1 });
        match token {
            b"{" | b"[" | b"," => nodes += 1,
            [b'"', b'$' | b'\\', ..]
                if after.trim_ascii_start().starts_with(b":") && is_raw_value_key(token) =>
            {
                return Err(ApiError::validation(format!("The name {RAW_VALUE_KEY} is reserved")));
            }
            _ => {}
        }
        if nodes > NODES_MAX {
            return Err(ApiError::validation(format!(
                "A request can have about {} values: send fewer items at once",
                NODES_MAX / 2
            )));
        }
        rest = after;
    }
    Ok(2 * json.len() + nodes * NODE_BYTES)
}

/// Returns the length of the string at the start of `json`, with its quotes.
fn string_len(json: &[u8]) -> usize {
    let mut end = 1;
    while end < json.len() && json[end] != b'"' {
        end += if json[end] == b'\\' { 2 } else { 1 };
    }
    json.len().min(end + 1)
}

fn is_raw_value_key(quoted: &[u8]) -> bool {
    serde_json::from_slice::<String>(quoted).is_ok_and(|key| key == RAW_VALUE_KEY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_structure_outside_strings_counts_towards_the_limit() {
        let values = "1,".repeat(NODES_MAX);
        let fits = |json: &str| parsed_bytes(json.as_bytes()).is_ok();

        assert!(fits(&format!(r#"["\"{values}"]"#)));
        assert!(!fits(&format!(r#"["\\",{values}1]"#)));
        assert!(fits(r#"["unfinished\"#));
        assert!(!fits(r#"{"\u0024serde_json::private::RawValue" : "[1]"}"#));
        assert!(fits(r#"{"S": "$serde_json::private::RawValue"}"#));
    }
}
