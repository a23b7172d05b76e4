//! Parses an expression, checks its names and size, and inserts the calls that count its work.

use super::input::Variable;
use super::{meter, text, time};
use cel::common::ast::{CallExpr, EntryExpr, Expr, IdedExpr, LiteralValue, operators};
use cel::parser::PrattParser;
use cel::parser::pratt_parser::{Lexer, TokenKind};

const MAX_SOURCE_BYTES: usize = 2048;
/// Evaluation is recursive.
const MAX_DEPTH: u16 = 32;
/// The accumulator of `all`, `exists`, `map` and `filter`.
const ACCUMULATOR: &str = "@result";

/// Every function here takes time and memory in proportion to its arguments, or is replaced by one that counts its work.
const FUNCTIONS: &[&str] = &[
    "base64.decode",
    "base64.encode",
    "bool",
    "bytes",
    "double",
    "duration",
    "dyn",
    "int",
    "lossy",
    "math.abs",
    "math.bitAnd",
    "math.bitNot",
    "math.bitOr",
    "math.bitShiftLeft",
    "math.bitShiftRight",
    "math.bitXor",
    "math.ceil",
    "math.floor",
    "math.isFinite",
    "math.round",
    "math.sign",
    "math.sqrt",
    "math.trunc",
    "matches",
    "size",
    "string",
    "timestamp",
    "type",
    "uint",
];
const METHODS: &[&str] = &[
    "charAt",
    "contains",
    "endsWith",
    "format",
    "getDate",
    "getDayOfMonth",
    "getDayOfWeek",
    "getDayOfYear",
    "getFullYear",
    "getHours",
    "getMilliseconds",
    "getMinutes",
    "getMonth",
    "getSeconds",
    "hasValue",
    "indexOf",
    "join",
    "lastIndexOf",
    "lowerAscii",
    "matches",
    "or",
    "orValue",
    "replace",
    "reverse",
    "size",
    "split",
    "startsWith",
    "substring",
    "trim",
    "upperAscii",
    "value",
];
const TYPES: &[&str] =
    &["bool", "bytes", "double", "int", "list", "map", "null_type", "string", "type", "uint"];

/// Why an expression is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("at position {position}: {problem}")]
pub struct SyntaxError {
    /// In characters, from 1.
    position: usize,
    problem: String,
}

/// A checked expression.
#[derive(Clone, Debug, PartialEq)]
pub struct Expression {
    tree: IdedExpr,
    variables: Vec<Variable>,
    /// Set if it consists of one variable.
    only: Option<Variable>,
    has_whole_default: bool,
    has_fixed_type: bool,
    /// The work of visiting each node once.
    weight: usize,
}

impl Expression {
    pub fn compile(source: &str) -> Result<Expression, SyntaxError> {
        if source.len() > MAX_SOURCE_BYTES {
            let position = source[..source.floor_char_boundary(MAX_SOURCE_BYTES)].chars().count() + 1;
            return Err(SyntaxError {
                position,
                problem: format!("an expression has at most {MAX_SOURCE_BYTES} bytes"),
            });
        }
        let parser = PrattParser::new().max_recursion_depth(MAX_DEPTH).enable_optional_syntax(true);
        let mut tree = parser.parse(source).map_err(|errors| parse_error(source, &errors))?;
        let only = if let Expr::Ident(name) = &tree.expr { Variable::named(name) } else { None };
        let has_whole_default = super::defaults::has_whole_default(&tree);
        let has_fixed_type = super::defaults::has_fixed_type(&tree);
        let mut rewriter =
            Rewriter { source, locals: Vec::new(), variables: Vec::new(), weight: 0, depth: 0 };
        rewriter.value(&mut tree)?;
        Ok(Expression {
            tree,
            variables: rewriter.variables,
            has_whole_default,
            has_fixed_type,
            only,
            weight: rewriter.weight,
        })
    }

    /// Whether it consists of the variable with this name.
    pub fn is_variable(&self, name: &str) -> bool {
        self.only.is_some() && self.only == Variable::named(name)
    }

    /// Whether its result is either a decimal or a whole number that stands in for one.
    pub const fn has_whole_default(&self) -> bool {
        self.has_whole_default
    }

    /// Whether no message can choose the type of its result, as with `double(payload.value)`.
    pub const fn has_fixed_type(&self) -> bool {
        self.has_fixed_type
    }

    /// Whether it uses `item` or `index`.
    pub fn uses_item(&self) -> bool {
        self.variables.iter().any(|variable| matches!(variable, Variable::Item | Variable::Index))
    }

    pub(super) const fn only_variable(&self) -> Option<Variable> {
        self.only
    }

    pub(super) fn variables(&self) -> &[Variable] {
        &self.variables
    }

    pub(super) const fn tree(&self) -> &IdedExpr {
        &self.tree
    }

