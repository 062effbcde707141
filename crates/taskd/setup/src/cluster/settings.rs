//! Edits a node's configuration file for a cluster, and preserves its other contents.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use node_config::{Config, Flags};
use toml_edit::{DocumentMut, Item, Table, value};

use super::servers::{Machine, Servers};
use crate::Error;
use crate::files::{self, Scratch};
use crate::node_file::{self, ACCESS, BUNDLE, FILE};

/// The sections that should be the same on every node, and that a join file therefore contains.
const SHARED: [&str; 5] = ["coordination", "election", "tasks", "archive", "stop"];

/// The contents of a node's configuration file.
#[derive(Clone, Debug)]
pub(super) struct Settings(DocumentMut);

impl Settings {
    pub(super) fn read() -> Result<Self, Error> {
        Self::parse(&files::read_existing(Path::new(FILE))?)
    }

    pub(super) fn parse(text: &str) -> Result<Self, Error> {
        text.parse().map(Self).map_err(Error::of)
    }

    /// Sets the node's name, address, certificate and access rules.
    pub(super) fn set_identity(&mut self, machine: &Machine) -> Result<(), Error> {
        self.set("node", "id", machine.name.as_str())?;
        self.set_address(machine)?;
        self.set("tls", "cert", BUNDLE)?;
        // A single node may have enabled this key for its HTTP port.
        if self.get("node", "insecure").and_then(Item::as_bool) == Some(true) {
            self.set("tls", "peers", "require")?;
        }
        self.section("access")?.remove("open");
        self.section("access")?.entry("file").or_insert(value(ACCESS));
        Ok(())
    }

    /// Sets the node's address. A node that listens on all addresses continues to do so.
    pub(super) fn set_address(&mut self, machine: &Machine) -> Result<(), Error> {
        let present = self.listen_address("node");
        let wildcard = present.filter(|it| it.ip().is_unspecified() && it.port() == proto::DEFAULT_PORT);
        if wildcard.is_some_and(|it| it.is_ipv6() || !machine.host.contains(':')) {
            return self.set("node", "advertise", &machine.node_address());
        }
        let (listen, advertise) = node_file::addresses(&machine.host);
        match advertise {
            Some(address) => self.set("node", "advertise", &address)?,
            None => drop(self.section("node")?.remove("advertise")),
        }
        self.set("node", "listen", &listen)
    }

    /// Serves HTTPS to other machines with the node's bundle, on `port` or else on the current one. The node
    /// listens on all addresses, which include virtual IPs, and loopback for clients without TLS.
    pub(super) fn enable_https(&mut self, port: Option<u16>) -> Result<(), Error> {
        if self.has_own_http_certificate() {
            return Err(Error::Usage(format!(
                "HTTPS would use {BUNDLE}, but http.cert in {FILE} names another certificate: remove \
                 http.cert and http.key, or set http.listen yourself"
            )));
        }
        let present = self.listen_address("http");
        if present.is_none_or(|address| address.ip().is_loopback()) {
            let is_ipv6 = self.listen_address("node").is_some_and(|address| address.is_ipv6());
            let all: IpAddr =
                if is_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
            let port = port.or(present.map(|address| address.port())).unwrap_or(node_config::HTTP_PORT);
            self.set("http", "listen", &SocketAddr::new(all, port).to_string())?;
        }
        self.set("http", "cert", BUNDLE)
    }

    /// Returns true if `http.cert` names a certificate other than the node's bundle.
    pub(super) fn has_own_http_certificate(&self) -> bool {
        self.get("http", "cert").is_some_and(|path| path.as_str() != Some(BUNDLE))
    }

    /// Returns the port on which the node serves HTTPS to other machines with its bundle.
    pub(super) fn https_port(&self) -> Option<u16> {
        let address = self.listen_address("http").filter(|address| !address.ip().is_loopback())?;
        (self.get("http", "cert")?.as_str() == Some(BUNDLE)).then_some(address.port())
    }

