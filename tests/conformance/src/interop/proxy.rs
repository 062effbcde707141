//! nginx and HAProxy in front of the node, with no settings for streams.

use std::fs;
use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;

use anyhow::{Result, ensure};
use harness::cluster::Host;
use harness::{Daemon, Interrupt, free_ports};
use tooling::install::Unpacked;

use super::PROMPTLY;
use super::site::Site;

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
        let mut proxy = Self { compresses: true, ..Self::new(site, package, "nginx")? };
        let (port, upstream) = (proxy.port, site.port);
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
                    location / {{
                        proxy_pass http://127.0.0.1:{upstream};
                        proxy_set_header Host $http_host;
                    }}
                }}
            }}\n"
        );
        fs::write(site.dir.join("nginx.conf"), config)?;
        proxy.command.arg("-p").arg(&site.dir).args(["-c", "nginx.conf"]);
        Ok(proxy)
    }

    /// Configures HAProxy with the timeouts of Debian's haproxy.cfg. By default, it has none.
    pub(super) fn haproxy(site: &Site, package: &Unpacked) -> Result<Self> {
        let mut proxy = Self::new(site, package, "haproxy")?;
        let (port, upstream) = (proxy.port, site.port);
        let config = format!(
            "defaults
                mode http
                timeout connect 5s
                timeout client 50s
                timeout server 50s
            listen taskd
                bind 127.0.0.1:{port}
                server node 127.0.0.1:{upstream}\n"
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
