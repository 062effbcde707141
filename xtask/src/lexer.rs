//! Splits Rust source into tokens, for the checks that read it as text.

/// Returns the words, the literals, the `::` and the other punctuation characters of `text`, without comments.
pub(crate) fn tokens(mut text: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    while let Some(first) = text.chars().next() {
        let word = || text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len());
        let length = match comment_or_literal(text) {
            Some(length) => length,
            None if text.starts_with("::") => 2,
            None => word().max(first.len_utf8()),
        };
        let (token, rest) = text.split_at(length);
        let is_comment = token.starts_with("//") || token.starts_with("/*");
        tokens.extend((!first.is_whitespace() && !is_comment).then_some(token));
        text = rest.trim_ascii_start();
    }
    tokens
}

/// Returns true if the token is a string or a character.
pub(crate) fn is_literal(token: &str) -> bool {
    comment_or_literal(token).is_some()
}

/// Returns the length of the comment, string or character at the start of `text`, in bytes.
fn comment_or_literal(text: &str) -> Option<usize> {
    let through =
        |end: &str, from: usize| text[from..].find(end).map_or(text.len(), |at| from + at + end.len());
    match text.as_bytes() {
        [b'/', b'/', ..] => Some(through("\n", 2)),
        [b'/', b'*', ..] => Some(through("*/", 2)),
        [b'"', ..] | [b'\'', b'\\', ..] => quoted(text),
        // Without a closing quote, this is a lifetime or a label.
        [b'\'', ..] => text.char_indices().nth(2).filter(|(_, c)| *c == '\'').map(|(at, _)| at + 1),
        [b'r', ..] | [b'b' | b'c', b'r', ..] => {
            let hashes = text.split_once('r')?.1;
            let quote = hashes.trim_start_matches('#');
            let end = format!("\"{}", &hashes[..hashes.len() - quote.len()]);
            quote.starts_with('"').then(|| through(&end, text.len() - quote.len() + 1))
        }
        _ => None,
    }
}

/// Returns the length of the literal that the first character of `text` opens, and that may contain escapes.
fn quoted(text: &str) -> Option<usize> {
    let mut bytes = text.bytes().enumerate();
    let (_, quote) = bytes.next()?;
    while let Some((at, byte)) = bytes.next() {
        if byte == quote {
            return Some(at + 1);
        } else if byte == b'\\' {
            bytes.next();
        }
    }
    None
}
