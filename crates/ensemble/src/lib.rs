//! Configuration of ZooKeeper's servers as Debian packages them: what taskd needs of them, their files, and what they say
//! about themselves.
//!
//! ```text
//!  Members, Plan ──▶ plan.settings() ──▶ ZooCfg      zoo.cfg       ZooKeeper's settings
//!                                  └──▶ Environment  environment   a shell file with Java's options
//!                                       myid                       which member this server is
//!
//!  ask(server, Word::Srvr) ──▶ Srvr ──┐
//!  ask(server, Word::Conf) ──▶ Conf ──┴─▶ Standing   does a quorum stand, and what is missing?
//! ```
//!
//! Reading, writing and judging have no IO. Only [`ask`] talks to servers, and ends by its deadline.

mod members;
pub use members::{InvalidMembers, Members, PEERS_MAX};

mod change;
pub use change::UnsafeChange;

mod plan;
pub use plan::{Paths, Plan, Ports, Setting};

mod zoo_cfg;
pub use zoo_cfg::{InvalidPeer, Peer, ZooCfg};

mod environment;
pub use environment::Environment;

mod myid;
pub use myid::{InvalidId, parse_id};

mod ask;
pub use ask::{Silence, Word, ask};

mod answers;
pub use answers::{Conf, KEEPER, Mode, Srvr};

mod standing;
pub use standing::{Answer, Standing, judge, look};
