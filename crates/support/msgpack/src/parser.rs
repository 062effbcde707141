//! Splits MessagePack into tokens. Nothing here depends on the decoded type.

use rmp::Marker;
use serde::de::{Error as _, Expected, Unexpected};

use crate::Error;

/// A scalar, or the header of a collection with its number of elements or entries.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Token<'de> {
    Nil,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    /// Text that has not been validated as UTF-8.
    Text(&'de [u8]),
    Binary(&'de [u8]),
    Array(usize),
    Map(usize),
    Extension,
}

impl Token<'_> {
    #[cold]
    pub(crate) fn mismatch(self, expected: &dyn Expected) -> Error {
        let found = match self {
            Self::Nil => Unexpected::Unit,
            Self::Bool(value) => Unexpected::Bool(value),
            Self::Unsigned(value) => Unexpected::Unsigned(value),
            Self::Signed(value) => Unexpected::Signed(value),
            Self::Float(value) => Unexpected::Float(value),
            Self::Text(_) => Unexpected::Other("string"),
            Self::Binary(bytes) => Unexpected::Bytes(bytes),
            Self::Array(_) => Unexpected::Seq,
            Self::Map(_) => Unexpected::Map,
            Self::Extension => Unexpected::Other("extension"),
        };
        Error::invalid_type(found, expected)
    }
}

/// The name or the position of a field or a variant.
pub(crate) enum Identifier<'de> {
    Name(&'de str),
    Index(u64),
}

/// A position in MessagePack input. A mutable reference to it is a [`serde::Deserializer`].
#[derive(Clone, Debug)]
pub struct Decoder<'de> {
    rest: &'de [u8],
    /// The depth, relative to the current collection, at which the input is rejected.
    depth_left: usize,
    /// The unread part of a binary that is decoded as a sequence of numbers. It precedes `rest`.
    binary: &'de [u8],
}

/// The unread elements or entries of a collection.
pub(crate) struct Items<'a, 'de> {
    pub(crate) decoder: &'a mut Decoder<'de>,
    pub(crate) left: usize,
    pub(crate) is_map: bool,
}

impl Items<'_, '_> {
    /// Counts one item as read. Returns false at the end of the collection.
    #[inline]
    pub(crate) const fn advance(&mut self) -> bool {
        let has_item = self.left > 0;
        self.left = self.left.saturating_sub(1);
        has_item
    }

    /// Leaves the collection, which must have been read completely.
    pub(crate) fn close(self) -> Result<(), Error> {
        if self.left > 0 {
            return Err(Error::custom(format_args!("a collection has {} excess items", self.left)));
        }
        self.decoder.depth_left += 1;
        Ok(())
    }
}

impl<'de> Decoder<'de> {
    /// Creates a decoder that rejects collections that are nested `depth_max` levels deep.
    pub const fn new(bytes: &'de [u8], depth_max: usize) -> Self {
        Self { rest: bytes, depth_left: depth_max, binary: &[] }
    }

