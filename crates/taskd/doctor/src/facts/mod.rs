//! Small readers that collect facts from files, system calls and servers into plain structs. They evaluate and modify nothing.

pub(crate) mod archive;
pub(crate) mod certificate;
pub(crate) mod clock;
pub(crate) mod daemon;
pub(crate) mod directory;
pub(crate) mod network;
pub(crate) mod packages;
pub(crate) mod permissions;
pub(crate) mod relays;
pub(crate) mod sync;
pub(crate) mod unit;
pub(crate) mod users;
pub(crate) mod volume;
pub(crate) mod zookeeper;
