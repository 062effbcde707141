//! Reuse of an idle connection from curl's pool.

use std::time::Duration;

use anyhow::{Result, ensure};
use harness::Daemon;

use super::curl;
use super::site::{NODE, Site};

/// One request every 62 s. Many pools keep an idle connection for 60 s.
const RATE: &str = "58/h";
const FINISH_WITHIN: Duration = Duration::from_secs(120);

/// Sends two requests each over HTTP and HTTPS, and checks that the second one needs no new connection.
pub(super) fn check(site: &Site) -> Result<()> {
    let mut clients = Vec::new();
    for (scheme, host) in [("http", "127.0.0.1"), ("https", NODE)] {
        let url = format!("{scheme}://{host}:{}/v1/me", site.port);
        let mut request = curl::command();
        request.args(["--resolve", &format!("{NODE}:{}:127.0.0.1", site.port), "--cacert"]).arg(&site.ca);
        request.args(["--oauth2-bearer", &site.operator_token, "--rate", RATE]);
        request.args(["--write-out", "status %{http_code}, new connections: %{num_connects}\n"]);
        request.args(["--output", "/dev/null", &url].repeat(2));
        let mut client = Daemon::new(scheme, site.dir.join(format!("pool-{scheme}.log")));
        client.start(&mut request)?;
        clients.push(client);
    }
    for mut client in clients {
        site.interrupt.poll("the second request", FINISH_WITHIN, || client.ended())?;
        let report = client.last_words();
        ensure!(
            report == "status 200, new connections: 1\nstatus 200, new connections: 0",
            "the idle {} connection was not reused:\n{report}",
            client.name()
        );
    }
    Ok(())
}
