//! Plans the local ZooKeeper configuration files, and compares them with the existing ones.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ensemble::{Environment, MemberResponse, Paths, Peer, Plan, ZooCfg, parse_id};

use crate::Error;
use crate::files::{Planned, read, without_passwords};

/// The configuration directory of Debian's packages, a link that `update-alternatives` manages.
pub(super) const LINK: &str = "/etc/zookeeper/conf";

/// Directory of the configuration that taskd writes.
pub(super) const OWN: &str = "/etc/zookeeper/conf_taskd";

/// The systemd drop-in file for Debian's service.
pub(super) const UNIT: &str = "/etc/systemd/system/zookeeper.service.d/taskd.conf";

/// The settings in the example configuration of Debian's package.
const EXAMPLE: [(&str, &[&str]); 8] = [
    ("tickTime", &["2000"]),
    ("initLimit", &["10"]),
    ("syncLimit", &["5"]),
    ("dataDir", &["/tmp/zookeeper", "/var/lib/zookeeper"]),
    ("clientPort", &["2181"]),
    ("admin.enableServer", &["false"]),
    ("admin.serverAddress", &["127.0.0.1"]),
    ("admin.serverPort", &["8080"]),
];

/// Plans the files of a member in `directory`.
///
/// # Errors
/// The existing files have different values, and `replace` is not set.
pub(super) fn files(directory: &Path, plan: &Plan, replace: bool) -> Result<Vec<Planned>, Error> {
    let mut differences = Vec::new();
    let mut files = Vec::new();
    let mut add = |path: PathBuf, present: Option<String>, wanted: String| {
        files.push(Planned { path, present, wanted });
    };

    // Treat an empty file, which a crash can leave behind, as missing.
    let written = |text: &&String| !text.trim().is_empty();
    let present = read(&directory.join("zoo.cfg"))?;
    let parsed = present.as_ref().filter(written).map(|text| ZooCfg::parse(text));
    let named = parsed.as_ref().map(hosts).unwrap_or_default();
    if plan.members.is_reordered(&named) {
        differences.push(format!(
            "the member order is {}; the order determines the server IDs and must be the same on \
             every machine",
            named.join(",")
        ));
    }
    let mut wanted = plan.zoo_cfg(parsed.as_ref());
    if let Some(parsed) = &parsed {
        if !replace {
            plan.keep_earlier_timing(parsed, &mut wanted);
        }
        differences.extend(differing(parsed, &wanted));
    }
    add(directory.join("zoo.cfg"), present, wanted.to_string());

    // The package links `myid` in the data directory to the one in the configuration directory.
    let id_file = match plan.paths == Paths::default() {
        true => directory.join("myid"),
        false => plan.paths.data.join("myid"),
    };
    let present = read(&id_file)?;
    if let Some(text) = present.as_ref().filter(written) {
        let id = parse_id(text).map_or_else(|error| error.0, |id| id.to_string());
        if id != plan.id.to_string() {
            differences.push(format!("myid is {id}, not {}", plan.id));
        }
    }
    add(id_file, present, plan.myid());

    let present = read(&directory.join("environment"))?;
    let heap_mib = Plan::heap_mib(plan.log_bytes_budget);
    let wanted = match present.as_ref().filter(written) {
        None => plan.environment(),
        // A larger heap is acceptable.
        Some(text) if Environment::parse(text).heap_bytes().is_some_and(|heap| heap >= heap_mib << 20) => {
            text.replace('\r', "")
        }
        Some(text) => {
            differences.push(format!("the heap size in the `environment` file is below {heap_mib} MiB"));
            Environment::with_heap(text, heap_mib)
        }
    };
    add(directory.join("environment"), present, wanted);

    let present = read(&directory.join("log4j.properties"))?;
    let wanted = present.clone().filter(|text| written(&text)).unwrap_or_else(Plan::log4j_properties);
    add(directory.join("log4j.properties"), present, wanted);

    if differences.is_empty() || replace {
        return Ok(files);
    }
    Err(Error::Failed(format!(
        "the configuration in {} differs, so nothing was changed:\n  {}\nAdd --replace to overwrite these settings; the previous files are kept as backups",
        directory.display(),
        differences.join("\n  ")
    )))
}

/// Returns the hosts of the members in a configuration, ordered by server ID.
pub(super) fn hosts(file: &ZooCfg) -> Vec<String> {
    file.peers().into_iter().filter_map(|peer| Some(peer.ok()?.1.host)).collect()
}

