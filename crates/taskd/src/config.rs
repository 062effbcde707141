//! Node configuration and the functions that load it.
//!
//! Start from [`Config::new`] or [`Config::embedded`] and set fields, or call [`load`] to read the same sources as `taskd
//! serve`. In increasing order of precedence, the sources are the defaults, the TOML file, the environment
//! (`TASKD_<SECTION>__<KEY>`) and [`Flags`].

pub use ::node::config::{
    Access, Acl, Archive, COORDINATION_PORT, Config, ConfigError, Coordination, Election, Exec, Flags,
    HTTP_PORT, Http, Log, LogFormat, Node, OnStop, PidNamespace, Problem, Stop, Tasks, Tls, TlsPeers, Vip,
    VipBackend, data_dir, load, load_for, parse_address,
};
