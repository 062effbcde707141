//! `taskd cert node` and `taskd cert client`.

use std::path::{Path, PathBuf};

use certificates::{Authority, Facts, MakeError, Participant, day};
use serde_json::{Value, json};

use super::directory::{CaDirectory, Issued, no_authority};
use super::present::{Present, inspect};
use super::{files, not_made, own_bundle};
use crate::args::{ClientCertArgs, MakeArgs, NodeCertArgs};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{self, Output, now_ms};

/// The remaining lifetime of the CA below which the output suggests renewing it.
const RENEW_WITHIN_MS: u64 = 365 * 86_400_000;

/// A bundle to issue, and its destination path.
#[derive(Debug)]
struct Order {
    to: Participant,
    path: PathBuf,
}

/// A bundle that was written or left unchanged.
#[derive(Debug)]
struct Done {
    order: Order,
    facts: Facts,
    place: Place,
}

/// The previous contents of a bundle's path.
#[derive(Clone, Debug)]
enum Place {
    Empty,
    /// An earlier bundle that must be replaced.
    Earlier,
    /// An up-to-date bundle that is left unchanged.
    Good(Facts),
}

pub(crate) fn nodes(output: Output, args: &NodeCertArgs) -> Result<Exit, Failure> {
    let mut ids = args.nodes.clone();
    ids.sort();
    ids.dedup();
    let requests = ids.into_iter().map(|id| order(Participant::Node(id), args.out.as_deref())).collect();
    // The CA's own expiry limits the lifetime.
    let done = fill(output, requests, args.days.unwrap_or(u32::MAX), &args.make)?;
    if let Some(Done { order, .. }) = done.first().filter(|_| !output.is_json()) {
        let (path, id) = (order.path.display(), order.to.name());
        output::eprint_line(&format!(
            "Copy each bundle to its node, for example: scp {path} root@{id}:/etc/taskd/node.pem\n\
             For a new node, set its path in /etc/taskd/taskd.toml: [tls] cert = \"/etc/taskd/node.pem\""
        ));
    }
    Ok(Exit::Ok)
}

pub(crate) fn client(output: Output, args: &ClientCertArgs) -> Result<Exit, Failure> {
    let order = match (&args.client, &args.out) {
        (Some(name), out) => order(Participant::Client(name.clone()), out.as_deref()),
        (None, Some(out)) => order(own_name()?, Some(out)),
        (None, None) => Order { to: own_name()?, path: own_bundle() },
    };
    let is_own = args.client.is_none() && args.out.is_none();
    let done = fill(output, vec![order], args.days, &args.make)?;
    if let Some(Done { order, .. }) = done.first().filter(|_| !output.is_json()) {
        let name = order.to.name();
        let place = match is_own {
            true => "Your taskd commands will use this certificate automatically".to_owned(),
            false => {
                format!(
                    "Install the bundle for {name} as ~/.config/taskd/client.pem, or set TASKD_CERT to its path"
                )
            }
        };
        output::eprint_line(&format!(
            "{place}.\nTo grant a role, add \"cert:{name}\" to access.toml on the nodes."
        ));
    }
    Ok(Exit::Ok)
}

fn order(to: Participant, out: Option<&Path>) -> Order {
    let file = format!("{}.pem", to.name());
    Order { path: out.map_or_else(|| file.clone().into(), |out| out.join(&file)), to }
}

/// Returns the current user as a client identity.
fn own_name() -> Result<Participant, Failure> {
    let user = nix::unistd::User::from_uid(nix::unistd::geteuid()).ok().flatten();
    let name = user.map(|user| user.name).unwrap_or_default();
    let invalid = |error| {
        Failure::new(Exit::Usage, format!("cannot use your user name: {error}; specify a client name"))
    };
    name.parse().map(Participant::Client).map_err(invalid)
}

/// Issues the bundles that are missing or outdated. Writes nothing if any destination contains an unrelated file.
fn fill(output: Output, requests: Vec<Order>, days: u32, make: &MakeArgs) -> Result<Vec<Done>, Failure> {
    let folder = CaDirectory::open(make.dir.path.as_deref(), false)?;
    let ca = folder.authority()?.ok_or_else(|| no_authority(folder.path()))?;
    let issued = folder.issued()?;
    let places: Vec<_> =
        requests.iter().map(|order| look(order, &ca, &issued, make.new)).collect::<Result<_, _>>()?;
    let mut done = Vec::new();
    for (order, place) in requests.into_iter().zip(places) {
        let facts = match &place {
            Place::Good(facts) => facts.clone(),
            Place::Empty | Place::Earlier => write(&order, &folder, &ca, days)?,
        };
        done.push(Done { order, facts, place });
    }
    output.either(
        || Value::Array(done.iter().map(structured).collect()),
        || done.iter().map(|done| describe(done, &ca)).collect::<Vec<_>>().join("\n"),
    )?;
    Ok(done)
}

/// Classifies the existing file at a bundle's path.
fn look(order: &Order, ca: &Authority, issued: &[Issued], new: bool) -> Result<Place, Failure> {
    let Order { to, path } = order;
    let last = issued.iter().find(|one| one.name == to.name());
    if let Some(last) = last.filter(|last| last.facts.names != to.dns_names()) {
        let kind = if last.is_node() { "node" } else { "client" };
        let message = format!(
            "a {kind} named {} already exists, and access rules cannot distinguish the two; choose another name",
            to.name()
        );
        return Err(Failure::new(Exit::Failure, message));
    }
    let Some(file) = files::read(path)? else { return Ok(Place::Empty) };
    match inspect(&file, to, ca, last.map(|last| &last.facts), now_ms()) {
        Present::Good(facts) if !new => Ok(Place::Good(*facts)),
        Present::Good(_) | Present::Outdated => Ok(Place::Earlier),
        Present::Foreign(why) => Err(Failure::new(
            Exit::Failure,
            format!(
                "cannot overwrite {}: {why}; no files were written. Move the file, or choose another directory with --out",
                path.display()
            ),
        )),
    }
}

fn write(order: &Order, folder: &CaDirectory, ca: &Authority, days: u32) -> Result<Facts, Failure> {
    let issued = ca.issue(&order.to, days, now_ms()).map_err(|error| match error {
        MakeError::Ended(_) => {
            Failure::new(Exit::Failure, format!("{error}; renew it with taskd cert ca --renew"))
        }
        error => not_made(&error),
    })?;
    if let Some(parent) = order.path.parent().filter(|parent| *parent != Path::new("")) {
        files::create_dir(parent)?;
    }
    files::write(&order.path, &issued.bundle)?;
    folder.record(&order.to, &issued.facts)?;
    Ok(issued.facts)
}

fn structured(Done { order, facts, place }: &Done) -> Value {
    json!({
        "name": order.to.name(),
        "kind": order.to.kind(),
        "file": order.path,
        "not_after_ms": facts.not_after_ms,
        "made": !matches!(place, Place::Good(_)),
    })
}

fn describe(Done { order, facts, place }: &Done, ca: &Authority) -> String {
    let before = match place {
        Place::Empty => "",
        Place::Earlier => " (replaced)",
        Place::Good(_) => " (unchanged; use --new to reissue)",
    };
    let end = match facts.not_after_ms >= ca.certificate().not_after_ms {
        true if facts.not_after_ms.saturating_sub(now_ms()) > RENEW_WITHIN_MS => " with the CA",
        true => " with the CA (to renew the CA, run taskd cert ca --renew)",
        false => "",
    };
    format!("{}: {}, expires {}{end}{before}", order.path.display(), order.to, day(facts.not_after_ms))
}
