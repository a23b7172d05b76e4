//! EMQX's dialect of HOCON. Substitutions are refused, and the caller decides which files can be included.

use super::node::{Node, Value};
use super::scanner::{Scanner, SyntaxError};
use super::{MAX_DEPTH, TOO_DEEP};
use crate::report::Place;

const MAX_VALUES: usize = 250_000;
const COMMENT_MARKS: &[&str] = &["#", "//"];
const TRIPLE_QUOTE: &str = "\"\"\"";

/// Returns the contents of the file with this name, which is included at this place.
pub type Include<'a> = &'a mut dyn FnMut(&Place, &str) -> Node;

pub fn parse(text: &str, file: &Place, include: Option<Include<'_>>) -> Result<Node, SyntaxError> {
    let mut parser = Parser { input: Scanner::new(text, COMMENT_MARKS), file, values: 0, include };
    parser.input.skip_blanks();
    let has_braces = parser.input.eat("{");
    let root = parser.object(has_braces, 0)?;
    parser.input.skip_blanks();
    if parser.input.rest().is_empty() {
        Ok(root)
    } else {
        Err(parser.input.error("expected the end of the file"))
    }
}

/// Parses a single value that stands at `place`.
pub(super) fn parse_value(text: &str, place: &Place) -> Result<Node, SyntaxError> {
    let input = Scanner::new(text, COMMENT_MARKS).starting_at(place.line);
    let mut parser = Parser { input, file: place, values: 0, include: None };
    let value = parser.value(0)?;
    if parser.input.rest().is_empty() {
        Ok(value)
    } else {
        Err(parser.input.error("expected a single value"))
    }
}

struct Parser<'a, 'i> {
    input: Scanner<'a>,
    file: &'a Place,
    values: usize,
    include: Option<Include<'i>>,
}

impl Parser<'_, '_> {
    /// Checks the limits before a further value, and returns its place.
    fn enter(&mut self, depth: usize) -> Result<Place, SyntaxError> {
        self.values += 1;
        if self.values > MAX_VALUES {
            return Err(self.input.error("more than 250,000 keys and values"));
        }
        if depth > MAX_DEPTH {
            return Err(self.input.error(TOO_DEEP));
        }
        self.input.skip_blanks();
        Ok(self.file.at(self.input.line()))
    }

    fn skip_separator(&mut self) {
        self.input.skip_blanks();
        self.input.eat(",");
        self.input.skip_blanks();
    }

    fn object(&mut self, has_braces: bool, depth: usize) -> Result<Node, SyntaxError> {
        let unclosed = self.input.error("an object has no closing brace");
        let mut object = Node::empty(self.file.at(self.input.line()));
        self.input.skip_blanks();
        while !(has_braces && self.input.eat("}")) {
            if self.input.rest().is_empty() {
                return if has_braces { Err(unclosed) } else { Ok(object) };
            }
            object.merge(self.field(depth + 1)?);
            self.skip_separator();
        }
        Ok(object)
    }

    /// Reads `a.b = value` as an object with the single key `a`.
    fn field(&mut self, depth: usize) -> Result<Node, SyntaxError> {
        let place = self.enter(depth)?;
        let key = if self.input.rest().starts_with('"') {
            self.string()?
        } else {
            match self.input.take_while(|c| c.is_alphanumeric() || "_-@/".contains(c)) {
                "" => return Err(self.input.error("expected a key of EMQX 5's configuration")),
                key => key.to_owned(),
            }
        };
        self.input.skip_blanks();
        let value = if self.input.eat(".") {
            self.field(depth + 1)?
        } else if self.input.eat("=") || self.input.eat(":") || self.input.rest().starts_with(['{', '[']) {
            self.value(depth)?
        } else if key == "include" {
            return self.included(&place);
        } else {
            return Err(SyntaxError { line: place.line, problem: "expected =, : or { after the key" });
        };
        Ok(Node::new(place, Value::Map([(key, value)].into())))
    }

    /// Reads the rest of `include "name"` or `include required("name")`.
    fn included(&mut self, place: &Place) -> Result<Node, SyntaxError> {
        let is_wrapped = self.input.eat("required(");
        self.input.skip_blanks();
        if !self.input.rest().starts_with('"') {
            return Err(self.input.error("expected a file name in quotes"));
        }
        let name = self.string()?;
        self.input.skip_blanks();
        if is_wrapped && !self.input.eat(")") {
            return Err(self.input.error("expected a closing parenthesis"));
        }
        let problem = "only a configuration file can include another one";
        let include = self.include.as_mut().ok_or(SyntaxError { line: place.line, problem })?;
        Ok(include(place, &name))
    }

    fn value(&mut self, depth: usize) -> Result<Node, SyntaxError> {
        let place = self.enter(depth)?;
        if self.input.eat("{") {
            return self.object(true, depth);
        }
        if !self.input.eat("[") {
            return Ok(Node::new(place, self.scalar()?));
        }
        let mut items = Vec::new();
        self.input.skip_blanks();
        while !self.input.eat("]") {
            items.push(self.value(depth + 1)?);
            self.skip_separator();
        }
        Ok(Node::new(place, Value::List(items)))
    }

    /// A space ends a value, because EMQX accepts several fields on a line without commas.
    fn scalar(&mut self) -> Result<Value, SyntaxError> {
        let mut text = String::new();
        let mut is_quoted = false;
        loop {
            let rest = self.input.rest();
            if rest.starts_with("${") {
                return Err(self.input.error("substitutions are not resolved; write the value itself"));
            } else if rest.starts_with('"') {
                is_quoted = true;
                text += &self.string()?;
            } else if rest.starts_with(|c: char| !c.is_whitespace() && !",{}[]=".contains(c))
                && !self.input.is_at_comment()
            {
                text.extend(self.input.take_char());
            } else {
                break;
            }
        }
        match text.as_str() {
            _ if is_quoted => Ok(Value::Text(text)),
            "" => Err(self.input.error("expected a value")),
            "null" => Ok(Value::Null),
            _ => Ok(Value::Text(text)),
        }
    }

    fn string(&mut self) -> Result<String, SyntaxError> {
        if !self.input.eat(TRIPLE_QUOTE) {
            let json = self.input.quoted()?.replace('\n', "\\n").replace('\r', "").replace('\t', "\\t");
            return serde_json::from_str(&json)
                .map_err(|_| self.input.error("a string has an invalid escape"));
        }
        let rest = self.input.rest();
        let end =
            rest.find(TRIPLE_QUOTE).ok_or_else(|| self.input.error("a string has no closing quotes"))?;
        let quotes = rest[end..].bytes().take_while(|byte| *byte == b'"').count();
        let text = self.input.take(end + quotes - TRIPLE_QUOTE.len()).replace("\r\n", "\n");
        self.input.eat(TRIPLE_QUOTE);
        // Between tildes, the indentation is not part of the string.
        let Some(block) = text.strip_prefix("~\n") else { return Ok(text) };
        let lines = block.strip_suffix('~').unwrap_or(block).split('\n');
        let indent = lines.clone().filter_map(|line| line.find(|c| c != ' ')).min().unwrap_or(0);
        Ok(Vec::from_iter(lines.map(|line| line.get(indent..).unwrap_or_default())).join("\n"))
    }
}
