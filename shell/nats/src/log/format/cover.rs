//! Subjects with wildcards: whether one matches a message, and the narrowest one that covers several.

/// Whether a subject with wildcards matches a literal one.
pub fn matches(filter: &str, subject: &str) -> bool {
    let mut tokens = subject.split('.');
    for wanted in filter.split('.') {
        match tokens.next() {
            Some(_) if wanted == ">" => return true,
            Some(token) if wanted == "*" || wanted == token => {}
            _ => return false,
        }
    }
    tokens.next().is_none()
}

/// Whether two subjects name the same kind of record, so that covering both does not take in all of a stream. The first
/// four tokens determine that: `mast.part.1.msg`, for example.
pub(in crate::log) fn are_related(a: &str, b: &str) -> bool {
    a.split('.').take(4).eq(b.split('.').take(4))
}

/// The narrowest subject that matches everything that `a` or `b` does.
pub(in crate::log) fn covering(a: &str, b: &str) -> String {
    let pairs = a.split('.').zip(b.split('.'));
    let mut tokens = Vec::from_iter(pairs.map(|pair| match pair {
        (">", _) | (_, ">") => ">",
        (a, b) if a == b => a,
        _ => "*",
    }));
    // `>` needs at least one token, so it replaces the last one of the shorter subject.
    if a.split('.').count() != b.split('.').count()
        && let Some(last) = tokens.last_mut()
    {
        *last = ">";
    }
    tokens.join(".")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_covering_subject_matches_whatever_either_subject_matches() {
        let literals = ["a", "a.b", "a.c", "b.b", "a.b.c", "a.c.c", "a.b.c.d"];
        let filters = Vec::from_iter(literals.into_iter().chain([">", "a.>", "a.*", "*.b.>", "a.*.c"]));
        for (a, b) in filters.iter().flat_map(|a| filters.iter().map(move |b| (a, b))) {
            for subject in literals.iter().filter(|subject| matches(a, subject) || matches(b, subject)) {
                assert!(matches(&covering(a, b), subject), "{a} {b} {subject}");
            }
        }
        assert_eq!(covering("a.b.c", "a.c.c"), "a.*.c");
        assert!(!matches("a.>", "a") && !matches("a.*", "a.b.c"));
    }
}
