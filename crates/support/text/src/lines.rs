//! An index of the lines of a text.

/// An index that finds the line of an offset in logarithmic time, so that reporting many errors does not scan the text each time.
#[derive(Clone, Debug)]
pub struct Lines<'t> {
    text: &'t str,
    /// Offsets of the line feeds.
    ends: Vec<usize>,
}

impl<'t> Lines<'t> {
    /// Indexes `text`.
    pub fn of(text: &'t str) -> Self {
        Self { text, ends: text.match_indices('\n').map(|(at, _)| at).collect() }
    }

    /// Returns the number of the line that contains the byte at `offset`, counted from 1.
    pub fn number(&self, offset: usize) -> usize {
        1 + self.ends.partition_point(|end| *end < offset)
    }

    /// Returns the line that contains the byte at `offset`, without its line ending.
    pub fn at(&self, offset: usize) -> &'t str {
        let before = &self.ends[..self.number(offset) - 1];
        self.text[before.last().map_or(0, |end| end + 1)..].lines().next().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_map_to_lines() {
        let lines = Lines::of("a\r\n\nbé\n");
        let found = [0, 2, 3, 4, 6, 8, 99].map(|offset| (lines.number(offset), lines.at(offset)));
        assert_eq!(found, [(1, "a"), (1, "a"), (2, ""), (3, "bé"), (3, "bé"), (4, ""), (4, "")]);
    }
}
