//! Parses human-readable sizes.

use thiserror::Error;

/// Error for a text that is not a size.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum InvalidSize {
    /// The text is not a number with a known unit, or the size does not fit into 64 bits.
    #[error("invalid size {0:?}: expected a value such as 65536, 512M or 2GiB")]
    Malformed(String),
    /// The unit, such as `MB`, could also mean powers of 1000.
    #[error("ambiguous size {text:?} (powers of 1000 or 1024): use {letter}iB for powers of 1024")]
    Ambiguous {
        /// The rejected text.
        text: String,
        /// The first letter of the unit, in upper case.
        letter: char,
    },
}

/// Parses a number of bytes with an optional unit. Each unit is 1024 times the previous one.
///
/// # Errors
/// The text is not a size, or its unit could also mean powers of 1000.
pub fn parse_bytes(text: &str) -> Result<u64, InvalidSize> {
    let wrong = || InvalidSize::Malformed(text.to_owned());
    let text = text.trim();
    let (number, unit) =
        text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let shift = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 0,
        "k" | "kib" => 10,
        "m" | "mib" => 20,
        "g" | "gib" => 30,
        "t" | "tib" => 40,
        "kb" | "mb" | "gb" | "tb" => {
            let letter = unit.trim().chars().next().unwrap_or_default().to_ascii_uppercase();
            return Err(InvalidSize::Ambiguous { text: text.to_owned(), letter });
        }
        _ => return Err(wrong()),
    };
    let unit = 1_u64 << shift;
    let whole = number.parse::<u64>().ok().and_then(|count| count.checked_mul(unit));
    let part = || {
        // Fractions need a unit, as in 1.5G.
        let (whole, part) =
            number.split_once('.').filter(|(_, part)| shift > 0 && (1..=9).contains(&part.len()))?;
        let scale = 10_u64.checked_pow(u32::try_from(part.len()).ok()?)?;
        let part = u128::from(part.parse::<u64>().ok()?) * u128::from(unit) / u128::from(scale);
        whole.parse::<u64>().ok()?.checked_mul(unit)?.checked_add(u64::try_from(part).ok()?)
    };
    whole.or_else(part).ok_or_else(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_with_their_units() {
        let rows = [
            ("0", 0),
            ("7", 7),
            ("12B", 12),
            ("4K", 4096),
            ("64KiB", 65_536),
            ("512m", 512 << 20),
            ("64 MiB", 64 << 20),
            ("1.5G", 3 << 29),
            ("2GiB", 2 << 30),
        ];
        for (text, bytes) in rows {
            assert_eq!(parse_bytes(text), Ok(bytes), "{text}");
        }
        for bad in ["", "KiB", "x", "5Q", "-1", "1.5", "1.5.5G", ".G", "99999999999GiB", "1e3"] {
            assert!(parse_bytes(bad).unwrap_err().to_string().contains("invalid size"), "{bad:?}");
        }
        assert!(parse_bytes("5MB").unwrap_err().to_string().contains("use MiB for powers of 1024"));
    }
}