    /// Replaces the embedded keeper with a new ensemble.
    pub(super) fn set_ensemble(&mut self, servers: &Servers) -> Result<(), Error> {
        let coordination = self.section("coordination")?;
        if coordination.remove("embedded").is_some() {
            // These keys applied to the keeper.
            for key in ["embedded_listen", "tick", "session_timeout", "margin", "acl"] {
                coordination.remove(key);
            }
        }
        self.set_servers(servers)?;
        self.set("coordination", "auth_file", BUNDLE)?;
        let coordination = self.section("coordination")?;
        coordination.insert("tls", value(true));
        node_file::set_timing(coordination);
        Ok(())
    }

    pub(super) fn set_servers(&mut self, servers: &Servers) -> Result<(), Error> {
        self.set("coordination", "hosts", &servers.connect_string())
    }

    /// Sets each key of a section that has a value, and removes the others.
    pub(super) fn replace_keys<'a>(
        &mut self,
        section: &str,
        keys: impl IntoIterator<Item = (&'a str, Option<Item>)>,
    ) -> Result<(), Error> {
        let section = self.section(section)?;
        for (key, item) in keys {
            match item {
                Some(item) => section[key] = item,
                None => drop(section.remove(key)),
            }
        }
        Ok(())
    }

    /// Returns the sections that all nodes share.
    pub(super) fn shared(&self) -> Result<String, Error> {
        let mut all: toml::Table = self.0.to_string().parse().map_err(Error::of)?;
        all.retain(|section, _| SHARED.contains(&section));
        Ok(all.to_string())
    }

    /// Applies the [`shared`](Self::shared) sections of another node.
    pub(super) fn set_shared(&mut self, shared: &str) -> Result<(), Error> {
        let shared = Self::parse(shared)?;
        self.section("coordination")?.remove("embedded");
        for section in SHARED {
            for (key, item) in shared.0.get(section).and_then(Item::as_table).into_iter().flatten() {
                self.section(section)?[key] = item.clone();
            }
        }
        Ok(())
    }

    /// Writes the settings to a temporary file.
    pub(super) fn stage(&self) -> Result<Scratch, Error> {
        Scratch::new("taskd.toml", &self.text())
    }

    /// Checks that a node can start with these settings.
    pub(super) fn validate(&self) -> Result<Config, Error> {
        load(self.stage()?.path())
            .map_err(|error| Error::Failed(format!("the node's new configuration would be invalid: {error}")))
    }

    pub(super) fn text(&self) -> String {
        self.0.to_string()
    }

    fn listen_address(&self, section: &str) -> Option<SocketAddr> {
        self.get(section, "listen")?.as_str()?.trim().parse().ok()
    }

    fn get(&self, section: &str, key: &str) -> Option<&Item> {
        self.0.get(section)?.get(key)
    }

    fn set(&mut self, section: &str, key: &str, wanted: &str) -> Result<(), Error> {
        if self.get(section, key).and_then(Item::as_str) != Some(wanted) {
            self.section(section)?[key] = value(wanted);
        }
        Ok(())
    }

    fn section(&mut self, name: &str) -> Result<&mut Table, Error> {
        node_file::table(&mut self.0, name).map_err(|reason| Error::Failed(format!("{FILE}: {reason}")))
    }
}

/// Loads the configuration of this machine's node, which must not use certificates from another source.
pub(super) fn current() -> Result<Config, Error> {
    let config = load(Path::new(FILE))?;
    let tls = &config.tls;
    if tls.cert.as_ref().is_some_and(|path| path != Path::new(BUNDLE))
        || tls.key.is_some()
        || tls.ca.is_some()
        || tls.name.is_some()
    {
        return Err(Error::Failed(format!(
            "[tls] in {FILE} specifies custom certificates, but this command supports only a bundle from \
             `taskd cert` in {BUNDLE}; see /usr/share/doc/taskd-node/guides/own-zookeeper.md"
        )));
    }
    Ok(config)
}

/// Returns the directory that `archive.url` names, if any.
pub(super) fn archive_directory(config: &Config) -> Option<&Path> {
    let url = config.archive.url.as_deref()?;
    Some(Path::new(url.trim_start_matches("file://"))).filter(|path| path.is_absolute())
}

/// Returns the step that gives new machines the cluster's archive, if that is a directory.
pub(super) fn archive_instruction(config: &Config) -> Option<String> {
    let path = archive_directory(config)?.display();
    Some(format!(
        "mount the archive {path} on each new machine before it joins, because all nodes must share it"
    ))
}

