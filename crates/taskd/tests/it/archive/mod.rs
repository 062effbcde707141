//! The archive of finished tasks, their output and the audit log.

mod access;
mod commands;
mod duckdb;
pub(crate) mod fallback;
mod identity;
mod retry;
pub(crate) mod s3;
