//! Mocks of the services. Each returns the status of its response, as an error if the request violates the service's contract.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{ROUTING_KEY, Request};

fn require(condition: bool, status: u16) -> Result<(), u16> {
    if condition { Ok(()) } else { Err(status) }
}

fn document(request: &Request, path: &str, bytes_max: usize) -> Result<Value, u16> {
    require(request.head.starts_with(&format!("POST {path} ")), 404)?;
    require(request.header("content-type") == Some("application/json"), 415)?;
    require(request.body.len() <= bytes_max, 413)?;
    serde_json::from_slice(&request.body).map_err(|_| 400)
}

fn string(value: &Value, bytes_max: usize) -> Result<&str, u16> {
    value.as_str().filter(|text| (1..=bytes_max).contains(&text.len())).ok_or(400)
}

fn list(value: &Value) -> Result<&Vec<Value>, u16> {
    value.as_array().filter(|list| !list.is_empty()).ok_or(400)
}

/// The Events API v2. `open` contains the keys of the open alerts. Resolving an unknown key succeeds and has no effect.
pub(super) fn pagerduty(request: &Request, open: &mut BTreeSet<String>) -> Result<u16, u16> {
    let event = document(request, "/v2/enqueue", 512_000)?;
    require(event["routing_key"] == ROUTING_KEY, 400)?;
    let (key, payload) = (string(&event["dedup_key"], 255)?, &event["payload"]);
    string(&payload["summary"], 1024)?;
    string(&payload["source"], 255)?;
    require(["critical", "error", "warning", "info"].contains(&string(&payload["severity"], 8)?), 400)?;
    require(string(&payload["timestamp"], 24)?.ends_with('Z') && payload["custom_details"].is_object(), 400)?;
    match event["event_action"].as_str() {
        Some("trigger") => open.insert(key.to_owned()),
        Some("resolve") => open.remove(key),
        _ => return Err(400),
    };
    Ok(202)
}

/// A workflow's webhook, which takes Adaptive Cards of up to 28 KB. Rich text requires version 1.2.
pub(super) fn teams(request: &Request) -> Result<u16, u16> {
    let message = document(request, "/workflows/1/invoke?sp=%2Frun&sig=s", 28_000)?;
    require(message["type"] == "message", 400)?;
    for attachment in list(&message["attachments"])? {
        let card = &attachment["content"];
        require(attachment["contentType"] == "application/vnd.microsoft.card.adaptive", 400)?;
        require(card["type"] == "AdaptiveCard" && string(&card["version"], 3)? >= "1.2", 400)?;
        for block in list(&card["body"])? {
            let is_text = |run: &Value| run["type"] == "TextRun" && run["text"].is_string();
            require(block["type"] == "RichTextBlock" && list(&block["inlines"])?.iter().all(is_text), 400)?;
        }
    }
    Ok(202)
}

/// The method `spaces.messages.create`, which takes 32,000 bytes and no unknown fields.
pub(super) fn google_chat(request: &Request) -> Result<u16, u16> {
    let message = document(request, "/v1/spaces/A/messages?key=k&token=t%3D", 32_000)?;
    string(&message["text"], 32_000)?;
    let is_known = |key: &String| ["text", "cardsV2", "thread"].contains(&key.as_str());
    require(message.as_object().is_some_and(|fields| fields.keys().all(is_known)), 400)?;
    Ok(200)
}

/// Publishing as JSON to a protected topic. The message must be shorter than 4 KiB, and the document shorter than 8 KiB.
pub(super) fn ntfy(request: &Request) -> Result<u16, u16> {
    let message = document(request, "/", 8191)?;
    require(request.header("authorization") == Some("Bearer tk_token"), 401)?;
    require(message["topic"] == "hidden_topic", 403)?;
    string(&message["title"], 1024)?;
    string(&message["message"], 4095)?;
    require(matches!(message["priority"].as_u64(), Some(1..=5)), 400)?;
    Ok(200)
}
