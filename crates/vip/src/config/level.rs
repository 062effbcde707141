//! Detects the service settings that release 0.2.0 rejects.

use sections::Section;

/// Returns a description of a setting in the `[service.NAME]` sections that requires feature level 3, or `None` if there is none.
/// Examines the text rather than the parsed services, because an older node also rejects a key that has its default value.
pub fn third_level_feature(root: &mut Section<'_, '_>) -> Option<&'static str> {
    let services = root.take("service")?.value.get_ref().as_table()?;
    services.values().find_map(|service| {
        let service = service.get_ref();
        let entries = |key: &str| {
            let list = service.get(key).and_then(|list| list.get_ref().as_array());
            list.into_iter().flat_map(|list| list.iter()).map(|entry| entry.get_ref())
        };
        let has = |key: &str| service.get(key).is_some();
        let any_has = |list, key: &str| entries(list).any(|entry| entry.get(key).is_some());
        let mut addresses = entries("vips").filter_map(|vip| vip.get("address")?.get_ref().as_str());
        let features = [
            (has("priority"), "service priorities"),
            (has("failback_delay"), "failback delays"),
            (has("routes"), "service routes"),
            (has("hook"), "service hooks"),
            (any_has("check", "weight"), "weighted checks"),
            (any_has("check", "nodes"), "checks on selected nodes"),
            (any_has("vips", "label"), "address labels"),
            (addresses.any(|address| !address.contains('/')), "addresses without a prefix length"),
        ];
        features.into_iter().find_map(|(is_used, feature)| is_used.then_some(feature))
    })
}