/// Checks that the new member list cannot form a quorum without the servers that have the data. `responses` are the responses of
/// the planned members, in order, and include the member list that each server is using.
pub(super) fn check_data_is_retained(
    effective: &Path,
    plan: &Plan,
    responses: &[MemberResponse],
) -> Result<(), Error> {
    let data = plan.paths.data.join("version-2");
    let configured = read(&effective.join("zoo.cfg"))?.map(|text| ZooCfg::parse(&text)).unwrap_or_default();
    let configured: Vec<_> = configured.peers().into_iter().flatten().collect();
    // Epochs start at 1, so a server without one has never been part of a quorum. Only root and ZooKeeper can read the file, but
    // other users can only do a dry run.
    let epoch = match fs::read_to_string(data.join("currentEpoch")) {
        Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
            return Err(Error::Failed(format!("cannot read {}: {error}", data.display())));
        }
        epoch => epoch.ok().and_then(|epoch| epoch.trim().parse::<u64>().ok()),
    };
    let running =
        (1..).zip(responses).filter_map(|(id, response)| Some((id, &response.conf.as_ref()?.peers)));
    let (own, others): (Vec<_>, Vec<_>) = running.partition(|(id, _)| *id == plan.id);
    let own = own.into_iter().chain(epoch.filter(|epoch| *epoch > 0).map(|_| (plan.id, &configured)));
    let agreeing = others.iter().filter(|(_, peers)| is_list(plan.members.hosts(), peers)).count();
    // Check the other servers' lists first, because this machine's list may be the wrong one.
    for (id, present) in others.iter().copied().chain(own) {
        let present = Peer::voters(present);
        if present.is_empty() {
            continue;
        }
        plan.members.can_follow(&present).map_err(|error| {
            let hosts: Vec<_> = present.iter().map(|(_, host)| host.clone()).collect();
            let reset = format!("`sudo systemctl stop zookeeper; sudo mv -T --backup=numbered {0} {0}.old`", data.display());
            let message = if id == plan.id && agreeing > responses.len() / 2 {
                format!(
                    "this server has data from the ensemble {}, so nothing was changed. {agreeing} other members are serving with \
                     the requested list and have the current data. To resynchronize this server from them, run {reset}, and repeat \
                     this command with --replace",
                    hosts.join(",")
                )
            } else {
                // Moving this machine's data does not help if another server reports the conflict.
                let place = if id == plan.id { "this machine" } else { "every member" };
                format!(
                    "the ensemble {} already has data, so nothing was changed: {error}\nIf these are the same machines under \
                     different names, first update the names in {} on each of them. To set the data aside, run {reset} on {place}, \
                     and repeat this command with --replace",
                    hosts.join(","),
                    effective.join("zoo.cfg").display()
                )
            };
            Error::Failed(message)
        })?;
    }
    Ok(())
}

/// Returns true if `peers` has exactly these hosts, in the same order.
fn is_list(hosts: &[String], peers: &[(u8, Peer)]) -> bool {
    peers.iter().map(|(_, peer)| &peer.host).eq(hosts)
}

/// Plans the systemd drop-in file. An existing file is left unchanged.
pub(super) fn unit() -> Result<Planned, Error> {
    let path = PathBuf::from(UNIT);
    let present = read(&path)?;
    let wanted = present.clone().unwrap_or_else(Plan::unit_additions);
    Ok(Planned { path, present, wanted })
}

/// Lists the settings of `present` that `wanted` changes or removes.
fn differing(present: &ZooCfg, wanted: &ZooCfg) -> Vec<String> {
    let settings = present.settings().filter(|(_, name, value)| present.get(name) == Some(value));
    let changed = settings.filter(|(_, name, value)| wanted.get(name) != Some(value));
    changed
        .map(|(line, name, value)| match wanted.get(name) {
            Some(wanted) => format!("zoo.cfg, line {line}: {name} is {value}, not {wanted}"),
            None => format!("zoo.cfg, line {line}: {name} is {value}, and would be removed"),
        })
        .collect()
}

