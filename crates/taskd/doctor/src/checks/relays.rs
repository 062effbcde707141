//! Checks whether a local relay gives its clients the access of its user.

use access::{Caller, Grants, ProxyUser, Role, Rules};
use node_config::Config;

use crate::facts::relays::Configured;
use crate::report::{Finding, Report};

pub(crate) const CHECK: &str = "proxies";

/// Reports the relays whose configuration names a port or the socket of the node, and that the node does not recognize.
pub(crate) fn relays(relays: &[Configured], config: &Config, rules: &Rules) -> Report {
    let http = config.http.address().ok().flatten().map(|address| format!(":{}", address.port()));
    let socket =
        config.node.socket.as_ref().map(|path| path.display().to_string()).filter(|it| !it.is_empty());
    let port = format!(":{}", config.node.listen.port());
    let findings = relays.iter().filter_map(|Configured { relay, user, is_service, texts }| {
        let caller = Caller::User(user.clone());
        if rules.role(&caller) == Role::Denied && rules.grants(&caller) == Grants::default() {
            return None;
        }
        let is_declared = texts.iter().any(|text| text.to_ascii_lowercase().contains("taskd-require-token"));
        let is_recognized = match ProxyUser::of(user, rules) {
            ProxyUser::Always => true,
            ProxyUser::WhileProxyRuns => relay.is_silent_proxy(),
            ProxyUser::Never => false,
        };
        // The socket also serves HTTP. The node's own port does not, so nothing identifies a relay there.
        let exposed = http.iter().filter(|_| !is_service).chain(&socket).filter(|_| !is_declared && !is_recognized);
        let endpoint = exposed.chain([&port]).find(|it| texts.iter().any(|text| mentions(text, it)))?;
        Some(Finding::warning(
            "proxy-lends-access",
            format!(
                "{} (process {}) runs as {caller} and is configured to forward to {}",
                relay.program,
                relay.pid,
                endpoint.replacen(':', "port ", 1)
            ),
            format!("its clients have the access of {caller} without a token, unless their requests reveal the proxy"),
            "make the proxy send the header Taskd-Require-Token (see docs/reference/http.md), or run it as a user \
             that the access rules deny",
        ))
    });
    Report::of(CHECK, findings.collect(), "no known proxy lends a user's access to its clients")
}

/// Returns true if `text` contains `:PORT` or a path, or the port as a word of its own.
fn mentions(text: &str, endpoint: &str) -> bool {
    text.split(endpoint).skip(1).any(|rest| !rest.starts_with(char::is_alphanumeric))
        || endpoint.strip_prefix(':').is_some_and(|port| text.split_whitespace().any(|word| word == port))
}

#[cfg(test)]
mod tests {
    use access::{Relay, User};

    use super::*;

    #[test]
    fn only_an_unrecognized_relay_to_the_node_is_reported() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "operator = ['user:app']\nreader = ['user:*']\ndenied = ['user:eve']").unwrap();
        let rules = Rules::load(file.path()).unwrap();
        let mut config = Config::embedded("n1".parse().unwrap());
        config.node.listen = "127.0.0.1:10601".parse().unwrap();
        config.node.socket = Some("/run/t.sock".into());
        config.http.listen = Some("127.0.0.1:10680".to_owned());
        for (program, name, text, is_reported) in [
            ("socat", "app", "socat TCP-LISTEN:80,fork TCP:127.0.0.1:10680", true),
            ("socat", "bob", "socat TCP-LISTEN:80,fork UNIX:/run/t.sock", true),
            ("socat", "eve", "socat TCP-LISTEN:80,fork TCP:127.0.0.1:10680", false),
            ("socat", "app", "socat TCP-LISTEN:80,fork TCP:127.0.0.1:106800", false),
            ("rinetd", "bob", "0.0.0.0 80 127.0.0.1 10680", true),
            ("nginx", "app", "proxy_pass http://127.0.0.1:10680;", true),
            (
                "nginx",
                "app",
                "proxy_pass http://127.0.0.1:10680; proxy_set_header Taskd-Require-Token 1;",
                false,
            ),
            ("nginx", "www-data", "proxy_pass http://127.0.0.1:10680;", false),
            ("haproxy", "haproxy", "server n1 127.0.0.1:10680", false),
            ("haproxy", "haproxy", "server n1 127.0.0.1:10601", true),
        ] {
            let user = User { name: Some(name.to_owned()), complete: true, ..User::unnamed(7) };
            let found = Configured {
                is_service: false,
                relay: Relay { pid: 1, user: 7, program },
                user,
                texts: vec![text.to_owned()],
            };
            let findings = relays(&[found], &config, &rules).findings;
            assert_eq!(findings.len(), usize::from(is_reported), "{name}: {text}");
        }
    }
}
