//! Shortens texts for people. A cut is marked with an ellipsis, and lies between words.

const ELLIPSIS: char = '…';

/// The longest part of a word that is dropped to avoid splitting it, in bytes. A longer run of letters is
/// data, or text in a script without spaces.
const WORD_BYTES_MAX: usize = 32;

/// Omits the end of a text that exceeds `bytes_max` bytes. The limit includes the ellipsis.
pub fn shorten(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    format!("{}{ELLIPSIS}", head(text, bytes_max.saturating_sub(ELLIPSIS.len_utf8())))
}

/// Like [`shorten`], with a limit in characters.
pub fn shorten_chars(text: &str, chars_max: usize) -> String {
    let mut starts = text.char_indices().skip(chars_max.saturating_sub(1));
    match (starts.next(), starts.next()) {
        (Some((end, _)), Some(_)) => format!("{}{ELLIPSIS}", head(text, end)),
        _ => text.to_owned(),
    }
}

/// Shortens a text that quotes input to about `bytes_max` bytes. Omits the middle, because an error message
/// begins with the location and ends with the hint.
pub fn excerpt(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    format!("{}{ELLIPSIS}{}", head(text, bytes_max / 2), tail(text, bytes_max / 2))
}

fn head(text: &str, bytes_max: usize) -> &str {
    let limit = text.floor_char_boundary(bytes_max);
    let end = (1..=limit).rev().take(WORD_BYTES_MAX).find(|at| is_between_words(text, *at));
    text[..end.unwrap_or(limit)].trim_end()
}

fn tail(text: &str, bytes_max: usize) -> &str {
    let limit = text.ceil_char_boundary(text.len().saturating_sub(bytes_max));
    let start = (limit..text.len()).take(WORD_BYTES_MAX).find(|at| is_between_words(text, *at));
    text[start.unwrap_or(limit)..].trim_start()
}

fn is_between_words(text: &str, at: usize) -> bool {
    text.split_at_checked(at).is_some_and(|(before, after)| {
        !(before.ends_with(char::is_alphanumeric) && after.starts_with(char::is_alphanumeric))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cuts_are_marked_and_lie_between_words() {
        let rows = [
            (shorten("no space left", 13), "no space left"),
            (shorten("no space left", 12), "no space…"),
            (shorten("no space left", 11), "no space…"),
            (shorten("no space left", 10), "no…"),
            (shorten("customer=47110 failed", 16), "customer=…"),
            (shorten("ééééé", 8), "éé…"),
            (shorten_chars("größer als", 10), "größer als"),
            (shorten_chars("größer als", 9), "größer…"),
            (excerpt("cannot open the file: access denied", 18), "cannot…denied"),
            (excerpt("abcdef", 6), "abcdef"),
            (excerpt("abcdefg", 6), "abc…efg"),
            (excerpt("éééé", 6), "é…é"),
        ];
        for (actual, expected) in rows {
            assert_eq!(actual, expected);
        }
        assert_eq!(shorten(&format!("key {}", "x".repeat(99)), 50).len(), 50);
    }

    #[test]
    fn every_limit_is_respected() {
        let text = "größer als 用户42不存在 🦀 /var/lib/taskd";
        for limit in 3..=text.len() {
            assert!(shorten(text, limit).len() <= limit);
            assert!(shorten_chars(text, limit).chars().count() <= limit);
        }
    }
}
