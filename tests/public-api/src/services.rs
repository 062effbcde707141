//! The `tarpc` services, which the daemon alone implements: they grow with every release.
//!
//! The macro makes a trait for the server (`Api`), a client (`ApiClient`), and an enum each for what goes over the wire
//! (`ApiRequest`, `ApiResponse`). Programs use the client. A new call is a new method of the trait and a new variant of both
//! enums, and breaks nobody.

use rustdoc_types::ItemKind;

use crate::documents::{Documents, Key};

/// Items that mark the modules whose messages no program makes: what nodes ask of each other, and the handshake, which
/// `taskd::net` does. The clients that take them are public only because everything in `taskd::proto` is. Fields may be added.
const BETWEEN_NODES: [(&str, ItemKind); 3] =
    [("LeaderRpc", ItemKind::Trait), ("RunnerRpc", ItemKind::Trait), ("Hello", ItemKind::Struct)];

/// Returns whether the trait is a service: the macro puts a server beside each.
pub(crate) fn is_service(documents: &Documents, key: Key) -> bool {
    name(documents, key)
        .and_then(|name| documents.sibling(key, &format!("Serve{name}"), ItemKind::Struct))
        .is_some()
}

/// Returns whether the enum is that of a service's requests or responses.
pub(crate) fn is_wire(documents: &Documents, key: Key) -> bool {
    let name = name(documents, key).unwrap_or_default();
    ["Request", "Response"]
        .iter()
        .filter_map(|end| name.strip_suffix(end))
        .filter_map(|service| documents.sibling(key, service, ItemKind::Trait))
        .any(|service| is_service(documents, service))
}

/// Returns whether the type is declared beside the messages between nodes.
pub(crate) fn is_between_nodes(documents: &Documents, key: Key) -> bool {
    BETWEEN_NODES.iter().any(|(name, kind)| documents.sibling(key, name, *kind).is_some())
}

fn name(documents: &Documents, key: Key) -> Option<&str> {
    documents.item(key).and_then(|item| item.name.as_deref())
}
