//! Parses files to which several processes append one record per line.
//!
//! SIGKILL can interrupt a write at a page boundary, and the next record then continues the partial line.
//! Each record therefore starts with a tab, and only the text after the last tab of a line counts. A partial
//! record is equivalent to a kill just before the write.

/// Returns the records without those that were interrupted or are still being written.
pub fn records(text: &str) -> impl Iterator<Item = &str> {
    text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')?.rsplit('\t').next())
}

/// Returns the [`records`] as plain lines.
pub fn plain_text(text: &str) -> String {
    records(text).flat_map(|record| [record, "\n"]).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn interrupted_write_does_not_affect_other_records() {
        let interrupted = "\tE a 1 0";
        for length in 0..=interrupted.len() {
            let partial = &interrupted[..length];
            let text = format!("\tS a 1\n{partial}\tS a 2\n{partial}");
            assert_eq!(super::plain_text(&text), "S a 1\nS a 2\n");
        }
    }
}
