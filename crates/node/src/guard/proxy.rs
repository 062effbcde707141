//! Keeps the clients of a reverse proxy from obtaining the access of the local user that runs it.

use access::Caller;
use web::Proxied;

use super::gate::{Gate, Mode};

/// Accounts that run only proxies. HAProxy adds nothing to a request by default, so only its account reveals it.
const PROXY_USERS: [&str; 5] = ["caddy", "envoy", "haproxy", "nginx", "traefik"];

/// Checks an HTTP request. `opener` resolves to the caller that opened the connection.
///
/// # Errors
/// The request needs a token that it lacks, or that the node cannot verify.
pub(crate) async fn check(
    gate: &Gate,
    proxied: Proxied,
    has_token: bool,
    opener: impl Future<Output = Caller>,
) -> Result<(), String> {
    let is_open = *gate.mode() == Mode::Open;
    match proxied {
        Proxied::Declared if is_open => {
            Err("the proxy requires a bearer token, but this node cannot verify tokens; set access.file"
                .to_owned())
        }
        _ if is_open || has_token => Ok(()),
        _ if proxied != Proxied::Declared && may_act_as(gate, &opener.await, proxied) => Ok(()),
        _ => {
            Err("a request through a proxy requires a bearer token; create one with taskd token new"
                .to_owned())
        }
    }
}

/// Returns true if a request without a token gets the access of the caller that opened the connection.
fn may_act_as(gate: &Gate, caller: &Caller, proxied: Proxied) -> bool {
    let Caller::User(user) = caller else { return true };
    if proxied == Proxied::Unknown && user.name.as_deref().is_none_or(|name| !PROXY_USERS.contains(&name)) {
        return true;
    }
    // The rules may name the user on purpose, for a proxy that authenticates its clients. They name root regardless of proxies.
    let is_named = user.id != 0 && gate.names(caller);
    if is_named && let Some(suppressed) = gate.warning_due() {
        tracing::warn!(
            suppressed,
            "clients of a proxy have the access of {caller} without a token; configure the proxy to send the header \
             Taskd-Require-Token, or a token of its own"
        );
    }
    is_named
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use access::{Rules, User};

    use super::*;
    use crate::config::Config;

    #[tokio::test]
    async fn only_a_named_user_lends_its_access_and_only_to_an_undeclared_proxy() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "operator = ['user:root']\nreader = ['user:*', 'user:sso']").unwrap();
        let mode = Mode::File(file.path().to_owned(), Box::new(Rules::load(file.path()).unwrap()));
        let gate = Gate::new(mode.clone(), &Config::new("n1".parse().unwrap(), "zk:2181")).await;
        for (mode, id, name, has_token, expected) in [
            (&mode, 0, "root", false, [true, false, false]),
            (&mode, 7, "www-data", false, [true, false, false]),
            (&mode, 7, "haproxy", false, [false; 3]),
            (&mode, 7, "haproxy", true, [true; 3]),
            (&mode, 7, "sso", false, [true, true, false]),
            (&Mode::Private, 7, "www-data", false, [true, false, false]),
            (&Mode::Open, 7, "haproxy", false, [true, true, false]),
            (&Mode::Open, 7, "haproxy", true, [true, true, false]),
        ] {
            gate.set(mode.clone());
            let caller = Caller::User(User { name: Some(name.to_owned()), ..User::unnamed(id) });
            for (proxied, passes) in
                [Proxied::Unknown, Proxied::Likely, Proxied::Declared].into_iter().zip(expected)
            {
                let checked = check(&gate, proxied, has_token, ready(caller.clone())).await;
                assert_eq!(checked.is_ok(), passes, "{name} {proxied:?} {has_token} {mode:?}");
            }
        }
    }
}
