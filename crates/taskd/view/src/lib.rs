//! Views of cluster data shared by the CLI and the HTTP API: the stable JSON representation of responses, and task timelines.

mod json;
mod steps;
mod timeline;

pub use json::json;
pub use steps::StepEvent;
pub use timeline::{Event, Timeline, What, outcome};
