//! Format of a snapshot file.
//!
//! ```text
//! taskd snapshot 1\n
//! {"saved_ms":…,"by":…,"root":…,"cluster":…,"epoch":…}\n
//! {"path":"tasks/log-0000000041","bytes":1234}\n  1234 bytes  \n        once per node, parents first
//! {"nodes":42,"sha256":"…"}\n                                            of every byte before this line
//! ```
//!
//! The text header lets `head`, `less` and short scripts read the origin. The checksum reveals a truncated or changed file
//! before it is used.

use std::io::{self, BufRead, Read as _};

use proto::ClusterId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// First line of a snapshot file, with the number of the file's format.
const MAGIC: &[u8] = b"taskd snapshot 1\n";

/// Beginning of the first line of a snapshot file, whatever its format.
const ANY: &[u8] = b"taskd snapshot ";

/// Number of the file format that this release writes.
pub(super) const FORMAT: u32 = 1;

/// Upper bound on the content of one ZooKeeper node, in bytes. This is ZooKeeper's own default.
const NODE_BYTES_MAX: usize = 1 << 20;

/// Upper bound on a file, in bytes: 16 times the default size of the task log. ZooKeeper holds all of it in memory, and so does a
/// restore.
const FILE_BYTES_MAX: u64 = 4 << 30;

/// Upper bound on the ZooKeeper nodes in a file. Each one costs memory even if it is empty.
const NODES_MAX: usize = 4_000_000;

/// Upper bound on a line of JSON, in bytes. The longest value in one is a path.
const LINE_BYTES_MAX: u64 = 16 << 10;

/// Origin of a snapshot: when, by which release and from which cluster it was saved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Header {
    /// Time at which the save began, in milliseconds since 1970.
    pub(super) saved_ms: u64,
    /// Release that wrote the file.
    pub(super) by: String,
    /// Root path of the saved cluster.
    pub(super) root: String,
    pub(super) cluster: ClusterId,
    pub(super) epoch: u64,
}

/// Copy of a ZooKeeper node, with its path below the root.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Copy {
    pub(super) path: String,
    pub(super) data: Vec<u8>,
}

impl Copy {
    /// Returns the node of the task log's segment with this number.
    pub(super) fn segment(sequence: u64, bytes: &[u8]) -> Self {
        Self { path: format!("tasks/log-{sequence:010}"), data: bytes.to_vec() }
    }
}

/// The contents of a snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Snapshot {
    pub(super) header: Header,
    /// Copied ZooKeeper nodes, parents first.
    pub(super) nodes: Vec<Copy>,
}

#[derive(Serialize, Deserialize)]
struct NodeLine {
    path: String,
    bytes: usize,
}

#[derive(Serialize, Deserialize)]
struct LastLine {
    nodes: usize,
    sha256: String,
}

/// Reasons why a file is not a snapshot that this release can read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unusable {
    #[error("not a taskd snapshot")]
    Foreign,
    #[error("unsupported snapshot format: use the release that wrote the file, or a later one")]
    Newer,
    #[error("the file is truncated or corrupted: {0}")]
    Damaged(String),
    #[error("the file was {0}: use the unmodified output of `taskd snapshot save`")]
    Converted(&'static str),
    #[error("the snapshot exceeds the limit of {} GiB or {NODES_MAX} ZooKeeper nodes", FILE_BYTES_MAX >> 30)]
    TooLarge,
    #[error("{0}")]
    Unreadable(String),
}

impl From<io::Error> for Unusable {
    fn from(error: io::Error) -> Self {
        Self::Unreadable(error.to_string())
    }
}

/// Checks the size of a file and the number of its nodes.
pub(super) const fn check_size(bytes: u64, nodes: usize) -> Result<(), Unusable> {
    if bytes > FILE_BYTES_MAX || nodes > NODES_MAX { Err(Unusable::TooLarge) } else { Ok(()) }
}

impl Snapshot {
    /// Returns the bytes of the snapshot's file.
    pub(super) fn encode(&self) -> serde_json::Result<Vec<u8>> {
        let mut file = MAGIC.to_vec();
        line(&mut file, &self.header)?;
        for node in &self.nodes {
            line(&mut file, &NodeLine { path: node.path.clone(), bytes: node.data.len() })?;
            file.extend_from_slice(&node.data);
            file.push(b'\n');
        }
        let sha256 = text::hex(&Sha256::digest(&file));
        line(&mut file, &LastLine { nodes: self.nodes.len(), sha256 })?;
        Ok(file)
    }

    /// Reads a snapshot's file and checks its checksum. Stops at the first error. Also returns the size of the file, in bytes.
    pub(super) fn decode(from: impl BufRead) -> Result<(Self, u64), Unusable> {
        let mut file = Reader { from, bytes: 0, hash: Sha256::new() };
        check_magic(&file.line()?)?;
        let header = parse(&file.line()?)?;
        let mut nodes = Vec::new();
        loop {
            let before = file.hash.clone();
            let line = file.line()?;
            let Ok(NodeLine { path, bytes }) = parse(&line) else {
                let last: LastLine = parse(&line)?;
                if text::hex(&before.finalize()) != last.sha256 {
                    return Err(damaged("checksum mismatch"));
                }
                if last.nodes != nodes.len() || !file.from.fill_buf()?.is_empty() {
                    return Err(damaged("the contents do not match the node count in the last line"));
                }
                return Ok((Self { header, nodes }, file.bytes));
            };
            let invalid = || damaged(&format!("invalid node {path:?}"));
            if bytes > NODE_BYTES_MAX || path.split('/').any(|name| matches!(name, "" | "." | "..")) {
                return Err(invalid());
            }
            let mut data = file.exactly(bytes + 1)?;
            if data.pop() != Some(b'\n') {
                return Err(invalid());
            }
            nodes.push(Copy { path, data });
            check_size(file.bytes, nodes.len())?;
        }
    }

