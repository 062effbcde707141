//! The data of a znode in memory.
//!
//! Most of it is the task log, which only a new leader reads, and which compresses to about a sixth. Files and
//! responses always contain the original bytes.

use std::sync::Arc;

use bytes::Bytes;

/// Size from which data is compressed, in bytes. Smaller znodes are read often, and would gain little.
const COMPRESSED_BYTES_MIN: usize = 1_024;

/// Size of the largest data that a response copies instead of sharing it: one page.
const COPIED_BYTES_MAX: usize = 4_096;

/// Immutable data, which is cheap to clone.
#[derive(Clone, Debug)]
pub(super) enum Data {
    Plain(Arc<[u8]>),
    Compressed { bytes: Arc<[u8]>, original_len: u32 },
}

impl Data {
    /// Copies `data`, so that the znode does not retain the memory of a whole request. Compresses it if that
    /// saves at least a quarter.
    pub(super) fn new(data: &[u8]) -> Self {
        if data.len() >= COMPRESSED_BYTES_MIN
            && let Ok(original_len) = u32::try_from(data.len())
            && let Ok(bytes) = snap::raw::Encoder::new().compress_vec(data)
            && bytes.len() <= data.len() / 4 * 3
        {
            return Self::Compressed { bytes: bytes.into(), original_len };
        }
        Self::Plain(if data.is_empty() { Arc::default() } else { data.into() })
    }

    /// Returns the length of the original data.
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Plain(bytes) => bytes.len(),
            Self::Compressed { original_len, .. } => *original_len as usize,
        }
    }

    /// Returns the original data.
    pub(super) fn to_bytes(&self) -> Bytes {
        match self {
            Self::Plain(bytes) if bytes.len() <= COPIED_BYTES_MAX => Bytes::copy_from_slice(bytes),
            Self::Plain(bytes) => Bytes::from_owner(Arc::clone(bytes)),
            Self::Compressed { bytes, .. } => snap::raw::Decoder::new()
                .decompress_vec(bytes)
                .expect("`new` has compressed these bytes")
                .into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn only_large_redundant_data_is_compressed_and_all_data_reads_back() {
        let mut rng = rand::rngs::StdRng::seed_from_u64(1);
        let random: Vec<u8> = (0..8_000).map(|_| rng.random()).collect();
        let repeated = random[..300].repeat(3_000);
        for (original, is_compressed) in
            [(&[][..], false), (&[7; 100], false), (&random, false), (&repeated, true)]
        {
            let data = Data::new(original);
            assert_eq!(matches!(data, Data::Compressed { .. }), is_compressed);
            assert!(data.len() == original.len() && data.to_bytes() == original);
        }
    }
}
