//! The reader for all files that users write. It accepts what editors produce: byte order marks, UTF-16, any line
//! ending, and comments in a legacy encoding.

mod bounded;
pub mod invisible;
pub mod lines;
pub mod mistakes;
pub mod pki;
pub mod spreadsheet;
pub mod toml_items;

pub use bounded::{Input, Limit};
use std::io;
use std::path::Path;
use zeroize::Zeroizing;

/// Bytes that cannot be decoded without guessing.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: invalid {encoding}; save the file as UTF-8")]
pub struct EncodingError {
    line: usize,
    encoding: &'static str,
}

impl From<EncodingError> for io::Error {
    fn from(error: EncodingError) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

/// A problem in one line, for public error types that can only carry it as an [`io::Error`].
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {problem}")]
pub struct LineError {
    pub line: usize,
    pub problem: Box<dyn std::error::Error + Send + Sync>,
}

impl From<LineError> for io::Error {
    fn from(error: LineError) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

/// Formats an error as `FILE: problem`, or as `FILE:LINE: problem` if it is a [`LineError`].
pub fn describe(path: &Path, error: &io::Error) -> String {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(LineError { line, problem }) => format!("{}:{line}: {problem}", path.display()),
        None => format!("{}: {error}", path.display()),
    }
}

/// Reads a text file of up to [`Limit::TEXT`]. See [`decode`].
pub fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    Limit::TEXT.read_text(path)
}

/// Like [`read_text`], but `-` is standard input.
pub fn read_text_or_stdin(path: &Path) -> io::Result<String> {
    if path.as_os_str() == "-" { Ok(decode(&Limit::TEXT.read_from(io::stdin())?)?) } else { read_text(path) }
}

/// Decodes text. The result has LF line endings and no byte order marks.
pub fn decode(bytes: &[u8]) -> Result<String, EncodingError> {
    let text = normalize(bytes)?;
    if let Ok(text) = std::str::from_utf8(&text) {
        return Ok(text.to_owned());
    }
    for (line, content) in (1..).zip(text.split(|byte| *byte == b'\n')) {
        if std::str::from_utf8(content).is_err_and(|error| !opens_comment(&content[..error.valid_up_to()])) {
            return Err(EncodingError { line, encoding: "UTF-8" });
        }
    }
    // The remaining invalid bytes are in comments. Read them as Latin-1.
    Ok(text
        .utf8_chunks()
        .flat_map(|chunk| chunk.valid().chars().chain(chunk.invalid().iter().map(|byte| char::from(*byte))))
        .collect())
}

/// Like [`decode`], but leaves bytes that are not UTF-8 as they are.
pub fn normalize(bytes: &[u8]) -> Result<Zeroizing<Vec<u8>>, EncodingError> {
    let text = Zeroizing::new(match bytes {
        [0xFF, 0xFE, ..] | [1..0x80, 0, _, 0, ..] => from_utf16(bytes, u16::from_le_bytes)?,
        [0xFE, 0xFF, ..] | [0, 1..0x80, 0, ..] => from_utf16(bytes, u16::from_be_bytes)?,
        _ => bytes.to_vec(),
    });
    let lines = text.split(|byte| *byte == b'\n');
    let lines = lines.flat_map(|line| line.strip_suffix(b"\r").unwrap_or(line).split(|byte| *byte == b'\r'));
    let mut clean = Zeroizing::new(Vec::with_capacity(text.len() + 1));
    for line in lines {
        // Concatenated files have a mark at the start of each part.
        clean.extend_from_slice(line.strip_prefix("\u{FEFF}".as_bytes()).unwrap_or(line));
        clean.push(b'\n');
    }
    clean.pop();
    Ok(clean)
}

fn from_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<Vec<u8>, EncodingError> {
    let (pairs, rest) = bytes.as_chunks();
    let text: String = char::decode_utf16(pairs.iter().copied().map(unit)).map_while(Result::ok).collect();
    if !rest.is_empty() || text.encode_utf16().count() < pairs.len() {
        return Err(EncodingError { line: text.split('\n').count(), encoding: "UTF-16" });
    }
    Ok(text.into_bytes())
}

/// Whether the start of a line has a `#` that begins a word outside quotes.
fn opens_comment(start: &[u8]) -> bool {
    let (mut quote, mut previous) = (None, b' ');
    for &byte in start {
        match (quote, byte) {
            (None, b'#') if previous.is_ascii_whitespace() => return true,
            (None, b'"' | b'\'') => quote = Some(byte),
            (Some(open), _) if open == byte && previous != b'\\' => quote = None,
            _ => {}
        }
        previous = byte;
    }
    false
}
