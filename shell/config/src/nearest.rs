//! Suggests the valid word that is closest to a misspelled one.

/// The candidate with the smallest edit distance to `word`, if it is close enough to be a likely typo.
pub fn nearest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    // Input can be arbitrarily long, but no candidate is. Skip the expensive comparison.
    if word.len() > 128 {
        return None;
    }
    let limit = (word.len() / 2).clamp(1, 5);
    candidates
        .into_iter()
        .map(|c| {
            let contained = c.len() > 3 && word.len() > 3 && (c.contains(word) || word.contains(c));
            (if contained { 1 } else { strsim::osa_distance(word, c) }, c)
        })
        .filter(|(d, _)| *d <= limit)
        .min_by_key(|(d, _)| *d)
        .map(|(_, c)| c)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_typo_suggests_the_closest_word() {
        let words = ["max_packet_size", "receive_maximum", "max_qos"];
        assert_eq!(nearest("max_paket_size", words), Some("max_packet_size"));
        assert_eq!(nearest("recieve_maximum", words), Some("receive_maximum"));
        assert_eq!(nearest("maxqos", words), Some("max_qos"));
        assert_eq!(nearest("zzzzzzzzz", words), None);
        assert_eq!(strsim::osa_distance("ab", "ba"), 1);
    }
}
