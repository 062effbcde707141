//! The position of a reader, and its encoding.
//!
//! A cursor consists of a version, variable-length integers and a checksum, in URL-safe Base64. The checksum
//! also covers the task's ID. It detects mistakes, and needs no secret: a forged cursor only selects other
//! parts of a stream that the caller may read anyway.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use proto::TaskId;
use proto::output::CURSOR_BYTES_MAX;

const VERSION: u8 = 1;

/// Maximum number of partly read steps, besides the one that finished first. With the largest numbers, such a
/// cursor just fits into [`CURSOR_BYTES_MAX`].
pub(crate) const WINDOW_MAX: usize = 128;

/// Offset above which a cursor is invalid. Workers cannot reach it.
const OFFSET_MAX: u64 = 1 << 53;

/// The position within the stream of one task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    /// The first attempt that has not been read completely.
    pub(crate) attempt: u32,
    /// Whether the reader has received the attempt's `attempt` event.
    pub(crate) is_announced: bool,
    pub(crate) offset: u64,
}

impl Place {
    pub(crate) const fn start_of(attempt: u32) -> Self {
        Self { attempt, is_announced: false, offset: 0 }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// The time of the task's submission, which distinguishes tasks that reuse an ID. Zero until it is known.
    pub(crate) submitted_ms: u64,
    /// Whether the task had finished, and only `end` was left.
    pub(crate) is_drained: bool,
    /// The position in the order of outcomes before which all steps have been read.
    pub(crate) finished_from: u64,
    /// The step of the latest event. The next page begins after it, so that no step starves the others.
    pub(crate) last_step: u64,
    /// The places in partly read steps, by their order of submission. A task that is no run has the key 0.
    pub(crate) window: BTreeMap<u64, Place>,
}

impl Cursor {
    pub(crate) fn encode(&self, task: TaskId) -> String {
        let mut bytes = Vec::with_capacity(32 + 8 * self.window.len());
        bytes.push(VERSION);
        for number in [self.submitted_ms, self.is_drained.into(), self.finished_from, self.last_step] {
            put(&mut bytes, number);
        }
        let mut previous = 0;
        for (order, place) in &self.window {
            put(&mut bytes, order - previous);
            put(&mut bytes, u64::from(place.attempt) << 1 | u64::from(place.is_announced));
            put(&mut bytes, place.offset);
            previous = *order;
        }
        bytes.extend(checksum(task, &bytes));
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Returns `None` if the text is not a cursor of this task.
    pub(crate) fn decode(task: TaskId, text: &str) -> Option<Self> {
        if text.len() > CURSOR_BYTES_MAX {
            return None;
        }
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (body, sum) = bytes.split_last_chunk()?;
        let rest = &mut body.strip_prefix(&[VERSION]).filter(|_| *sum == checksum(task, body))?;
        let mut cursor = Self {
            submitted_ms: take(rest)?,
            is_drained: take(rest)? != 0,
            finished_from: take(rest)?,
            last_step: take(rest)?,
            window: BTreeMap::new(),
        };
        let mut order = 0_u64;
        while !rest.is_empty() {
            order = order.checked_add(take(rest)?)?;
            let attempt = take(rest)?;
            let place = Place {
                attempt: u32::try_from(attempt >> 1).ok().filter(|number| *number > 0)?,
                is_announced: attempt & 1 == 1,
                offset: take(rest).filter(|offset| *offset <= OFFSET_MAX)?,
            };
            cursor.window.insert(order, place);
        }
        (cursor.window.len() <= WINDOW_MAX + 1).then_some(cursor)
    }
}

fn checksum(task: TaskId, body: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&task.as_u128().to_be_bytes());
    hasher.update(body);
    hasher.finalize().to_be_bytes()
}

/// Appends a number in LEB128.
fn put(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

/// Removes a number in LEB128.
fn take(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}
