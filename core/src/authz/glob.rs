//! Glob patterns in which `*` matches any text, including the empty string.

use alloc::string::String;

/// Whether `text` matches a pattern that has been split at its stars: `["a", "b", ""]` is `a*b*`, and `["a"]` is just
/// `a`.
pub(super) fn matches_split<S: AsRef<str>>(pieces: &[S], text: &str) -> bool {
    matches_pieces(pieces.iter().map(AsRef::as_ref), text)
}

/// Whether `text` matches a pattern in which `*` is the only special character.
#[must_use]
pub fn glob_matches(pattern: &str, text: &str) -> bool {
    matches_pieces(pattern.split('*'), text)
}

fn matches_pieces<'a>(mut pieces: impl DoubleEndedIterator<Item = &'a str>, text: &str) -> bool {
    let Some(mut left) = pieces.next().and_then(|first| text.strip_prefix(first)) else { return false };
    let Some(last) = pieces.next_back() else { return left.is_empty() };
    for piece in pieces {
        // The leftmost match leaves the most text for the remaining pieces.
        let Some(at) = left.find(piece) else { return false };
        left = &left[at + piece.len()..];
    }
    left.ends_with(last)
}

/// Appends literal text to the pattern's last piece.
pub(super) fn extend(pieces: &mut [String], text: &str) {
    if let Some(last) = pieces.last_mut() {
        last.push_str(text);
    }
}

#[cfg(test)]
mod tests {
    use super::matches_split;
    use alloc::vec::Vec;

    fn pattern(pattern: &str, text: &str) -> bool {
        matches_split(&pattern.split('*').collect::<Vec<_>>(), text)
    }

    /// A reference matcher that tries every length for every star.
    fn naive(pattern: &[u8], text: &[u8]) -> bool {
        match pattern.split_first() {
            None => text.is_empty(),
            Some((b'*', rest)) => (0..=text.len()).any(|n| naive(rest, &text[n..])),
            Some((c, rest)) => text.first() == Some(c) && naive(rest, &text[1..]),
        }
    }

    #[test]
    fn star_is_the_only_wildcard_and_matches_any_text() {
        for (p, yes, no) in [
            ("", "", "a"),
            ("*", "", "\0"),
            ("dev-*", "dev-", "dev"),
            ("*-x", "-x", "x"),
            ("a*b*a", "aba", "ab"),
            ("a.c", "a.c", "abc"),
        ] {
            assert!(pattern(p, yes), "{p} {yes}");
            assert!(p == "*" || !pattern(p, no), "{p} {no}");
        }
        assert!(!pattern("ab*ba", "aba"), "the ends may not share a letter");
    }

    #[test]
    fn glob_matching_agrees_with_a_backtracking_matcher() {
        let words = |letters: &[u8]| {
            let mut all = alloc::vec![Vec::new()];
            let mut last: Vec<Vec<u8>> = all.clone();
            for _ in 0..4 {
                last = last.iter().flat_map(|w| letters.iter().map(|l| [&w[..], &[*l]].concat())).collect();
                all.extend(last.clone());
            }
            all
        };
        for p in words(b"ab*") {
            for t in words(b"ab") {
                let (p, t) = (core::str::from_utf8(&p).unwrap(), core::str::from_utf8(&t).unwrap());
                assert_eq!(pattern(p, t), naive(p.as_bytes(), t.as_bytes()), "{p} {t}");
            }
        }
    }
}
