//! Primitives of the storage formats: variable-length numbers (7 bits per byte, lowest first; signed ones in zigzag
//! encoding), and strings and bytes with a length. Memory grows with the bytes read, so a corrupt length cannot exhaust it.

use std::io::{self, Read, Write};

use super::AclList;
use crate::wire::{Acl, Perms};

/// Error from reading a stored value.
#[derive(Debug)]
pub(super) enum ReadError {
    Io(io::Error),
    Corrupt(&'static str),
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::Corrupt("unexpected end of data"),
            _ => Self::Io(error),
        }
    }
}

/// Maps small numbers, positive or negative, to small unsigned numbers, whose encoding is short.
const fn zigzag(number: i64) -> u64 {
    (number << 1 ^ number >> 63).cast_unsigned()
}

/// Encoder for the formats of the log and of snapshots.
pub(super) struct Writer<W>(pub(super) W);

impl<W: Write> Writer<W> {
    pub(super) fn raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes)
    }

    pub(super) fn unsigned(&mut self, number: u64) -> io::Result<()> {
        self.number(number, false)
    }

    pub(super) fn signed(&mut self, number: i64) -> io::Result<()> {
        self.number(zigzag(number), false)
    }

    /// Writes a number with a flag. The flag makes the encoding one byte longer than necessary, so that release 1, which
    /// does not know the flag, still reads the same number.
    pub(super) fn marked(&mut self, number: i32, mark: bool) -> io::Result<()> {
        self.number(zigzag(number.into()), mark)
    }

    fn number(&mut self, mut number: u64, mark: bool) -> io::Result<()> {
        // Ten bytes hold any number; one more is for the mark, and is 0.
        let mut buffer = [0; 11];
        let mut len = 0;
        loop {
            let low = (number & 0x7f) as u8;
            number >>= 7;
            buffer[len] = if number == 0 && !mark { low } else { low | 0x80 };
            len += 1;
            if number == 0 {
                return self.0.write_all(&buffer[..len + usize::from(mark)]);
            }
        }
    }

    pub(super) fn count(&mut self, count: usize) -> io::Result<()> {
        self.unsigned(count as u64)
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.count(bytes.len())?;
        self.0.write_all(bytes)
    }

    pub(super) fn string(&mut self, string: &str) -> io::Result<()> {
        self.bytes(string.as_bytes())
    }

    /// Writes bytes that may be null: 0 for null, otherwise the length plus one and the bytes.
    pub(super) fn nullable(&mut self, bytes: Option<&[u8]>) -> io::Result<()> {
        let Some(bytes) = bytes else { return self.unsigned(0) };
        self.count(bytes.len() + 1)?;
        self.0.write_all(bytes)
    }

    pub(super) fn acl(&mut self, acl: &[Acl]) -> io::Result<()> {
        self.count(acl.len())?;
        for entry in acl {
            self.signed(entry.perms.0.into())?;
            self.string(&entry.scheme)?;
            // No stored ACL has a null id, because requests with one are rejected.
            self.string(entry.id.as_deref().unwrap_or_default())?;
        }
        Ok(())
    }
}

/// Decoder for the formats of the log and of snapshots.
pub(super) struct Reader<R>(pub(super) R);

