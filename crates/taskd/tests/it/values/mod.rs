//! Large values: payloads and results that lie in the archive.

mod access;
mod cli;
mod cluster;
mod history;
mod http;
mod http_node;
mod s3;
