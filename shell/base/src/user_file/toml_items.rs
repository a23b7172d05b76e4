//! Bounds the items of a TOML file before it is parsed. An item can have two bytes, for which the parser needs about 200.

/// The most items in one array or inline table, including nested ones.
const MAX_VALUE_ITEMS: usize = 100_000;
const MAX_FILE_ITEMS: usize = 2_000_000;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{place} has more than {limit} items")]
pub struct TooManyItems {
    /// Where the array or inline table starts, in bytes.
    pub offset: usize,
    place: &'static str,
    limit: usize,
}

/// Counts the commas outside strings and comments. Syntax errors are left to the parser.
pub fn check(text: &str) -> Result<(), TooManyItems> {
    let bytes = text.as_bytes();
    let mut depth = 0_usize;
    let mut value_start = 0;
    let mut value_items = 0;
    let mut file_items = 0;
    let mut at = 0;
    while let Some(&byte) = bytes.get(at) {
        let mut length = 1;
        match byte {
            b'#' => length = bytes[at..].iter().take_while(|byte| **byte != b'\n').count(),
            b'"' | b'\'' => length = string_length(&bytes[at..]),
            b'[' | b'{' if depth == 0 => (depth, value_start, value_items) = (1, at, 0),
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.saturating_sub(1),
            b',' => {
                value_items += usize::from(depth > 0);
                file_items += 1;
            }
            _ => {}
        }
        if value_items > MAX_VALUE_ITEMS {
            return Err(TooManyItems { offset: value_start, place: "this value", limit: MAX_VALUE_ITEMS });
        }
        if file_items > MAX_FILE_ITEMS {
            return Err(TooManyItems { offset: value_start, place: "the file", limit: MAX_FILE_ITEMS });
        }
        at += length;
    }
    Ok(())
}

/// The length of the string at the start of `bytes`, with its quotes.
fn string_length(bytes: &[u8]) -> usize {
    let quote = bytes[0];
    let is_multiline = bytes.starts_with(&[quote; 3]);
    let mut at = if is_multiline { 3 } else { 1 };
    while let Some(&byte) = bytes.get(at) {
        if byte == b'\\' && quote == b'"' {
            at += 1;
        } else if !is_multiline && (byte == quote || byte == b'\n') {
            return at + 1;
        } else if bytes[at..].starts_with(&[quote; 3]) {
            // The text itself can end with two quotes.
            return at + bytes[at..].iter().take(5).take_while(|byte| **byte == quote).count();
        }
        at += 1;
    }
    bytes.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commas_outside_strings_and_comments_are_items() {
        let items = "0,".repeat(MAX_VALUE_ITEMS + 1);
        for (open, close) in [("\"\\\"", "\""), ("'", "\\'"), ("\"\"\"\n\"", "\"\"\"\""), ("#", "\n")] {
            let before = format!("a = [{open}{items}{close}]\nb = ");
            let refused = check(&format!("{before}{{ c = [{items}] }}"));
            assert_eq!(refused.map_err(|error| error.offset), Err(before.len()), "{open}");
        }
    }

    #[test]
    fn many_arrays_are_limited_together() {
        let array = format!("a = [{}]\n", ",".repeat(MAX_VALUE_ITEMS));
        let refused = check(&array.repeat(MAX_FILE_ITEMS / MAX_VALUE_ITEMS + 1));
        assert_eq!(refused.map_err(|error| error.limit), Err(MAX_FILE_ITEMS));
    }
}
