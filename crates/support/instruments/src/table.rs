//! The usage of a bounded table.

/// The usage of a bounded table. `docs/reference/limits.md` describes each table under its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Table {
    /// The value of the label `table`.
    pub name: &'static str,
    /// The number of entries that count against the limit.
    pub entries: usize,
    /// The number of entries at which the table is full.
    pub limit: usize,
}
