//! Which topics a connector carries, in which direction, and their names on the other side.

use super::EVENT_TOPIC;
use crate::codec::Publish;
use crate::identity::RESERVED_PREFIX;
use crate::message::QoS;
use crate::topic;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

/// The direction in which a route carries messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the target to this broker.
    In,
    /// From this broker to the target.
    Out,
    /// Both ways.
    Both,
}

/// Why a route is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteError {
    /// There is no pattern, a quote is not closed, or there are more than five words.
    Syntax,
    /// The direction is unknown.
    Direction,
    /// The QoS is not 0, 1 or 2.
    QoS,
    /// A prefix contains a wildcard.
    Prefix,
    /// A prefix and the pattern do not form a topic filter.
    Filter,
}

impl fmt::Display for RouteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RouteError::Syntax => "expected PATTERN [DIRECTION [QOS [LOCAL_PREFIX [REMOTE_PREFIX]]]]",
            RouteError::Direction => "the direction must be in, out or both",
            RouteError::QoS => "the QoS must be 0, 1 or 2",
            RouteError::Prefix => "a prefix cannot contain + or #",
            RouteError::Filter => {
                "the pattern, with any prefix in front, must be one valid topic filter; only an inbound route can have $share"
            }
        })
    }
}

/// One route, written like Mosquitto's bridge `topic` option.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    direction: Direction,
    qos: QoS,
    local: Side,
    remote: Side,
    share: Option<Share>,
}

/// The shared subscription of an inbound route.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Share {
    /// `$share/GROUP/` followed by the remote filter.
    filter: String,
    /// The length of `$share/GROUP/`.
    group_len: usize,
    /// It was written before the pattern instead of the remote prefix.
    is_in_pattern: bool,
}

/// Splits `$share/GROUP/` from the start of `text`.
fn split_share(text: &str) -> Option<(&str, &str)> {
    let (group, rest) = text.strip_prefix("$share/")?.split_once('/')?;
    (!group.is_empty() && !topic::has_wildcard(group)).then(|| (&text[..text.len() - rest.len()], rest))
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Side {
    /// The prefix followed by the pattern.
    filter: String,
    prefix_len: usize,
}

impl Side {
    fn new(prefix: &str, pattern: &str) -> Result<Side, RouteError> {
        if topic::has_wildcard(prefix) {
            return Err(RouteError::Prefix);
        }
        let filter = format!("{prefix}{pattern}");
        let any = topic::Limits { max_bytes: u16::MAX, max_levels: u16::MAX, max_plus: u16::MAX };
        if topic::check_filter(&filter, &any).is_err() || filter.starts_with("$share/") {
            return Err(RouteError::Filter);
        }
        Ok(Side { filter, prefix_len: prefix.len() })
    }

    fn prefix(&self) -> &str {
        &self.filter[..self.prefix_len]
    }

    /// The name on the other side of a topic that matches this side's filter.
    fn rename(&self, topic: &str, other: &Side) -> String {
        match topic.strip_prefix(self.prefix()) {
            Some(rest) => [other.prefix(), rest].concat(),
            // `site/#` also matches `site`.
            None => other.prefix().strip_suffix('/').unwrap_or(other.prefix()).into(),
        }
    }
}

/// Splits at spaces. Double quotes enclose a word that is empty or contains spaces.
fn words(text: &str) -> Option<Vec<&str>> {
    let (mut words, mut rest) = (Vec::new(), text.trim());
    while !rest.is_empty() {
        let (word, tail) = match rest.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"')?,
            None => rest.split_once([' ', '\t']).unwrap_or((rest, "")),
        };
        words.push(word);
        rest = tail.trim_start();
    }
    Some(words)
}

impl Route {
    /// Parses `PATTERN [DIRECTION [QOS [LOCAL_PREFIX [REMOTE_PREFIX]]]]`. The defaults are `out` and `qos`.
    ///
    /// # Errors
    /// Names the part that is invalid.
    pub fn parse(text: &str, qos: QoS) -> Result<Route, RouteError> {
        let words = words(text).filter(|words| (1..=5).contains(&words.len())).ok_or(RouteError::Syntax)?;
        let word = |at: usize| words.get(at).copied().unwrap_or_default();
        let direction = match &*word(1).to_ascii_lowercase() {
            "out" | "" => Direction::Out,
            "in" => Direction::In,
            "both" => Direction::Both,
            _ => return Err(RouteError::Direction),
        };
        let qos = match word(2) {
            "" => qos,
            level => level.parse().ok().and_then(QoS::from_bits).ok_or(RouteError::QoS)?,
        };
        let is_in_pattern = word(0).starts_with("$share/");
        let shared =
            split_share(word(if is_in_pattern { 0 } else { 4 })).filter(|_| direction == Direction::In);
        let (pattern, remote_prefix) = match shared {
            Some((_, pattern)) if is_in_pattern => (pattern, word(4)),
            Some((_, prefix)) => (word(0), prefix),
            None => (word(0), word(4)),
        };
        let (local, remote) = (Side::new(word(3), pattern)?, Side::new(remote_prefix, pattern)?);
        let share = shared.map(|(group, _)| Share {
            filter: format!("{group}{}", remote.filter),
            group_len: group.len(),
            is_in_pattern,
        });
        Ok(Route { direction, qos, local, remote, share })
    }

