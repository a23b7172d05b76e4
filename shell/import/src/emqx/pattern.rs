//! Converts simple regular expressions to mast's patterns, in which `*` matches any text.

/// Each alternative repeats the text around its group, so their number is limited.
const MAX_ALTERNATIVES: usize = 64;

/// A pattern that matches at least the names that the expression matches.
pub(super) struct Pattern {
    pub text: String,
    /// It matches no other names.
    pub is_exact: bool,
}

pub(super) fn from_regex(regex: &str) -> Pattern {
    if regex.contains('|') {
        return Pattern { text: "*".into(), is_exact: false };
    }
    let mut text = String::from(if regex.starts_with('^') { "" } else { "*" });
    let mut chars = regex.strip_prefix('^').unwrap_or(regex).chars().peekable();
    let is_exact = loop {
        let literal = match chars.next() {
            None => break true,
            Some('$') if chars.peek().is_none() => return Pattern { text, is_exact: true },
            Some('.') if chars.next_if_eq(&'*').is_some() => '*',
            Some('\\') => match chars.next() {
                Some(escaped) if escaped.is_ascii_punctuation() && escaped != '*' => escaped,
                _ => break false,
            },
            Some(special) if "^$.*+?()[]{}".contains(special) => break false,
            Some(other) => other,
        };
        if matches!(chars.peek(), Some('*' | '?' | '{')) {
            break false;
        }
        text.push(literal);
    };
    if !text.ends_with('*') {
        text.push('*');
    }
    Pattern { text, is_exact }
}

/// Like [`from_regex`], but returns a pattern for each name in an expression such as `^(ann|bob)-1$` or `^ann$|^bob$`.
pub(super) fn from_alternatives(regex: &str) -> Vec<Pattern> {
    exact_alternatives(regex).unwrap_or_else(|| vec![from_regex(regex)])
}

fn exact_alternatives(regex: &str) -> Option<Vec<Pattern>> {
    let (prefix, group, suffix) = match regex.split_once('(') {
        Some((prefix, rest)) => {
            let (group, suffix) = rest.strip_prefix("?:").unwrap_or(rest).split_once(')')?;
            (prefix, group, suffix)
        }
        None => ("", regex, ""),
    };
    // Joining the parts must not apply an escape or a quantifier to another part.
    let can_be_joined = |part: &str| !part.ends_with('\\') && !part.starts_with(['*', '+', '?', '{']);
    let alternatives = group.split('|');
    if alternatives.clone().count() > MAX_ALTERNATIVES
        || !alternatives.clone().chain([prefix, suffix]).all(can_be_joined)
    {
        return None;
    }
    let patterns = alternatives.map(|alternative| from_regex(&format!("{prefix}{alternative}{suffix}")));
    patterns.map(|pattern| pattern.is_exact.then_some(pattern)).collect()
}

#[cfg(test)]
mod tests {
    use super::from_alternatives;

    #[test]
    fn alternatives_become_a_list_of_patterns() {
        for (regex, expected) in [
            ("^(ann|bob)$", ["ann", "bob"]),
            ("^dev-(?:a|b\\.c)", ["dev-a*", "dev-b.c*"]),
            ("^ann$|bob", ["ann", "*bob*"]),
            ("^ann(|-.*)$", ["ann", "ann-*"]),
        ] {
            let patterns = from_alternatives(regex).into_iter().filter(|pattern| pattern.is_exact);
            assert_eq!(Vec::from_iter(patterns.map(|pattern| pattern.text)), expected, "{regex}");
        }
    }

    #[test]
    fn alternatives_that_no_list_matches_exactly_are_widened() {
        let many = format!("^({})$", ["a"; 65].join("|"));
        for regex in [
            "^(a.|b.)*$",
            "^(a|b)?$",
            "^(a|b)(c|d)$",
            "^((a|b)|c)$",
            "^a|(b|c)$",
            "^[a|b]$",
            "^[(]a|b[)]$",
            "^a\\|b$",
            "^\\(.|.\\)$",
            "(?i)^a|b$",
            "^(?!a|b)",
            "^(a|b[0-9])$",
            &many,
        ] {
            let patterns = from_alternatives(regex);
            assert!(
                matches!(&patterns[..], [pattern] if pattern.text == "*" && !pattern.is_exact),
                "{regex}"
            );
        }
    }
}
