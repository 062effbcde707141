//! Compares the submitted tasks ([`Job`]) with the records of their processes and with taskd's final report.

mod check;
pub mod facts;
pub mod job;

pub use check::{
    Attempt, Counts, Evidence, Origin, Report, Rule, ScheduleView, Spec, Tick, View, Violation, check,
};
pub use facts::SCRIPT;
pub use job::{Condition, Job, Lost};
