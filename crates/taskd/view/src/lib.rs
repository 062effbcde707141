//! Views of cluster data shared by the CLI and the HTTP API: the stable JSON representation of responses,
//! task timelines, and the payloads and results of tasks.

mod json;
mod steps;
mod timeline;
mod value;

pub use json::json;
pub use steps::StepEvent;
pub use timeline::{Event, Timeline, What, outcome};
pub use value::{Content, Field, LargeValue};
