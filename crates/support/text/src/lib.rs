//! Lenient parsing of user input (file encodings, times, paths with `~`, misspelled names), and formatting of messages.
//!
//! Unambiguous text is accepted. Otherwise the error gives the location and a hint. Only [`read_utf8`] performs I/O, except that
//! [`from_home`] checks whether a path exists.

mod duration;
mod encoding;
mod escape;
mod file;
mod hints;
mod home;
mod lines;
mod nesting;
mod pattern;
mod phrase;
mod shorten;
mod size;
mod suggestion;
mod time;

pub use duration::parse_duration;
pub use encoding::{Decoded, Encoding, NotText, decode};
pub use escape::{escape, is_hidden, shell_word, toml_string};
pub use file::{Unreadable, read_utf8, utf8};
pub use hints::toml_hint;
pub use home::{NoHome, from_home};
pub use lines::Lines;
pub use nesting::{TooDeep, check_toml_depth};
pub use pattern::matches_pattern;
pub use phrase::{
    and, count, counted, date_in_seconds, hex, in_parentheses, plural, seconds, span, with_causes,
};
pub use shorten::{excerpt, shorten, shorten_chars};
pub use size::{InvalidSize, parse_bytes};
pub use suggestion::{nearest, unknown_field};
pub use time::{NoTime, parse_time};
