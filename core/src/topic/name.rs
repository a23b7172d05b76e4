//! Checks of topic names and the limits they share with filters.

/// Limits on a single topic name or filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum length in bytes of UTF-8.
    pub max_bytes: u16,
    /// Maximum number of levels (separators plus one).
    pub max_levels: u16,
    /// Maximum number of `+` levels in a filter. Each doubles the work that a crafted set of filters can
    /// cause.
    pub max_plus: u16,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { max_bytes: 4096, max_levels: 128, max_plus: 16 }
    }
}

/// The length in bytes and the number of levels of a name or filter.
#[must_use]
pub fn measure(text: &str) -> (u64, u64) {
    (text.len() as u64, text.bytes().filter(|b| *b == b'/').count() as u64 + 1)
}

/// Why a topic name or filter is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TopicError {
    /// The string is empty [MQTT-4.7.3-1].
    Empty,
    /// A topic name contains `+` or `#` [MQTT-3.3.2-2], [MQTT-4.7.0-1].
    Wildcard,
    /// Contains U+0000 [MQTT-4.7.3-2], a control character (U+0001 to U+001F, U+007F to U+009F) or a Unicode
    /// noncharacter such as U+FFFF. A receiver may disconnect on any of these (MQTT 5, 1.5.4), and a retained
    /// message would make it do so repeatedly.
    Control,
    /// More bytes than [`Limits::max_bytes`] [MQTT-4.7.3-3].
    TooLong,
    /// More levels than [`Limits::max_levels`].
    TooDeep,
    /// More `+` than [`Limits::max_plus`].
    TooManyWildcards,
    /// `#` is not the last level, or not alone in it [MQTT-4.7.1-1].
    BadHash,
    /// `+` is not alone in its level [MQTT-4.7.1-2].
    BadPlus,
    /// `$share` without a usable group name or without a filter [MQTT-4.8.2-1], [MQTT-4.8.2-2].
    BadShare,
}

impl TopicError {
    /// A description for logs and Reason Strings.
    #[must_use]
    pub const fn why(&self) -> &'static str {
        match self {
            TopicError::Empty => "the topic is empty",
            TopicError::Wildcard => "a topic name must not contain '+' or '#'",
            TopicError::Control => "the topic contains a control character or a Unicode noncharacter",
            TopicError::TooLong => "the topic is too long",
            TopicError::TooDeep => "the topic has too many levels",
            TopicError::TooManyWildcards => "the filter has too many '+' wildcards",
            TopicError::BadHash => "'#' must be the last level of a filter and alone in it",
            TopicError::BadPlus => "'+' must be alone in its level",
            TopicError::BadShare => {
                "a shared subscription needs $share/<group>/<filter>, the group without '+' and '#'"
            }
        }
    }
}

impl core::fmt::Display for TopicError {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(self.why())
    }
}

impl core::error::Error for TopicError {}

/// What one pass over a string finds.
pub(super) struct TextSummary {
    /// `+` or `#` occurs.
    pub(super) has_wildcard: bool,
    /// U+0000 to U+001F or U+007F to U+009F occurs.
    has_control: bool,
    separators: usize,
}

const LOW: u64 = 0x0101_0101_0101_0101;
const HIGH: u64 = LOW << 7;

/// The high bit of each byte of `word` that is zero.
const fn zeros(word: u64) -> u64 {
    !((word & !HIGH).wrapping_add(!HIGH) | word | !HIGH)
}

/// The high bit of each byte of `word` that equals `b`.
const fn equal(word: u64, b: u8) -> u64 {
    zeros(word ^ (LOW * b as u64))
}

#[derive(Default)]
struct ByteMasks {
    /// High bits mark `+` or `#`.
    wild: u64,
    /// High bits mark U+0000 to U+001F or U+007F.
    control: u64,
    /// The bitwise OR of all words. A high bit indicates non-ASCII text.
    any: u64,
    /// Number of separators in each byte lane.
    separators: u64,
}

impl ByteMasks {
    fn add(&mut self, word: u64) {
        // `+` and `#` differ in one bit, so one masked comparison finds both.
        self.wild |= equal(word & !(LOW * 8), b'#');
        self.control |= zeros(word & (LOW * 0xE0)) | equal(word, 0x7F);
        self.any |= word;
        self.separators += equal(word, b'/') >> 7;
    }
}

/// Scans the text once, eight bytes at a time without branches. This takes half the time of a bytewise loop.
fn summarize(text: &[u8]) -> TextSummary {
    let mut found = TextSummary { has_wildcard: false, has_control: false, separators: 0 };
    // With at most 31 words, the number of separators fits into a byte.
    for part in text.chunks(31 * 8) {
        let mut masks = ByteMasks::default();
        let (words, rest) = part.as_chunks::<8>();
        for word in words {
            masks.add(u64::from_le_bytes(*word));
        }
        if !rest.is_empty() {
            // Pad with letters, which set no bit in any mask.
            let fill = rest.iter().rev().fold(LOW * u64::from(b'a'), |word, &b| word << 8 | u64::from(b));
            masks.add(fill);
        }
        found.has_wildcard |= masks.wild != 0;
        found.has_control |=
            masks.control != 0 || (masks.any & HIGH != 0 && has_c1_control_or_noncharacter(text));
        found.separators += (masks.separators.wrapping_mul(LOW) >> 56) as usize;
    }
    found
}