    pub(crate) fn token(&mut self) -> Result<Token<'de>, Error> {
        if let Some(&byte) = self.binary.split_off_first() {
            return Ok(Token::Unsigned(byte.into()));
        }
        let [marker] = self.fixed()?;
        Ok(match Marker::from_u8(marker) {
            Marker::Null => Token::Nil,
            Marker::False => Token::Bool(false),
            Marker::True => Token::Bool(true),
            Marker::FixPos(value) => Token::Unsigned(value.into()),
            Marker::U8 => Token::Unsigned(u8::from_be_bytes(self.fixed()?).into()),
            Marker::U16 => Token::Unsigned(u16::from_be_bytes(self.fixed()?).into()),
            Marker::U32 => Token::Unsigned(u32::from_be_bytes(self.fixed()?).into()),
            Marker::U64 => Token::Unsigned(u64::from_be_bytes(self.fixed()?)),
            Marker::FixNeg(value) => Token::Signed(value.into()),
            Marker::I8 => Token::Signed(i8::from_be_bytes(self.fixed()?).into()),
            Marker::I16 => Token::Signed(i16::from_be_bytes(self.fixed()?).into()),
            Marker::I32 => Token::Signed(i32::from_be_bytes(self.fixed()?).into()),
            Marker::I64 => Token::Signed(i64::from_be_bytes(self.fixed()?)),
            Marker::F32 => Token::Float(f32::from_be_bytes(self.fixed()?).into()),
            Marker::F64 => Token::Float(f64::from_be_bytes(self.fixed()?)),
            Marker::FixStr(length) => Token::Text(self.take(length.into())?),
            Marker::Str8 => Token::Text(self.prefixed(1)?),
            Marker::Str16 => Token::Text(self.prefixed(2)?),
            Marker::Str32 => Token::Text(self.prefixed(4)?),
            Marker::Bin8 => Token::Binary(self.prefixed(1)?),
            Marker::Bin16 => Token::Binary(self.prefixed(2)?),
            Marker::Bin32 => Token::Binary(self.prefixed(4)?),
            Marker::FixArray(length) => Token::Array(length.into()),
            Marker::Array16 => Token::Array(self.length(2)?),
            Marker::Array32 => Token::Array(self.length(4)?),
            Marker::FixMap(length) => Token::Map(length.into()),
            Marker::Map16 => Token::Map(self.length(2)?),
            Marker::Map32 => Token::Map(self.length(4)?),
            Marker::FixExt1 => self.extension(1)?,
            Marker::FixExt2 => self.extension(2)?,
            Marker::FixExt4 => self.extension(4)?,
            Marker::FixExt8 => self.extension(8)?,
            Marker::FixExt16 => self.extension(16)?,
            Marker::Ext8 => self.length(1).and_then(|length| self.extension(length))?,
            Marker::Ext16 => self.length(2).and_then(|length| self.extension(length))?,
            Marker::Ext32 => self.length(4).and_then(|length| self.extension(length))?,
            Marker::Reserved => return Err(Error::custom("the input contains the reserved marker 0xc1")),
        })
    }

    /// Consumes the next value if it is nil.
    pub(crate) fn take_nil(&mut self) -> Result<bool, Error> {
        self.reject_byte()?;
        let is_nil = self.rest.first() == Some(&Marker::Null.to_u8());
        if is_nil {
            self.rest.split_off_first();
        }
        Ok(is_nil)
    }

    pub(crate) fn identifier(&mut self) -> Result<Identifier<'de>, Error> {
        match self.token()? {
            Token::Text(name) | Token::Binary(name) => {
                str::from_utf8(name).map(Identifier::Name).map_err(Error::custom)
            }
            Token::Unsigned(index) => Ok(Identifier::Index(index)),
            token => Err(token.mismatch(&"the name of a field or a variant")),
        }
    }

    /// Reads a 128-bit integer, which `rmp_serde` writes as 16 bytes.
    pub(crate) fn wide_integer(&mut self) -> Result<i128, Error> {
        match self.token()? {
            Token::Unsigned(value) => Ok(value.into()),
            Token::Signed(value) => Ok(value.into()),
            Token::Binary(bytes) => bytes.try_into().map(i128::from_be_bytes).map_err(Error::custom),
            token => Err(token.mismatch(&"a 128-bit integer")),
        }
    }

    /// Enters the collection that is the next value.
    pub(crate) fn collection(&mut self) -> Result<Items<'_, 'de>, Error> {
        let token = self.token()?;
        self.enter(token)
    }

    /// Enters the collection that `token` starts.
    pub(crate) fn enter(&mut self, token: Token<'de>) -> Result<Items<'_, 'de>, Error> {
        let left = match token {
            Token::Array(length) | Token::Map(length) => length,
            Token::Binary(bytes) => {
                self.binary = bytes;
                bytes.len()
            }
            _ => return Err(token.mismatch(&"an array or a map")),
        };
        if self.depth_left <= 1 {
            return Err(Error::custom("the value is nested too deeply"));
        }
        self.depth_left -= 1;
        Ok(Items { decoder: self, left, is_map: matches!(token, Token::Map(_)) })
    }

    /// Enters an enum, which is either a map from its variant to its content, or only the variant. The result
    /// has the content as its one item, or no item.
    pub(crate) fn variant(&mut self) -> Result<Items<'_, 'de>, Error> {
        self.reject_byte()?;
        match self.clone().token()? {
            Token::Map(1) => self.collection(),
            _ => self.enter(Token::Map(0)),
        }
    }

    /// Fails if the next value is a byte of a binary, which can only be a plain number. Limits on the number of
    /// values count a binary as one.
    pub(crate) fn reject_byte(&self) -> Result<(), Error> {
        if self.binary.is_empty() { Ok(()) } else { Err(Token::Binary(self.binary).mismatch(&"an array")) }
    }

    /// Skips the next value.
    pub(crate) fn skip(&mut self) -> Result<(), Error> {
        let token @ (Token::Array(_) | Token::Map(_)) = self.token()? else { return Ok(()) };
        let mut items = self.enter(token)?;
        while items.advance() {
            items.decoder.skip()?;
            if items.is_map {
                items.decoder.skip()?;
            }
        }
        items.close()
    }

    fn take(&mut self, length: usize) -> Result<&'de [u8], Error> {
        let (taken, rest) = self.rest.split_at_checked(length).ok_or_else(incomplete)?;
        self.rest = rest;
        Ok(taken)
    }

    fn fixed<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let (taken, rest) = self.rest.split_first_chunk().ok_or_else(incomplete)?;
        self.rest = rest;
        Ok(*taken)
    }

    /// Reads a big-endian length of `width` bytes. Every item takes at least one byte, so a length beyond the
    /// end of the input is rejected before a visitor allocates memory for it.
    fn length(&mut self, width: usize) -> Result<usize, Error> {
        let length = self.take(width)?.iter().fold(0, |length, &byte| length << 8 | usize::from(byte));
        if length > self.rest.len() { Err(incomplete()) } else { Ok(length) }
    }

    /// Reads a length of `width` bytes, and then that many bytes.
    fn prefixed(&mut self, width: usize) -> Result<&'de [u8], Error> {
        let length = self.length(width)?;
        self.take(length)
    }

    /// Skips the type and the `length` bytes of an extension.
    fn extension(&mut self, length: usize) -> Result<Token<'de>, Error> {
        self.take(1 + length).map(|_| Token::Extension)
    }
}

#[cold]
fn incomplete() -> Error {
    Error::custom("unexpected end of input")
}
