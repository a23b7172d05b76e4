//! The topic prefixes to which EMQX gives a meaning.

use alloc::borrow::Cow;

/// A shared subscription without a group name.
pub(crate) const QUEUE: &str = "$queue/";
/// A publish that should be delivered later.
pub(crate) const DELAYED: &str = "$delayed/";
/// A subscription that only one client should have.
pub(crate) const EXCLUSIVE: &str = "$exclusive/";

/// Turns `$queue/FILTER` into the shared subscription of the group `$queue`, if that fits an MQTT string.
pub(crate) fn standard_filter(raw: &str) -> Cow<'_, str> {
    const SHARE: &str = "$share/";
    if raw.starts_with(QUEUE) && SHARE.len() + raw.len() <= usize::from(u16::MAX) {
        Cow::Owned([SHARE, raw].concat())
    } else {
        Cow::Borrowed(raw)
    }
}

/// The longest delay that EMQX accepts, in seconds.
const MAX_DELAY_SECS: u32 = 4_294_967;
/// Why a longer one is refused.
pub(crate) const DELAY_TOO_LONG: &str = "it exceeds the maximum delay of 4294967 seconds";

/// Whether a topic asks for more than the longest delay.
pub(crate) fn is_delay_too_long(raw: &str) -> bool {
    let Some((seconds, _)) = raw.strip_prefix(DELAYED).and_then(|rest| rest.split_once('/')) else {
        return false;
    };
    let is_number = !seconds.is_empty() && seconds.bytes().all(|byte| byte.is_ascii_digit());
    is_number && !seconds.parse().is_ok_and(|seconds: u32| seconds <= MAX_DELAY_SECS)
}

/// The parts of `$delayed/SECONDS/TOPIC`.
pub(crate) fn split_delay(raw: &str) -> Option<(u32, &str)> {
    let (seconds, topic) = raw.strip_prefix(DELAYED)?.split_once('/')?;
    let seconds = seconds.parse().ok().filter(|seconds| *seconds <= MAX_DELAY_SECS)?;
    (!topic.is_empty()).then_some((seconds, topic))
}
