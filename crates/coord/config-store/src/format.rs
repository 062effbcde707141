//! The encoding of a revision in its znode.

use coord::Node;
use proto::NodeId;
use proto::vip::ConfigText;
use serde::{Deserialize, Serialize};

use crate::error::Garbage;

/// The current configuration and its owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedConfig {
    /// The configuration; revision 0 with an empty text if none was ever applied.
    pub config: ConfigText,
    /// The caller that applied the configuration, as named in access rules, or `None` if unknown.
    pub owner: Option<Box<str>>,
}

/// First line of the configuration's document. The text follows unescaped, since escaping could make it too large for a request.
#[derive(Serialize, Deserialize)]
struct Header {
    revision: u64,
    applied_ms: u64,
    by: Option<NodeId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    owner: Option<Box<str>>,
}

pub(crate) fn encode(config: &ConfigText, owner: Option<&str>) -> Vec<u8> {
    let header = Header {
        revision: config.revision,
        applied_ms: config.applied_ms,
        by: config.by.clone(),
        owner: owner.map(Into::into),
    };
    // Serializing fails only for maps whose keys are not strings, and the header has no map.
    let mut bytes = serde_json::to_vec(&header).unwrap_or_default();
    bytes.push(b'\n');
    bytes.extend_from_slice(config.text.as_bytes());
    bytes
}

/// Decodes the `data` of the znode at `path`. Empty data means that no configuration was applied yet, which counts as revision 0.
///
/// # Errors
/// The data is corrupt.
pub fn decode(path: &str, data: &[u8]) -> Result<OwnedConfig, Garbage> {
    parse(data).map_err(|reason| Garbage { path: path.to_owned(), reason })
}

/// Returns the revision in the znode of the cluster configuration: 0 if none was ever applied, and `None` if the znode is corrupt.
pub fn decode_revision(node: Option<&Node>) -> Option<u64> {
    node.map_or(Some(0), |node| parse(&node.data).ok().map(|owned| owned.config.revision))
}

fn parse(data: &[u8]) -> Result<OwnedConfig, String> {
    if data.is_empty() {
        return Ok(OwnedConfig { config: never_applied(), owner: None });
    }
    let text = std::str::from_utf8(data).map_err(|error| error.to_string())?;
    let (header, text) = text.split_once('\n').ok_or("the header line is not terminated")?;
    let header: Header =
        serde_json::from_str(header).map_err(|error| format!("invalid header line: {error}"))?;
    let Header { revision, applied_ms, by, owner } = header;
    Ok(OwnedConfig { config: ConfigText { revision, applied_ms, by, text: text.to_owned() }, owner })
}

pub(crate) fn never_applied() -> ConfigText {
    ConfigText { revision: 0, applied_ms: 0, by: None, text: String::new() }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_text_is_kept_as_it_is(text in ".{0,200}", revision: u64, applied_ms: u64) {
            let config = ConfigText { revision, applied_ms, by: "n1".parse().ok(), text };
            let before = OwnedConfig { config, owner: (revision % 2 == 0).then(|| "user:ada".into()) };
            prop_assert_eq!(decode("/p", &encode(&before.config, before.owner.as_deref())), Ok(before));
        }
    }
}
