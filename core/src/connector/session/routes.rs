//! Changes a connector's routes without losing its backlog.
//!
//! A backlog belongs to the subscription that collected it. The filter of a former route therefore stays subscribed until that is
//! delivered, at QoS 0 so that it collects nothing more.
//!
//! Its messages and dead letters still need that route's prefixes. A session stores nothing but subscriptions, so it records each
//! route as a subscription to a reserved topic. It does that only once a route renames topics.

use super::{Session, subscription_options};
use crate::codec::SubOptions;
use crate::connector::route::{Route, Routes};
use crate::identity::RESERVED_PREFIX;
use crate::message::QoS;
use crate::topic::{self, escape::escape};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Reverse;

/// As many as a connector can have at once.
const MAX_FORMER_ROUTES: usize = 1000;

const LOWERED: SubOptions = SubOptions { qos: QoS::AtMostOnce, ..subscription_options(2) };

fn record_of(connector: &str, route: &Route) -> String {
    format!("{RESERVED_PREFIX}{connector}/route/{}", escape(&route.to_string(), &['%', '/', '+', '#']))
}

/// The route that a filter records, if it does.
pub(super) fn recorded_route(filter: &str) -> Option<Route> {
    let (_, escaped) = filter.strip_prefix(RESERVED_PREFIX)?.split_once("/route/")?;
    let mut parts = escaped.split('%');
    let mut text = Vec::from(parts.next()?);
    for part in parts {
        let (code, rest) = part.split_at_checked(2)?;
        text.push(u8::from_str_radix(code, 16).ok()?);
        text.extend_from_slice(rest.as_bytes());
    }
    Route::parse(core::str::from_utf8(&text).ok()?, QoS::AtLeastOnce).ok()
}

impl Session {
    /// Records the current routes, and returns the former ones, narrowest first. It removes the records from `filters`, which are
    /// its stored subscriptions.
    pub fn record_routes(&mut self, connector: &str, routes: &Routes, filters: &mut Vec<&str>) -> Vec<Route> {
        let records = Vec::from_iter(filters.extract_if(.., |filter| recorded_route(filter).is_some()));
        if records.is_empty() && !routes.outbound().any(Route::renames) {
            return Vec::new();
        }
        let current = Vec::from_iter(routes.outbound().map(|route| record_of(connector, route)));
        for record in current.iter().filter(|record| !records.contains(&record.as_str())) {
            self.change(record.clone(), Some(LOWERED));
        }
        let mut former = Vec::new();
        for record in records.into_iter().filter(|record| !current.iter().any(|own| own == record)) {
            let Some(route) = recorded_route(record) else { continue };
            let is_replaced =
                routes.local_filters().any(|filter| topic::covers(filter, route.local_filter()));
            if is_replaced || former.len() == MAX_FORMER_ROUTES {
                self.change(record.to_string(), None);
            } else {
                former.push(route);
            }
        }
        former.sort_by_key(|route| Reverse(route.local_filter().len()));
        former
    }

    /// Keeps the backlog of these filters, but adds nothing to it. Unsubscribing would discard the
    /// backlog, so it lowers them to QoS 0, which the broker applies from its current position in the log.
    pub fn stop_collecting(&mut self, filters: &[&str]) {
        for filter in filters {
            self.change(filter.to_string(), Some(LOWERED));
        }
    }

    /// Ends the subscriptions of former routes.
    pub fn unsubscribe(&mut self, filters: &[&str]) {
        filters.iter().for_each(|filter| self.change(filter.to_string(), None));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_one_topic_level_that_holds_the_whole_route() {
        for text in ["a/+/# out 1 \"\" 100%/ü/", "\"a b/route/\" both 0 x/ y/"] {
            let route = Route::parse(text, QoS::AtLeastOnce).expect("a route");
            let record = record_of("@db", &route);
            assert!(!topic::has_wildcard(&record) && record.split('/').count() == 4, "{record}");
            assert_eq!(recorded_route(&record), Some(route));
        }
        assert_eq!(recorded_route("$SYS-connector/route/retry"), None);
    }
}
