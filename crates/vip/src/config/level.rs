//! Detects the service settings that earlier releases reject.

use proto::level::Feature;
use sections::Section;

/// Returns the newest feature that the `[service.NAME]` sections use, or `None` if every release can read them.
/// Examines the text rather than the parsed services, because an older node also rejects a key that has its default value.
pub fn required_feature(root: &mut Section<'_, '_>) -> Option<Feature> {
    let services = root.take("service")?.value.get_ref().as_table()?;
    let features = services.values().filter_map(|service| {
        let service = service.get_ref();
        let entries = |key: &str| {
            let list = service.get(key).and_then(|list| list.get_ref().as_array());
            list.into_iter().flat_map(|list| list.iter()).map(|entry| entry.get_ref())
        };
        let has = |key: &str| service.get(key).is_some();
        let any_has = |list, key: &str| entries(list).any(|entry| entry.get(key).is_some());
        let mut addresses = entries("vips").filter_map(|vip| vip.get("address")?.get_ref().as_str());
        let features = [
            (any_has("hook", "retry"), Feature::RetriedHooks),
            (has("reset_connections"), Feature::ConnectionResets),
            (has("priority"), Feature::ServicePriorities),
            (has("failback_delay"), Feature::FailbackDelays),
            (has("routes"), Feature::ServiceRoutes),
            (has("hook"), Feature::ServiceHooks),
            (any_has("check", "weight"), Feature::WeightedChecks),
            (any_has("check", "nodes"), Feature::ChecksOnSelectedNodes),
            (any_has("vips", "label"), Feature::AddressLabels),
            (addresses.any(|address| !address.contains('/')), Feature::AddressesWithoutPrefix),
        ];
        features.into_iter().find_map(|(is_used, feature)| is_used.then_some(feature))
    });
    features.min_by_key(|feature| std::cmp::Reverse(feature.level()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_retry_requires_its_level_even_if_it_is_false() {
        for (keys, expected) in [("", Feature::ServiceHooks), (", retry = false", Feature::RetriedHooks)] {
            let text = format!("[service.a]\nhook = [{{ on = 'take'{keys} }}]");
            let found = sections::read(&text, text.len(), |root, _| required_feature(root));
            assert_eq!(found.ok().flatten(), Some(expected), "{text}");
        }
    }
}
