//! Configuration of the ZooKeeper servers of the package `taskd-zookeeper` or of Debian's: the settings that
//! taskd requires, the servers' files, and their status reports.
//!
//! ```text
//!  Members, Plan ──▶ plan.zoo_cfg() ─────▶ ZooCfg       zoo.cfg       ZooKeeper's settings
//!                ├─▶ plan.environment() ─▶ Environment  environment   a shell file with Java's options
//!                └─▶ plan.myid()                        myid          this server's ID
//!
//!  ask(server, Word::Srvr) ──▶ Srvr ──┐
//!  ask(server, Word::Conf) ──▶ Conf ──┴─▶ Standing   quorum status and problems
//! ```
//!
//! Parsing, generation and evaluation perform no I/O. Only [`query`] and [`probe_port`] connect to servers,
//! and they return by their deadlines.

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

mod query;
pub use query::{Silence, Word, query, query_tls};

mod port;
pub use port::{PortState, probe_port};

mod responses;
pub use responses::{Conf, KEEPER, Mode, Srvr};

mod standing;
pub use standing::{MemberResponse, Problem, Standing, evaluate, look, look_tls};
