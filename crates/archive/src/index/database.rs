//! The SQLite file and its connections. All functions block.

use std::fs::{self, DirBuilder, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError, RwLock};

use rusqlite::types::Type;
use rusqlite::{Connection, OpenFlags, OptionalExtension as _, Row};

use super::error::{Error, is_damage};
use crate::store;

/// The version of the tables, terms and tallies. An index with another version is discarded.
const SCHEMA_VERSION: i64 = 5;

/// The number of reads that can run at the same time.
pub(super) const READERS: usize = 2;

const FILE: &str = "index.sqlite";

/// Limits the page cache to 2 MiB, and the log to about 1 MiB. The file shrinks only at a checkpoint. A power
/// failure can undo the last transactions, whose files are then indexed again.
const SETTINGS: &str = "
    PRAGMA cache_size = -2048;
    PRAGMA journal_size_limit = 1048576;
    PRAGMA wal_autocheckpoint = 200;
    PRAGMA synchronous = NORMAL;
    PRAGMA temp_store = MEMORY;
    PRAGMA foreign_keys = ON;";

#[derive(Debug)]
pub(super) struct Database {
    directory: PathBuf,
    /// Locked exclusively only to replace the connections.
    open: RwLock<Option<Open>>,
}

#[derive(Debug)]
struct Open {
    identity: String,
    inode: u64,
    is_damaged: AtomicBool,
    readers: [Mutex<Connection>; READERS],
    writer: Mutex<Connection>,
}

impl Database {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self { directory, open: RwLock::new(None) }
    }

    /// Returns `true` if the index of `identity` is open, and has been neither deleted nor found to be damaged.
    pub(super) fn is_open(&self, identity: &str) -> bool {
        self.with(|open| Ok(open.identity == identity)).unwrap_or(false)
    }

    /// Opens the index of `identity`. Replaces any other contents of the file with an empty index.
    pub(super) fn open(&self, identity: &str) -> Result<(), Error> {
        let mut open = self.open.write().unwrap_or_else(PoisonError::into_inner);
        let is_damaged = open.take().is_some_and(|open| open.is_damaged.into_inner());
        let path = self.directory.join(FILE);
        let has_contents = fs::metadata(&path).is_ok_and(|file| file.len() > 0);
        let mut writer = None;
        if has_contents && !is_damaged {
            writer = match reuse(&path, identity) {
                Err(error) if is_damage(&error) => None,
                reused => reused.map_err(|error| self.error(&error))?,
            };
        }
        let writer = match writer {
            Some(writer) => writer,
            None => {
                if has_contents {
                    tracing::warn!(path = %path.display(), "rebuilding the archive's index, which is damaged or outdated");
                }
                self.clear().map_err(|error| self.error(&error))?;
                create(&path, identity).map_err(|error| self.error(&error))?
            }
        };
        let reader = || connect(&path).map(Mutex::new).map_err(|error| self.error(&error));
        *open = Some(Open {
            identity: identity.to_owned(),
            inode: fs::metadata(&path).map_err(|error| self.error(&error))?.ino(),
            is_damaged: AtomicBool::new(false),
            readers: [reader()?, reader()?],
            writer: Mutex::new(writer),
        });
        Ok(())
    }

    /// Runs `read` on a snapshot. It does not wait for the writer.
    pub(super) fn read<T>(&self, read: impl FnOnce(&Connection) -> rusqlite::Result<T>) -> Result<T, Error> {
        self.with(|open| {
            let idle = open.readers.iter().find_map(|reader| reader.try_lock().ok());
            let mut connection = idle.unwrap_or_else(|| lock(&open.readers[0]));
            let snapshot = connection.transaction()?;
            read(&snapshot)
        })
    }

    /// Runs `write` in a transaction, and then `committed` before the next transaction can begin.
    pub(super) fn write(
        &self,
        write: impl FnOnce(&Connection) -> rusqlite::Result<()>,
        committed: impl FnOnce(&Connection) -> rusqlite::Result<()>,
    ) -> Result<(), Error> {
        self.with(|open| {
            let mut connection = lock(&open.writer);
            let transaction = connection.transaction()?;
            write(&transaction)?;
            transaction.commit()?;
            committed(&connection)
        })
    }

    /// Fails if the index must not grow, because the keeper needs the remaining disk space.
    pub(super) fn check_space(&self) -> Result<(), Error> {
        match store::check_space(&self.directory) {
            Err(_) if !self.directory.exists() => Err(Error::Incomplete),
            checked => checked.map_err(|error| self.error(&error)),
        }
    }

    /// Fails with [`Error::Incomplete`] if the database has to be opened first.
    fn with<T>(&self, work: impl FnOnce(&Open) -> rusqlite::Result<T>) -> Result<T, Error> {
        let open = self.open.read().unwrap_or_else(PoisonError::into_inner);
        let inode = fs::metadata(self.directory.join(FILE)).ok().map(|file| file.ino());
        let is_usable = |open: &&Open| Some(open.inode) == inode && !open.is_damaged.load(Ordering::Relaxed);
        let open = open.as_ref().filter(is_usable).ok_or(Error::Incomplete)?;
        work(open).map_err(|error| {
            if !is_damage(&error) {
                return self.error(&error);
            }
            tracing::warn!(%error, "the archive's index is damaged");
            open.is_damaged.store(true, Ordering::Relaxed);
            Error::Incomplete
        })
    }

    /// Leaves an empty, private file. SQLite gives its other files the same permissions.
    fn clear(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        fs::set_permissions(&self.directory, Permissions::from_mode(0o700))?;
        for suffix in ["", "-wal", "-shm", "-journal"] {
            atomic_file::if_exists(fs::remove_file(self.directory.join(format!("{FILE}{suffix}"))))?;
        }
        OpenOptions::new().write(true).create_new(true).mode(0o600).open(self.directory.join(FILE)).map(drop)
    }

    fn error(&self, reason: &dyn std::fmt::Display) -> Error {
        Error::Database { directory: self.directory.clone(), reason: reason.to_string() }
    }
}

