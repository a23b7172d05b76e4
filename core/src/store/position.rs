//! Log positions. A position holds one sequence per partition, even if the log has only one partition.
//!
//! A position *covers* a message if the message's sequence is not above the position's sequence for that
//! partition. In a cluster, each partition is a JetStream stream, and one stream message may hold several
//! MQTT messages (a *pack*).

use smallvec::SmallVec;

/// A partition of the log. The embedded store has only partition 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Partition(pub u16);

/// A sequence number in one partition. The first record has 1, and 0 precedes all records. Sequences increase in commit
/// order and may have gaps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Seq(pub u64);

/// The only partition of the embedded store.
pub(crate) const EMBEDDED: Partition = Partition(0);

const INDEX_BITS: u32 = 9;
const PARTITION_SHIFT: u32 = 55;

impl Partition {
    /// The highest partition number.
    pub const LAST: Partition = Partition(510);

    /// The sequence before the partition's first message.
    pub const fn start(self) -> Seq {
        Seq((self.0 as u64) << PARTITION_SHIFT)
    }

    /// The sequence at which a closed partition ends.
    pub const fn end(self) -> Seq {
        Seq(self.start().0 | ((1 << PARTITION_SHIFT) - 1))
    }
}

/// Outside partition 0, a sequence consists of its partition, a stream sequence and an index in that stream message.
impl Seq {
    /// The most MQTT messages in one stream message.
    pub const PACK: usize = 1 << INDEX_BITS;

    /// Message `index` of a stream message.
    pub const fn packed(partition: Partition, stream_seq: u64, index: usize) -> Seq {
        Seq(partition.start().0 | stream_seq << INDEX_BITS | index as u64)
    }

    /// The sequence that covers a whole stream message.
    pub const fn through(partition: Partition, stream_seq: u64) -> Seq {
        Seq::packed(partition, stream_seq, Seq::PACK - 1)
    }

    /// The stream sequence given to [`Seq::packed`].
    pub const fn in_stream(self) -> u64 {
        (self.0 - self.partition().start().0) >> INDEX_BITS
    }

    /// The partition that this sequence belongs to.
    pub const fn partition(self) -> Partition {
        Partition((self.0 >> PARTITION_SHIFT) as u16)
    }

    /// This sequence together with its partition.
    pub(crate) const fn located(self) -> (Partition, Seq) {
        (self.partition(), self)
    }
}

impl From<Seq> for Position {
    /// The position that covers one partition up to a sequence.
    fn from(seq: Seq) -> Position {
        Position::at(seq.partition(), seq)
    }
}

impl FromIterator<Seq> for Position {
    fn from_iter<I: IntoIterator<Item = Seq>>(seqs: I) -> Position {
        let mut position = Position::start();
        seqs.into_iter().for_each(|seq| position.raise(seq.partition(), seq));
        position
    }
}

/// A log position: the last covered sequence of each partition. An unlisted partition is at 0.
#[derive(Debug, Default, PartialEq, Eq, Hash)]
pub struct Position {
    /// Sorted by partition, no zero entries.
    parts: SmallVec<(Partition, Seq), 1>,
}

/// A derived `clone` would collect the entries one by one.
impl Clone for Position {
    #[inline]
    fn clone(&self) -> Position {
        let parts = match self.parts[..] {
            [only] => SmallVec::from([only]),
            _ => SmallVec::from(&self.parts[..]),
        };
        Position { parts }
    }
}

impl Position {
    /// The position before all records.
    #[must_use]
    pub fn start() -> Position {
        Position::default()
    }

    /// The position at `seq` in `partition`, and at the start of all other partitions.
    #[must_use]
    pub fn at(partition: Partition, seq: Seq) -> Position {
        let mut position = Position::start();
        position.raise(partition, seq);
        position
    }

    /// The sequence covered in `partition`.
    #[must_use]
    pub fn get(&self, partition: Partition) -> Seq {
        self.parts.iter().find(|(p, _)| *p == partition).map_or(Seq(0), |(_, s)| *s)
    }

    /// True if this position covers `seq` of `partition`.
    #[must_use]
    pub fn covers(&self, partition: Partition, seq: Seq) -> bool {
        seq <= self.get(partition)
    }

    /// Moves `partition` forward to `seq`; never backward.
    pub fn raise(&mut self, partition: Partition, seq: Seq) {
        if seq == Seq(0) {
            return;
        }
        match self.parts.binary_search_by_key(&partition, |(p, _)| *p) {
            Ok(i) => self.parts[i].1 = self.parts[i].1.max(seq),
            Err(i) => self.parts.insert(i, (partition, seq)),
        }
    }

    /// Moves `partition` back to `seq`; never forward.
    pub fn lower(&mut self, partition: Partition, seq: Seq) {
        if let Ok(i) = self.parts.binary_search_by_key(&partition, |(p, _)| *p) {
            if seq == Seq(0) {
                self.parts.remove(i);
            } else {
                self.parts[i].1 = self.parts[i].1.min(seq);
            }
        }
    }

    /// True if this position covers all that `other` covers.
    #[must_use]
    pub fn covers_all(&self, other: &Position) -> bool {
        other.parts.iter().all(|(p, s)| self.covers(*p, *s))
    }

    /// Lowers each partition to the minimum of both positions, which is where the slower of two readers is.
    pub fn lower_to(&mut self, other: &Position) {
        for (partition, seq) in &mut self.parts {
            *seq = (*seq).min(other.get(*partition));
        }
        self.parts.retain(|(_, seq)| *seq > Seq(0));
    }

    /// Raises each partition to the maximum of both positions.
    pub fn raise_to(&mut self, other: &Position) {
        other.iter().for_each(|(partition, seq)| self.raise(partition, seq));
    }

    /// Whether this is a position in a [partitioned store](super::partitioned).
    #[inline]
    pub fn is_partitioned(&self) -> bool {
        self.parts.last().is_some_and(|(partition, _)| partition.0 > 0)
    }

    /// The number of stored entries from here to `head`. A pack counts as one, and so does a closed partition.
    pub(crate) fn distance_to(&self, head: &Position) -> u64 {
        let distance = |(partition, seq): (Partition, Seq)| match self.get(partition) {
            own if partition.0 == 0 => seq.0.saturating_sub(own.0),
            own if seq == partition.end() => u64::from(own < seq),
            own => seq.in_stream().saturating_sub(own.in_stream()),
        };
        head.iter().map(distance).sum()
    }

    /// The entries, sorted by partition.
    pub fn iter(&self) -> impl Iterator<Item = (Partition, Seq)> + '_ {
        self.parts.iter().copied()
    }
}