    /// Whether it subscribes as a member of a shared subscription.
    #[must_use]
    pub const fn is_shared(&self) -> bool {
        self.share.is_some()
    }

    /// Its direction.
    #[must_use]
    pub const fn direction(&self) -> Direction {
        self.direction
    }

    /// Its QoS as written. Connectors use at most QoS 1.
    #[must_use]
    pub const fn qos(&self) -> QoS {
        self.qos
    }

    pub(super) fn local_filter(&self) -> &str {
        &self.local.filter
    }

    /// Whether topics have another name on the other side.
    #[must_use]
    pub fn renames(&self) -> bool {
        self.local != self.remote
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = |text: &str| -> String {
            if text.is_empty() || text.contains([' ', '\t']) { format!("\"{text}\"") } else { text.into() }
        };
        let direction = match self.direction {
            Direction::In => "in",
            Direction::Out => "out",
            Direction::Both => "both",
        };
        let group = |is_in_pattern| {
            let share = self.share.as_ref().filter(|share| share.is_in_pattern == is_in_pattern);
            share.map_or("", |share| &share.filter[..share.group_len])
        };
        let pattern = [group(true), &self.local.filter[self.local.prefix_len..]].concat();
        let remote_prefix = [group(false), self.remote.prefix()].concat();
        write!(f, "{} {direction} {}", word(&pattern), self.qos as u8)?;
        if self.local.prefix_len + remote_prefix.len() > 0 {
            write!(f, " {} {}", word(self.local.prefix()), word(&remote_prefix))?;
        }
        Ok(())
    }
}

/// How a message reaches the target.
enum Path<'a> {
    Route(&'a Route),
    /// Its route is gone, and was not recorded because it renamed nothing.
    Unchanged,
}

/// A connector's routes. The first that matches a topic applies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routes {
    current: Arc<[Route]>,
    /// They apply only to the messages that were accepted earlier.
    former: Arc<[Route]>,
}

impl FromIterator<Route> for Routes {
    fn from_iter<I: IntoIterator<Item = Route>>(routes: I) -> Routes {
        Routes { current: routes.into_iter().collect(), former: Arc::default() }
    }
}

impl Routes {
    /// The same, with the result of [`Session::record_routes`](super::Session::record_routes).
    #[must_use]
    pub fn with_former(&self, former: Vec<Route>) -> Routes {
        Routes { current: Arc::clone(&self.current), former: former.into() }
    }

    fn except(&self, direction: Direction) -> impl Iterator<Item = &Route> {
        self.current.iter().filter(move |route| route.direction != direction)
    }

    pub(super) fn outbound(&self) -> impl Iterator<Item = &Route> {
        self.except(Direction::In)
    }

    /// The filters to subscribe to on this broker.
    pub fn local_filters(&self) -> impl Iterator<Item = &str> {
        self.except(Direction::In).map(|route| &*route.local.filter)
    }

    /// The local filters whose topics no inbound route carries, so that this broker always has their newest values.
    pub(super) fn one_way_filters(&self) -> impl Iterator<Item = &str> {
        self.local_filters().filter(|filter| {
            !self.except(Direction::Out).any(|inbound| topic::overlap(filter, &inbound.local.filter))
        })
    }

    /// The filters of the outbound routes, as the target names them.
    pub fn renamed_filters(&self) -> impl Iterator<Item = &str> {
        self.except(Direction::In).map(|route| &*route.remote.filter)
    }

    /// The filters to subscribe to on the target, each with its QoS.
    pub fn remote_filters(&self) -> impl Iterator<Item = (&str, QoS)> {
        self.except(Direction::Out).map(|route| (&*route.remote.filter, route.qos.min(QoS::AtLeastOnce)))
    }

    /// The subscriptions at a remote broker: the filter with any `$share`, its QoS, and whether an outbound route may
    /// carry the same topics.
    pub(super) fn remote_subscriptions(&self) -> impl Iterator<Item = (&str, QoS, bool)> {
        self.except(Direction::Out).map(|route| {
            let filter = route.share.as_ref().map_or(&route.remote.filter, |share| &share.filter);
            let is_two_way = self.except(Direction::In).any(|other| other.remote == route.remote);
            (&**filter, route.qos.min(QoS::AtLeastOnce), is_two_way)
        })
    }

