//! The connection file, which `taskd token new` writes: the URLs of the nodes, a token and a CA.

#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use serde_json::{Map, Value};
use tls::NODE_NAME;
use tls::outbound::Trust;

use crate::net::upgrade::{Endpoint, Upgrading, Url};
use crate::{Addresses, Client};

/// The environment variables that override single entries of the file, as they do in the other SDKs.
const URLS: &str = "TASKD_URL";
const TOKEN: &str = "TASKD_BEARER";
const CA_FILE: &str = "TASKD_CA_FILE";

/// The maximum size of a connection file or a CA file, in bytes.
const FILE_BYTES_MAX: usize = 1024 * 1024;

/// The reason why a connection file cannot be used. It never quotes the token.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidFile(String);

/// Returns a client that connects to the HTTP ports in the file at `path`, with its token. `variable` looks
/// up the environment variables that override single entries. Blocks while it reads files.
///
/// # Errors
/// A file cannot be read, or an entry is missing or invalid.
pub fn client(path: &Path, variable: &dyn Fn(&str) -> Option<String>) -> Result<Client, InvalidFile> {
    let entries = Entries::read(path, variable).map_err(InvalidFile)?;
    let endpoints = entries.endpoints().map_err(InvalidFile)?;
    let addresses = Addresses(endpoints.iter().map(|endpoint| endpoint.url.to_string()).collect());
    Ok(Client::over(Arc::new(Upgrading::new(endpoints, &entries.token)), addresses))
}

/// The entries of a file, after the overrides.
struct Entries {
    urls: Vec<Url>,
    token: String,
    ca: Option<String>,
    server_name: Option<String>,
}

impl Entries {
    fn read(path: &Path, variable: &dyn Fn(&str) -> Option<String>) -> Result<Self, String> {
        let json = text::read_utf8(path, FILE_BYTES_MAX).map_err(|error| error.to_string())?;
        // Unlike a typed parser, this one never quotes a value in its errors.
        let file = serde_json::from_str(&json).map_err(|error| format!("invalid JSON: {error}"))?;
        let Value::Object(file) = file else { return Err("expected a JSON object".to_owned()) };
        let variable = |name| variable(name).filter(|value| !value.is_empty());

        let listed = file.get("urls").and_then(Value::as_array).filter(|urls| !urls.is_empty());
        let listed = listed.and_then(|urls| urls.iter().map(Value::as_str).collect::<Option<Vec<_>>>());
        let listed = listed.ok_or("\"urls\" must be a list of at least one URL")?;
        let urls = match variable(URLS) {
            Some(urls) => parse_urls(URLS, urls.split(',').collect())?,
            None => parse_urls("\"urls\"", listed)?,
        };

        let token = string(&file, "token")?.ok_or("\"token\" is missing")?;
        let (source, token) = variable(TOKEN).map_or(("\"token\"", token), |token| (TOKEN, token));
        let token = token.trim().to_owned();
        if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(format!("{source} is not a token: create one with taskd token new"));
        }

        let read_ca = |path: String| {
            text::read_utf8(Path::new(&path), FILE_BYTES_MAX)
                .map_err(|error| format!("cannot read {CA_FILE} ({path}): {error}"))
        };
        let ca = variable(CA_FILE).map(read_ca).transpose()?.or(string(&file, "ca")?);
        Ok(Self { urls, token, ca, server_name: string(&file, "server_name")? })
    }

    fn endpoints(&self) -> Result<Vec<Endpoint>, String> {
        let unusable = || match self.ca {
            Some(_) => "the CA has no usable certificate in PEM format",
            None => "the system has no trusted certificates: set \"ca\"",
        };
        let load = || Trust::new("\"ca\"", self.ca.as_deref().map(str::as_bytes)).ok_or_else(unusable);
        let trust = self.urls.iter().any(Url::is_encrypted).then(load).transpose()?;
        let endpoint = |url: &Url| {
            let trust = trust.as_ref().filter(|_| url.is_encrypted());
            let trust = match (trust, self.alias(url)) {
                (Some(trust), Some(alias)) => {
                    Some(trust.with_alias(alias).ok_or("\"server_name\" is not a valid host name")?)
                }
                (trust, _) => trust.cloned(),
            };
            Ok(Endpoint { url: url.clone(), trust })
        };
        self.urls.iter().map(endpoint).collect()
    }

    /// Returns the name that a certificate may have instead of the URL's host. A public CA never vouches for
    /// the name that all nodes share.
    fn alias(&self, url: &Url) -> Option<&str> {
        let is_cluster_address = self.ca.is_some() && url.host().parse::<IpAddr>().is_ok();
        self.server_name.as_deref().or(is_cluster_address.then_some(NODE_NAME))
    }
}

fn string(file: &Map<String, Value>, key: &str) -> Result<Option<String>, String> {
    match file.get(key) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok(Some(text.clone())),
        Some(_) => Err(format!("{key:?} must be a string")),
    }
}

/// Parses the URLs of `source`. The error does not quote a URL, which could contain a password.
fn parse_urls(source: &str, urls: Vec<&str>) -> Result<Vec<Url>, String> {
    let invalid = |index| format!("entry {} of {source} must have the form https://HOST:PORT", index + 1);
    let parse = |(index, url): (usize, &str)| Url::parse(url.trim()).ok_or_else(|| invalid(index));
    urls.into_iter().enumerate().map(parse).collect()
}
