//! Stores the name of a file in columns. The paths would take more space than the rest of the index of an
//! archive with many small files.

use proto::Epoch;
use rusqlite::types::{Value, ValueRef};
use rusqlite::{Connection, Result, Row, params};

use super::database::{execute, int, parsed, select, uint};
use crate::layout::{FileName, Stream, Writer};

/// The columns that [`read`] expects, for a query of the table `files`.
pub(super) const NAME: &str =
    "(SELECT name FROM clusters WHERE clusters.id = cluster), is_bulk, at_ms, stream, writer";

/// Reads the [`NAME`] that begins at the column `first`.
pub(super) fn read(row: &Row<'_>, first: usize) -> Result<FileName> {
    Ok(FileName {
        cluster: parsed(row, first, |name| name.parse().ok())?,
        is_bulk: row.get(first + 1)?,
        at_ms: uint(row, first + 2)?,
        stream: parsed(row, first + 3, Stream::parse)?,
        writer: match row.get_ref(first + 4)? {
            ValueRef::Integer(epoch) => Writer::Leader(Epoch(epoch.cast_unsigned())),
            _ => Writer::Node(parsed(row, first + 4, |node| node.parse().ok())?),
        },
    })
}

/// The values that identify a row of the table `files`.
#[derive(Debug)]
pub(super) struct Key {
    pub(super) cluster: i64,
    pub(super) is_bulk: bool,
    pub(super) at_ms: i64,
    pub(super) stream: &'static str,
    pub(super) writer: Value,
}

impl Key {
    /// Returns the key of `name`, and adds its cluster to the table `clusters` if necessary.
    pub(super) fn of(db: &Connection, name: &FileName) -> Result<Self> {
        let cluster = name.cluster.to_string();
        let sql = "SELECT id FROM clusters WHERE name = ?1";
        let cluster = match select(db, sql, params![cluster], |row| row.get(0))?.pop() {
            Some(id) => id,
            None => {
                execute(db, "INSERT INTO clusters VALUES (NULL, ?1, 0, 0, 0)", params![cluster])?;
                db.last_insert_rowid()
            }
        };
        Ok(Self {
            cluster,
            is_bulk: name.is_bulk,
            at_ms: int(name.at_ms),
            stream: name.stream.as_str(),
            writer: match &name.writer {
                Writer::Leader(epoch) => Value::Integer(epoch.0.cast_signed()),
                Writer::Node(node) => Value::Text(node.to_string()),
            },
        })
    }
}
