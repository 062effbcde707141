//! A node's configuration: plain data, parsed and validated once.
//!
//! ```text
//!  defaults ◄─ TOML file ◄─ environment ◄─ flags      (each overrides those to its left)
//!      └──────────┴─────┬──────┴────────────┘
//!                       └──► extract ──► check ──► Config, or every Problem
//! ```
//!
//! **Invariant:** [`load()`] reports all problems together, each with its key and the source of its value.
//!
//! **Invariant:** `taskd::config` re-exports the types of this crate, so their public fields and methods are permanent API.
//! Operations that only other crates of the workspace need are free functions, which `taskd::config` does not list.
//!
//! | module | contents |
//! |---|---|
//! | `config` | [`Config`], its defaults, and the sections that are only data |
//! | `node`, `access`, `tls`, `http`, `coordination`, `archive`, `vip`, `log` | one section each, and the values derived from it |
//! | `effective_archive` | the archive that a node uses, including the default one |
//! | `load` | [`load()`] and [`Flags`]: combines the sources |
//! | `file` | parses the TOML file within size limits |
//! | `layers` | the precedence of the sources, and the source of each value |
//! | `extract` | converts the layers to a [`Config`], and explains invalid keys and values |
//! | `check` | [`Config::check`]: ranges, and conditions on several keys |
//! | `overflow` | rejects durations that would overflow in `check` |
//! | `keys`, `applied` | the keys that a reload applies; the record of the settings in effect, for `taskd doctor` |
//! | `adoption` | the hint for a data directory of another machine |
//! | `error` | [`Problem`] and [`ConfigError`] |

mod access;
mod adoption;
mod applied;
mod archive;
mod check;
mod config;
mod coordination;
mod duration;
mod effective_archive;
mod error;
mod extract;
mod file;
mod http;
mod keys;
mod layers;
mod load;
mod log;
mod node;
mod overflow;
mod socket_address;
#[cfg(test)]
mod tests;
mod tls;
mod vip;
mod withheld;

pub use self::access::Access;
pub use self::adoption::adoption_hint;
pub use self::applied::{Accepted, Applied, Change};
pub use self::archive::Archive;
pub use self::check::exposed_ports;
pub use self::config::{Config, Election, Exec, OnStop, PidNamespace, Stop, Tasks};
pub use self::coordination::{Acl, COORDINATION_PORT, Coordination, protection};
pub use self::effective_archive::{EffectiveArchive, is_eligible_for_default_archive};
pub use self::error::{ConfigError, Problem};
pub use self::http::{HTTP_PORT, Http, http_certificate};
pub use self::keys::{is_confidential_key, is_encryption_key, is_vip_key, leaves};
pub use self::load::{Flags, data_dir, declared, load, load_for, load_for_coordination};
pub use self::log::{Log, LogFormat, directives};
pub use self::node::{Node, all_labels};
pub use self::tls::{Tls, TlsPeers, tls_credentials, tls_name};
pub use self::vip::{Vip, VipBackend};
pub use self::withheld::withheld_variables;
