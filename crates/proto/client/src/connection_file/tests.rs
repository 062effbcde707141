//! The entries of connection files.

use super::*;

fn read(json: &str, variables: &[(&str, &str)]) -> Result<Entries, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, json).unwrap();
    let variable =
        |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
    Entries::read(file.path(), &variable)
}

#[test]
fn an_error_names_its_cause_and_never_the_secret() {
    for (json, cause) in [
        (r#"{"token": "s3cret""#, "invalid JSON"),
        (r#""s3cret""#, "expected a JSON object"),
        (r#"{"urls": "s3cret", "token": "t"}"#, "\"urls\" must be a list"),
        (r#"{"urls": [], "token": "s3cret"}"#, "\"urls\" must be a list"),
        (r#"{"urls": ["http://a", "https://u:s3cret@b"], "token": "t"}"#, "entry 2 of \"urls\""),
        (r#"{"urls": ["http://a"]}"#, "\"token\" is missing"),
        (r#"{"urls": ["http://a"], "token": ["s3cret"]}"#, "\"token\" must be a string"),
        (r#"{"urls": ["http://a"], "token": "s3cret\r\nHost: b"}"#, "\"token\" is not a token"),
        (r#"{"urls": ["https://a"], "token": "t", "ca": "s3cret"}"#, "no usable certificate"),
    ] {
        let error = read(json, &[]).and_then(|entries| entries.endpoints()).unwrap_err();
        assert!(error.contains(cause) && !error.contains("s3cret"), "{json}: {error}");
    }
}

#[test]
fn variables_override_single_entries() {
    let json = "\u{feff}{\"urls\": [\"https://a:1\"], \"token\": \"t\", \"ca\": \"pem\", \"later\": 1}";
    let summary = |variables| {
        let Entries { urls, token, ca, .. } = read(json, variables).unwrap();
        format!("{} {} {token} {}", urls.len(), urls[0], ca.unwrap())
    };
    let ca = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&ca, "other").unwrap();
    let others = [(TOKEN, "u"), (CA_FILE, ca.path().to_str().unwrap())];
    assert_eq!(summary(&[(TOKEN, "")]), "1 https://a:1 t pem");
    assert_eq!(summary(&[(URLS, "http://b:2, http://c:3")]), "2 http://b:2 t pem");
    assert_eq!(summary(&others), "1 https://a:1 u other");
}

#[test]
fn the_shared_name_is_accepted_only_for_an_address_with_an_explicit_ca() {
    for (url, rest, alias) in [
        ("https://10.0.0.1", r#""ca": "pem""#, Some(NODE_NAME)),
        ("https://[fd00::1]:1", r#""ca": "pem""#, Some(NODE_NAME)),
        ("https://10.0.0.1", r#""ca": null"#, None),
        ("https://example.org", r#""ca": "pem""#, None),
        ("https://example.org", r#""server_name": "a.test""#, Some("a.test")),
    ] {
        let entries = read(&format!(r#"{{"urls": ["{url}"], "token": "t", {rest}}}"#), &[]).unwrap();
        assert_eq!(entries.alias(&entries.urls[0]), alias, "{url} {rest}");
    }
}
