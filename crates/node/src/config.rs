//! A node's configuration: plain data, parsed and checked once.
//!
//! Sources, from lowest to highest priority: built-in defaults, the TOML file, the environment (`TASKD_<SECTION>__<KEY>`,
//! for example `TASKD_COORDINATION__HOSTS`), flags of `taskd serve`. Required are `coordination.hosts` or
//! `coordination.embedded`, and `node.id` if the machine's host name is not a valid node id. Every error names the key and
//! the source of its value.

// Every name in this list is permanent API, as `taskd::config::NAME`.
pub use client::net::parse_address;
pub use node_config::{
    Access, Acl, COORDINATION_PORT, Config, ConfigError, Coordination, Election, Exec, Flags, HTTP_PORT,
    Http, Log, LogFormat, Node, OnStop, PidNamespace, Problem, Stop, Tasks, Tls, TlsPeers, Vip, VipBackend,
    data_dir, load, load_for,
};
