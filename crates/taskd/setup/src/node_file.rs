//! Writes a node's address and the ensemble's members to `/etc/taskd/taskd.toml`.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use toml_edit::{DocumentMut, Item, Table, value};

use crate::Error;
use crate::files::{Planned, read};

/// The configuration file of the node that the package installs.
pub(crate) const FILE: &str = "/etc/taskd/taskd.toml";

/// The `tickTime` of the generated servers.
pub(crate) const TICK: Duration = Duration::from_secs(1);

/// The shortest session whose lease outlasts the failure of ZooKeeper's leader and the following election.
const SESSION_TIMEOUT: &str = "6s";

/// The access rules file that the package installs.
pub(crate) const ACCESS: &str = "/etc/taskd/access.toml";

/// The ZooKeeper credentials file, which the operator creates with the same contents on every machine.
const CREDENTIALS: &str = "/etc/taskd/coordination.auth";

/// The node's certificate, with its key and the CA.
pub(crate) const BUNDLE: &str = "/etc/taskd/node.pem";

/// How nodes authenticate each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    /// Every node has a certificate.
    Certificates,
    /// The network is trusted: anyone who can reach a node can impersonate one.
    Network,
}

/// The auxiliary files that exist and that the node configuration should refer to.
#[derive(Clone, Debug, Default)]
struct Beside {
    access: bool,
    credentials: bool,
    /// The node's bundle, or `None` if the node does not use TLS.
    bundle: Option<OwnBundle>,
}

/// The properties of a node's bundle that affect its configuration.
#[derive(Clone, Debug, Default)]
struct OwnBundle {
    /// The node IDs for which the certificate is valid.
    nodes: Vec<String>,
    /// Whether the bundle contains ZooKeeper credentials.
    credentials: bool,
}

impl OwnBundle {
    fn read(path: &Path) -> Result<Self, Error> {
        let failed = |why: String| Error::Failed(why);
        let at = path.display();
        let bytes = match std::fs::read(path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Err(failed(format!(
                    "node certificate {at} not found: run `taskd cert node NAME` on the machine that \
                     has the CA, and copy the file to that path. On a trusted network, use \
                     --insecure-node to run without TLS"
                )));
            }
            Err(error) => return Err(failed(format!("cannot read {at}: {error}"))),
        };
        let bundle = certificates::Bundle::read(&bytes).map_err(|error| failed(format!("{at}: {error}")))?;
        let names = bundle.own().map(|own| own.names.as_slice()).unwrap_or_default();
        let (common, own): (Vec<_>, Vec<_>) = names.iter().partition(|name| *name == certificates::NODE_NAME);
        if common.is_empty() || own.is_empty() {
            let message = format!("{at} is not a node certificate: create one with `taskd cert node NAME`");
            return Err(failed(message));
        }
        Ok(Self {
            // A numeric ID has a suffix in the certificate, because TLS would otherwise parse it as an IP address.
            nodes: own.iter().map(|name| name.split('.').next().unwrap_or(name).to_owned()).collect(),
            credentials: certificates::read_credentials(&bytes).is_some(),
        })
    }
}

/// The node settings on which ZooKeeper's configuration depends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Needs {
    /// `tasks.log_bytes_budget`.
    pub(crate) log_bytes_budget: u64,
    /// `coordination.tick`.
    pub(crate) tick: Duration,
}

/// Extracts the settings that affect ZooKeeper from a node's file. Uses the defaults for missing or invalid values.
pub(crate) fn needs(text: Option<&str>) -> Needs {
    let file = text.and_then(|text| text.parse::<DocumentMut>().ok()).unwrap_or_default();
    let get = |section: &str, key: &str| file.get(section)?.get(key);
    let budget = get("tasks", "log_bytes_budget").and_then(Item::as_integer);
    let tick =
        get("coordination", "tick").and_then(Item::as_str).and_then(|tick| text::parse_duration(tick).ok());
    Needs {
        log_bytes_budget: budget.and_then(|bytes| bytes.try_into().ok()).unwrap_or(256 << 20),
        tick: tick.filter(|tick| *tick >= Duration::from_millis(1)).unwrap_or(Duration::from_secs(2)),
    }
}

/// Returns `coordination.hosts` of a node's file.
pub(crate) fn hosts(text: &str) -> Option<String> {
    let file = text.parse::<DocumentMut>().ok()?;
    file.get("coordination")?.get("hosts")?.as_str().map(str::to_owned)
}

