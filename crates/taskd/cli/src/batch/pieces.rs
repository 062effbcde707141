//! Splits a batch file into its tasks: JSON objects on any number of lines, or in one array. Superfluous commas are ignored.

use std::io::{self, BufRead, BufReader, Cursor, Read};

/// The JSON text of one task in a batch file, and its starting position.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Piece {
    /// Line of the batch file where the task begins, counted from 1.
    pub(super) line: usize,
    /// Column of that line where the task begins, counted from 1.
    pub(super) column: usize,
    pub(super) json: Vec<u8>,
}

/// Upper bound on a batch file, in bytes: the default size of the whole task log. All tasks are in memory before the first is sent.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// Checks the size of a batch file.
pub(super) fn check_size(bytes: u64) -> Result<(), String> {
    if bytes > FILE_BYTES_MAX {
        return Err(format!(
            "the file exceeds the limit of {} MiB; split it into several files",
            FILE_BYTES_MAX >> 20
        ));
    }
    Ok(())
}

/// A reader that fails beyond [`FILE_BYTES_MAX`].
struct Bounded<R> {
    from: R,
    bytes: u64,
}

impl<R: Read> Read for Bounded<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(into)?;
        self.bytes += count as u64;
        check_size(self.bytes).map_err(io::Error::other)?;
        Ok(count)
    }
}

/// Reads a batch file and splits it into the JSON texts of its tasks.
pub(super) struct Pieces {
    from: Box<dyn BufRead>,
    /// Length limit of one task, in bytes.
    bytes_max: usize,
    line: usize,
    column: usize,
    /// Whether the last byte was a carriage return, in which case a following line feed does not start another line.
    returned: bool,
    array: Array,
    within: Option<Within>,
}

/// Whether the tasks of the file are wrapped in one JSON array.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Array {
    /// Neither a task nor an opening bracket has been read yet.
    Unknown,
    No,
    /// The tasks are in an array that was opened on this line.
    Open(usize),
    Closed,
}

/// A partially read task.
#[derive(Default)]
struct Within {
    piece: Piece,
    /// Number of brackets and braces that are open at this position.
    depth: usize,
    text: bool,
    escaped: bool,
    /// The offset of a comma that is followed only by whitespace so far. The comma is removed if a closing bracket follows,
    /// because JSON does not permit trailing commas.
    comma: Option<usize>,
}

impl Pieces {
    pub(super) fn of(from: impl Read + 'static, bytes_max: usize) -> Result<Self, String> {
        let mut from = BufReader::new(Bounded { from, bytes: 0 });
        let mut start = Vec::new();
        from.by_ref().take(4).read_to_end(&mut start).map_err(|error| error.to_string())?;
        let decode =
            |bytes| text::decode(bytes).map(|decoded| decoded.text).map_err(|error| error.to_string());
        let from: Box<dyn BufRead> = match *start.as_slice() {
            [0xEF, 0xBB, 0xBF, ref rest @ ..] => Box::new(Cursor::new(rest.to_vec()).chain(from)),
            // UTF-16 is decoded as a whole.
            [0xFF, 0xFE, 1..=255, _]
            | [0xFE, 0xFF, ..]
            | [1..=255, 0, 1..=255, 0]
            | [0, 1..=255, 0, 1..=255] => {
                from.read_to_end(&mut start).map_err(|error| error.to_string())?;
                // The buffer limits the size of each chunk, because `next` copies the chunk for every task.
                Box::new(BufReader::new(Cursor::new(decode(start)?.into_bytes())))
            }
            // The first bytes suffice to reject UTF-32, a compressed file or /dev/zero.
            _ if start.contains(&0) || start.starts_with(b"\xFF\xFE") || start.starts_with(b"\x1F\x8B") => {
                Box::new(Cursor::new(decode(start)?.into_bytes()).chain(from))
            }
            _ => Box::new(Cursor::new(start).chain(from)),
        };
        Ok(Self { from, bytes_max, line: 1, column: 0, returned: false, array: Array::Unknown, within: None })
    }

