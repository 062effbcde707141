//! Encodes integers as LEB128, in which the small numbers of tallies take one byte each.

/// Appends `number` to `bytes`. A negative number takes ten bytes, but only differences have any, and those
/// are not stored.
pub(super) fn write(bytes: &mut Vec<u8>, number: i64) {
    let mut rest = number.cast_unsigned();
    while rest >= 0x80 {
        bytes.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    bytes.push(rest as u8);
}

/// Removes a number from the start of `bytes`. Returns `None` if it is truncated or too long.
pub(super) fn read(bytes: &mut &[u8]) -> Option<i64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number.cast_signed());
        }
    }
    None
}
