//! `taskd cert show`.

use std::path::{Path, PathBuf};

use certificates::{Facts, NODE_NAME, ReadError, belongs_to, day, read, read_key};
use serde_json::{Value, json};

use super::{directory, files, own_bundle};
use crate::args::ShowCertArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{self, Output, Tone, now_ms};

/// The remaining lifetime below which a certificate is highlighted.
const SOON_MS: u64 = 30 * 86_400_000;

/// The status of the private key in the displayed files.
#[derive(Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case", const_into_str)]
enum Key {
    /// There is none.
    None,
    /// The key matches the displayed certificate with this subject.
    #[strum(to_string = "belongs")]
    Of(String),
    /// The key matches none of the displayed certificates.
    #[strum(to_string = "mismatch")]
    Other,
    /// The key cannot be used, for this reason.
    Unusable(String),
}

pub(crate) fn show(output: Output, args: &ShowCertArgs) -> Result<Exit, Failure> {
    let (certificates, key) = match &*args.files {
        [] => own(&directory::path(args.dir.path.as_deref()))?,
        files => of(files)?,
    };
    let json = || json!({ "certificates": certificates.iter().map(structured).collect::<Vec<_>>(), "key": key.into_str() });
    output.finish(json, || format!("{}{}", table(&certificates), key.sentence()))
}

/// Returns the local CA with all certificates that it has signed, or else the bundle at one of the default paths.
fn own(ca: &Path) -> Result<(Vec<Facts>, Key), Failure> {
    if let Some(authority) = directory::authority(ca)? {
        let own = [Some(authority.certificate()), authority.former()].into_iter().flatten().cloned();
        return Ok((own.chain(directory::issued(ca)?.into_iter().map(|one| one.facts)).collect(), Key::None));
    }
    let places = [
        std::env::var_os("TASKD_CERT").map(PathBuf::from),
        Some(own_bundle()),
        Some("/etc/taskd/node.pem".into()),
    ];
    match places.into_iter().flatten().find(|place| place.exists()) {
        Some(place) => of(&[place]),
        None => Err(directory::no_authority(ca)),
    }
}

/// Reads the certificates in several files, and the private key if one of them contains it.
fn of(paths: &[PathBuf]) -> Result<(Vec<Facts>, Key), Failure> {
    let (mut certificates, mut keys) = (Vec::new(), Vec::new());
    for path in paths {
        let missing = || Failure::new(Exit::Failure, format!("cannot read {}: no such file", path.display()));
        let file = files::read(path)?.ok_or_else(missing)?;
        let key = read_key(&file);
        match read(&file) {
            Ok(found) => certificates.extend(found),
            // The certificate is in another file.
            Err(ReadError::NoCertificate { .. }) if key.is_ok() && paths.len() > 1 => {}
            Err(error) => {
                let message = format!("cannot read {}: {error}", path.display());
                return Err(Failure::new(Exit::Failure, message));
            }
        }
        match key {
            Err(ReadError::NoKey { .. }) => {}
            key => keys.push(key),
        }
    }
    let key = match keys.pop() {
        None => Key::None,
        Some(_) if !keys.is_empty() => {
            Key::Unusable("the files contain more than one key; show each file separately".to_owned())
        }
        Some(Err(error)) => Key::Unusable(error.to_string()),
        Some(Ok(key)) => match certificates.iter().find(|one| belongs_to(&key, one)) {
            Some(one) => Key::Of(one.subject.clone()),
            None => Key::Other,
        },
    };
    Ok((certificates, key))
}

impl Key {
    fn sentence(&self) -> String {
        match self {
            Self::None => String::new(),
            Self::Of(subject) => {
                format!("\n\nThe private key matches the certificate of {}.", output::clean(subject))
            }
            Self::Other => Tone::Bad.paint("\n\nThe private key does not match any of these certificates."),
            Self::Unusable(why) => Tone::Bad.paint(&format!("\n\nThe private key cannot be used: {why}")),
        }
    }
}

fn table(certificates: &[Facts]) -> String {
    let now = now_ms();
    let rows: Vec<_> = certificates
        .iter()
        .map(|one| {
            let left = one.not_after_ms.saturating_sub(now);
            let (tone, left) = match left {
                0 => (Tone::Bad, " (expired)".to_owned()),
                left if left < SOON_MS => (Tone::Busy, format!(" (in {} days)", left / 86_400_000)),
                _ => (Tone::Plain, String::new()),
            };
            let names = if one.names.is_empty() { one.subject.clone() } else { one.names.join(", ") };
            let issuer = if one.is_self_signed { "(self-signed)" } else { &one.issuer };
            (tone, vec![kind(one).to_owned(), names, day(one.not_after_ms) + &left, issuer.to_owned()])
        })
        .collect();
    output::table(&["KIND", "NAMES", "EXPIRES", "ISSUER"], &rows)
}

fn kind(one: &Facts) -> &'static str {
    match one {
        _ if one.is_ca => "CA",
        _ if one.has_name(NODE_NAME) => "node",
        _ if one.usages.client => "client",
        _ => "server",
    }
}

fn structured(one: &Facts) -> Value {
    json!({
        "kind": kind(one),
        "names": one.names,
        "subject": one.subject,
        "issuer": one.issuer,
        "self_signed": one.is_self_signed,
        "not_before_ms": one.not_before_ms,
        "not_after_ms": one.not_after_ms,
        "sha256": one.fingerprint,
    })
}