/// Returns the port of the servers in a node's file if the node uses TLS to ZooKeeper. That is not the port that the setup configures.
pub(crate) fn secure_port(text: &str) -> Option<u16> {
    let file = text.parse::<DocumentMut>().ok()?;
    file.get("coordination")?.get("tls")?.as_bool().filter(|tls| *tls)?;
    Some(hosts(text)?.parse::<coord::Hosts>().ok()?.servers.first()?.port)
}

/// Returns true if a node's file specifies this ensemble.
fn has_hosts(text: &str, wanted: &str) -> bool {
    hosts(text).as_deref() == Some(wanted)
}

/// Returns `node.id` of a node's file.
pub(crate) fn id(text: &str) -> Option<String> {
    let file = text.parse::<DocumentMut>().ok()?;
    file.get("node")?.get("id")?.as_str().map(str::to_owned)
}

/// Infers the authentication mode from a node's file. Returns `None` if the file specifies another ensemble, or matches neither
/// `--node` nor `--insecure-node`.
pub(crate) fn trust(text: &str, hosts: &str) -> Option<Trust> {
    let file = text.parse::<DocumentMut>().unwrap_or_default();
    let insecure = file.get("node").and_then(|node| node.get("insecure")?.as_bool());
    let certificate = file.get("tls").and_then(|tls| tls.get("cert"));
    match (certificate, insecure) {
        _ if !has_hosts(text, hosts) => None,
        // `--node` requires the bundle at its default path.
        (Some(path), _) => (path.as_str() == Some(BUNDLE)).then_some(Trust::Certificates),
        (None, Some(true)) => Some(Trust::Network),
        (None, _) => None,
    }
}

/// Returns the data directory of the node's embedded keeper, if it has one.
fn own_keeper(text: &str) -> Option<PathBuf> {
    let file = text.parse::<DocumentMut>().ok()?;
    let is_embedded = file.get("coordination")?.get("embedded")?.as_bool()?;
    let data = file.get("node").and_then(|node| node.get("data_dir")?.as_str()).unwrap_or("/var/lib/taskd");
    is_embedded.then(|| Path::new(data).join("keeper"))
}

/// Plans the configuration file of the node on machine `me` with the ensemble `hosts`. Preserves all other settings.
///
/// # Errors
/// The file cannot be read; or `replace` is not set, and the file specifies another address or ensemble, or the node has the data
/// of a single-node cluster.
pub(crate) fn file(
    path: &Path,
    me: &str,
    hosts: &str,
    replace: bool,
    trust: Trust,
) -> Result<Planned, Error> {
    let present = read(path)?;
    if let Some(keeper) = present.as_deref().and_then(own_keeper).filter(|keeper| keeper.is_dir() && !replace)
    {
        let message = format!(
            "this machine runs a single-node cluster, whose tasks and settings in {} would not be migrated. \
             To keep them, follow /usr/share/doc/taskd-node/guides/grow-a-cluster.md. To discard them, \
             stop the node, move its data directory aside, and run this command again",
            keeper.display()
        );
        return Err(Error::Failed(message));
    }
    let bundle = match trust {
        Trust::Certificates => Some(OwnBundle::read(Path::new(BUNDLE))?),
        Trust::Network => None,
    };
    let beside =
        Beside { access: Path::new(ACCESS).exists(), credentials: Path::new(CREDENTIALS).exists(), bundle };
    let wanted = edited(present.as_deref(), me, hosts, replace, &beside)
        .map_err(|why| Error::Failed(format!("{}: {why}", path.display())))?;
    Ok(Planned { path: path.to_owned(), present, wanted })
}

