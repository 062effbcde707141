//! Tests of the whole dispatcher, with an in-memory log, runners behind real tarpc channels, and paused time.

mod archive;
mod batching;
mod bulk;
mod changes;
mod commits;
mod configure;
mod execution;
mod failures;
mod fake;
mod faults;
mod fences;
mod fixture;
mod leadership;
mod memory;
mod operations;
mod output;
mod overlaps;
mod overload;
mod progress;
mod rates;
mod requeue;
mod restore;
mod reused_ids;
mod schedules;
mod search;
mod submissions;
mod sweep;
mod time_slices;
mod values;
mod waiting;
mod zookeeper;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clock::TokioClock;
use proto::api::{ApiErrorKind, ListFilter, Submission, Submitted};
use proto::level::Levels;
use proto::task::{AttemptEnd, TaskSpec, TaskState, TaskView};
use proto::{Epoch, TaskId};
use task_engine::testing::sized;
use tokio::sync::watch;

use self::fake::FakeRunner;
use self::fixture::{FENCE, Term, is, lead, lead_on, lead_with, members_of, submit, task, until};
use self::memory::MemoryLog;
use crate::Handle;
use crate::config::Config;