    /// Returns the next task; `None` at the end of the file.
    pub(super) fn next(&mut self) -> Result<Option<Piece>, String> {
        loop {
            let chunk = match self.from.fill_buf() {
                Ok(chunk) => chunk.to_vec(),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(format!("line {}: {error}", self.line)),
            };
            if chunk.is_empty() {
                return self.end();
            }
            for (index, byte) in chunk.iter().enumerate() {
                if let Some(piece) = self.take(*byte)? {
                    self.from.consume(index + 1);
                    return Ok(Some(piece));
                }
            }
            self.from.consume(chunk.len());
        }
    }

    fn end(&self) -> Result<Option<Piece>, String> {
        match (&self.within, self.array) {
            (Some(within), _) => Err(format!(
                "line {}: unterminated task: a }} or a quote is missing, or the file is truncated",
                within.piece.line
            )),
            (None, Array::Open(line)) => {
                Err(format!("line {line}: unterminated array: the file may be truncated"))
            }
            _ => Ok(None),
        }
    }

    fn take(&mut self, byte: u8) -> Result<Option<Piece>, String> {
        self.column += 1;
        // Lines end with \n, \r\n, or \r as on old Macs.
        let ends = byte == b'\r' || byte == b'\n' && !self.returned;
        self.returned = byte == b'\r';
        let line = self.line;
        if byte == b'\n' || ends {
            (self.line, self.column) = (line + usize::from(ends), 0);
        }
        let Some(within) = &mut self.within else { return self.between(byte, line).map(|()| None) };
        within.take(byte).map_err(|what| format!("line {line}: {what}"))?;
        if within.piece.json.len() > self.bytes_max {
            let (line, max) = (within.piece.line, self.bytes_max);
            return Err(format!("line {line}: the task exceeds the limit of {max} bytes"));
        }
        Ok(if within.depth == 0 { self.within.take().map(|within| within.piece) } else { None })
    }

    /// Handles a byte outside a task, which must be a separator or the start of the next task.
    fn between(&mut self, byte: u8, line: usize) -> Result<(), String> {
        match (byte, self.array) {
            (b' ' | b'\t' | b'\r' | b'\n', _) | (b',', Array::No | Array::Open(_)) => {}
            // Skip byte order marks in concatenated files, and the DOS end-of-file character.
            (0xEF | 0xBB | 0xBF | 0x1A, _) => {}
            (b'[', Array::Unknown) => self.array = Array::Open(line),
            (b']', Array::Open(_)) => self.array = Array::Closed,
            (b'{', Array::Unknown | Array::No | Array::Open(_)) => {
                if self.array == Array::Unknown {
                    self.array = Array::No;
                }
                let mut within = Within {
                    piece: Piece { line, column: self.column, json: Vec::new() },
                    ..Within::default()
                };
                within.take(byte)?;
                self.within = Some(within);
            }
            (_, Array::Closed) => {
                return Err(format!("line {line}: unexpected data after the array of tasks"));
            }
            _ => {
                let what = if byte.is_ascii_graphic() {
                    format!("{:?}", char::from(byte))
                } else {
                    format!("byte 0x{byte:02X} (possibly a non-breaking space)")
                };
                return Err(format!(
                    "line {line}: expected a JSON object such as {{\"command\": [\"true\"]}}, found \
                     {what}"
                ));
            }
        }
        Ok(())
    }
}

