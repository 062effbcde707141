//! Facts: small readers of files, system calls and answers, each into a plain struct. They judge nothing, and change nothing.

pub(crate) mod archive;
pub(crate) mod certificate;
pub(crate) mod clock;
pub(crate) mod daemon;
pub(crate) mod directory;
pub(crate) mod network;
pub(crate) mod packages;
pub(crate) mod permissions;
pub(crate) mod relays;
pub(crate) mod secure_port;
pub(crate) mod sync;
pub(crate) mod unit;
pub(crate) mod users;
pub(crate) mod volume;
pub(crate) mod zookeeper;