/// Checks that no user-written configuration would be deactivated: unless `replace` is set, the link must be missing or point to
/// taskd's configuration or the package's example. Returns the directory that would be deactivated.
pub(super) fn foreign(link: &Path, own: &Path, replace: bool) -> Result<Option<PathBuf>, Error> {
    if link.symlink_metadata().is_ok_and(|found| found.is_dir()) {
        let link = link.display();
        let message = format!(
            "{link} is a directory, but Debian's packages expect a symbolic link: move it aside with \
             `mv {link} {link}_old`"
        );
        return Err(Error::Failed(message));
    }
    let Ok(target) = link.canonicalize() else { return Ok(None) };
    if own.canonicalize().is_ok_and(|own| own == target) {
        return Ok(None);
    }
    let settings = read(&target.join("zoo.cfg"))?.map(|text| ZooCfg::parse(&text)).unwrap_or_default();
    let touched: Vec<String> = settings
        .settings()
        .filter(|(_, name, value)| {
            !EXAMPLE.iter().any(|(known, values)| known == name && values.contains(value))
        })
        .map(|(_, name, value)| without_passwords(&format!("{name}={value}")))
        .collect();
    if touched.is_empty() || replace {
        return Ok(Some(target));
    }
    Err(Error::Failed(format!(
        "ZooKeeper is already configured on this machine, so nothing was changed. {} contains:\n  {}\nTo use the existing ensemble, list its servers in coordination.hosts. To switch to a new configuration with an empty data directory, add --replace; the existing files are left in place",
        target.join("zoo.cfg").display(),
        touched.join("\n  ")
    )))
}

