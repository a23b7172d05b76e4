//! Keeps text from clients from controlling a terminal.

/// Replaces control characters, and escapes invisible ones that could reorder or break the line.
pub fn printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\u{61C}'
            | '\u{200B}'..='\u{200F}'
            | '\u{2028}'..='\u{202E}'
            | '\u{2060}'..='\u{206F}'
            | '\u{FEFF}' => out.extend(c.escape_unicode()),
            c if c.is_control() => out.push('\u{FFFD}'),
            c => out.push(c),
        }
    }
    out
}

/// Like [`printable`], but keeps tabs and line ends. Bytes that are not UTF-8 are replaced.
pub fn printable_lines(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len());
    for part in String::from_utf8_lossy(bytes).split_inclusive(['\n', '\t']) {
        let visible = part.strip_suffix("\r\n").unwrap_or_else(|| part.trim_end_matches(['\n', '\t']));
        out.push_str(&printable(visible));
        out.push_str(&part[visible.len()..]);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tabs_and_line_ends_reach_the_terminal() {
        assert_eq!(printable_lines("ä\tb\r\nc\n".as_bytes()), "ä\tb\r\nc\n");
        assert_eq!(printable_lines(b"\x1b[2J\r\x9b\xc2\x9b"), "\u{FFFD}[2J\u{FFFD}\u{FFFD}\u{FFFD}");
    }
}
