//! Encoding of transactions. The log adds length and checksum.
//!
//! ```text
//! version (1 byte) · zxid · time · session · cxid · kind (1 byte) · body
//! ```
//!
//! The creation of a container is encoded like that of a persistent znode, with a mark on the last number (`parent_cversion`).
//! Release 1 ignores the mark, so it can read the log and treats the container as a persistent znode.

use std::io;

use bytes::Bytes;

use super::binary::{ReadError, Reader, Writer};
use super::{Edit, NodeKind, Txn, TxnBody};
use crate::wire::Code;

/// Version of the format of stored transactions. Must be raised with every change to the format that earlier releases would
/// misread.
const VERSION: u8 = 1;

const CREATE_SESSION: u8 = 1;
const CLOSE_SESSION: u8 = 2;
const ERROR: u8 = 3;
const EDITS: u8 = 4;

const CREATE: u8 = 1;
const CREATE_EPHEMERAL: u8 = 2;
const DELETE: u8 = 3;
const SET_DATA: u8 = 4;
const SET_ACL: u8 = 5;

/// Error from decoding a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TxnError {
    /// The transaction was written by a newer release.
    #[error(
        "transaction format {found} was written by a newer release; this release supports format \
         {VERSION}"
    )]
    Version {
        /// Format version of the transaction.
        found: u8,
    },
    /// The bytes are not a valid transaction.
    #[error("corrupt transaction: {0}")]
    Corrupt(&'static str),
}

impl From<ReadError> for TxnError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Io(_) => Self::Corrupt("read error"),
            ReadError::Corrupt(what) => Self::Corrupt(what),
        }
    }
}

impl Txn {
    /// Version of the format that [`encode`](Self::encode) writes.
    pub const VERSION: u8 = VERSION;

    /// Appends the encoded transaction.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.write_to(&mut Writer(out)).expect("writing to memory does not fail");
    }

    fn write_to(&self, out: &mut Writer<&mut Vec<u8>>) -> io::Result<()> {
        out.raw(&[VERSION])?;
        out.signed(self.zxid)?;
        out.signed(self.time_ms)?;
        out.signed(self.session)?;
        out.signed(self.cxid.into())?;
        match &self.body {
            TxnBody::CreateSession { timeout_ms, password } => {
                out.raw(&[CREATE_SESSION])?;
                out.signed((*timeout_ms).into())?;
                out.raw(password)
            }
            TxnBody::CloseSession { paths } => {
                out.raw(&[CLOSE_SESSION])?;
                out.count(paths.len())?;
                paths.iter().try_for_each(|path| out.string(path))
            }
            TxnBody::Error { code } => {
                out.raw(&[ERROR])?;
                out.signed(code.number().into())
            }
            TxnBody::Edits(edits) => {
                out.raw(&[EDITS])?;
                out.count(edits.len())?;
                edits.iter().try_for_each(|edit| write_edit(edit, out))
            }
        }
    }

    /// Decodes a transaction.
    ///
    /// # Errors
    /// [`TxnError`] if the bytes are malformed, have another version, or continue after the transaction.
    pub fn decode(bytes: &[u8]) -> Result<Self, TxnError> {
        let mut input = Reader(bytes);
        let version = input.byte()?;
        if version != VERSION {
            return Err(TxnError::Version { found: version });
        }
        let txn = Self {
            zxid: input.signed()?,
            time_ms: input.signed()?,
            session: input.signed()?,
            cxid: input.int()?,
            body: read_body(&mut input)?,
        };
        if input.0.is_empty() { Ok(txn) } else { Err(TxnError::Corrupt("trailing data")) }
    }
}

fn write_edit(edit: &Edit, out: &mut Writer<&mut Vec<u8>>) -> io::Result<()> {
    let kind = match edit {
        Edit::Create { kind: NodeKind::Ephemeral, .. } => CREATE_EPHEMERAL,
        Edit::Create { kind: NodeKind::Persistent | NodeKind::Container, .. } => CREATE,
        Edit::Delete { .. } => DELETE,
        Edit::SetData { .. } => SET_DATA,
        Edit::SetAcl { .. } => SET_ACL,
    };
    out.raw(&[kind])?;
    out.string(edit.path())?;
    match edit {
        Edit::Create { data, acl, kind, parent_cversion, .. } => {
            out.nullable(data.as_deref())?;
            out.acl(acl)?;
            out.marked(*parent_cversion, *kind == NodeKind::Container)
        }
        Edit::Delete { .. } => Ok(()),
        Edit::SetData { data, version, .. } => {
            out.nullable(data.as_deref())?;
            out.signed((*version).into())
        }
        Edit::SetAcl { acl, version, .. } => {
            out.acl(acl)?;
            out.signed((*version).into())
        }
    }
}

fn read_body(input: &mut Reader<&[u8]>) -> Result<TxnBody, ReadError> {
    match input.byte()? {
        CREATE_SESSION => Ok(TxnBody::CreateSession { timeout_ms: input.int()?, password: input.array()? }),
        CLOSE_SESSION => {
            let paths = (0..input.unsigned()?).map(|_| input.string()).collect::<Result<_, _>>()?;
            Ok(TxnBody::CloseSession { paths })
        }
        ERROR => {
            let code = Code::try_from(input.int()?).map_err(|_| ReadError::Corrupt("unknown error code"))?;
            Ok(TxnBody::Error { code })
        }
        EDITS => {
            let edits = (0..input.unsigned()?).map(|_| read_edit(input)).collect::<Result<_, _>>()?;
            Ok(TxnBody::Edits(edits))
        }
        _ => Err(ReadError::Corrupt("unknown transaction type")),
    }
}

fn read_edit(input: &mut Reader<&[u8]>) -> Result<Edit, ReadError> {
    let kind = input.byte()?;
    let path = input.string()?;
    match kind {
        CREATE | CREATE_EPHEMERAL => {
            let data = input.nullable()?.map(Bytes::from);
            let acl = input.acl()?;
            let (parent_cversion, mark) = input.int_marked()?;
            let kind = match (kind, mark) {
                (CREATE_EPHEMERAL, _) => NodeKind::Ephemeral,
                (_, true) => NodeKind::Container,
                (_, false) => NodeKind::Persistent,
            };
            Ok(Edit::Create { path, data, acl, kind, parent_cversion })
        }
        DELETE => Ok(Edit::Delete { path }),
        SET_DATA => {
            Ok(Edit::SetData { path, data: input.nullable()?.map(Bytes::from), version: input.int()? })
        }
        SET_ACL => Ok(Edit::SetAcl { path, acl: input.acl()?, version: input.int()? }),
        _ => Err(ReadError::Corrupt("unknown edit type")),
    }
}
