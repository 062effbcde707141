//! Manages this machine's addresses: adds virtual IPs to the kernel, and makes sure that they are removed whatever happens to the
//! daemon.
//!
//! | module | purpose |
//! |---|---|
//! | [`net`] | interfaces and addresses of the kernel, behind [`net::Backend`]: netlink, or a dry run |
//! | [`announce`] | probes whether an address is free, and announces addresses (ARP and neighbor discovery) |
//! | [`local_db`] | the file that records each address before it is added |
//! | [`clean`] | removes the addresses that an earlier daemon left |
//! | [`guard`] | a process that removes the addresses when the daemon is dead or hangs |
//! | [`tcp`] | lists the connections of addresses, and makes their clients notice a takeover |
//! | [`program`] | runs external programs without the daemon's capabilities |
//!
//! The crate `vip` decides which node holds an address; this crate has no knowledge of the cluster.

pub mod announce;
mod checksum;
pub mod clean;
pub mod guard;
mod huge_pages;
pub mod local_db;
pub mod net;
pub mod program;
pub mod tcp;
