//! Access rules: who opened a connection, and which [`Role`] that gives them.
//!
//! ```text
//! connection ──► owner of the other end ──► Caller ──► Rules (access.toml) ──► Role
//!                (SO_PEERCRED, SOCK_DIAG)
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `owner` | asks the kernel which user owns the other end of a connection on this machine |
//! | `caller` | [`Caller`]: the user with its groups, or why nobody is known |
//! | `principal` | [`Principal`]: an entry of the rules, such as `user:ada` or `group:ops` |
//! | `grants` | [`Grants`]: the kinds of worker tasks that a caller can run or submit, and the jobs that it can start |
//! | `rules` | [`Rules`]: reads `access.toml`, and answers with a role |
//! | `relay` | [`Relay`]: local proxies, whose clients must not get the access of their users |
//! | `values` | parses the values in that file |
//! | `token` | bearer tokens, which prove a caller from wherever |
//!
//! The crate decides and asks the kernel; it refuses nothing itself.

mod caller;
mod grants;
mod owner;
mod principal;
mod relay;
mod role;
mod rules;
mod token;
mod values;

pub use caller::{Caller, User, own_user};
pub use grants::{Grants, Patterns};
pub use owner::{Opener, inode, opener};
pub use principal::{NoPrincipal, Principal};
pub use relay::{ProxyUser, Relay, is_from_proxy_service};
pub use role::Role;
pub use rules::{AccessError, Rules};
pub use token::{BadToken, new_token};

/// User id that the kernel reports for users that have none in this user namespace (`/proc/sys/kernel/overflowuid`). On most
/// machines it is also the id of `nobody`, so it never identifies anybody.
pub const OVERFLOW_USER: u32 = 65_534;
