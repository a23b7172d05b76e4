//! How much of a backlog keeps the limits of an absent session.
//!
//! To walk through a long backlog costs as much as to deliver it. So it is counted first, which the server does without reading
//! messages, and only its end is walked through where limits bind.

use super::reader::walk;
use super::scan;
use crate::nats::shared::{Shared, lock};
use mast_core::store::port::{LogRead, ReadResult, Refusal};
use mast_core::store::position::Seq;

/// Messages that are looked at one by one all the same: then what went is told exactly.
const FEW: u64 = 10_000;
/// Tries to find where the end of a backlog begins. Each halves what is left.
const TRIES: usize = 40;

/// Sequence and size of what a session would read.
#[derive(Debug, Default)]
struct Sizes(Vec<(u64, u64)>);

/// How much goes and stays.
#[derive(Debug, Default, PartialEq, Eq)]
struct Cut {
    floor: u64,
    dropped: u64,
    dropped_bytes: u64,
    kept: u64,
    kept_bytes: u64,
}

impl Sizes {
    /// The oldest go until both limits are kept.
    fn cut(&self, max_count: u64, max_bytes: u64) -> Cut {
        let total = self.0.iter().map(|(_, size)| size).sum();
        let mut cut = Cut { kept: self.0.len() as u64, kept_bytes: total, ..Cut::default() };
        for (seq, size) in &self.0 {
            if cut.kept <= max_count && cut.kept_bytes <= max_bytes {
                break;
            }
            cut.kept -= 1;
            cut.kept_bytes -= size;
            cut.dropped += 1;
            cut.dropped_bytes += size;
            cut.floor = *seq;
        }
        cut
    }
}

/// Answers [`mast_core::store::port::Read::Bound`].
///
/// # Errors
/// The stream does not answer.
pub async fn bound(
    shared: &Shared,
    read: &LogRead,
    max_count: u64,
    max_bytes: u64,
) -> Result<ReadResult, Refusal> {
    let (after, upto) = (read.after.0, shared.told());
    let answer = |cut: Cut| {
        let Cut { floor, dropped, dropped_bytes, kept, kept_bytes } = cut;
        Ok(ReadResult::Bound { floor: Seq(floor), dropped, dropped_bytes, kept, kept_bytes, upto: Seq(upto) })
    };
    let exactly = max_count == u64::MAX && max_bytes == u64::MAX;
    let in_memory = lock(&shared.ring).reaches(after);
    if !exactly
        && !in_memory
        && let Some(counted) = scan::count(shared, read, after).await
    {
        let size = mean_size(shared, read);
        // Sizes differ, and what the tenant logged lately may not be in its account yet.
        if counted <= max_count && counted.saturating_mul(size).saturating_mul(2) <= max_bytes {
            return answer(Cut { kept: counted, kept_bytes: counted * size, ..Cut::default() });
        }
        if counted > FEW
            && let Some((from, left)) = end_of(shared, read, upto, max_count).await
        {
            let mut cut = sizes(shared, read, from, upto).await?.cut(max_count, max_bytes);
            // Without a cut in it more may be kept: some of it had expired.
            if cut.floor > 0 {
                let before = counted.saturating_sub(left);
                cut.dropped += before;
                cut.dropped_bytes += before * size;
                return answer(cut);
            }
        }
    }
    answer(sizes(shared, read, after, upto).await?.cut(max_count, max_bytes))
}

/// What a message of the tenant takes in the log.
fn mean_size(shared: &Shared, read: &LogRead) -> u64 {
    let registry = shared.registry.load();
    let (bytes, count) = registry.name(read.tenant).map_or((0, 0), |name| lock(&shared.usage).of(name));
    // Of a tenant without an account nothing is known, so its backlog is looked at.
    bytes.checked_div(count).map_or(u64::MAX, |mean| mean + 1)
}

async fn sizes(shared: &Shared, read: &LogRead, after: u64, upto: u64) -> Result<Sizes, Refusal> {
    let mut sizes = Sizes::default();
    // Whole pages: nobody waits for the first of them.
    let all = LogRead { after: Seq(after), max_entries: 2500, max_bytes: 1 << 20, ..read.clone() };
    let mut take = |entry: mast_core::store::port::LogEntry| {
        sizes.0.push((entry.seq.0, entry.message.size() as u64));
        true
    };
    walk(shared, &all, upto, &mut take).await?;
    Ok(sizes)
}

/// A place above which there is more than `max_count`, but not much more, with how much that is. `None`: there is none, or it
/// takes too long to find.
async fn end_of(shared: &Shared, read: &LogRead, upto: u64, max_count: u64) -> Option<(u64, u64)> {
    let enough = max_count.saturating_add(max_count / 4).saturating_add(64);
    let (mut low, mut high) = (read.after.0, upto);
    for _ in 0..TRIES {
        let middle = low + (high - low) / 2;
        if middle == low {
            return None;
        }
        match scan::count(shared, read, middle).await? {
            few if few <= max_count => high = middle,
            many if many > enough => low = middle,
            found => return Some((middle, found)),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_go_until_both_limits_are_kept() {
        let sizes = Sizes(vec![(3, 10), (5, 20), (8, 30), (9, 40)]);
        assert_eq!(sizes.cut(4, 100), Cut { kept: 4, kept_bytes: 100, ..Cut::default() });
        let two = Cut { floor: 5, dropped: 2, dropped_bytes: 30, kept: 2, kept_bytes: 70 };
        assert_eq!(sizes.cut(2, u64::MAX), two);
        assert_eq!(sizes.cut(3, 70), two);
        assert_eq!(sizes.cut(0, 70).floor, 9);
    }
}
