//! Writes `docs/openapi.json` from the handlers and their types.

mod generators;

use std::path::Path;

use axum::http::StatusCode;
use serde_json::{Map, Value, json};
use utoipa::OpenApi;

use super::{all_routes, submit};
use crate::problem::Problem;

/// The environment variable that makes the test write the document instead of comparing it.
const WRITE: &str = "TASKD_WRITE_DOCS";

#[derive(OpenApi)]
#[openapi(
    info(
        title = "taskd",
        description = "The HTTP API of a taskd node. See docs/reference/http.md for usage."
    ),
    components(schemas(
        Problem,
        proto::task::ExecPayload,
        proto::task::TaskSpec,
        proto::schedule::ScheduleSpec,
        submit::Accepted,
        submit::Batch,
        view::LargeValue
    ))
)]
struct Document;

/// The error responses: status, description, and whether only requests with a body can cause the error.
const PROBLEMS: [(StatusCode, &str, bool); 13] = [
    (StatusCode::BAD_REQUEST, "The request is malformed or invalid", false),
    (StatusCode::UNAUTHORIZED, "The token is invalid", false),
    (StatusCode::FORBIDDEN, "Permission denied", false),
    (StatusCode::NOT_FOUND, "The resource was not found", false),
    (StatusCode::REQUEST_TIMEOUT, "Timed out reading the request body", true),
    (
        StatusCode::CONFLICT,
        "The request conflicts with the current state, or the ID prefix matches several tasks",
        false,
    ),
    (StatusCode::PAYLOAD_TOO_LARGE, "The request body is too large", true),
    (StatusCode::UNSUPPORTED_MEDIA_TYPE, "The content type is not the documented one", true),
    (StatusCode::MISDIRECTED_REQUEST, "`Host` is neither an IP address nor a name of this node", false),
    (StatusCode::TOO_MANY_REQUESTS, "The node is overloaded or a limit has been reached; retry later", false),
    (StatusCode::INTERNAL_SERVER_ERROR, "Internal error", false),
    (StatusCode::SERVICE_UNAVAILABLE, "The cluster has no leader; the request had no effect", false),
    (StatusCode::GATEWAY_TIMEOUT, "The request timed out and may have been executed", false),
];

/// Generates the document in the form in which it is committed.
fn document() -> Value {
    let mut document = Document::openapi();
    all_routes().for_each(|route| document.merge((route.document)()));
    let mut document = serde_json::to_value(document).expect("it is JSON");
    document["info"]["version"] = env!("CARGO_PKG_VERSION").into();
    document["components"]["securitySchemes"] = json!({ "token": { "type": "http", "scheme": "bearer" } });
    // A token is optional, because local callers are identified by their connection.
    document["security"] = json!([{}, { "token": [] }]);
    let schemas = document["components"]["schemas"].as_object_mut().expect("schemas");
    inputs(schemas);
    large_values(schemas);
    reader_error(schemas);
    generators::name_variants(schemas);
    // openapi-python-client confuses a class with a field of the same name, unless a title gives the class another one.
    for (name, title) in [
        ("Nodes", "NodeList"),
        ("Schedules", "ScheduleList"),
        ("Steps", "StepList"),
        ("Timeline", "TaskTimeline"),
    ] {
        schemas[name]["title"] = title.into();
    }
    let mut responses = Map::new();
    for (status, description, _) in PROBLEMS {
        let schema = json!({ "schema": { "$ref": "#/components/schemas/Problem" } });
        responses.insert(
            status.as_str().to_owned(),
            json!({ "description": description, "content": { "application/problem+json": schema } }),
        );
    }
    document["components"]["responses"] = responses.into();
    let paths = document["paths"].as_object_mut().expect("paths");
    for (path, methods) in paths.iter_mut() {
        for operation in methods.as_object_mut().expect("methods").values_mut() {
            complete(path, operation);
        }
    }
    // The handler ignores the content type, and openapi-python-client cannot send `text/plain`.
    paths["/v1/config"]["put"]["requestBody"]["content"]["application/octet-stream"] =
        json!({ "schema": { "type": "string", "format": "binary" } });
    paths["/v1/tasks"]["post"]["requestBody"]["required"] = true.into();
    paths.extend(open_to_all());
    unlink(&mut document);
    document
}