    /// The route of a message that the connector has received. A stored one keeps the route that selected it.
    fn route_of(&self, publish: &Publish<'_>) -> Option<Path<'_>> {
        let matches = |route: &&Route| topic::matches(&route.local.filter, publish.topic);
        if let Some(route) = self.outbound().find(matches) {
            return Some(Path::Route(route));
        }
        let is_internal = publish.topic == EVENT_TOPIC || publish.topic.starts_with(RESERVED_PREFIX);
        if publish.qos == QoS::AtMostOnce || is_internal {
            return None;
        }
        Some(self.former.iter().find(matches).map_or(Path::Unchanged, Path::Route))
    }

    /// The highest QoS to send a received message with; `None` if it is not for the target.
    pub(super) fn outbound_qos(&self, publish: &Publish<'_>) -> Option<QoS> {
        Some(match self.route_of(publish)? {
            Path::Route(route) => route.qos.min(QoS::AtLeastOnce),
            Path::Unchanged => QoS::AtLeastOnce,
        })
    }

    /// Like [`Routes::to_remote`], for a message that the connector has received, perhaps under a former route.
    #[must_use]
    pub fn forward(&self, publish: &Publish<'_>) -> Option<(String, QoS)> {
        Some(match self.route_of(publish)? {
            Path::Route(route) => {
                (route.local.rename(publish.topic, &route.remote), route.qos.min(QoS::AtLeastOnce))
            }
            Path::Unchanged => (publish.topic.into(), QoS::AtLeastOnce),
        })
    }

    /// The target's name for a local topic, and the highest QoS to send it with.
    #[must_use]
    pub fn to_remote(&self, topic: &str) -> Option<(String, QoS)> {
        let route = self.except(Direction::In).find(|route| topic::matches(&route.local.filter, topic))?;
        Some((route.local.rename(topic, &route.remote), route.qos.min(QoS::AtLeastOnce)))
    }

    /// The local name for a topic of the target.
    #[must_use]
    pub fn to_local(&self, topic: &str) -> Option<String> {
        let route = self.except(Direction::Out).find(|route| topic::matches(&route.remote.filter, topic))?;
        Some(route.remote.rename(topic, &route.local))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    fn parse(text: &str) -> Result<Route, RouteError> {
        Route::parse(text, QoS::AtLeastOnce)
    }

    #[test]
    fn routes_swap_topic_prefixes_only_in_their_direction() {
        let texts =
            ["up/# out 1 \"\" sites/4/", "# in 0 cloud/ down/", "\"\" both 2 \"a b\" c", "# out 1 x/ y/"];
        let routes: Routes = texts.iter().map(|text| parse(text).expect("a route")).collect();
        assert_eq!(routes.to_remote("up/t"), Some(("sites/4/up/t".into(), QoS::AtLeastOnce)));
        assert_eq!(routes.to_local("sites/4/up/t"), None);
        assert_eq!(routes.to_local("down/go").as_deref(), Some("cloud/go"));
        assert_eq!(routes.to_remote("cloud/go"), None);
        assert_eq!(routes.to_remote("a b"), Some(("c".into(), QoS::AtLeastOnce)));
        assert_eq!(routes.to_local("c").as_deref(), Some("a b"));
        assert_eq!(routes.to_remote("x").map(|(topic, _)| topic).as_deref(), Some("y"));
        for text in texts {
            assert_eq!(parse(text).expect("a route").to_string(), text);
        }
    }

    #[test]
    fn an_inbound_route_can_join_a_shared_subscription() {
        for (text, filter, remote, local) in [
            ("$share/g/jobs/# in 1", "$share/g/jobs/#", "jobs/1", "jobs/1"),
            ("$share/g/jobs/# in 1 here/ there/", "$share/g/there/jobs/#", "there/jobs/1", "here/jobs/1"),
            ("jobs/# in 1 \"\" $share/g/", "$share/g/jobs/#", "jobs/1", "jobs/1"),
        ] {
            let route = parse(text).expect("a route");
            assert_eq!(route.to_string(), text);
            let routes = Routes::from_iter([route]);
            assert!(routes.remote_subscriptions().eq([(filter, QoS::AtLeastOnce, false)]));
            assert_eq!(routes.to_local(remote).as_deref(), Some(local));
        }
    }

    #[test]
    fn invalid_routes_are_rejected_with_the_specific_error() {
        for (text, error) in [
            ("", RouteError::Syntax),
            ("\"a out", RouteError::Syntax),
            ("a out 1 b c d", RouteError::Syntax),
            ("a up", RouteError::Direction),
            ("a out 3", RouteError::QoS),
            ("a out 1 +/", RouteError::Prefix),
            ("# out 1 site", RouteError::Filter),
            ("\"\" out 1 a", RouteError::Filter),
            ("$share/g/a", RouteError::Filter),
            ("$share/g/a both", RouteError::Filter),
            ("$share/+/a in", RouteError::Filter),
        ] {
            assert_eq!(parse(text), Err(error), "{text}");
        }
    }
}
