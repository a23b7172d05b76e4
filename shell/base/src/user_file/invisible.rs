//! Detects characters that are invisible or look like a space. In a name or topic, they silently keep a rule from
//! matching.

use icu_properties::CodePointSetData;
use icu_properties::props::DefaultIgnorableCodePoint;

/// The start of the Hebrew block. The Latin, Greek and Cyrillic scripts before it need no invisible characters.
const FIRST_SHAPED: char = '\u{590}';
const BRAILLE_BLANK: char = '\u{2800}';

/// An invisible character where it has no purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invisible character or unusual space U+{:04X}; delete it or type a plain space", u32::from(*.0))]
pub struct Invisible(pub char);

fn is_invisible(c: char) -> bool {
    if c.is_ascii() {
        return c.is_ascii_control();
    }
    c.is_whitespace()
        || c.is_control()
        || c == BRAILLE_BLANK
        || CodePointSetData::new::<DefaultIgnorableCodePoint>().contains(c)
}

fn is_blank(c: char) -> bool {
    c == ' ' || is_invisible(c)
}

/// Removes indentation of any kind.
pub fn trim_start(text: &str) -> &str {
    text.trim_start_matches(is_blank)
}

/// Checks a name or topic. Joiners, variation selectors and the ideographic space pass inside the scripts and emoji
/// that use them.
pub fn check(text: &str) -> Result<(), Invisible> {
    let (mut chars, mut previous) = (text.chars().peekable(), ' ');
    while let Some(c) = chars.next() {
        let shaped = previous >= FIRST_SHAPED && !previous.is_whitespace();
        let allowed = match c {
            '\u{FE00}'..='\u{FE0F}' | '\u{E0100}'..='\u{E01EF}' => shaped && !is_blank(previous),
            '\u{200C}' | '\u{200D}' | '\u{3000}' => {
                shaped && chars.peek().is_some_and(|next| !is_blank(*next) && *next != '/')
            }
            _ => !is_invisible(c),
        };
        if !allowed {
            return Err(Invisible(c));
        }
        previous = c;
    }
    Ok(())
}

/// Checks a comment for Unicode line separators: an editor may show the rest of it as a line of its own.
pub fn check_comment(text: &str) -> Result<(), Invisible> {
    text.trim_end()
        .chars()
        .find(|c| matches!(c, '\u{2028}' | '\u{2029}'))
        .map_or(Ok(()), |c| Err(Invisible(c)))
}