fn edited(
    present: Option<&str>,
    me: &str,
    hosts: &str,
    replace: bool,
    beside: &Beside,
) -> Result<String, String> {
    let mut file: DocumentMut =
        present.unwrap_or_default().parse().map_err(|error: toml_edit::TomlError| error.to_string())?;
    let (listen, advertise) = addresses(me);
    let mut wanted = vec![("node", "listen", listen)];
    wanted.extend(advertise.map(|advertise| ("node", "advertise", advertise)));
    wanted.push(("coordination", "hosts", hosts.to_owned()));
    let text = |file: &DocumentMut, section: &str, key: &str| {
        file.get(section)?.get(key)?.as_str().map(str::to_owned)
    };
    let differences: Vec<_> = wanted
        .iter()
        .filter_map(|(section, key, wanted)| {
            let found = text(&file, section, key).filter(|found| found != wanted)?;
            Some(format!("{section}.{key} is {found:?}, not {wanted:?}"))
        })
        .collect();
    if !differences.is_empty() && !replace {
        return Err(format!(
            "{}. Add --replace to overwrite these settings; the previous file is kept as a backup",
            text::and(&differences)
        ));
    }
    for (section, key, wanted) in wanted {
        if text(&file, section, key).as_ref() != Some(&wanted) {
            table(&mut file, section)?.insert(key, value(wanted));
        }
    }
    let node = table(&mut file, "node")?;
    if let Some(OwnBundle { nodes, .. }) = &beside.bundle {
        match node.get("id").and_then(Item::as_str) {
            Some(id) if !nodes.iter().any(|node| node == id) => {
                return Err(format!(
                    "node.id is \"{id}\", but {BUNDLE} is the certificate of {}: install the \
                     certificate of {id} (taskd cert node {id}), or change node.id",
                    text::and(nodes)
                ));
            }
            Some(_) => {}
            None => node.extend(nodes.first().map(|first| ("id", value(first)))),
        }
        let tls = table(&mut file, "tls")?;
        if !tls.contains_key("cert") {
            tls.insert("cert", value(BUNDLE));
        }
    } else if node.get("insecure").and_then(Item::as_bool) != Some(true) {
        let mut yes = toml_edit::Value::from(true);
        yes.decor_mut().set_suffix("      # trusted network: traffic between nodes is not encrypted");
        node.insert("insecure", Item::Value(yes));
    }
    let coordination = table(&mut file, "coordination")?;
    coordination.remove("embedded");
    let credentials = if beside.credentials {
        Some(CREDENTIALS)
    } else {
        beside.bundle.as_ref().filter(|bundle| bundle.credentials).map(|_| BUNDLE)
    };
    if let Some(credentials) = credentials.filter(|_| !coordination.contains_key("auth_file")) {
        coordination.insert("auth_file", value(credentials));
    }
    if present.is_none() && beside.access {
        table(&mut file, "access")?.insert("file", value(ACCESS));
    }
    if present.is_none() {
        table(&mut file, "exec")?.insert("supplementary_groups", value(true));
        table(&mut file, "exec")?.insert("withhold_archive_credentials", value(true));
    }
    Ok(file.to_string())
}

/// Returns `node.listen` and `node.advertise` for the machine `me`.
pub(crate) fn addresses(me: &str) -> (String, Option<String>) {
    match me.parse::<IpAddr>() {
        Ok(address) => (SocketAddr::new(address, proto::DEFAULT_PORT).to_string(), None),
        // Listen on all addresses, because the name may resolve to 127.0.1.1 on this machine.
        Err(_) => (format!("0.0.0.0:{}", proto::DEFAULT_PORT), Some(format!("{me}:{}", proto::DEFAULT_PORT))),
    }
}

/// Sets the timing for the generated servers, unless the operator has set a part of it.
pub(crate) fn set_timing(coordination: &mut Table) {
    if !["tick", "session_timeout", "margin"].iter().any(|key| coordination.contains_key(key)) {
        coordination.insert("tick", value(format!("{}s", TICK.as_secs())));
        coordination.insert("session_timeout", value(SESSION_TIMEOUT));
    }
}

/// Returns a node's file after [`set_timing`].
pub(crate) fn with_timing(text: &str) -> Result<String, Error> {
    let mut file: DocumentMut = text.parse().map_err(Error::of)?;
    set_timing(table(&mut file, "coordination").map_err(Error::Failed)?);
    Ok(file.to_string())
}

