//! Views of cluster data shared by the CLI and the HTTP API: the stable JSON representation of responses,
//! task timelines, upcoming runs, and the payloads and results of tasks.

mod json;
mod steps;
mod timeline;
mod upcoming;
mod value;

pub use json::json;
pub use steps::StepEvent;
pub use timeline::{Event, Timeline, What, outcome};
pub use upcoming::{Calendar, Upcoming, UpcomingRun};
pub use value::{Content, Field, LargeValue};
