//! nginx and HAProxy in front of the node, configured as in the manual.

use std::fs;
use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::cluster::Host;
use harness::{Daemon, Interrupt, free_ports};
use tooling::install::Unpacked;

use super::PROMPTLY;
use super::site::Site;

const MANUAL: &str = include_str!("../../../../docs/reference/http.md");

/// Returns the manual's code block in `language`, with the port of the site's node.
fn documented(language: &str, site: &Site) -> Result<String> {
    let block = MANUAL.split("```").find_map(|block| block.strip_prefix(language));
    let block = block.with_context(|| format!("the manual has no {language} block"))?;
    Ok(block.replace(":10680", &format!(":{}", site.port)))
}

#[derive(Debug)]
pub(super) struct Proxy {
    pub(super) port: u16,
    pub(super) process: Daemon,
    /// Whether the proxy compresses HTML, which weakens its ETag.
    pub(super) compresses: bool,
    command: Command,
}

impl Proxy {
    /// Configures nginx with the `location` from docs/reference/http.md, and with `gzip on` as in Debian's nginx.conf.
    pub(super) fn nginx(site: &Site, package: &Unpacked) -> Result<Self> {
        Self::nginx_with(site, package, &documented("nginx", site)?)
    }

    pub(super) fn nginx_with(site: &Site, package: &Unpacked, location: &str) -> Result<Self> {
        let mut proxy = Self { compresses: true, ..Self::new(site, package, "nginx")? };
        let port = proxy.port;
        // The default paths are outside of the run's directory.
        let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|module| format!("{module}_temp_path nginx-{module};"))
            .join(" ");
        let config = format!(
            "daemon off;
            master_process off;
            pid nginx.pid;
            events {{}}
            http {{
                {paths}
                access_log nginx-access.log;
                gzip on;
                server {{
                    listen 127.0.0.1:{port};
                    {location}
                }}
            }}\n"
        );
        fs::write(site.dir.join("nginx.conf"), config)?;
        proxy.command.arg("-p").arg(&site.dir).args(["-c", "nginx.conf"]);
        Ok(proxy)
    }

    /// Configures HAProxy with the `backend` from docs/reference/http.md, and with the timeouts of Debian's haproxy.cfg.
    pub(super) fn haproxy(site: &Site, package: &Unpacked) -> Result<Self> {
        let mut proxy = Self::new(site, package, "haproxy")?;
        let (port, backend) = (proxy.port, documented("haproxy", site)?);
        let config = format!(
            "defaults
                mode http
                timeout connect 5s
                timeout client 50s
                timeout server 50s
            frontend clients
                bind 127.0.0.1:{port}
                default_backend taskd
            {backend}"
        );
        fs::write(site.dir.join("haproxy.cfg"), config)?;
        proxy.command.args(["-db", "-f", "haproxy.cfg"]);
        Ok(proxy)
    }

    fn new(site: &Site, package: &Unpacked, name: &str) -> Result<Self> {
        let mut command = Host::Loopback.command(package.path(&format!("usr/sbin/{name}")));
        command.current_dir(&site.dir).env("LD_LIBRARY_PATH", package.library_path());
        let process = Daemon::new(name, site.dir.join(format!("{name}.log")));
        Ok(Self { port: free_ports(Ipv4Addr::LOCALHOST, 1)?, process, compresses: false, command })
    }

    /// Starts the proxy and waits until it accepts connections.
    pub(super) fn start(&mut self, interrupt: &Interrupt) -> Result<()> {
        self.process.start(&mut self.command)?;
        interrupt.poll("the start of the proxy", PROMPTLY, || {
            ensure!(self.process.ended()?.is_none(), "the proxy exited:\n{}", self.process.last_words());
            Ok(TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)).ok().map(drop))
        })
    }
}