/// Whether `text` contains a control character or a noncharacter; see [`TopicError::Control`].
pub(super) fn has_control(text: &str) -> bool {
    summarize(text.as_bytes()).has_control
}

/// Whether UTF-8 text contains U+0080 to U+009F, U+FDD0 to U+FDEF, or one of the last two code points of a
/// plane.
fn has_c1_control_or_noncharacter(text: &[u8]) -> bool {
    let ends_plane = |lead: u8| lead == 0xEF || lead & 0xCF == 0x8F;
    text.windows(2).any(|w| w[0] == 0xC2 && w[1] < 0xA0)
        || text.windows(3).any(|w| match *w {
            [0xEF, 0xB7, last] => (0x90..0xB0).contains(&last),
            [lead, 0xBF, 0xBE | 0xBF] => ends_plane(lead),
            _ => false,
        })
}

/// The checks that names and filters share.
pub(super) fn check_common(text: &str, limits: &Limits) -> Result<TextSummary, TopicError> {
    if text.is_empty() {
        return Err(TopicError::Empty);
    }
    if text.len() > limits.max_bytes as usize {
        return Err(TopicError::TooLong);
    }
    let found = summarize(text.as_bytes());
    if found.has_control {
        return Err(TopicError::Control);
    }
    if found.separators >= limits.max_levels as usize {
        return Err(TopicError::TooDeep);
    }
    Ok(found)
}

/// Checks the topic name of a PUBLISH or a Will.
///
/// # Errors
/// The first rule that `topic` breaks; nothing else about it may be assumed then.
pub fn check_name(topic: &str, limits: &Limits) -> Result<(), TopicError> {
    match check_common(topic, limits) {
        Ok(found) if found.has_wildcard => Err(TopicError::Wildcard),
        Ok(_) => Ok(()),
        Err(e) => Err(e),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::String;

    fn check(topic: &str) -> Result<(), TopicError> {
        check_name(topic, &Limits::default())
    }

    #[test]
    fn names_with_empty_levels_spaces_or_non_ascii_text_are_valid() {
        for good in
            ["a", "/", "a/b", "//", "/finance", "Accounts payable", "$SYS/x", "ä/ü", "\u{a0}", "a\u{feff}b"]
        {
            assert_eq!(check(good), Ok(()), "{good:?}");
        }
    }

    /// [MQTT-4.7.3-1], [MQTT-3.3.2-2], [MQTT-4.7.0-1]
    #[test]
    fn empty_names_and_wildcards_are_refused() {
        assert_eq!(check(""), Err(TopicError::Empty));
        for bad in ["+", "#", "a/#", "a+b", "a/+/c", "abc#"] {
            assert_eq!(check(bad), Err(TopicError::Wildcard), "{bad:?}");
        }
    }

    /// [MQTT-4.7.3-2]
    #[test]
    fn exactly_the_control_characters_and_noncharacters_are_refused() {
        for c in (0..=0x10_FFFFu32).filter_map(char::from_u32) {
            let mut name = String::from("a/");
            name.push(c);
            let noncharacter = ('\u{fdd0}'..='\u{fdef}').contains(&c) || u32::from(c) & 0xFFFE == 0xFFFE;
            let control = c < ' ' || ('\u{7f}'..='\u{9f}').contains(&c) || noncharacter;
            let refused = check_name(&name, &Limits::default()) == Err(TopicError::Control);
            assert_eq!(refused, control, "{c:?}");
            assert_eq!(has_control(&name), control, "{c:?}");
        }
    }

    /// [MQTT-4.7.3-3]
    #[test]
    fn topic_length_and_depth_limits_are_inclusive() {
        let limits = Limits { max_bytes: 300, max_levels: 200, max_plus: 1 };
        assert_eq!(check_name(&"x".repeat(300), &limits), Ok(()));
        assert_eq!(check_name(&"x".repeat(301), &limits), Err(TopicError::TooLong));
        assert_eq!(check_name(&"/".repeat(199), &limits), Ok(()));
        assert_eq!(check_name(&"/".repeat(200), &limits), Err(TopicError::TooDeep));
    }

    #[test]
    fn measuring_a_topic_counts_its_bytes_and_levels() {
        for (text, bytes, levels) in [("a", 1, 1), ("/", 1, 2), ("a/bc/d", 6, 3), ("\u{e4}/#", 4, 2)] {
            assert_eq!(measure(text), (bytes, levels), "{text}");
        }
    }
}