/// Returns the server's directories: those under `directory` if it is given, and otherwise Debian's.
pub(super) fn paths(directory: Option<&Path>) -> Paths {
    directory.map_or_else(Paths::default, |directory| Paths {
        conf: directory.to_owned(),
        data: directory.join("data"),
        log: directory.join("log"),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ensemble::{Conf, Members, Ports, Silence};

    use super::*;

    fn plan(members: &str) -> Plan {
        Plan {
            members: Members::parse(members).unwrap(),
            id: 1,
            ports: Ports::default(),
            paths: Paths::default(),
            log_bytes_budget: 256 << 20,
            tick: Duration::from_secs(2),
        }
    }

    #[test]
    fn the_timing_of_an_earlier_release_changes_only_with_replace() {
        let directory = tempfile::tempdir().unwrap();
        let mut earlier = plan("a,b,c").zoo_cfg(None);
        earlier.remove("maxSessionTimeout");
        earlier.remove("leader.maxTimeToWaitForEpoch");
        for (name, value) in [("tickTime", "2000"), ("initLimit", "23"), ("syncLimit", "5")] {
            earlier.set(name, value);
        }
        fs::write(directory.path().join("zoo.cfg"), earlier.to_string()).unwrap();
        let wanted = |replace| files(directory.path(), &plan("a,b,c"), replace).unwrap().remove(0).wanted;
        assert_eq!(wanted(false), earlier.to_string());
        assert!(wanted(true).contains("\ntickTime=1000\n") && wanted(true).contains("\nsyncLimit=2\n"));
    }

    #[test]
    fn a_repetition_changes_nothing_and_keeps_what_was_added() {
        let directory = tempfile::tempdir().unwrap();
        let write = |replace: bool, members: &str| {
            let files = files(directory.path(), &plan(members), replace)?;
            let changed = files.iter().filter(|file| file.changes()).count();
            files.iter().try_for_each(Planned::write)?;
            Ok::<_, Error>(changed)
        };
        assert_eq!(write(false, "a,b,c").unwrap(), 4);
        assert_eq!(write(false, "a,b,c").unwrap(), 0);
        let path = directory.path().join("zoo.cfg");
        let text = fs::read_to_string(&path).unwrap() + "maxClientCnxns=0\n";
        fs::write(&path, &text).unwrap();
        assert_eq!(write(false, "a,b,c").unwrap(), 0);
        fs::write(&path, text.replace("tickTime=1000", "tickTime=500")).unwrap();
        let message = format!("{:?}", write(false, "a,b,d").unwrap_err());
        assert!(
            message.contains("tickTime is 500, not 1000")
                && message.contains("server.3 is c:2888:3888, not d"),
            "{message}"
        );
        assert_eq!(write(true, "a,b,d").unwrap(), 1);
        assert!(fs::read_to_string(&path).unwrap().contains("maxClientCnxns=0"));
        for name in ["environment", "log4j.properties"] {
            let path = directory.path().join(name);
            let whole = fs::read_to_string(&path).unwrap();
            fs::write(&path, "\n").unwrap();
            assert_eq!(write(false, "a,b,d").unwrap(), 1, "an empty file is written again");
            assert_eq!(fs::read_to_string(&path).unwrap(), whole);
        }
        assert!(fs::read_to_string(directory.path().join("zoo.cfg.old")).unwrap().contains("tickTime=500"));
    }

    #[test]
    fn a_wrong_order_can_be_corrected() {
        let directory = tempfile::tempdir().unwrap();
        let write = |replace: bool, members: &str, id: u8| {
            let plan = Plan { id, ..plan(members) };
            files(directory.path(), &plan, replace)?.iter().try_for_each(Planned::write)
        };
        write(false, "a,c,b", 3).unwrap();
        let message = format!("{:?}", write(false, "a,b,c", 2).unwrap_err());
        assert!(message.contains("order is a,c,b") && message.contains("Add --replace"), "{message}");
        write(true, "a,b,c", 2).unwrap();
        let text = |name: &str| fs::read_to_string(directory.path().join(name)).unwrap();
        assert_eq!(hosts(&ZooCfg::parse(&text("zoo.cfg"))), ["a", "b", "c"]);
        assert_eq!(text("myid").trim(), "2");
    }

    #[test]
    fn what_an_ensemble_has_stored_is_not_left_to_newcomers() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let check = |members: &str, running: &str| {
            let mut plan = plan(members);
            plan.paths.data = path.join("data");
            // The local server is stopped. The others are running with the member list `running`, unless it is empty.
            let peers: Vec<_> = ZooCfg::parse(running).peers().into_iter().flatten().collect();
            let conf = Conf { id: 2, tick: plan.tick, peers };
            let silent = MemberResponse { srvr: Err(Silence::NotListening), conf: None };
            let other = MemberResponse { conf: Some(conf), ..silent.clone() };
            check_data_is_retained(path, &plan, &[silent, other.clone(), other])
                .map_err(|failure| format!("{failure:?}"))
        };
        let members = "server.1=a:2888:3888\nserver.2=b:2888:3888\nserver.3=c:2888:3888\n";
        fs::write(path.join("zoo.cfg"), members).unwrap();
        assert_eq!(check("a,d,e", ""), Ok(()), "a list with mistakes that was never in use");
        let message = check("a,d,e", members).unwrap_err();
        assert!(
            message.contains("one machine at a time") && message.contains("on every member"),
            "{message}"
        );
        fs::create_dir_all(path.join("data/version-2")).unwrap();
        fs::write(path.join("data/version-2/currentEpoch"), "2").unwrap();
        assert!(check("a,d,e", "").unwrap_err().contains("one machine at a time"));
        assert!(check("b,c,d", "").unwrap_err().contains("--members d,b,c"));
        assert_eq!(check("a,b,d", members), Ok(()));
        let other = "server.1=a:2888:3888\nserver.2=c:2888:3888\nserver.3=b:2888:3888\n";
        let message = check("a,c,b", other).unwrap_err();
        assert!(message.contains("2 other members are serving with the requested list"), "{message}");
        assert!(check("a,c,b", members).unwrap_err().contains("--members a,b,c"), "the others know better");
    }

    #[test]
    fn only_the_packages_example_goes_without_a_word() {
        let directory = tempfile::tempdir().unwrap();
        let (link, own, example) =
            (directory.path().join("conf"), directory.path().join("own"), directory.path().join("example"));
        assert!(foreign(&link, &own, false).unwrap().is_none(), "there is no package yet");
        fs::create_dir(&example).unwrap();
        std::os::unix::fs::symlink(&example, &link).unwrap();
        let delivered = "# Debian's\r\ntickTime=2000\r\ninitLimit=10\ndataDir=/tmp/zookeeper\nclientPort=2181\nadmin.serverPort=8080\n";
        fs::write(example.join("zoo.cfg"), delivered).unwrap();
        assert!(foreign(&link, &own, false).unwrap().is_some());
        fs::write(example.join("zoo.cfg"), format!("{delivered}server.1=a:2888:3888\n")).unwrap();
        let message = format!("{:?}", foreign(&link, &own, false).unwrap_err());
        assert!(message.contains("server.1=a:2888:3888"), "{message}");
        assert!(foreign(&link, &own, true).unwrap().is_some());
        let message = format!("{:?}", foreign(&example, &own, true).unwrap_err());
        assert!(message.contains("is a directory"), "{message}");
    }
}
