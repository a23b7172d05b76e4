//! Finds expressions whose type depends on the message, such as `payload.?battery.orValue(100)`: a number from JSON is a
//! decimal, but the default is an integer.

use cel::common::ast::{Expr, IdedExpr, LiteralValue, operators};

/// Whether a node that can become the expression's result, or an operand of it, is `wanted`.
fn can_yield(node: &IdedExpr, wanted: fn(&Expr) -> bool) -> bool {
    let Expr::Call(call) = &node.expr else { return wanted(&node.expr) };
    let mut parts = call.target.as_deref().into_iter().chain(&call.args);
    match call.func_name.as_str() {
        operators::CONDITIONAL => parts.skip(1).any(|part| can_yield(part, wanted)),
        "or"
        | "orValue"
        | operators::NEGATE
        | operators::ADD
        | operators::SUBSTRACT
        | operators::MULTIPLY
        | operators::DIVIDE => parts.any(|part| can_yield(part, wanted)),
        _ => wanted(&node.expr),
    }
}

fn is_decimal(node: &Expr) -> bool {
    match node {
        Expr::Literal(LiteralValue::Double(_)) | Expr::Select(_) => true,
        Expr::Ident(name) => matches!(name.as_str(), "payload" | "item"),
        Expr::Call(call) => matches!(
            call.func_name.as_str(),
            "double" | operators::INDEX | operators::OPT_INDEX | operators::OPT_SELECT
        ),
        _ => false,
    }
}

pub(super) fn has_whole_default(tree: &IdedExpr) -> bool {
    can_yield(tree, is_decimal) && can_yield(tree, |node| matches!(node, Expr::Literal(LiteralValue::Int(_))))
}

/// Whether every result other than null has the same type. It recognizes only the plain cases.
pub(super) fn has_fixed_type(node: &IdedExpr) -> bool {
    let is_null = |part: &IdedExpr| matches!(part.expr, Expr::Literal(LiteralValue::Null));
    match &node.expr {
        Expr::Literal(_) => true,
        Expr::Ident(name) => !matches!(name.as_str(), "payload" | "item"),
        Expr::Call(call) => match (call.func_name.as_str(), &call.args[..]) {
            ("bool" | "double" | "int" | "string", _) => true,
            (operators::CONDITIONAL, [_, first, second]) => {
                (is_null(second) && has_fixed_type(first)) || (is_null(first) && has_fixed_type(second))
            }
            _ => false,
        },
        _ => false,
    }
}
