//! Tests of `taskd cert` command lines, including repeated ones.

use std::fs;
use std::path::Path;

use certificates::{Authority, Bundle, Facts, Participant};
use clap::Parser as _;

use super::files;
use super::present::{Present, inspect};
use crate::args::{CertCommand, Cli, Command};
use crate::failure::Failure;
use crate::output::now_ms;

const DAY_MS: u64 = 86_400_000;

/// Runs `taskd cert` with `line`, in which `@` is replaced by `dir`, and with the CA in `@/ca`.
fn cert(dir: &Path, line: &str) -> Result<(), String> {
    let line = format!("taskd cert {line} --dir @/ca").replace('@', &dir.display().to_string());
    let Command::Cert(args) = Cli::try_parse_from(line.split(' ')).unwrap().command else { unreachable!() };
    let output = args.common.output.into();
    let done = match &args.command {
        CertCommand::Ca(args) => super::ca(output, args),
        CertCommand::Node(args) => super::nodes(output, args),
        CertCommand::Client(args) => super::client(output, args),
        CertCommand::Show(args) => super::show(output, args),
    };
    done.map(drop).map_err(|failure: Failure| format!("{failure:?}"))
}

fn read(path: &Path) -> Vec<u8> {
    files::read(path).unwrap().unwrap()
}

fn own(path: &Path) -> Facts {
    Bundle::read(&read(path)).unwrap().own().unwrap().clone()
}

#[test]
fn a_repeated_command_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    assert!(cert(dir, "node n1 --out @").unwrap_err().contains("taskd cert ca"));
    let lines = ["ca", "node n1 n2 --out @/new", "client ada --out @ --days 30", "show", "show @/new/n1.pem"];
    lines.iter().for_each(|line| cert(dir, line).unwrap());
    let files = ["ca/ca.pem", "new/n1.pem", "new/n2.pem", "ada.pem"].map(|name| dir.join(name));
    let before = files.each_ref().map(|path| read(path));
    lines.iter().for_each(|line| cert(dir, line).unwrap());
    assert_eq!(files.each_ref().map(|path| read(path)), before);
    cert(dir, "node n1 --out @/new --new").unwrap();
    assert_ne!(read(&files[1]), before[1]);
}

#[test]
fn node_certificates_last_as_long_as_the_ca() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    for line in ["ca", "node n1 --out @", "node n2 --out @ --days 9", "client ada --out @"] {
        cert(dir, line).unwrap();
    }
    let [ca, n1, n2, ada] = ["ca/ca.pem", "n1.pem", "n2.pem", "ada.pem"].map(|name| own(&dir.join(name)));
    assert_eq!(n1.not_after_ms, ca.not_after_ms);
    assert_eq!([n2, ada].map(|one| (one.not_after_ms - one.not_before_ms) / DAY_MS), [9, 365]);
}

#[test]
fn after_a_new_password_nodes_get_new_bundles_and_clients_keep_theirs() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    ["ca", "node n1 --out @", "client ada --out @"].iter().for_each(|line| cert(dir, line).unwrap());
    let files = ["n1.pem", "ada.pem"].map(|name| dir.join(name));
    let password = |path: &Path| certificates::read_credentials(&read(path));
    let before = files.each_ref().map(|path| read(path));
    let first = password(&files[0]);
    assert!(first.as_ref().is_some_and(|first| first.starts_with("digest:taskd:") && first.len() == 45));
    assert_eq!(password(&files[1]), None, "a client has no business there");
    ["ca --new-password", "node n1 --out @", "client ada --out @"]
        .iter()
        .for_each(|line| cert(dir, line).unwrap());
    assert_ne!(password(&files[0]), first);
    assert_eq!(read(&files[1]), before[1]);
    cert(dir, "ca --renew").unwrap();
    let second = password(&files[0]);
    cert(dir, "node n1 --out @").unwrap();
    assert_eq!(password(&files[0]), second, "another CA, the same password");
}

