//! The archive of finished tasks, their output and the audit log.

mod access;
mod commands;
mod duckdb;
mod fallback;
mod s3;
