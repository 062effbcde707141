//! A worker that implements the protocol directly, for loads at which an SDK would use most of the CPU time.
//!
//! Handlers run between two requests and return JSON text, which is cheap even in a debug build.

use std::hash::{BuildHasher as _, RandomState};

use anyhow::Result;
use serde::Deserialize;

use crate::http;

/// The protocol's limit on the ends in one request.
const SLOTS: usize = 256;

/// An attempt to run.
#[derive(Debug, Deserialize)]
#[expect(missing_docs, reason = "the names are those of the JSON")]
pub struct Start {
    pub attempt: Attempt,
    pub kind: String,
    #[serde(default)]
    pub payload: String,
    pub origin: Option<Origin>,
    pub workflow: Option<Workflow>,
}

/// The ID of an attempt.
#[derive(Debug, Deserialize, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names are those of the JSON")]
pub struct Attempt {
    pub task: String,
    pub number: u32,
}

/// The schedule that created a task.
#[derive(Debug, Deserialize)]
#[expect(missing_docs, reason = "the names are those of the JSON")]
pub struct Origin {
    pub schedule: String,
    pub tick_ms: u64,
}

/// The history that a decision replays.
#[derive(Debug, Deserialize)]
#[expect(missing_docs, reason = "the names are those of the JSON")]
pub struct Workflow {
    #[serde(default)]
    pub steps: Vec<Step>,
}

/// A step of a workflow.
#[derive(Debug, Deserialize)]
pub struct Step {
    /// The final state, if the step has finished.
    pub state: Option<String>,
}

#[derive(Deserialize)]
struct Response {
    #[serde(default)]
    starts: Vec<Start>,
    #[serde(default)]
    acknowledged: Vec<Attempt>,
}

/// The outcome of a handler.
#[derive(Debug)]
pub enum End {
    /// Success, with the result as JSON text in printable ASCII.
    Result(String),
    /// A workflow's decision, as a JSON object.
    Decision(String),
    /// A permanent failure, with a message in printable ASCII.
    Failure(String),
}

impl End {
    fn document(&self, Attempt { task, number }: &Attempt) -> String {
        let outcome = match self {
            Self::Result(result) => format!(r#""succeeded","result":{result:?}"#),
            Self::Decision(decision) => format!(r#""succeeded","decision":{decision}"#),
            Self::Failure(message) => {
                format!(r#""failed","permanent":true,"error":{{"type":"Error","message":{message:?}}}"#)
            }
        };
        format!(r#"{{"attempt":{{"task":"{task}","number":{number}}},"outcome":{outcome}}}"#)
    }
}

/// A worker's session.
#[derive(Debug)]
pub struct Worker {
    path: String,
    /// The JSON fields that every request repeats.
    identity: String,
    seq: u64,
    unacknowledged: Vec<(Attempt, End)>,
}

impl Worker {
    /// Returns a new session, which the first [`sync`](Self::sync) registers.
    pub fn new(name: &str, kinds: &[&str]) -> Self {
        Self {
            path: format!("/v1/workers/{:032x}/sync", RandomState::new().hash_one(name)),
            identity: format!(r#""name":{name:?},"kinds":{kinds:?},"slots":{SLOTS},"workflows":true"#),
            seq: 0,
            unacknowledged: Vec::new(),
        }
    }

    /// Reports the previous ends, and calls `handler` for each new attempt. Only a worker without ends waits
    /// for work, for up to `wait_ms`. The call can be repeated after an error.
    pub fn sync(&mut self, node: &str, wait_ms: u32, mut handler: impl FnMut(&Start) -> End) -> Result<()> {
        self.seq += 1;
        let wait_ms = if self.is_idle() { wait_ms } else { 0 };
        let ends: Vec<_> = self.unacknowledged.iter().map(|(attempt, end)| end.document(attempt)).collect();
        let Self { identity, seq, .. } = self;
        let request =
            format!(r#"{{"seq":{seq},{identity},"wait_ms":{wait_ms},"ends":[{}]}}"#, ends.join(","));
        let response: Response = serde_json::from_str(&http::post(node, &self.path, &request)?)?;
        if response.acknowledged.len() == self.unacknowledged.len() {
            self.unacknowledged.clear();
        }
        self.unacknowledged.retain(|(attempt, _)| !response.acknowledged.contains(attempt));
        for start in response.starts {
            let end = handler(&start);
            self.unacknowledged.push((start.attempt, end));
        }
        Ok(())
    }

    /// Returns whether the cluster has acknowledged the end of every attempt.
    pub fn is_idle(&self) -> bool {
        self.unacknowledged.is_empty()
    }
}
