//! The Internet checksum (RFC 1071).

/// Returns the one's complement sum of the 16-bit words in `parts`. Only the last part may have an odd length; it is padded. The
/// result is 0xffff for a message that contains its correct checksum.
pub(crate) fn sum(parts: &[&[u8]]) -> u16 {
    let words = parts.iter().flat_map(|part| part.chunks(2));
    let mut total: u64 =
        words.map(|word| u64::from(word[0]) << 8 | word.get(1).map_or(0, |&low| u64::from(low))).sum();
    while total > 0xffff {
        total = (total & 0xffff) + (total >> 16);
    }
    total as u16
}
