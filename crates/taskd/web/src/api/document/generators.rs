//! Rewrites schemas into equivalent forms from which openapi-python-client and openapi-typescript generate typed clients.

use serde_json::{Map, Value, json};

/// Turns each variant of an externally tagged enum, and its fields, into a named schema. Generators number inline variants, and
/// the resulting names collide when several schemas refer to the enum.
pub(super) fn name_variants(schemas: &mut Map<String, Value>) {
    let mut named = Map::new();
    for (name, schema) in schemas.iter_mut() {
        for variant in schema.get_mut("oneOf").and_then(Value::as_array_mut).into_iter().flatten() {
            let tag = variant["required"][0].as_str().or(variant["enum"][0].as_str());
            let Some(tag) = tag.map(str::to_owned) else { continue };
            let name = format!("{name}{}", pascal_case(&tag));
            let fields = variant.pointer_mut(&format!("/properties/{tag}"));
            if let Some(fields) = fields.filter(|fields| fields["type"] == "object") {
                extract(fields, format!("{name}Details"), &mut named);
            }
            extract(variant, name, &mut named);
        }
    }
    for (name, schema) in named {
        assert!(schemas.insert(name.clone(), schema).is_none(), "two schemas are named {name}");
    }
}

/// Adapts the JSON Schema of a task option.
pub(super) fn simplify_option(option: &mut Value) {
    // openapi-typescript makes a field with a default mandatory. openapi-python-client always sends it, which conflicts with
    // the other spelling of the option.
    if let Some(default) = option.as_object_mut().and_then(|option| option.remove("default")) {
        let default = default.as_str().map_or_else(|| default.to_string(), str::to_owned);
        let description = option["description"].as_str().unwrap_or_default().trim_end_matches('.');
        option["description"] = format!("{description}. Default: `{default}`.").into();
    }
    if option["type"] == json!(["array", "object"]) {
        let list = json!({ "type": "array", "items": option["items"] });
        let table = json!({ "type": "object", "additionalProperties": option["additionalProperties"] });
        *option = json!({ "description": option["description"], "oneOf": [list, table] });
    }
}

fn extract(schema: &mut Value, name: String, into: &mut Map<String, Value>) {
    let reference = json!({ "$ref": format!("#/components/schemas/{name}") });
    into.insert(name, std::mem::replace(schema, reference));
}

fn pascal_case(tag: &str) -> String {
    tag.split(['_', '-']).map(|word| word[..1].to_uppercase() + &word[1..]).collect()
}

/// Describes each construct in `schema` that generators do not support.
fn unsupported(schema: &Value, place: &str) -> Vec<String> {
    let mut found = Vec::new();
    let variants = ["oneOf", "anyOf"].into_iter().filter_map(|key| schema[key].as_array()).flatten();
    if variants.clone().any(|variant| variant.get("required").or(variant.get("properties")).is_some()) {
        found.push(format!("{place} has an unnamed object variant"));
    }
    if place.starts_with("New") && schema.get("default").is_some() {
        found.push(format!("{place} has a default"));
    }
    if schema["type"].as_array().is_some_and(|types| types.contains(&json!("object"))) {
        found.push(format!("{place} lists object among several types"));
    }
    found.extend(variants.flat_map(|variant| unsupported(variant, place)));
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        found.extend(unsupported(field, &format!("{place}.{name}")));
    }
    found
}

#[test]
fn the_document_avoids_constructs_that_break_generators() {
    let document = super::document();
    let schemas = document["components"]["schemas"].as_object().expect("schemas");
    let found: Vec<_> = schemas.iter().flat_map(|(name, schema)| unsupported(schema, name)).collect();
    assert_eq!(found, [""; 0]);
    assert!(schemas.contains_key("AttemptEndExited"));
}
