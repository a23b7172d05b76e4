//! A position in a text, with its line number.

/// Its message never quotes the text, which could be a secret.
pub struct SyntaxError {
    pub line: usize,
    pub problem: &'static str,
}

pub(super) struct Scanner<'a> {
    rest: &'a str,
    line: usize,
    comment_marks: &'static [&'static str],
}

impl<'a> Scanner<'a> {
    pub fn new(text: &'a str, comment_marks: &'static [&'static str]) -> Scanner<'a> {
        Scanner { rest: text, line: 1, comment_marks }
    }

    /// For a text that starts within a file.
    pub fn starting_at(self, line: usize) -> Scanner<'a> {
        Scanner { line, ..self }
    }

    pub fn rest(&self) -> &'a str {
        self.rest
    }

    pub fn line(&self) -> usize {
        self.line
    }

    pub fn error(&self, problem: &'static str) -> SyntaxError {
        SyntaxError { line: self.line, problem }
    }

    pub fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest;
        self.line += taken.bytes().filter(|byte| *byte == b'\n').count();
        taken
    }

    pub fn take_char(&mut self) -> Option<char> {
        let next = self.rest.chars().next()?;
        self.take(next.len_utf8());
        Some(next)
    }

    pub fn take_while(&mut self, accepts: impl Fn(char) -> bool) -> &'a str {
        self.take(self.rest.find(|c| !accepts(c)).unwrap_or(self.rest.len()))
    }

    /// Consumes `token` if it comes next.
    pub fn eat(&mut self, token: &str) -> bool {
        let is_next = self.rest.starts_with(token);
        if is_next {
            self.take(token.len());
        }
        is_next
    }

    pub fn is_at_comment(&self) -> bool {
        self.comment_marks.iter().any(|mark| self.rest.starts_with(mark))
    }

    /// Skips white space and comments.
    pub fn skip_blanks(&mut self) {
        self.take_while(char::is_whitespace);
        while self.is_at_comment() {
            self.take_while(|c| c != '\n' && c != '\r');
            self.take_while(char::is_whitespace);
        }
    }

    /// Consumes a string that starts here, and returns it with its quotes and escapes.
    pub fn quoted(&mut self) -> Result<&'a str, SyntaxError> {
        let bytes = self.rest.as_bytes();
        let mut at = 1;
        while let Some(byte) = bytes.get(at) {
            if *byte == bytes[0] {
                return Ok(self.take(at + 1));
            }
            at += if *byte == b'\\' { 2 } else { 1 };
        }
        Err(self.error("a string has no closing quote"))
    }
}
