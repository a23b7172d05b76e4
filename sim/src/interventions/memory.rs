//! The memory restrictions over time.

use super::TENANT;
use crate::scenario::operated::RestrictionSpec;
use crate::tracker::Known;

/// Each restriction with the time from which it applies.
#[derive(Debug, Default)]
pub struct Pressure(Vec<(u64, Option<RestrictionSpec>)>);

impl Pressure {
    pub fn set(&mut self, restriction: Option<RestrictionSpec>, now: u64) {
        self.0.push((now, restriction));
    }

    pub fn has_occurred(&self) -> bool {
        !self.0.is_empty()
    }

    pub fn current(&self) -> Option<RestrictionSpec> {
        self.0.last().and_then(|(_, restriction)| *restriction)
    }

    /// Whether a tenant has had a restriction since `from`. It is `Maybe` if that has changed meanwhile.
    pub fn restricts(&self, tenant: u8, from: u64, flag: fn(RestrictionSpec) -> bool) -> Known {
        let (earlier, later) = self.0.split_at(self.0.partition_point(|(at, _)| *at < from));
        let applies =
            |restriction: Option<RestrictionSpec>| tenant == TENANT && restriction.is_some_and(flag);
        let at_first = earlier.last().is_some_and(|(_, restriction)| applies(*restriction));
        if later.iter().any(|(_, restriction)| applies(*restriction) != at_first) {
            Known::Maybe
        } else if at_first {
            Known::Yes
        } else {
            Known::No
        }
    }
}
