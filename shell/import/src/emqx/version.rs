//! EMQX's version, and the access control that depends on it.

use std::str::FromStr;

/// The first version in which a rule's leading wildcard does not match topics that start with `$`.
const STRICT_WILDCARDS: [u16; 3] = [5, 8, 2];

/// A version whose access control is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    number: [u16; 3],
    /// A build with a suffix, such as `-rc.1`, may lack the changes of its release.
    has_suffix: bool,
}

impl FromStr for Version {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Version, &'static str> {
        let text = text.trim_start_matches(['v', 'e']);
        let digits = text.split(['-', '+']).next().unwrap_or_default();
        let parts: Option<Vec<u16>> = digits.split('.').map(|part| part.parse().ok()).collect();
        let Some(&[major, minor, patch]) = parts.as_deref() else {
            return Err(
                "expected a version such as 5.8.9, with all three numbers; `emqx ctl broker` prints it",
            );
        };
        if !matches!((major, minor), (5, 0..=10) | (6, 0..=3)) {
            return Err("only the access control of EMQX 5.0 to 6.3 is known");
        }
        Ok(Version { number: [major, minor, patch], has_suffix: digits != text })
    }
}

impl Version {
    pub(super) fn is_same_release(self, other: Version) -> bool {
        self.number == other.number
    }

    pub(super) fn is_before(self, number: [u16; 3]) -> bool {
        self.number < number
    }

    pub(super) fn reads_base_file(self) -> bool {
        self.number >= [5, 8, 4]
    }

    /// Whether the default of `authorization.no_match` is `allow`.
    pub(super) fn allows_unmatched(self) -> bool {
        self.number[0] == 5
    }

    /// Whether a rule's leading `#` or `+` may match topics that start with `$`.
    pub(super) fn wildcards_match_dollar(self) -> bool {
        self.number < STRICT_WILDCARDS || (self.number == STRICT_WILDCARDS && self.has_suffix)
    }

    /// Whether `{allow, all}` covers topics that start with `$`. For some time, it was only a short form for `#`.
    pub(super) fn all_matches_dollar(self) -> bool {
        let [major, minor, patch] = self.number;
        let is_repaired =
            matches!((major, minor, patch), (5, 8, 9..) | (5, 9, 2..) | (5, 10, 1..) | (6, _, _));
        self.number < STRICT_WILDCARDS || (is_repaired && !self.has_suffix)
    }
}