/// Adds the parts that every operation has: error responses, a tag and a unique operation ID.
fn complete(path: &str, operation: &mut Value) {
    let group = path.split('/').nth(2).unwrap_or_default().to_owned();
    let name = operation["operationId"].as_str().unwrap_or_default();
    operation["operationId"] = if group == name { group.clone() } else { format!("{group}_{name}") }.into();
    operation["tags"] = json!([group]);
    let has_body = operation.get("requestBody").is_some();
    for (status, _, needs_body) in PROBLEMS {
        if has_body || !needs_body {
            let status = status.as_str();
            operation["responses"][status] = json!({ "$ref": format!("#/components/responses/{status}") });
        }
    }
}

/// Adds the forms in which tasks are submitted: the task document, and the fields of a stored task and of its command.
fn inputs(schemas: &mut Map<String, Value>) {
    let mut task = schemas["TaskSpec"].clone();
    let command = schemas["ExecPayload"]["properties"].clone();
    let fields = task["properties"].as_object_mut().expect("fields");
    fields.extend(command.as_object().expect("fields").clone());
    fields.insert("id".to_owned(), json!({ "$ref": "#/components/schemas/TaskId" }));
    let payload = json!({ "type": "object", "additionalProperties": true, "description": "JSON input for the task's service." });
    fields["payload"]["oneOf"].as_array_mut().expect("forms").push(payload);
    fields.retain(|name, _| !["nominal", "origin", "owner"].contains(&name.as_str()));
    let mut document = task_spec::schema();
    for (name, option) in document["properties"].as_object_mut().expect("options") {
        generators::simplify_option(option);
        match fields.get_mut(name) {
            None => drop(fields.insert(name.clone(), option.clone())),
            // These have another type in a stored task.
            Some(stored) if ["retries", "umask"].contains(&name.as_str()) => {
                *stored = json!({ "anyOf": [option, stored] });
            }
            Some(stored) => stored["description"] = option["description"].clone(),
        }
    }
    task["description"] =
        "A task: a `command`, a `job`, or a `kind` with its `payload`. The fields of a stored task (`argv`, \
         `rules` and others) are also accepted, but each option can be specified only once."
            .into();
    task["additionalProperties"] = false.into();
    // At least one of these is required. Generators would turn the equivalent `anyOf` into an untyped union.
    let absent = json!({ "not": {} });
    task["not"] =
        json!({ "properties": { "command": absent, "argv": absent, "kind": absent, "job": absent } });
    task.as_object_mut().expect("a schema").remove("required");
    let mut schedule = schemas["ScheduleSpec"].clone();
    schedule["properties"]["task"] = json!({ "$ref": "#/components/schemas/NewTask" });
    schedule["additionalProperties"] = false.into();
    let tasks = json!({ "type": "array", "maxItems": proto::BATCH_TASKS_MAX, "items": { "$ref": "#/components/schemas/NewTask" } });
    let several = json!({
        "description": "A batch of tasks.",
        "type": "object", "required": ["tasks"], "additionalProperties": false, "properties": { "tasks": tasks }
    });
    schemas.insert("NewTask".to_owned(), task);
    schemas.insert("NewBatch".to_owned(), several);
    schemas.insert("NewSchedule".to_owned(), schedule);
    schemas.insert(
        "NewTasks".to_owned(),
        json!({ "oneOf": [{ "$ref": "#/components/schemas/NewTask" }, { "$ref": "#/components/schemas/NewBatch" }] }),
    );
    let responses =
        json!([{ "$ref": "#/components/schemas/Accepted" }, { "$ref": "#/components/schemas/Batch" }]);
    schemas.insert("Answers".to_owned(), json!({ "anyOf": responses }));
}

/// Adds the fields that [`view::json`] adds to a task.
fn large_values(schemas: &mut Map<String, Value>) {
    for (name, field) in [("large_payload", "spec.payload"), ("large_result", "result")] {
        let description = format!("Set if `{field}` is a reference to a large value.");
        schemas["TaskView"]["properties"][name] =
            json!({ "$ref": "#/components/schemas/LargeValue", "description": description });
    }
}