    pub(super) const fn weight(&self) -> usize {
        self.weight
    }
}

fn parse_error(source: &str, errors: &cel::ParseErrors) -> SyntaxError {
    let first = errors.errors.iter().find(|error| error.pos.0 > 0).or(errors.errors.first());
    let (line, column) =
        first.map_or((1, 1), |error| (error.pos.0.max(1) as usize, error.pos.1.max(1) as usize));
    let line_start: usize = source.split_inclusive('\n').take(line - 1).map(str::len).sum();
    let before = &source[..source.floor_char_boundary(line_start + column - 1)];
    let problem = first.map_or("it is invalid", |error| error.msg.trim_start_matches("Syntax error: "));
    let problem = [
        ("mismatched input", "unexpected"),
        ("'<EOF>'", "end"),
        ("<EOF>", "the end"),
        (" expecting ", "; expected "),
    ]
    .into_iter()
    .fold(problem.to_owned(), |text, (old, new)| text.replace(old, new));
    SyntaxError { position: before.chars().count() + 1, problem }
}

fn call(function: &str, args: Vec<IdedExpr>) -> Expr {
    Expr::Call(CallExpr { func_name: function.to_owned(), target: None, args })
}

fn wrap(node: &mut IdedExpr, function: &str) {
    node.expr = call(function, vec![std::mem::take(node)]);
}

/// Adapts the arguments of a function, or replaces it with one of this crate.
fn replace_call(call: &mut CallExpr) {
    let conversion = match (call.func_name.as_str(), call.args.len()) {
        // A number from JSON is a decimal, and one in an expression may be either.
        (name, _) if name.starts_with("math.bit") => meter::WHOLE,
        ("math.ceil" | "math.floor" | "math.isFinite" | "math.round" | "math.trunc", _) => "double",
        ("duration", _) => time::DURATION,
        ("timestamp", 2) => return time::LOCAL_TIME.clone_into(&mut call.func_name),
        ("timestamp", _) => return time::TIMESTAMP.clone_into(&mut call.func_name),
        ("indexOf" | "join" | "lastIndexOf" | "matches" | "replace", 1..) => {
            call.args.splice(..0, call.target.take().map(|target| *target));
            return call.func_name.insert(0, '@');
        }
        _ => return,
    };
    call.args.iter_mut().for_each(|arg| wrap(arg, conversion));
}

fn is_accumulator(node: &IdedExpr) -> bool {
    matches!(&node.expr, Expr::Ident(name) if name == ACCUMULATOR)
}

struct Rewriter<'a> {
    source: &'a str,
    /// The variables of the enclosing loops.
    locals: Vec<String>,
    variables: Vec<Variable>,
    weight: usize,
    depth: u16,
}

