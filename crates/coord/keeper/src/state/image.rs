//! Copy-on-write images of the state, and their file format for snapshots.
//!
//! ```text
//! magic · version (1 byte) · last zxid
//! sessions: count · (id · timeout · password)*
//! znodes, parents before children, siblings sorted by name:
//!   name · data · acl · 3 zxids · 2 times · owner · 3 versions · number of children
//! end mark
//! acl: 0 · the list, or the number (from 1) of a list written earlier
//! owner: the session, or 0; a container has a mark, which release 1 ignores
//! ```

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read, Write};

use sha1::{Digest, Sha1};

use super::binary::{ReadError, Reader, Writer};
use super::data::Data;
use super::node::{Node, Owner};
use super::slab::{Slab, Slot};
use super::tree::{ROOT, Tree};
use super::{AclList, Session, State, path};

const MAGIC: &[u8; 8] = b"tkimage\n";
const END: &[u8; 4] = b"end\n";
/// Version of the format of stored images. Must be raised with every change to the format that earlier releases would
/// misread.
const VERSION: u8 = 1;
/// Typical size of a session, or of a znode without its name and data, in bytes.
const ENTRY_BYTES: u64 = 48;

/// Error from reading an image.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// An I/O operation failed.
    #[error("cannot read the image")]
    Io(#[source] io::Error),
    /// The data does not begin like an image.
    #[error("not a keeper state image")]
    NoImage,
    /// The image was written by a newer release.
    #[error("image format {found} was written by a newer release; this release supports format {VERSION}")]
    Version {
        /// Format version of the image.
        found: u8,
    },
    /// The data begins like an image, but is malformed.
    #[error("corrupt image: {0}")]
    Corrupt(&'static str),
}

impl From<ReadError> for ImageError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Io(error) => Self::Io(error),
            ReadError::Corrupt(what) => Self::Corrupt(what),
        }
    }
}

/// Copy-on-write image of the state after one transaction. Taking an image copies one pointer per 64 znodes, and the table
/// of sessions. While the image exists, the first change to a group of 64 znodes copies that group.
#[derive(Clone)]
pub struct Image {
    slab: Slab,
    sessions: BTreeMap<i64, Session>,
    last_zxid: i64,
}

impl fmt::Debug for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Image").field("last_zxid", &self.last_zxid).finish_non_exhaustive()
    }
}

impl State {
    /// Returns an image of the current state.
    #[must_use]
    pub fn image(&self) -> Image {
        // All other fields are derived from these.
        Image { slab: self.tree.slab().clone(), sessions: self.sessions.clone(), last_zxid: self.last_zxid }
    }

    /// Returns an estimate of the bytes that [`Image::write_to`] would write.
    #[must_use]
    pub fn image_bytes(&self) -> u64 {
        self.tree.size().unsigned_abs() + (self.tree.len() + self.sessions.len()) as u64 * ENTRY_BYTES
    }

    /// Reads a state that [`Image::write_to`] has written, and nothing beyond it. Reads in small pieces, so pass a buffered
    /// reader.
    ///
    /// # Errors
    /// [`ImageError`] if reading fails, or the data is not a valid image.
    pub fn read_from(input: impl Read) -> Result<Self, ImageError> {
        let mut input = Reader(input);
        if input.array()? != *MAGIC {
            return Err(ImageError::NoImage);
        }
        let version = input.byte()?;
        if version != VERSION {
            return Err(ImageError::Version { found: version });
        }
        let last_zxid = input.signed()?;
        let mut sessions = BTreeMap::new();
        for _ in 0..input.unsigned()? {
            let id = input.signed()?;
            sessions.insert(id, Session { timeout_ms: input.int()?, password: input.array()? });
        }
        let tree = read_tree(&mut input)?;
        if input.array()? != *END {
            return Err(ImageError::Corrupt("missing end marker"));
        }
        Ok(Self { tree, sessions, last_zxid })
    }

    /// Returns a hash of the durable state. Equal states have equal hashes.
    #[must_use]
    pub fn fingerprint(&self) -> [u8; 20] {
        struct Hash(Sha1);
        impl Write for Hash {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                self.0.update(bytes);
                Ok(bytes.len())
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let mut hash = Hash(Sha1::new());
        self.image().write_to(&mut hash).expect("hashing does not fail");
        hash.0.finalize().into()
    }
}

impl Image {
    /// Version of the format that [`write_to`](Self::write_to) writes.
    pub const VERSION: u8 = VERSION;

    /// Returns the zxid of the last transaction in the image.
    #[must_use]
    pub const fn last_zxid(&self) -> i64 {
        self.last_zxid
    }

