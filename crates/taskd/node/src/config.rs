//! Node configuration: plain data, parsed and validated once.
//!
//! The sources are, from lowest to highest priority: built-in defaults, the TOML file, the environment
//! (`TASKD_<SECTION>__<KEY>`, for example `TASKD_COORDINATION__HOSTS`), and the flags of `taskd serve`. Either
//! `coordination.hosts` or `coordination.embedded` is required, and `node.id` is required if the host name is not a valid node
//! ID. Every error includes the key and the source of its value.

// Every name in this list is permanent API, as `taskd::config::NAME`.
pub use client::net::parse_address;
pub use node_config::{
    Access, Acl, Archive, COORDINATION_PORT, Config, ConfigError, Coordination, Election, Exec, Flags,
    HTTP_PORT, Http, Log, LogFormat, Node, OnStop, PidNamespace, Problem, Stop, Tasks, Tls, TlsPeers, Vip,
    VipBackend, data_dir, load, load_for,
};
