//! Keeps the clients of a reverse proxy from obtaining the identity of the local user that runs it.

use std::time::Duration;

use access::{Caller, ProxyUser, Relay};
use web::{Proxied, ProxyError};

use super::gate::{Gate, Mode};

/// The time limit for listing a user's processes, which normally takes a few milliseconds.
const SCAN_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks an HTTP request. `is_from_proxy` resolves to the result of [`is_proxy`] for its connection.
///
/// # Errors
/// The request needs a token that it lacks, or that the node cannot verify.
pub(crate) async fn check(
    gate: &Gate,
    proxied: Proxied,
    has_token: bool,
    is_from_proxy: impl Future<Output = bool>,
) -> Result<(), ProxyError> {
    let is_open = *gate.mode() == Mode::Open;
    match proxied {
        Proxied::Declared if is_open => Err(ProxyError::CannotVerify),
        _ if is_open || has_token => Ok(()),
        Proxied::Declared | Proxied::Likely => Err(ProxyError::Forwarded),
        Proxied::Unknown if is_from_proxy.await => Err(ProxyError::UserRunsProxy),
        Proxied::Unknown => Ok(()),
    }
}

/// Returns true if all requests of a caller count as forwarded. `runs_proxy` resolves to the result of [`runs_proxy`].
pub(crate) async fn is_proxy<F: Future<Output = bool>>(
    gate: &Gate,
    caller: &Caller,
    runs_proxy: impl FnOnce(u32) -> F,
) -> bool {
    let Caller::User(user) = caller else { return false };
    match gate.proxy_user(user) {
        ProxyUser::Always => true,
        ProxyUser::WhileProxyRuns => runs_proxy(user.id).await,
        ProxyUser::Never => false,
    }
}

/// Returns true if the user runs a proxy that adds nothing to requests, or if that cannot be determined in time.
pub(crate) async fn runs_proxy(user: u32) -> bool {
    let scan = lifecycle::spawn_blocking(move || Relay::running(Some(user)).any(|it| it.is_silent_proxy()));
    !matches!(tokio::time::timeout(SCAN_TIMEOUT, scan).await, Ok(Ok(false)))
}

#[cfg(test)]
mod tests {
    use access::{Rules, User};

    use super::*;
    use crate::config::Config;

    #[tokio::test]
    async fn no_recognized_proxy_lends_its_access() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let rules = "operator = ['user:root', 'user:app', 'user:nginx']\nreader = ['user:*']";
        std::fs::write(&file, rules).unwrap();
        let mode = Mode::File(file.path().to_owned(), Box::new(Rules::load(file.path()).unwrap()));
        let gate = Gate::new(mode.clone(), &Config::new("n1".parse().unwrap(), "zk:2181")).await;
        for (mode, id, name, runs_proxy, has_token, expected) in [
            (&mode, 0, "root", true, false, [true, false, false]),
            (&mode, 7, "app", true, false, [true, false, false]),
            (&mode, 7, "www-data", false, false, [true, false, false]),
            (&mode, 7, "www-data", true, false, [false; 3]),
            (&mode, 7, "haproxy", false, false, [false; 3]),
            (&mode, 7, "nginx", false, false, [false; 3]),
            (&mode, 7, "haproxy", true, true, [true; 3]),
            (&Mode::Private, 7, "www-data", false, false, [true, false, false]),
            (&Mode::Private, 7, "www-data", true, false, [false; 3]),
            (&Mode::Open, 7, "haproxy", true, false, [true, true, false]),
            (&Mode::Open, 7, "haproxy", true, true, [true, true, false]),
        ] {
            gate.set(mode.clone());
            let caller = Caller::User(User { name: Some(name.to_owned()), ..User::unnamed(id) });
            for (proxied, passes) in
                [Proxied::Unknown, Proxied::Likely, Proxied::Declared].into_iter().zip(expected)
            {
                let is_from_proxy = is_proxy(&gate, &caller, |_| std::future::ready(runs_proxy));
                let checked = check(&gate, proxied, has_token, is_from_proxy).await;
                assert_eq!(checked.is_ok(), passes, "{name} {proxied:?} {runs_proxy} {has_token} {mode:?}");
            }
        }
    }
}
