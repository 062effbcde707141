//! Reading of text files with a size limit.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use thiserror::Error;

use crate::{Encoding, NotText, decode};

/// Error for a file that cannot be read as text.
#[derive(Debug, Error)]
pub enum Unreadable {
    /// The system could not read the file.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is larger than this limit, in bytes.
    #[error("the file exceeds the limit of {0} bytes")]
    TooLarge(usize),
    /// The file is not text, or its encoding cannot be determined with certainty.
    #[error(transparent)]
    NotText(#[from] NotText),
    /// The file is text in this encoding instead of UTF-8. It has to be converted, because other programs that read the file
    /// expect UTF-8.
    #[error("the file is encoded as {0}: save it as UTF-8, or convert it with iconv -f UTF-16 -t UTF-8")]
    Encoding(Encoding),
}

/// Reads the UTF-8 file at `path` and removes a byte order mark. Pipes work too.
///
/// # Errors
/// Fails if the file cannot be read, has more than `bytes_max` bytes, or is not UTF-8.
pub fn read_utf8(path: &Path, bytes_max: usize) -> Result<String, Unreadable> {
    let limit = u64::try_from(bytes_max).unwrap_or(u64::MAX).saturating_add(1);
    let mut bytes = Vec::new();
    File::open(path)?.take(limit).read_to_end(&mut bytes)?;
    if bytes.len() > bytes_max {
        return Err(Unreadable::TooLarge(bytes_max));
    }
    utf8(bytes)
}

/// Converts the contents of a UTF-8 file like [`read_utf8`].
///
/// # Errors
/// Fails if the bytes are not UTF-8. The error names the encoding.
pub fn utf8(bytes: Vec<u8>) -> Result<String, Unreadable> {
    let decoded = decode(bytes)?;
    match decoded.encoding {
        // Classic Mac OS ended lines with a carriage return.
        Encoding::Utf8 if !decoded.text.contains('\n') => Ok(decoded.text.replace('\r', "\n")),
        Encoding::Utf8 => Ok(decoded.text),
        other => Err(Unreadable::Encoding(other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_no_utf8_file_says_why() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let read = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            read_utf8(&path, 16).map_err(|error| error.to_string())
        };
        assert_eq!(read(b"\xef\xbb\xbfa = 1\r\n").as_deref(), Ok("a = 1\r\n"));
        assert_eq!(read(b"a = 1\rb = 2\r").as_deref(), Ok("a = 1\nb = 2\n"));
        assert_eq!(read(&[b'a'; 16]).map(|text| text.len()), Ok(16));
        assert!(read(&[b'a'; 17]).unwrap_err().contains("limit of 16 bytes"));
        assert!(read(b"\xff\xfea\0").unwrap_err().contains("encoded as UTF-16: save it as UTF-8"));
        assert!(read(b"a\n\xe9").unwrap_err().contains("line 2 is not UTF-8"));
        assert!(matches!(read_utf8(directory.path(), 16), Err(Unreadable::Io(_))));
    }
}
