//! Access rules: identifies the caller of a connection and determines its [`Role`].
//!
//! ```text
//! connection ──► owner of the peer socket ──► Caller ──► Rules (access.toml) ──► Role
//!                (SO_PEERCRED, SOCK_DIAG)
//! ```
//!
//! | Module | Contents |
//! |---|---|
//! | `owner` | Queries the kernel for the user that owns the peer socket of a local connection |
//! | `own_sockets` | Recognizes this process's own connections where the kernel does not support that query |
//! | `caller` | [`Caller`]: the user and its groups, or the reason why the user is unknown |
//! | `principal` | [`Principal`]: an entry of the rules, such as `user:ada` or `group:ops` |
//! | `grants` | [`Grants`]: the kinds of worker tasks that a caller can run or submit, and the jobs that it can start |
//! | `rules` | [`Rules`]: parses `access.toml`, and maps callers to roles |
//! | `relay` | [`Relay`]: local proxies, whose clients must not inherit the access of the proxy's user |
//! | `sso` | [`Proxy`]: an authenticating proxy, and the users and groups that it names |
//! | `values` | Parses the values in that file |
//! | `token` | Bearer tokens, which authenticate a caller on any machine |
//! | `webhook` | [`Webhooks`]: their secrets, and the verification of deliveries |
//!
//! The crate only identifies callers and evaluates the rules. Other crates enforce the result.

mod caller;
mod grants;
mod own_sockets;
mod owner;
mod principal;
mod relay;
mod role;
mod rules;
mod sso;
mod token;
mod values;
mod webhook;

pub use caller::{Caller, User, own_user};
pub use grants::{Grants, Patterns};
pub use owner::{Opener, inode, opener};
pub use principal::{NoPrincipal, Principal};
pub use relay::{ProxyUser, Relay, is_from_proxy_service};
pub use role::Role;
pub use rules::{AccessError, ParseError, Rules};
pub use sso::{BadIdentity, Proxy, SsoUser};
pub use token::{BadToken, Secret, new_token};
pub use webhook::{BadDelivery, UnusableSecret, Verified, Webhooks};

/// The user ID that the kernel reports for users that this user namespace does not map (`/proc/sys/kernel/overflowuid`). On most
/// machines it is also the ID of `nobody`, so it never identifies a user.
pub const OVERFLOW_USER: u32 = 65_534;
