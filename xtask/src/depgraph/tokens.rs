//! Splits Rust source into the tokens that paths and blocks consist of.

use crate::lexer;

/// Returns the words, the `::` and the other punctuation characters of `text`, without comments, strings and characters.
pub(super) fn tokens(text: &str) -> Vec<&str> {
    lexer::tokens(text).into_iter().filter(|token| !lexer::is_literal(token)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_literals_are_left_out() {
        for (text, expected) in [
            ("use a::{b_1,\n c}; // d::e", "use a :: { b_1 , c } ;"),
            ("a /* } */ b", "a b"),
            (r#"f("}\" //", "\\") g"#, "f ( , ) g"),
            (r##"a r#"" }"# br"\" r#type"##, "a r # type"),
            (r#"['"', '\'', '}', 'ä'] &'a str"#, "[ , , , ] & ' a str"),
        ] {
            assert_eq!(tokens(text).join(" "), expected, "{text}");
        }
    }
}