/// Returns a section of the file, and creates it if it is missing.
pub(crate) fn table<'a>(file: &'a mut DocumentMut, section: &str) -> Result<&'a mut Table, String> {
    let item = file.entry(section).or_insert_with(|| Item::Table(Table::new()));
    item.as_table_mut().ok_or_else(|| format!("{section} must be a table: use [{section}]"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DELIVERED: &str = "# This node\n\n[node]\n# The default is the host name.\n#id = \"n1\"\n\n# One machine\n[coordination]\nembedded = true\n#hosts = \"zk1\"\n\n[exec]\nallow = true\n";

    const ACCESS_ONLY: &Beside = &Beside { access: true, credentials: false, bundle: None };

    #[test]
    fn credentials_that_the_operator_has_written_are_used() {
        let edited = |text: &str, credentials| {
            let beside = Beside { access: true, credentials, bundle: None };
            let file = edited(Some(text), "10.0.0.1", "10.0.0.1", false, &beside).unwrap();
            let file: toml::Table = file.parse().unwrap();
            file["coordination"].get("auth_file").map(|file| file.as_str().unwrap().to_owned())
        };
        assert_eq!(edited(DELIVERED, true).as_deref(), Some("/etc/taskd/coordination.auth"));
        assert_eq!(edited(DELIVERED, false), None);
        let other = "[coordination]\nauth_file = \"/srv/auth\"\n";
        assert_eq!(edited(other, true).as_deref(), Some("/srv/auth"), "the operator's choice stays");
    }

    #[test]
    fn only_a_new_file_changes_what_commands_inherit() {
        for (present, enabled) in [(None, true), (Some(DELIVERED), false)] {
            let file = edited(present, "10.0.0.1", "10.0.0.1", false, ACCESS_ONLY).unwrap();
            assert_eq!(file.contains("[exec]\nsupplementary_groups = true"), enabled, "{file}");
            assert_eq!(file.contains("supplementary_groups"), enabled, "{file}");
            assert_eq!(file.contains("withhold_archive_credentials = true"), enabled, "{file}");
        }
    }

    #[test]
    fn a_delivered_file_becomes_that_of_a_member() {
        let file = edited(Some(DELIVERED), "10.0.0.1", "10.0.0.1,10.0.0.2", false, ACCESS_ONLY).unwrap();
        let parsed: toml::Table = file.parse().unwrap();
        assert_eq!(parsed["node"]["listen"].as_str(), Some("10.0.0.1:10601"));
        assert_eq!(parsed["node"]["insecure"].as_bool(), Some(true));
        assert_eq!(parsed["coordination"]["hosts"].as_str(), Some("10.0.0.1,10.0.0.2"));
        assert!(
            parsed["coordination"].get("embedded").is_none()
                && parsed["exec"]["allow"].as_bool() == Some(true)
        );
        assert!(file.contains("# The default is the host name.\n#id = \"n1\"\n"), "{file}");
        assert!(has_hosts(&file, "10.0.0.1,10.0.0.2") && !has_hosts(DELIVERED, "zk1"));
        assert_eq!(trust(&file, "10.0.0.1,10.0.0.2"), Some(Trust::Network));
        assert_eq!(trust(&file, "zk1"), None);
        assert_eq!(edited(Some(&file), "10.0.0.1", "10.0.0.1,10.0.0.2", false, ACCESS_ONLY).unwrap(), file);
        let other = edited(Some(&file), "10.0.0.1", "10.0.0.3", false, ACCESS_ONLY).unwrap_err();
        assert!(
            other.starts_with("coordination.hosts is \"10.0.0.1,10.0.0.2\", not \"10.0.0.3\""),
            "{other}"
        );
        assert!(edited(Some(&file), "10.0.0.1", "10.0.0.3", true, ACCESS_ONLY).unwrap().contains("10.0.0.3"));
    }

    #[test]
    fn a_member_with_a_certificate_trusts_no_network() {
        let bundle = |credentials| Some(OwnBundle { nodes: vec!["n1".to_owned()], credentials });
        let beside = Beside { access: true, credentials: false, bundle: bundle(true) };
        let file = edited(Some(DELIVERED), "10.0.0.1", "10.0.0.1,10.0.0.2", false, &beside).unwrap();
        let parsed: toml::Table = file.parse().unwrap();
        assert_eq!(parsed["node"]["id"].as_str(), Some("n1"), "the others know it by its certificate");
        assert!(parsed["node"].get("insecure").is_none());
        assert_eq!(parsed["tls"]["cert"].as_str(), Some("/etc/taskd/node.pem"));
        assert_eq!(parsed["coordination"]["auth_file"].as_str(), Some("/etc/taskd/node.pem"));
        assert_eq!(trust(&file, "10.0.0.1,10.0.0.2"), Some(Trust::Certificates));
        let own_ca = file.replace(BUNDLE, "/etc/taskd/n1.crt");
        assert_eq!(trust(&own_ca, "10.0.0.1,10.0.0.2"), None, "--node would be rejected");
        assert_eq!(edited(Some(&file), "10.0.0.1", "10.0.0.1,10.0.0.2", false, &beside).unwrap(), file);
        let other = file.replace("id = \"n1\"", "id = \"n2\"");
        let other = edited(Some(&other), "10.0.0.1", "10.0.0.1,10.0.0.2", false, &beside).unwrap_err();
        assert!(other.contains("node.id is \"n2\"") && other.contains("certificate of n1"), "{other}");

        let beside = Beside { credentials: true, bundle: bundle(true), ..Beside::default() };
        let file = edited(None, "10.0.0.1", "10.0.0.1", false, &beside).unwrap();
        assert!(file.contains("auth_file = \"/etc/taskd/coordination.auth\""), "{file}");
        let beside = Beside { bundle: bundle(false), ..Beside::default() };
        assert!(!edited(None, "10.0.0.1", "10.0.0.1", false, &beside).unwrap().contains("auth_file"));
    }

    #[test]
    fn a_bundle_says_whose_it_is() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("node.pem");
        let missing = format!("{:?}", OwnBundle::read(&path).unwrap_err());
        assert!(missing.contains("taskd cert node NAME"), "{missing}");
        let now_ms = 1_800_000_000_000;
        let ca = certificates::Authority::new(now_ms).unwrap();
        for (participant, expected) in [
            (certificates::Participant::Node("n1".parse().unwrap()), Some("n1")),
            (certificates::Participant::Node("10".parse().unwrap()), Some("10")),
            (certificates::Participant::Client("ada".parse().unwrap()), None),
        ] {
            std::fs::write(&path, ca.issue(&participant, 1, now_ms).unwrap().bundle).unwrap();
            let read = OwnBundle::read(&path).ok().map(|bundle| (bundle.nodes, bundle.credentials));
            assert_eq!(read, expected.map(|node| (vec![node.to_owned()], true)), "{participant}");
        }
    }

    #[test]
    fn a_cluster_of_its_own_is_not_left_behind_unasked() {
        let directory = tempfile::tempdir().unwrap();
        let (path, data) = (directory.path().join("taskd.toml"), directory.path().join("data"));
        let text = format!("[node]\ndata_dir = {data:?}\n[coordination]\nembedded = true\n");
        std::fs::write(&path, text).unwrap();
        let file = |replace| file(&path, "10.0.0.1", "10.0.0.1,10.0.0.2", replace, Trust::Network);
        assert!(file(false).is_ok(), "it has never run");
        std::fs::create_dir_all(data.join("keeper")).unwrap();
        assert!(format!("{:?}", file(false).unwrap_err()).contains("would not be migrated"));
        assert!(file(true).is_ok());
        assert_eq!(own_keeper(DELIVERED), Some("/var/lib/taskd/keeper".into()));
    }

    #[test]
    fn names_listen_everywhere_and_say_their_name() {
        let file = edited(None, "n1", "n1,n2,n3", false, ACCESS_ONLY).unwrap();
        let expected = "[node]\nlisten = \"0.0.0.0:10601\"\nadvertise = \"n1:10601\"\n";
        assert!(file.starts_with(expected) && file.contains("access.toml"), "{file}");
        assert!(edited(None, "::1", "::1", false, &Beside::default()).unwrap().contains("\"[::1]:10601\""));
        assert!(edited(Some("node = 1"), "n1", "n1", false, &Beside::default()).is_err());
        assert!(edited(Some("[node\n"), "n1", "n1", false, &Beside::default()).is_err());
    }

    #[test]
    fn a_node_with_tls_to_zookeeper_keeps_its_port() {
        let port = |tls| secure_port(&format!("[coordination]\nhosts = \"a:2281,b:2281\"\ntls = {tls}\n"));
        assert_eq!([port(true), port(false)], [Some(2281), None]);
    }

    #[test]
    fn zookeeper_follows_the_node() {
        let both = needs(Some("[tasks]\nlog_bytes_budget = 1073741824\n[coordination]\ntick = \"500ms\"\n"));
        assert_eq!(both, Needs { log_bytes_budget: 1 << 30, tick: Duration::from_millis(500) });
        let default = Needs { log_bytes_budget: 256 << 20, tick: Duration::from_secs(2) };
        assert_eq!([needs(None), needs(Some("[tasks]\nlog_bytes_budget = -1"))], [default; 2]);
    }
}