    /// Writes the image. Writes in small pieces, so pass a buffered writer.
    ///
    /// # Errors
    /// Any error of the writer.
    pub fn write_to(&self, out: impl Write) -> io::Result<()> {
        let mut out = Writer(out);
        out.raw(MAGIC)?;
        out.raw(&[VERSION])?;
        out.signed(self.last_zxid)?;
        out.count(self.sessions.len())?;
        for (id, session) in &self.sessions {
            out.signed(*id)?;
            out.signed(session.timeout_ms.into())?;
            out.raw(&session.password)?;
        }
        let mut acls = BTreeMap::new();
        let root = self.slab.get(ROOT);
        write_node("", root, &mut acls, &mut out)?;
        // Iterators over the children not written yet, from the root down to the current znode. An explicit stack, because
        // a path can have half a million components.
        let mut open = vec![root.children()];
        while let Some(children) = open.last_mut() {
            let Some((name, slot)) = children.next() else {
                open.pop();
                continue;
            };
            let node = self.slab.get(slot);
            write_node(name, node, &mut acls, &mut out)?;
            if node.children.is_some() {
                open.push(node.children());
            }
        }
        out.raw(END)
    }
}

fn write_node<'a>(
    name: &str,
    node: &'a Node,
    acls: &mut BTreeMap<&'a AclList, u64>,
    out: &mut Writer<impl Write>,
) -> io::Result<()> {
    out.string(name)?;
    out.nullable(node.bytes().as_deref())?;
    if let Some(number) = acls.get(&node.acl) {
        out.unsigned(*number)?;
    } else {
        acls.insert(&node.acl, acls.len() as u64 + 1);
        out.unsigned(0)?;
        out.acl(&node.acl)?;
    }
    for number in [node.czxid, node.mzxid, node.pzxid, node.ctime, node.mtime] {
        out.signed(number)?;
    }
    match node.owner.as_session() {
        Some(session) => out.signed(session)?,
        None => out.marked(0, node.owner.is_container())?,
    }
    for number in [node.version, node.cversion, node.aversion] {
        out.signed(number.into())?;
    }
    out.count(node.child_count())
}

/// A znode that has been read, and whose children are read next.
struct Open {
    slot: Slot,
    /// Length of the znode's path; 0 for the root.
    path_len: usize,
    children_left: u64,
    /// Name of the last child read. The next name must be greater, because children are stored in order.
    last_name: String,
}

fn read_tree(input: &mut Reader<impl Read>) -> Result<Tree, ReadError> {
    let mut acls = Vec::new();
    let (name, root, children_left) = read_node(&mut acls, input)?;
    if !name.is_empty() {
        return Err(ReadError::Corrupt("the root znode has a non-empty name"));
    }
    let mut tree = Tree::with_root(root);
    let mut path = String::new();
    let mut open = vec![Open { slot: ROOT, path_len: 0, children_left, last_name: String::new() }];
    while let Some(parent) = open.last_mut() {
        if parent.children_left == 0 {
            open.pop();
            continue;
        }
        parent.children_left -= 1;
        let (name, node, children_left) = read_node(&mut acls, input)?;
        // This also rejects an empty first name.
        if name <= parent.last_name {
            return Err(ReadError::Corrupt("znode names are not sorted"));
        }
        path.truncate(parent.path_len);
        path.push('/');
        path.push_str(&name);
        if name.contains('/') || !path::is_valid(&path[parent.path_len..]) {
            return Err(ReadError::Corrupt("invalid znode name"));
        }
        parent.last_name = name;
        if node.owner.as_session().is_some() && children_left > 0 {
            return Err(ReadError::Corrupt("an ephemeral znode has children"));
        }
        let slot = tree.add(parent.slot, &path, node);
        if children_left > 0 {
            open.push(Open { slot, path_len: path.len(), children_left, last_name: String::new() });
        }
    }
    Ok(tree)
}

fn read_node(
    acls: &mut Vec<AclList>,
    input: &mut Reader<impl Read>,
) -> Result<(String, Node, u64), ReadError> {
    let name = input.string()?;
    let data = input.nullable()?.as_deref().map(Data::new);
    let acl = match input.unsigned()? {
        0 => {
            let acl = input.acl()?;
            acls.push(acl.clone());
            acl
        }
        number => {
            let index = usize::try_from(number - 1).unwrap_or(usize::MAX);
            acls.get(index).ok_or(ReadError::Corrupt("reference to an undefined ACL"))?.clone()
        }
    };
    let node = Node {
        data,
        acl,
        children: None,
        czxid: input.signed()?,
        mzxid: input.signed()?,
        pzxid: input.signed()?,
        ctime: input.signed()?,
        mtime: input.signed()?,
        owner: match input.marked()? {
            (0, true) => Owner::CHILDREN,
            (session, _) => Owner::session(session),
        },
        version: input.int()?,
        cversion: input.int()?,
        aversion: input.int()?,
    };
    Ok((name, node, input.unsigned()?))
}
