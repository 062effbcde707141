//! Gives a server whose members are listed by name a [hosts file](crate::hosts_file).

use std::path::Path;

use ensemble::Members;

use super::{Options, service, zookeeper};
use crate::files::Planned;
use crate::{Error, hosts_file};

const SERVER_UNIT: &str = "zookeeper";

fn directory(args: &Options) -> &Path {
    args.dir.as_deref().unwrap_or(Path::new(zookeeper::OWN))
}

fn has_unit(args: &Options) -> bool {
    args.dir.is_none() && service::has_systemd()
}

/// Extends the `planned` files, and returns true if the server uses a hosts file. An existing server gets one
/// only with `--replace`, because it must restart.
pub(super) fn plan(args: &Options, members: &Members, planned: &mut Vec<Planned>) -> Result<bool, Error> {
    let conf = directory(args);
    let Some(environment) = planned.iter_mut().find(|file| file.path.ends_with("environment")) else {
        return Ok(false);
    };
    if args.replace || environment.present.is_none() {
        environment.wanted = hosts_file::with_option(&environment.wanted, members, conf);
    }
    if !hosts_file::is_used(&environment.wanted, conf) {
        return Ok(false);
    }
    planned.push(hosts_file::script(conf)?);
    if has_unit(args) {
        planned.push(hosts_file::unit(SERVER_UNIT, conf)?);
    }
    Ok(true)
}

/// Writes the hosts file, and starts its unit. Without one, returns the operator's step instead.
pub(super) async fn apply(args: &Options) -> Result<Option<String>, Error> {
    hosts_file::refresh(directory(args)).await?;
    if has_unit(args) {
        return service::enable(&hosts_file::unit_name(SERVER_UNIT)).await.map(|()| None);
    }
    let script = directory(args).join(hosts_file::SCRIPT);
    Ok(Some(format!("keep `sh {}` running, so that the server finds changed addresses", script.display())))
}
