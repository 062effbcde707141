//! Masks the values of secrets in output that leaves the node in notifications.

use std::collections::BTreeSet;

/// The minimum length of a part of a secret that is masked on its own, in bytes. Shorter parts, such as `},`, are common in other text.
const PART_BYTES_MIN: usize = 4;

/// The byte strings to mask.
#[derive(Default)]
pub(super) struct Mask(BTreeSet<Vec<u8>>);

impl std::fmt::Debug for Mask {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Mask")
    }
}

impl Mask {
    /// Adds a value and each of its lines, because programs indent and join the lines that they print.
    pub(super) fn add(&mut self, value: &[u8]) {
        let lines = value.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        let parts = lines.filter(|line| line.len() >= PART_BYTES_MIN).chain([value.trim_ascii()]);
        self.0.extend(parts.filter(|part| !part.is_empty()).map(<[u8]>::to_vec));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the last `bytes_max` bytes of `output`, with an asterisk for each byte of a secret. That includes a secret that starts
    /// before these bytes, and one that the end of the output interrupts.
    pub(super) fn end_of(&self, output: &[u8], bytes_max: usize) -> Vec<u8> {
        let cut = output.len().saturating_sub(bytes_max);
        let mut masked = output[cut..].to_vec();
        for secret in &self.0 {
            for start in cut.saturating_sub(secret.len())..output.len() {
                let end = output.len().min(start + secret.len());
                if end - start >= secret.len().min(PART_BYTES_MIN) && secret.starts_with(&output[start..end])
                {
                    masked[start.saturating_sub(cut)..end - cut].fill(b'*');
                }
            }
        }
        masked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cut_reveals_a_part_of_a_secret() {
        let rows: [(&[&str], _, _); 6] = [
            (&["hunter2"], "a hunter2hunter2 hunt h", "a ************** hunt h"),
            (&["hunter2"], "killed at hunte", "killed at *****"),
            (&["abcd", "cdef"], "-abcdef-", "-******-"),
            (&["{\r\n  first\r\n  second\r\n}"], "{ first second }", "{ ***** ****** }"),
            (&["42\r"], "pin 42.", "pin **."),
            (&["", " \n"], "a \n", "a \n"),
        ];
        for (secrets, output, expected) in rows {
            let mut mask = Mask::default();
            secrets.iter().for_each(|secret| mask.add(secret.as_bytes()));
            for cut in 0..=output.len() {
                assert_eq!(
                    mask.end_of(output.as_bytes(), output.len() - cut),
                    expected.as_bytes()[cut..],
                    "{output}"
                );
            }
        }
    }
}
