//! Frames from callers: a 32-bit length, and that many bytes.

use std::io;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use proto::FRAME_BYTES_MAX;
use tokio_util::codec::{Decoder, Encoder};

/// The number of bytes that may always be reserved for the rest of a frame, however little of it has arrived.
const RESERVED_BYTES_MIN: usize = 8 * 1024;

/// Codec for frames of up to [`FRAME_BYTES_MAX`]. Memory for an incomplete frame grows with the bytes received. The codec of
/// `tokio_util`, which writes the same frames, reserves all that a caller announces: 8 MiB for each connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Frames;

impl Decoder for Frames {
    type Item = BytesMut;
    type Error = io::Error;

    fn decode(&mut self, received: &mut BytesMut) -> io::Result<Option<BytesMut>> {
        let Some((length, content)) = received.split_first_chunk::<4>() else { return Ok(None) };
        let (length, got) = (u32::from_be_bytes(*length), content.len());
        let length = checked(usize::try_from(length).unwrap_or(usize::MAX))?;
        if got < length {
            received.reserve((length - got).min(got.max(RESERVED_BYTES_MIN)));
            return Ok(None);
        }
        received.advance(4);
        Ok(Some(received.split_to(length)))
    }
}

impl Encoder<Bytes> for Frames {
    type Error = io::Error;

    fn encode(&mut self, content: Bytes, out: &mut BytesMut) -> io::Result<()> {
        let length = checked(content.len())?;
        out.reserve(4 + length);
        out.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
        out.put_slice(&content);
        Ok(())
    }
}

pub(crate) fn checked(length: usize) -> io::Result<usize> {
    if length <= FRAME_BYTES_MAX {
        return Ok(length);
    }
    let message = format!("frame is too large ({length} bytes, maximum {FRAME_BYTES_MAX})");
    Err(io::Error::new(io::ErrorKind::InvalidData, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_announced_frame_costs_nothing_yet() {
        let mut received = BytesMut::new();
        received.put_u32(u32::try_from(FRAME_BYTES_MAX).unwrap());
        assert!(Frames.decode(&mut received).unwrap().is_none());
        assert!(received.capacity() <= 2 * RESERVED_BYTES_MIN, "{}", received.capacity());
        received.put_bytes(7, FRAME_BYTES_MAX);
        assert_eq!(Frames.decode(&mut received).unwrap().unwrap().len(), FRAME_BYTES_MAX);

        received.put_u32(u32::try_from(FRAME_BYTES_MAX).unwrap() + 1);
        assert_eq!(Frames.decode(&mut received).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    #[test]
    fn frames_come_out_as_they_went_in_however_they_arrive() {
        let contents = [Bytes::from_static(b"one"), Bytes::new(), Bytes::from(vec![3; 20_000])];
        let mut sent = BytesMut::new();
        for content in &contents {
            Frames.encode(content.clone(), &mut sent).unwrap();
        }
        for step in [1, 7, sent.len()] {
            let (mut received, mut frames) = (BytesMut::new(), Vec::new());
            for piece in sent.chunks(step) {
                received.extend_from_slice(piece);
                while let Some(frame) = Frames.decode(&mut received).unwrap() {
                    frames.push(frame.freeze());
                }
            }
            assert_eq!(frames, contents, "in pieces of {step}");
            assert!(received.is_empty());
        }
    }
}
