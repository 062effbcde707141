//! Tests of the runner with real shims, real processes and a mock leader. Each module covers one behavior.
#![expect(clippy::unwrap_used, reason = "in a test a panic is the report")]

mod adopt;
mod archive;
mod cleanup;
mod common;
mod context;
mod failsafe;
mod farewell;
mod fence;
mod forks;
mod grace;
mod host;
mod hung_disk;
mod isolation;
mod lifecycle;
mod process;
mod refusals;
mod reuse;
mod scripts;
mod sweep;
mod tokens;
mod typestate;
mod workspaces;
