//! The encoding of CSV files. Excel saves plain "CSV" in the system's code page, which is Windows-1252 in western locales.

use super::{EncodingError, normalize};

/// The characters of the bytes 0x80 to 0x9F. NUL stands for an unassigned byte.
const WINDOWS_1252: &str = "€\0‚ƒ„…†‡ˆ‰Š‹Œ\0Ž\0\0‘’“”•–—˜™š›œ\0žŸ";
/// This many non-ASCII bytes in a row indicate another script, such as Cyrillic or Japanese.
const FOREIGN_RUN: usize = 4;

/// A decoded file, with LF line endings.
pub struct Decoded {
    pub text: String,
    /// The file does not declare this encoding, so the user should be told.
    pub is_windows_1252: bool,
}

/// Decodes UTF-8, UTF-16, or text that is plausible as Windows-1252.
pub fn decode(bytes: &[u8]) -> Result<Decoded, EncodingError> {
    let normalized = normalize(bytes)?;
    let valid = match std::str::from_utf8(&normalized) {
        Ok(text) => return Ok(Decoded { text: text.to_owned(), is_windows_1252: false }),
        Err(error) => &normalized[..error.valid_up_to()],
    };
    let has_utf8 = bytes.utf8_chunks().any(|chunk| !chunk.valid().is_ascii());
    let is_foreign = normalized.split(u8::is_ascii).any(|run| run.len() >= FOREIGN_RUN);
    let text = normalized.iter().map(|&byte| match byte {
        0x80..0xA0 => WINDOWS_1252.chars().nth(usize::from(byte - 0x80)).filter(|c| *c != '\0'),
        _ => Some(char::from(byte)),
    });
    match text.collect::<Option<String>>() {
        Some(text) if !has_utf8 && !is_foreign => Ok(Decoded { text, is_windows_1252: true }),
        _ => Err(EncodingError { line: valid.split(|byte| *byte == b'\n').count(), encoding: "UTF-8" }),
    }
}
