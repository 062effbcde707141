//! A limit on the nesting depth of TOML.
//!
//! The parser limits brackets and the parts of a dotted key separately, to 80 each. Combined, they nest 6,400 tables in 13 kB,
//! which overflows the stack of any code that walks or drops the result.

use thiserror::Error;
use toml_parser::Source;
use toml_parser::lexer::TokenKind;

/// Upper bound on the nesting of one key and its value. No file that taskd reads needs more than 8 levels.
const DEPTH_MAX: usize = 32;

/// Error for TOML that is nested too deeply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("tables and arrays are nested more than {DEPTH_MAX} levels deep: check for missing closing brackets")]
pub struct TooDeep {
    /// Position at which the limit is exceeded, in bytes.
    pub offset: usize,
}

/// Checks the nesting depth of a TOML text. Call it before parsing the text.
///
/// # Errors
/// Brackets and dotted keys together exceed the limit.
pub fn check_toml_depth(text: &str) -> Result<(), TooDeep> {
    // The token that closes each open bracket, and the depth inside it.
    let mut open: Vec<(TokenKind, usize)> = Vec::new();
    let mut depth = 0;
    for token in Source::new(text).lex() {
        match token.kind() {
            TokenKind::Dot => depth += 1,
            TokenKind::LeftCurlyBracket => {
                depth += 1;
                open.push((TokenKind::RightCurlyBracket, depth));
            }
            TokenKind::LeftSquareBracket => {
                depth += 1;
                open.push((TokenKind::RightSquareBracket, depth));
            }
            TokenKind::Comma => depth = open.last().map_or(depth, |(_, inside)| *inside),
            TokenKind::Newline if open.is_empty() => depth = 0,
            kind => {
                if let Some((_, inside)) = open.pop_if(|(closing, _)| *closing == kind) {
                    depth = inside - 1;
                }
            }
        }
        if depth > DEPTH_MAX {
            return Err(TooDeep { offset: token.span().start() });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brackets_and_dotted_keys_count_together() {
        let nested = |levels: usize| format!("x = {}1{}", "{ a.b.c.d = ".repeat(levels), " }".repeat(levels));
        assert_eq!(check_toml_depth(&nested(8)), Ok(()));
        assert_eq!(check_toml_depth(&nested(9)), Err(TooDeep { offset: 4 + 8 * 12 }));
        assert!(check_toml_depth(&format!("x = {}", "[ }, ".repeat(40))).is_err());
        let wide = [
            "[a.b]\nc.d = 1.5\n".repeat(100),
            format!("x = [\n{}]", "{ a.b = 1.5, c = [2.5] },\n".repeat(100)),
            format!("x = '{0}' # {0}", "[{.".repeat(100)),
        ];
        for text in wide {
            assert_eq!(check_toml_depth(&text), Ok(()), "{text}");
        }
    }
}