/// Describes the error in the page of a stream's reader, whose type has no schema.
fn reader_error(schemas: &mut Map<String, Value>) {
    let text = json!({ "type": "string" });
    let error = &mut schemas["StreamPage"]["properties"]["error"];
    error["type"] = "object".into();
    error["required"] = json!(["kind", "message"]);
    error["properties"] = json!({ "kind": text, "message": text, "code": text });
}

/// Returns the paths outside `/v1`: health checks, metrics and this document.
fn open_to_all() -> Map<String, Value> {
    let text = |description: &str| json!({ "description": description, "content": { "text/plain": { "schema": { "type": "string" } } } });
    let misdirected = json!({ "$ref": "#/components/responses/421" });
    let check = |name: &str, summary: &str, parameters: Value| {
        json!({ "get": {
            "tags": ["health"], "operationId": name, "summary": summary, "parameters": parameters,
            "responses": { "200": text("The check passed"), "503": text("The check failed"), "421": misdirected },
        } })
    };
    let service = json!([{ "name": "service", "in": "path", "required": true, "schema": { "$ref": "#/components/schemas/ServiceName" } }]);
    let error_response = |status: u16| json!({ "$ref": format!("#/components/responses/{status}") });
    let metrics = json!({ "get": {
        "tags": ["health"], "operationId": "metrics", "summary": "Returns the node's metrics in Prometheus text format.",
        "responses": { "200": text("The metrics"), "401": error_response(401), "403": error_response(403), "421": misdirected },
    } });
    let own = json!({ "get": {
        "tags": ["health"], "operationId": "openapi", "summary": "Returns this document.",
        "responses": {
            "200": { "description": "The OpenAPI document", "content": { "application/json": { "schema": { "type": "object" } } } },
            "421": misdirected,
        },
    } });
    [
        ("/livez", check("livez", "Checks whether the process is alive.", json!([]))),
        ("/readyz", check("readyz", "Checks whether the node has joined the cluster.", json!([]))),
        ("/leader", check("leader", "Checks whether the node is the leader.", json!([]))),
        (
            "/holds/{service}",
            check("holds", "Checks whether the node holds the addresses of a virtual IP service.", service),
        ),
        ("/metrics", metrics),
        ("/openapi.json", own),
    ]
    .map(|(path, methods)| (path.to_owned(), methods))
    .into_iter()
    .collect()
}

/// Replaces rustdoc links in descriptions with their labels.
fn unlink(value: &mut Value) {
    match value {
        Value::Object(fields) => fields.values_mut().for_each(unlink),
        Value::Array(items) => items.iter_mut().for_each(unlink),
        Value::String(text) if text.contains('[') => {
            let mut plain = String::new();
            let mut rest = text.as_str();
            while let Some((before, link)) = rest.split_once('[') {
                let Some((label, after)) = link.split_once(']') else { break };
                plain.push_str(before);
                plain.push_str(label);
                rest = match after.strip_prefix('(').and_then(|target| target.split_once(')')) {
                    Some((_, after)) => after,
                    None => after,
                };
            }
            plain.push_str(rest);
            // Regular expressions also contain brackets, and must not change.
            if !text.starts_with('^') {
                *text = plain;
            }
        }
        _ => {}
    }
}

#[test]
fn the_committed_document_is_that_of_the_code() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/openapi.json");
    let written = format!("{}\n", serde_json::to_string_pretty(&document()).expect("it is JSON"));
    if std::env::var_os(WRITE).is_some() {
        std::fs::write(&path, &written).expect("docs/ can be written");
    }
    let committed = std::fs::read_to_string(&path).unwrap_or_default();
    let first = written.lines().zip(committed.lines()).find(|(now, then)| now != then);
    assert!(
        written == committed,
        "docs/openapi.json is out of date at {first:?}: {WRITE}=1 cargo test -p taskd-web -F schema committed"
    );
}

#[test]
fn each_route_matches_its_documentation() {
    for route in all_routes() {
        let document = serde_json::to_value((route.document)()).expect("it is JSON");
        let operation = &document["paths"][route.path][route.verb];
        let name = format!("{} {}", route.verb, route.path);
        assert!(operation.is_object(), "{name} is documented with another method or path");
        // A delivery is read before its caller is known, so it has no rule.
        let has_body = route.body.is_some() || route.path.starts_with("/v1/webhooks/");
        assert_eq!(operation.get("requestBody").is_some(), has_body, "the body of {name}");
    }
}
