//! Converts byte offsets in a text to line numbers.

/// The offsets of a text's line breaks.
pub struct Lines(Vec<usize>);

impl Lines {
    pub fn of(text: &str) -> Lines {
        Lines(text.match_indices('\n').map(|(at, _)| at).collect())
    }

    /// The line that contains the byte at `offset`. The first line is 1.
    pub fn at(&self, offset: usize) -> usize {
        1 + self.0.partition_point(|line_break| *line_break < offset)
    }
}