fn load(path: &Path) -> Result<Config, Error> {
    // The package's unit supplies this default for `exec.user`.
    node_config::load_for(Some(path), &Flags::default(), Some("taskd-task")).map_err(Error::of)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACKAGED: &str = include_str!("../../../../../etc/debian/taskd.toml");

    fn founder(text: &str) -> Settings {
        let servers: Servers = "a=10.0.0.1 b=10.0.0.2 c=10.0.0.3".parse().unwrap();
        let mut settings = Settings::parse(text).unwrap();
        settings.set_identity(&servers.machines()[0]).unwrap();
        settings.set_ensemble(&servers).unwrap();
        settings
    }

    #[test]
    fn a_new_node_gets_only_the_shared_settings() {
        let first = founder(&format!("{PACKAGED}users = ['ada']\n[tasks]\nretention_count = 7\n"));
        assert_eq!(founder(&first.0.to_string()).0.to_string(), first.0.to_string());
        let mut second = Settings::parse(PACKAGED).unwrap();
        second.set_identity(&"b=10.0.0.2".parse().unwrap()).unwrap();
        second.set_shared(&first.shared().unwrap()).unwrap();
        assert_eq!(second.shared().unwrap(), first.shared().unwrap());
        assert_eq!(second.0["tasks"]["retention_count"].as_integer(), Some(7));
        assert_eq!(second.0["node"]["listen"].as_str(), Some("10.0.0.2:10601"));
        assert!(second.get("exec", "users").is_none() && second.get("coordination", "embedded").is_none());
    }

    #[test]
    fn the_location_of_the_archive_reaches_a_new_node() {
        let mut first = founder("[archive]\nregion = 'old'\nretention_bytes = 7\n");
        let location = crate::cluster::Location {
            url: "s3://bucket/taskd".to_owned(),
            credentials_file: Some("keys".into()),
            ..Default::default()
        };
        location.apply(&mut first).unwrap();
        let mut second = Settings::parse(PACKAGED).unwrap();
        second.set_shared(&first.shared().unwrap()).unwrap();
        let expected = "credentials_file = \"/etc/taskd/archive.credentials\"\nretention_bytes = 7\n\
                        url = \"s3://bucket/taskd\"\n";
        let file: toml::Table = second.0.to_string().parse().unwrap();
        assert_eq!(file["archive"], toml::Value::Table(expected.parse().unwrap()));
    }

    #[test]
    fn https_opens_the_port_that_the_node_already_has() {
        for (text, port, expected) in [
            (PACKAGED, None, Some("0.0.0.0:10680")),
            (PACKAGED, Some(443), Some("0.0.0.0:443")),
            ("", None, Some("0.0.0.0:10680")),
            ("node.listen = '[fd00::1]:10601'\nhttp.listen = '[::1]:80'", None, Some("[::]:80")),
            ("http.listen = '10.0.0.1:80'", Some(443), Some("10.0.0.1:80")),
            ("http.cert = '/own.pem'", None, None),
        ] {
            let mut settings = Settings::parse(text).unwrap();
            assert_eq!(settings.https_port(), None, "{text}");
            let listen = settings.enable_https(port).ok().and_then(|()| settings.listen_address("http"));
            assert_eq!(listen, expected.map(|address| address.parse().unwrap()), "{text}");
            assert_eq!(settings.https_port(), listen.map(|address| address.port()), "{text}");
        }
    }

    #[test]
    fn an_open_single_node_becomes_secure() {
        let Settings(file) = founder(
            "node.listen = '0.0.0.0:10601'\nnode.insecure = true\naccess.open = true\n\
             coordination.embedded = true\ncoordination.tick = '100ms'\n",
        );
        assert_eq!(file["tls"]["peers"].as_str(), Some("require"));
        assert_eq!(file["access"]["file"].as_str(), Some(ACCESS));
        assert_eq!(file["coordination"]["tick"].as_str(), Some("1s"));
        assert_eq!(file["node"]["listen"].as_str(), Some("0.0.0.0:10601"));
        assert_eq!(file["node"]["advertise"].as_str(), Some("10.0.0.1:10601"));
    }
}
