//! The configuration as a flat list of keys, and the keys that a reload applies.

use std::collections::BTreeMap;

use crate::Config;

/// Returns every value of the configuration in TOML syntax, by its key, such as `node.listen`.
pub fn leaves(config: &Config) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    if let Ok(table) = toml::Table::try_from(config) {
        collect("", &table, &mut found);
    }
    found
}

fn collect(path: &str, table: &toml::Table, found: &mut BTreeMap<String, String>) {
    for (key, value) in table {
        let full = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
        match value {
            toml::Value::Table(table) => collect(&full, table, found),
            value => {
                found.insert(full, value.to_string());
            }
        }
    }
}

/// Returns true if the value of `key` must never be printed, because a command line can contain a token. Other secrets are in
/// referenced files.
pub fn is_confidential_key(key: &str) -> bool {
    key == "tasks.on_failure"
}

/// Returns true if a reload applies `key` to the node's encryption.
pub fn is_encryption_key(key: &str) -> bool {
    key.starts_with("tls.") || matches!(key, "node.insecure" | "http.cert" | "http.key")
}

/// Returns true if a reload applies `key` to virtual IPs, unless `vip.backend` is `off`. Labels also affect the placement of tasks,
/// which requires a restart.
pub fn is_vip_key(key: &str) -> bool {
    key.starts_with("node.labels.")
        || key.starts_with("vip.interfaces.")
        || matches!(key, "vip.on_take" | "vip.on_release" | "vip.scripts")
}