impl Within {
    fn take(&mut self, byte: u8) -> Result<(), &'static str> {
        self.piece.json.push(byte);
        if self.text {
            match byte {
                _ if self.escaped => self.escaped = false,
                b'\\' => self.escaped = true,
                b'"' => self.text = false,
                b'\n' => return Err("unterminated string (write a line break as \\n)"),
                _ => {}
            }
            return Ok(());
        }
        match byte {
            b' ' | b'\t' | b'\r' | b'\n' => return Ok(()),
            b',' => {
                self.comma = Some(self.piece.json.len() - 1);
                return Ok(());
            }
            b'"' => self.text = true,
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => {
                self.depth -= 1;
                if let Some(comma) = self.comma {
                    self.piece.json[comma] = b' ';
                }
            }
            _ => {}
        }
        self.comma = None;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cut(text: &[u8]) -> Result<Vec<(usize, usize, String)>, String> {
        // Small chunks, as they may come from a pipe.
        let empty: Box<dyn Read> = Box::new(io::empty());
        let from =
            text.chunks(5).fold(empty, |before, chunk| Box::new(before.chain(Cursor::new(chunk.to_vec()))));
        let mut pieces = Pieces::of(from, 40)?;
        let mut found = Vec::new();
        while let Some(Piece { line, column, json }) = pieces.next()? {
            found.push((line, column, String::from_utf8(json).unwrap()));
        }
        Ok(found)
    }

    #[test]
    fn however_the_tasks_stand_in_the_file() {
        let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
        let (a, b) = ("{\"a\": \"}],\\\"\"}", "{\"b\": [1, {}]}");
        let rows = [
            (format!("{a}\n{b}\n").into_bytes(), [(1, 1), (2, 1)]),
            (format!("\u{feff}{a},\r\n\r\n  {b},").into_bytes(), [(1, 1), (3, 3)]),
            (format!("[{a},\n{b}]\n").into_bytes(), [(1, 2), (2, 1)]),
            (format!("[\n{a},\n{b},\n]").into_bytes(), [(2, 1), (3, 1)]),
            (format!("{a}{b}").into_bytes(), [(1, 1), (1, 15)]),
            (utf16(&format!("\u{feff}{a}\r\n{b}\r\n")), [(1, 1), (2, 1)]),
        ];
        for (text, places) in rows {
            let shown = String::from_utf8_lossy(&text).into_owned();
            let expected =
                [(places[0].0, places[0].1, a.to_owned()), (places[1].0, places[1].1, b.to_owned())];
            assert_eq!(cut(&text).unwrap(), expected, "{shown:?}");
        }
        assert_eq!(cut(b"{\"a\": [1, 2,], }").unwrap(), [(1, 1, "{\"a\": [1, 2 ]  }".to_owned())]);
        assert_eq!(cut(b" \n").unwrap(), []);
    }

    #[test]
    fn endless_input_is_rejected() {
        let error = Pieces::of(io::repeat(0), 40).err().unwrap();
        assert!(error.contains("not a text file"), "{error}");
        let mut spaces = Bounded { from: io::repeat(b' '), bytes: FILE_BYTES_MAX - 1 };
        assert_eq!(spaces.read(&mut [0]).unwrap(), 1);
        assert!(spaces.read(&mut [0]).unwrap_err().to_string().contains("limit of 256 MiB"));
    }

    #[test]
    fn what_is_no_task_is_said_with_its_line() {
        let long = format!("{{}}\n{{\"a\": \"{}\"}}", "x".repeat(40));
        let rows = [
            (
                "{}\nname,command\n",
                "line 2: expected a JSON object such as {\"command\": [\"true\"]}, found 'n'",
            ),
            ("{}\n{\"a\": \"x\n{}", "line 2: unterminated string"),
            ("{}\n\n{\"a\": {}\n{}\n", "line 3: unterminated task"),
            ("\n[{},\n{}", "line 2: unterminated array"),
            ("[{}]\n{}", "line 2: unexpected data after"),
            (long.as_str(), "line 2: the task exceeds the limit of 40 bytes"),
        ];
        for (text, expected) in rows {
            let said = cut(text.as_bytes()).unwrap_err();
            assert!(said.starts_with(expected), "{text:?}: {said}");
        }
    }
}
