//! Processes that outlived a command's main process and were killed.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

/// Upper bound on the names that are retained, which keeps task records small.
const NAMES_MAX: usize = 5;
/// Upper bound on the length of a name, in bytes: the kernel's own limit.
const NAME_BYTES_MAX: usize = 15;

/// Processes that taskd killed because they were still running after the command's main process exited. Their work may be
/// incomplete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Leftovers {
    /// The number of processes.
    pub count: u32,
    /// Up to five distinct process names, in alphabetical order.
    pub names: Vec<String>,
}

/// Describes `count` leftover processes. Limits the number and length of `names`, and replaces their control characters.
pub fn leftovers(count: u32, names: impl IntoIterator<Item = String>) -> Leftovers {
    let printable =
        |name: String| name[..name.floor_char_boundary(NAME_BYTES_MAX)].replace(char::is_control, "?");
    let names: BTreeSet<String> = names.into_iter().map(printable).collect();
    Leftovers { count, names: names.into_iter().take(NAMES_MAX).collect() }
}

impl fmt::Display for Leftovers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "killed {} leftover process{}", self.count, if self.count == 1 { "" } else { "es" })?;
        if self.names.is_empty() { Ok(()) } else { write!(f, " ({})", self.names.join(", ")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_distinct_bounded_and_printable() {
        let rows: [(u32, &[&str], &str); 5] = [
            (1, &["gzip"], "killed 1 leftover process (gzip)"),
            (3, &["tee", "gzip", "tee"], "killed 3 leftover processes (gzip, tee)"),
            (900, &["f", "e", "d", "c", "b", "a"], "killed 900 leftover processes (a, b, c, d, e)"),
            (2, &["a\n\x1b[2J", "ääääääääää"], "killed 2 leftover processes (a??[2J, äääääää)"),
            (1, &[], "killed 1 leftover process"),
        ];
        for (count, names, text) in rows {
            assert_eq!(leftovers(count, names.iter().map(|name| (*name).to_owned())).to_string(), text);
        }
    }
}
