//! Text between people and taskd: tolerant reading of what people write (encodings of files, times, paths with `~`, misspelled words),
//! and phrases of what they read.
//!
//! Unambiguous text is accepted. For anything else the error names the place and the remedy. IO happens only in [`read_utf8`],
//! and where [`from_home`] checks whether a directory exists.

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
mod size;
mod suggestion;
mod time;

pub use duration::parse_duration;
pub use encoding::{Decoded, Encoding, NotText, decode};
pub use escape::{escape, is_hidden, toml_string};
pub use file::{Unreadable, read_utf8, utf8};
pub use hints::toml_slip;
pub use home::{NoHome, from_home};
pub use lines::Lines;
pub use nesting::{TooDeep, check_toml_depth};
pub use pattern::matches_pattern;
pub use phrase::{
    and, count, counted, date_in_seconds, excerpt, hex, in_parentheses, plural, seconds, with_causes,
};
pub use size::parse_bytes;
pub use suggestion::{nearest, unknown_field};
pub use time::{NoTime, parse_time};