#[test]
fn a_name_means_one_participant_and_a_foreign_file_stays() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    for line in ["ca", "node n1 --out @", "client ada --out @"] {
        cert(dir, line).unwrap();
    }
    assert!(cert(dir, "client n1 --out @/x").unwrap_err().contains("a node named n1 already exists"));
    assert!(cert(dir, "node ada --out @/x").unwrap_err().contains("a client named ada already exists"));
    // All destinations are checked before anything is written.
    fs::write(dir.join("n3.pem"), "my notes").unwrap();
    assert!(cert(dir, "node n2 n3 --out @ --new").unwrap_err().contains("n3.pem: not a certificate bundle"));
    assert_eq!(read(&dir.join("n3.pem")), b"my notes");
    assert!(!dir.join("n2.pem").exists());
}

#[test]
fn the_ca_is_retired_when_nobody_needs_it() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    for line in ["ca", "node n1 n2 --out @", "client ada --out @", "ca --retire", "ca --renew"] {
        cert(dir, line).unwrap();
    }
    let renewed = read(&dir.join("ca/ca.pem"));
    cert(dir, "ca --renew").unwrap();
    assert_eq!(read(&dir.join("ca/ca.pem")), renewed, "one renewal at a time");
    cert(dir, "node n1 --out @").unwrap();
    let early = cert(dir, "ca --retire").unwrap_err();
    assert!(
        early.contains("not issued certificates for ada and n2")
            && early.contains("taskd cert node n2 --dir"),
        "{early}"
    );
    assert_eq!(read(&dir.join("ca/ca.pem")), renewed);
    cert(dir, "client ada --out @").unwrap();
    cert(dir, "ca --retire --force").unwrap();
    let ca = Authority::read(&read(&dir.join("ca/ca.pem"))).unwrap();
    assert!(ca.former().is_none() && !dir.join("ca/issued/n2.pem").exists());
    // The second round: only the new CA is trusted.
    cert(dir, "node n1 --out @").unwrap();
    let bundle = Bundle::read(&read(&dir.join("n1.pem"))).unwrap();
    assert_eq!((bundle.chain.len(), bundle.trusted.as_slice()), (1, &[ca.certificate().clone()][..]));
}

#[test]
fn a_lost_ca_is_not_replaced_in_silence() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    for line in ["ca", "node n1 --out @"] {
        cert(dir, line).unwrap();
    }
    fs::remove_file(dir.join("ca/ca.pem")).unwrap();
    assert!(cert(dir, "ca").unwrap_err().contains("from a backup"));
    assert!(cert(dir, "ca --renew").unwrap_err().contains("no CA found"));
    removal::remove(dir.join("ca/issued")).unwrap();
    cert(dir, "ca").unwrap();
    assert!(cert(dir, "node n1 --out @").unwrap_err().contains("signed by another CA"));
    assert!(own(&dir.join("n1.pem")).has_name("n1"));
}

#[test]
fn an_earlier_bundle_is_replaced_when_half_of_its_time_is_over() {
    let (ca, now) = (Authority::new(now_ms()).unwrap(), now_ms());
    let n1 = Participant::Node("n1".parse().unwrap());
    let issued = ca.issue(&n1, 100, now).unwrap();
    let verdict = |to: &Participant, ca: &Authority, after_days: u64| {
        inspect(issued.bundle.as_bytes(), to, ca, None, now + after_days * DAY_MS)
    };
    assert_eq!(verdict(&n1, &ca, 49), Present::Good(Box::new(issued.facts.clone())));
    assert_eq!(verdict(&n1, &ca, 51), Present::Outdated);
    assert_eq!(verdict(&n1, &ca, 200), Present::Outdated);
    let next = ca.renewed(now).unwrap();
    assert_eq!(verdict(&n1, &next, 0), Present::Outdated);
    let n2 = Participant::Node("n2".parse().unwrap());
    assert!(matches!(verdict(&n2, &ca, 0), Present::Foreign(_)));
    // The issuing CA has been retired, so only the stored copy identifies the certificate.
    let next = next.retired();
    assert!(matches!(verdict(&n1, &next, 0), Present::Foreign(_)));
    let known = inspect(issued.bundle.as_bytes(), &n1, &next, Some(&issued.facts), now);
    assert_eq!(known, Present::Outdated);
}