    pub(super) fn get(&self, path: &str) -> Option<&[u8]> {
        self.nodes.iter().find(|node| node.path == path).map(|node| node.data.as_slice())
    }

    /// Returns names and contents of the direct children of `dir`.
    pub(super) fn children<'a>(&'a self, dir: &'a str) -> impl Iterator<Item = (&'a str, &'a [u8])> {
        self.nodes.iter().filter_map(move |node| {
            let name = node.path.strip_prefix(dir)?.strip_prefix('/')?;
            (!name.contains('/')).then_some((name, node.data.as_slice()))
        })
    }
}

fn line<T: Serialize>(file: &mut Vec<u8>, value: &T) -> serde_json::Result<()> {
    serde_json::to_writer(&mut *file, value)?;
    file.push(b'\n');
    Ok(())
}

/// A file that is being read, with the size and the checksum of what was read so far.
struct Reader<R> {
    from: R,
    bytes: u64,
    hash: Sha256,
}

impl<R: BufRead> Reader<R> {
    /// Reads a line including its line feed, which is missing if the line is truncated or too long.
    fn line(&mut self) -> Result<Vec<u8>, Unusable> {
        let mut line = Vec::new();
        self.from.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
        Ok(self.count(line))
    }

    fn exactly(&mut self, bytes: usize) -> Result<Vec<u8>, Unusable> {
        let mut data = vec![0; bytes];
        match self.from.read_exact(&mut data) {
            Ok(()) => Ok(self.count(data)),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(damaged("unexpected end of file inside a node"))
            }
            Err(error) => Err(error.into()),
        }
    }

    fn count(&mut self, read: Vec<u8>) -> Vec<u8> {
        self.bytes += read.len() as u64;
        self.hash.update(&read);
        read
    }
}

/// Checks the first line of a file.
fn check_magic(line: &[u8]) -> Result<(), Unusable> {
    Err(match line {
        MAGIC => return Ok(()),
        [0x1F, 0x8B, ..] => Unusable::Converted("compressed with gzip"),
        [0xFF, 0xFE, b't', ..] | [0xFE, 0xFF, 0, b't', ..] => Unusable::Converted("saved as UTF-16 text"),
        [0xEF, 0xBB, 0xBF, rest @ ..] if rest.starts_with(ANY) => {
            Unusable::Converted("saved as text, with a byte order mark")
        }
        _ if !line.starts_with(ANY) => Unusable::Foreign,
        [.., b'\r', b'\n'] => Unusable::Converted("copied as text, with CRLF line endings"),
        _ => Unusable::Newer,
    })
}

fn parse<T: DeserializeOwned>(line: &[u8]) -> Result<T, Unusable> {
    let line = line.strip_suffix(b"\n").ok_or_else(|| damaged("missing or unterminated line"))?;
    serde_json::from_slice(line).map_err(|error| damaged(&error.to_string()))
}

fn damaged(what: &str) -> Unusable {
    Unusable::Damaged(text::excerpt(what, 200))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot() -> Snapshot {
        let copy = |path: &str, data: &[u8]| Copy { path: path.to_owned(), data: data.to_vec() };
        Snapshot {
            header: Header {
                saved_ms: 5,
                by: "0.1.0".to_owned(),
                root: "/taskd".to_owned(),
                cluster: ClusterId::from_u128(7),
                epoch: 3,
            },
            nodes: vec![
                copy("cluster", b"{}"),
                copy("tasks", b""),
                copy("tasks/log-0000000001", b"TLOG\n\n{}\n\0\xff"),
            ],
        }
    }

    #[test]
    fn what_is_written_is_read() {
        let file = snapshot().encode().expect("encodes");
        assert_eq!(Snapshot::decode(&file[..]), Ok((snapshot(), file.len() as u64)));
        assert!(file.starts_with(b"taskd snapshot 1\n{\"saved_ms\":5,"));
        let names: Vec<_> = snapshot().children("tasks").map(|(name, _)| name.to_owned()).collect();
        assert_eq!(names, ["log-0000000001"]);
    }

    #[test]
    fn every_cut_and_every_changed_byte_is_noticed() {
        let file = snapshot().encode().expect("encodes");
        for end in 0..file.len() {
            assert!(Snapshot::decode(&file[..end]).is_err(), "cut at {end}");
        }
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert!(Snapshot::decode(&changed[..]).is_err(), "changed at {at}");
        }
        assert_eq!(Snapshot::decode(&b"taskd snapshot 2\n"[..]), Err(Unusable::Newer));
        assert_eq!(Snapshot::decode(&b"\x7fELF"[..]), Err(Unusable::Foreign));
    }

    #[test]
    fn endless_and_converted_files_are_rejected_at_their_first_error() {
        let file = snapshot().encode().expect("encodes");
        for (start, expected) in [
            (&b""[..], "not a taskd snapshot"),
            (MAGIC, "unterminated line"),
            (&file, "do not match the node count"),
            (b"taskd snapshot 1\r\n", "CRLF"),
            (b"\xEF\xBB\xBFtaskd snapshot 1\n", "byte order mark"),
            (b"\xFF\xFEt\0", "UTF-16"),
            (b"\x1F\x8B", "gzip"),
        ] {
            let error = Snapshot::decode(io::BufReader::new(start.chain(io::repeat(0)))).unwrap_err();
            assert!(error.to_string().contains(expected), "{error} should contain {expected:?}");
        }
    }
}