impl Rewriter<'_> {
    /// An error at the first use of `name`. The parser does not keep positions.
    fn error_at(&self, name: &str, problem: String) -> SyntaxError {
        let mut lexer = Lexer::new(self.source);
        let mut tokens =
            std::iter::from_fn(|| Some(lexer.lex()).filter(|token| token.kind != TokenKind::TokEnd));
        let start = tokens
            .find(|token| self.source.get(token.start..token.end) == Some(name))
            .map_or(0, |token| token.start);
        SyntaxError { position: self.source[..start].chars().count() + 1, problem }
    }

    fn unknown<'k>(&self, kind: &str, name: &str, known: impl Iterator<Item = &'k str>) -> SyntaxError {
        let problem =
            format!("unknown {kind} `{name}`; expected one of {}", Vec::from_iter(known).join(", "));
        self.error_at(name.rsplit('.').next().unwrap_or(name), problem)
    }

    /// Rewrites a node whose value is used as a whole, and may therefore be copied or compared.
    fn value(&mut self, node: &mut IdedExpr) -> Result<(), SyntaxError> {
        if self.path(node)? {
            wrap(node, meter::USE);
        }
        Ok(())
    }

    /// Rewrites a node of which only a part may be used. Returns whether its value has yet to be counted.
    fn path(&mut self, node: &mut IdedExpr) -> Result<bool, SyntaxError> {
        (self.depth, self.weight) = (self.depth + 1, self.weight + 1);
        if self.depth > MAX_DEPTH {
            return Err(self.error_at("", format!("it is nested more than {MAX_DEPTH} levels deep")));
        }
        let is_uncounted = self.children(&mut node.expr)?;
        self.depth -= 1;
        Ok(is_uncounted)
    }

    fn children(&mut self, expr: &mut Expr) -> Result<bool, SyntaxError> {
        match expr {
            Expr::Literal(LiteralValue::String(text)) => self.weight += text.len() / meter::BYTES_PER_UNIT,
            Expr::Literal(LiteralValue::Bytes(bytes)) => {
                self.weight += bytes.inner().len() / meter::BYTES_PER_UNIT
            }
            Expr::Literal(_) => {}
            Expr::Ident(name) => return self.name(name),
            Expr::Select(select) => return Ok(self.path(&mut select.operand)? && !select.test),
            Expr::Call(call) => return self.call(call),
            Expr::List(list) => list.elements.iter_mut().try_for_each(|element| self.value(element))?,
            Expr::Map(map) => {
                for entry in &mut map.entries {
                    let EntryExpr::MapEntry(entry) = &mut entry.expr else {
                        return Err(self.not_supported());
                    };
                    [&mut entry.key, &mut entry.value].into_iter().try_for_each(|part| self.value(part))?;
                }
            }
            Expr::Comprehension(each) => {
                self.value(&mut each.iter_range)?;
                self.locals.push(each.iter_var.clone());
                let before = self.weight;
                let parts = [&mut each.accu_init, &mut each.loop_cond, &mut each.loop_step, &mut each.result];
                parts.into_iter().try_for_each(|part| self.value(part))?;
                self.locals.pop();
                let body = Expr::Literal(LiteralValue::Int(((self.weight - before) as i64).into()));
                let args = vec![std::mem::take(&mut each.iter_range), IdedExpr { id: 0, expr: body }];
                each.iter_range.expr = call(meter::EACH, args);
            }
            Expr::Struct(_) | Expr::Unspecified => return Err(self.not_supported()),
        }
        Ok(false)
    }

    fn not_supported(&self) -> SyntaxError {
        self.error_at("{", "message types are not supported; write a map as {\"key\": value}".to_owned())
    }

    fn name(&mut self, name: &str) -> Result<bool, SyntaxError> {
        if self.locals.iter().any(|local| local == name) {
            return Ok(true);
        }
        match Variable::named(name) {
            Some(variable) if self.variables.contains(&variable) => {}
            Some(variable) => self.variables.push(variable),
            None if name == ACCUMULATOR || TYPES.contains(&name) => return Ok(false),
            None => return Err(self.unknown("variable", name, Variable::names())),
        }
        Ok(true)
    }

    fn call(&mut self, call: &mut CallExpr) -> Result<bool, SyntaxError> {
        if let Some(Expr::Ident(library)) = call.target.as_ref().map(|target| &target.expr)
            && ["math", "base64"].contains(&library.as_str())
        {
            (call.func_name, call.target) = (format!("{library}.{}", call.func_name), None);
        }
        if let (operators::INDEX, [container, key]) = (call.func_name.as_str(), &mut call.args[..]) {
            self.key(key)?;
            return self.path(container);
        }
        match (call.func_name.as_str(), &mut call.args[..]) {
            (operators::OPT_INDEX, [container, key]) => self.value(container).and_then(|()| self.key(key))?,
            (_, args) => {
                call.target.as_deref_mut().into_iter().chain(args).try_for_each(|arg| self.value(arg))?
            }
        }
        let name = call.func_name.as_str();
        if call.target.is_none()
            && !name.starts_with(|c: char| c.is_ascii_alphabetic())
            && name.contains(|c: char| "@!-+*/%<>=&|?".contains(c))
        {
            // The engine recognizes the step of `map` and `filter`, and appends without copying.
            if let Some(own) =
                meter::arithmetic(name).filter(|_| !call.args.first().is_some_and(is_accumulator))
            {
                call.func_name = own.to_owned();
            }
            return Ok(false);
        }
        let known = if call.target.is_some() { METHODS } else { FUNCTIONS };
        if !known.contains(&name) {
            return Err(self.unknown("function", name, known.iter().copied()));
        }
        self.check_literals(call)?;
        replace_call(call);
        Ok(true)
    }

    /// A pattern or a format must not come from a message, whose sender could choose an expensive one.
    fn check_literals(&self, call: &CallExpr) -> Result<(), SyntaxError> {
        let name = call.func_name.as_str();
        let argument = match name {
            "matches" => call.args.last(),
            "format" => call.target.as_deref(),
            _ => return Ok(()),
        };
        let Some(Expr::Literal(LiteralValue::String(literal))) = argument.map(|argument| &argument.expr)
        else {
            return Err(self.error_at(name, format!("the pattern of `{name}` must be text in quotes")));
        };
        if name == "matches" {
            text::compile_pattern(literal.inner()).map_err(|problem| self.error_at(name, problem))?;
        }
        Ok(())
    }

    fn key(&mut self, key: &mut IdedExpr) -> Result<(), SyntaxError> {
        self.value(key)?;
        if !matches!(key.expr, Expr::Literal(LiteralValue::Int(_) | LiteralValue::String(_))) {
            wrap(key, meter::WHOLE);
        }
        Ok(())
    }
}
