//! Merges an ordered group's returned messages into its feed by age, because a limit drops from the front.

use crate::message::Message;
use crate::session::feed::{Feed, Queued};
use crate::store::position::Partition;
use crate::time::Wall;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

fn partition(queued: &Queued) -> Option<Partition> {
    queued.pos.map(|(partition, _)| partition)
}

fn received(queued: &Queued) -> Option<Wall> {
    queued.message.origin().map(|origin| origin.time)
}

/// Whether the log orders two messages. Unlike a clock, it never steps back.
fn share_partition(a: &Queued, b: &Queued) -> bool {
    a.pos.is_some() && partition(a) == partition(b)
}

fn is_older(a: &Queued, b: &Queued) -> bool {
    if share_partition(a, b) { a.pos < b.pos } else { (received(a), a.pos) < (received(b), b.pos) }
}

/// The feed's messages keep their order. So do a key's returned messages, which precede its others whatever their age.
pub(super) fn merge(feed: &mut Feed, returned: Vec<Queued>, key_of: impl Fn(&Message) -> u64) {
    let is_one_partition = returned.iter().all(|queued| share_partition(queued, &returned[0]));
    let mut newest = BTreeMap::new();
    let mut ranked = Vec::new();
    for queued in returned {
        let key = key_of(&queued.message);
        let time = if is_one_partition { None } else { received(&queued) };
        // The running maximum keeps the key's own order.
        let rank = newest.entry(key).or_insert((time, queued.pos));
        *rank = core::cmp::max(*rank, (time, queued.pos));
        ranked.push((*rank, key, queued));
    }
    ranked.sort_by_key(|(rank, ..)| *rank);

    let mut last_index = BTreeMap::<u64, usize>::new();
    for (index, (_, key, _)) in ranked.iter().enumerate() {
        last_index.insert(*key, index);
    }
    let mut merged = Vec::new();
    for (index, (_, _, queued)) in ranked.into_iter().enumerate() {
        while let Some(front) = feed.pending().front()
            && is_older(front, &queued)
            && last_index.get(&key_of(&front.message)).is_none_or(|last| *last < index)
        {
            merged.extend(feed.pop());
        }
        merged.push(queued);
    }
    for queued in merged.into_iter().rev() {
        feed.push_front(queued);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::fixture::message;
    use crate::message::QoS;
    use crate::session::feed::Source;
    use crate::store::position::{EMBEDDED, Seq};

    /// Each message is a topic, which is its key, and a sequence.
    fn merged(waiting: &[(&str, u64)], returned: &[(&str, u64)]) -> Vec<u64> {
        let queued = |&(topic, seq): &(&str, u64)| Queued {
            message: message(topic),
            pos: Some((EMBEDDED, Seq(seq))),
            source: Source::Log,
            qos: QoS::AtLeastOnce,
            retain: false,
            sub_ids: Default::default(),
        };
        let mut feed = Feed::default();
        for each in waiting {
            feed.push(queued(each));
        }
        merge(&mut feed, returned.iter().map(queued).collect(), |each| u64::from(each.topic().as_bytes()[0]));
        feed.pending().iter().filter_map(|each| each.pos).map(|(_, seq)| seq.0).collect()
    }

    #[test]
    fn returned_messages_follow_the_older_messages_of_other_keys() {
        assert_eq!(
            merged(&[("a", 1), ("c", 4), ("b", 6)], &[("b", 2), ("b", 5), ("c", 3)]),
            [1, 2, 3, 4, 5, 6]
        );
    }

    #[test]
    fn a_key_keeps_its_order_after_a_rewind() {
        assert_eq!(merged(&[("a", 2), ("b", 3)], &[("a", 9), ("a", 1)]), [9, 1, 2, 3]);
    }
}