fn connect(path: &Path) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(path, flags)?;
    connection.set_prepared_statement_cache_capacity(48);
    connection.execute_batch(SETTINGS)?;
    Ok(connection)
}

/// Returns `None` if the file has another schema or identity.
fn reuse(path: &Path, identity: &str) -> rusqlite::Result<Option<Connection>> {
    let connection = match connect(path) {
        // SQLite has no specific code for a file format that it does not support.
        Err(error) if error.sqlite_error_code() == Some(rusqlite::ErrorCode::Unknown) => return Ok(None),
        connected => connected?,
    };
    if connection.pragma_query_value(None, "user_version", |row| row.get::<_, i64>(0))? != SCHEMA_VERSION
        || !connection.table_exists(None::<&str>, "identity")?
    {
        return Ok(None);
    }
    let stored: Option<String> =
        connection.query_row("SELECT name FROM identity", [], |row| row.get(0)).optional()?;
    Ok((stored.as_deref() == Some(identity)).then_some(connection))
}

fn create(path: &Path, identity: &str) -> rusqlite::Result<Connection> {
    let mut connection = connect(path)?;
    connection.execute_batch("PRAGMA auto_vacuum = FULL; PRAGMA journal_mode = WAL;")?;
    let transaction = connection.transaction()?;
    transaction.execute_batch(include_str!("schema.sql"))?;
    transaction.execute("INSERT INTO identity VALUES (?1)", [identity])?;
    transaction.pragma_update(None, "user_version", SCHEMA_VERSION)?;
    transaction.commit()?;
    Ok(connection)
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Converts a number to SQLite's signed type, and saturates.
pub(super) fn int(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Reads a column that [`int`] has written.
pub(super) fn uint(row: &Row<'_>, column: usize) -> rusqlite::Result<u64> {
    row.get::<_, i64>(column).map(|number| u64::try_from(number).unwrap_or(0))
}

/// Parses a text column. A failure means that the database is damaged.
pub(super) fn parsed<T>(row: &Row<'_>, column: usize, parse: fn(&str) -> Option<T>) -> rusqlite::Result<T> {
    row.get_ref(column)?.as_str().ok().and_then(parse).ok_or_else(|| invalid(column, Type::Text))
}

/// Decodes a binary column. A failure means that the database is damaged.
pub(super) fn decoded<T>(
    row: &Row<'_>,
    column: usize,
    decode: fn(&[u8]) -> Option<T>,
) -> rusqlite::Result<T> {
    row.get_ref(column)?.as_blob().ok().and_then(decode).ok_or_else(|| invalid(column, Type::Blob))
}

fn invalid(column: usize, expected: Type) -> rusqlite::Error {
    rusqlite::Error::FromSqlConversionFailure(column, expected, "invalid contents".into())
}

/// Runs a query, and returns all of its rows.
pub(super) fn select<T>(
    db: &Connection,
    sql: &str,
    params: &[&dyn rusqlite::ToSql],
    read: fn(&Row<'_>) -> rusqlite::Result<T>,
) -> rusqlite::Result<Vec<T>> {
    db.prepare_cached(sql)?.query_map(params, read)?.collect()
}

/// Runs a statement, and returns the number of rows that it has changed.
pub(super) fn execute(
    db: &Connection,
    sql: &str,
    params: &[&dyn rusqlite::ToSql],
) -> rusqlite::Result<usize> {
    db.prepare_cached(sql)?.execute(params)
}

/// Returns `true` if a query has a row.
pub(super) fn exists(db: &Connection, sql: &str, params: &[&dyn rusqlite::ToSql]) -> rusqlite::Result<bool> {
    db.prepare_cached(sql)?.exists(params)
}

/// Returns a task ID as it is stored.
pub(super) fn blob(task: proto::TaskId) -> [u8; 16] {
    task.as_u128().to_be_bytes()
}