impl<R: Read> Reader<R> {
    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], ReadError> {
        let mut bytes = [0; N];
        self.0.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    pub(super) fn byte(&mut self) -> Result<u8, ReadError> {
        let [byte] = self.array()?;
        Ok(byte)
    }

    pub(super) fn unsigned(&mut self) -> Result<u64, ReadError> {
        self.unsigned_marked().map(|(number, _)| number)
    }

    /// Reads an unsigned number and its flag, see [`Writer::marked`].
    fn unsigned_marked(&mut self) -> Result<(u64, bool), ReadError> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let low = u64::from(byte & 0x7f);
            if low << shift >> shift != low {
                break;
            }
            number |= low << shift;
            if byte & 0x80 == 0 {
                return Ok((number, byte == 0 && shift > 0));
            }
        }
        Err(ReadError::Corrupt("number out of range"))
    }

    pub(super) fn signed(&mut self) -> Result<i64, ReadError> {
        self.marked().map(|(number, _)| number)
    }

    /// Reads a signed number and its flag, see [`Writer::marked`].
    pub(super) fn marked(&mut self) -> Result<(i64, bool), ReadError> {
        let (number, mark) = self.unsigned_marked()?;
        Ok(((number >> 1).cast_signed() ^ -(number & 1).cast_signed(), mark))
    }

    pub(super) fn int(&mut self) -> Result<i32, ReadError> {
        self.int_marked().map(|(number, _)| number)
    }

    pub(super) fn int_marked(&mut self) -> Result<(i32, bool), ReadError> {
        let (number, mark) = self.marked()?;
        let number = i32::try_from(number).map_err(|_| ReadError::Corrupt("number out of range"))?;
        Ok((number, mark))
    }

    pub(super) fn bytes(&mut self) -> Result<Vec<u8>, ReadError> {
        let len = self.unsigned()?;
        self.exactly(len)
    }

    pub(super) fn string(&mut self) -> Result<String, ReadError> {
        String::from_utf8(self.bytes()?).map_err(|_| ReadError::Corrupt("invalid UTF-8 in a string"))
    }

    pub(super) fn nullable(&mut self) -> Result<Option<Vec<u8>>, ReadError> {
        match self.unsigned()? {
            0 => Ok(None),
            len => self.exactly(len - 1).map(Some),
        }
    }

    pub(super) fn acl(&mut self) -> Result<AclList, ReadError> {
        let mut acl = Vec::new();
        for _ in 0..self.unsigned()? {
            let perms = Perms(self.int()?);
            acl.push(Acl { perms, scheme: self.string()?, id: Some(self.string()?) });
        }
        Ok(AclList::from(acl))
    }

    fn exactly(&mut self, len: u64) -> Result<Vec<u8>, ReadError> {
        // Upper bound on the memory reserved before any of the bytes are read.
        const TRUSTED: u64 = 4096;
        let mut bytes = Vec::with_capacity(usize::try_from(len.min(TRUSTED)).unwrap_or(0));
        let read = self.0.by_ref().take(len).read_to_end(&mut bytes)?;
        if read as u64 == len { Ok(bytes) } else { Err(ReadError::Corrupt("unexpected end of data")) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn numbers_are_read_as_written(signed in any::<i64>(), unsigned in any::<u64>(), shift in 0_u32..64) {
            let (signed, unsigned) = (signed >> shift, unsigned >> shift);
            let mut writer = Writer(Vec::new());
            writer.signed(signed).unwrap();
            writer.unsigned(unsigned).unwrap();
            let mut reader = Reader(&writer.0[..]);
            prop_assert_eq!(reader.signed().unwrap(), signed);
            prop_assert_eq!(reader.unsigned().unwrap(), unsigned);
            prop_assert!(reader.0.is_empty());
        }

        #[test]
        fn a_mark_does_not_change_the_number(number in any::<i32>(), shift in 0_u32..32, mark: bool) {
            let number = number >> shift;
            let mut writer = Writer(Vec::new());
            writer.marked(number, mark).unwrap();
            prop_assert_eq!(Reader(&writer.0[..]).int_marked().unwrap(), (number, mark));
            prop_assert_eq!(released_unsigned(&writer.0), Some((zigzag(number.into()), writer.0.len())));
        }

        #[test]
        fn random_bytes_exhaust_no_memory(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            // Only this thread's allocations are counted, so concurrent tests have no effect.
            let allocated = allocation_counter::measure(|| {
                let _ = Reader(&bytes[..]).bytes();
                let _ = Reader(&bytes[..]).nullable();
                let _ = Reader(&bytes[..]).acl();
            });
            // Each call may reserve 4 KiB for one length that the input does not cover.
            prop_assert!(allocated.bytes_total <= 16 * 1024, "{} bytes", allocated.bytes_total);
        }
    }

    /// Decodes the leading number and its length as release 1 does, to check that it can still read new logs and images.
    fn released_unsigned(bytes: &[u8]) -> Option<(u64, usize)> {
        let mut number = 0;
        for (index, byte) in bytes.iter().take(10).enumerate() {
            let low = u64::from(byte & 0x7f);
            let shift = 7 * index;
            if low << shift >> shift != low {
                return None;
            }
            number |= low << shift;
            if byte & 0x80 == 0 {
                return Some((number, index + 1));
            }
        }
        None
    }

    #[test]
    fn a_length_beyond_the_end_is_an_error() {
        let mut writer = Writer(Vec::new());
        writer.unsigned(u64::MAX).unwrap();
        assert!(matches!(Reader(&writer.0[..]).bytes(), Err(ReadError::Corrupt("unexpected end of data"))));
        assert!(matches!(Reader(&[0xff; 11][..]).unsigned(), Err(ReadError::Corrupt("number out of range"))));
    }
}
