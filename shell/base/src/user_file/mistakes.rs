//! Keeps the refusal of an input short, however many mistakes it has and however much of it they quote.

/// The most mistakes that a refusal lists.
pub const MAX_SHOWN: usize = 50;
const MAX_LINE_BYTES: usize = 2000;

/// Omits the middle of each long line. Mask secrets first, because a part of one is not recognized.
pub fn shortened(text: &str) -> String {
    let shorten = |line: &str| {
        if line.len() <= MAX_LINE_BYTES {
            return line.to_owned();
        }
        let start = &line[..line.floor_char_boundary(MAX_LINE_BYTES / 4)];
        let end = &line[line.ceil_char_boundary(line.len() - MAX_LINE_BYTES / 4)..];
        format!("{start} [...] {end}")
    };
    // A quoted value can have line breaks too.
    let mut lines = text.split('\n');
    let mut shown = Vec::from_iter(lines.by_ref().take(2 * MAX_SHOWN).map(shorten));
    if lines.next().is_some() {
        shown.push("[...]".to_owned());
    }
    shown.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_line_keeps_its_place_and_its_cause() {
        assert_eq!(shortened("a\n\nb\n"), "a\n\nb\n");
        let short = shortened(&format!("row 7: {} is too long", "€".repeat(10_000)));
        assert!(short.starts_with("row 7: €") && short.ends_with("€ is too long"), "{short}");
        assert!(short.len() < MAX_LINE_BYTES);
        assert_eq!(shortened(&"a\n".repeat(10_000)).lines().count(), 2 * MAX_SHOWN + 1);
    }
}
