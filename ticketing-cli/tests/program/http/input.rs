//! Invalid requests and configurations.

use std::process::Command;

use serde_json::json;

use super::support::{Api, ID};
use crate::support::{Evidence, stderr, ticketing};

#[test]
fn an_unknown_or_invalid_field_is_named() {
    let (_server, api) = Api::start(&[]);
    for (field, values) in [
        ("key", json!([null, "", "a b", "a\r", 1, "é".repeat(65)])),
        ("keys", json!([["k"]])),
        ("wait", json!([-0.1, 65536, 1e300, "", "-1", "1e3", "19h"])),
        ("lease", json!([0, 250.1, true, "0s", "5m", "30 parsecs"])),
        ("label", json!([1, "é".repeat(65)])),
        ("request_id", json!(["job-1", "0".repeat(32), "é".repeat(18)])),
    ] {
        for value in values.as_array().unwrap() {
            let mut body = json!({"key": "k"});
            body[field] = value.clone();
            assert_eq!(api.send("acquire", body).problem(400, "invalid_field")["field"], field);
        }
    }
    let invalid =
        |operation, body: String| api.send(operation, body).problem(400, "invalid_field")["field"].take();
    for keys in [json!([]), json!("k"), json!(["k", ""]), json!(vec!["k"; 17])] {
        assert_eq!(invalid("acquire", json!({"keys": keys}).to_string()), "keys");
    }
    for token in ["0", "-1", "1.8e15", "18446744073709551616", "null"] {
        assert_eq!(invalid("release", format!(r#"{{"key": "k", "token": {token}}}"#)), "token");
    }
    assert_eq!(invalid("acquire", r#"{"key": "a", "key": "k"}"#.into()), "key");
    assert_eq!(
        api.send("acquire", json!({"key": "k", "ttl": 5})).problem(400, "unknown_field")["field"],
        "ttl"
    );
    assert_eq!(
        api.send("acquire?wait=5", json!({"key": "k"})).problem(400, "unknown_field")["field"],
        "wait"
    );
    api.send("acquire", "\u{feff}{\"key\": \"k\"}\r\n").ok();
}

#[test]
fn only_the_health_routes_answer_options_and_without_cors_headers() {
    let (_server, api) = Api::start(&[]);
    let options = |path: &str| format!("OPTIONS {path} HTTP/1.0\r\nOrigin: https://site.example\r\n\r\n");
    for (sent, is_answered) in [
        (api.open(&options("/readyz")), true),
        (api.open_admin(&options("/readyz")), true),
        (api.open_admin(&options("/livez")), true),
        (api.open(&options("/v1/acquire")), false),
        (api.open(&options("/v1/openapi.json")), false),
        (api.open_admin(&options("/metrics")), false),
        (api.open_admin(&options("/")), false),
    ] {
        let response = sent.text().to_lowercase();
        assert_eq!(response.starts_with("http/1.0 200"), is_answered, "{response}");
        assert!(!response.contains("access-control"), "{response}");
    }
}

#[test]
fn unambiguous_variants_are_accepted() {
    let (_server, api) = Api::start(&[]);
    for (key, wait, lease, seconds) in [("a", "10", "100s", 100.0), ("b", "1h 30m", "3m", 180.0)] {
        let held = api.send("acquire/", json!({"key": key, "wait": wait, "lease": lease})).ok();
        assert!((seconds - 60.0..seconds).contains(&held["valid_for"].as_f64().unwrap()), "{held}");
    }
    api.raw("GET /readyz/", "\r\n").ok();
}

#[test]
fn a_missing_repeated_or_malformed_host_is_a_bad_request() {
    let (_server, api) = Api::start(&[]);
    for headers in ["Accept: */*", "Host: localhost\r\nHost: localhost", "Host: a b"] {
        api.with_headers(headers).queue(None).problem(400, "invalid_host");
    }
}

#[test]
fn malformed_and_oversized_requests_are_rejected() {
    let (_server, api) = Api::start(&[]);
    let nested = format!("{{\"key\":{}", "[".repeat(10_000));
    for body in ["", "key=k", "[]", "{\"key\":\"k\"}x", &format!("\"{ID}\""), &nested] {
        assert!(!api.send("acquire", body).problem(400, "invalid_body").to_string().contains(ID));
    }
    let padded = |len: usize| format!("{:len$}", r#"{"key":"k"}"#);
    api.send("acquire", padded(16_384)).ok();
    api.send("acquire", padded(16_385)).problem(413, "body_too_large");
    api.raw("POST /v1/acquire", "Content-Length: 99999999999\r\n\r\n").problem(413, "body_too_large");
    let chunked = format!("Transfer-Encoding: chunked\r\n\r\n8000\r\n{}", padded(0x8000));
    api.raw("POST /v1/acquire", &chunked).problem(413, "body_too_large");
    let header = format!("Cookie: {}\r\n\r\n", "x".repeat(40_000));
    assert!(api.raw("GET /readyz", &header).text().starts_with("HTTP/1.1 431"));
    assert!(api.raw("GET /v1/acquire", "\r\n").text().contains("allow: POST"));
    api.raw("GET /", "\r\n").problem(404, "not_found");
    assert_eq!(api.raw("GET /v1/openapi.json", "\r\n").ok()["openapi"], "3.1.0");
}

#[test]
fn check_config_requires_a_secret_and_tls_beyond_loopback_unless_waived() {
    let files = Evidence::new();
    let secret = format!("--secret-file={}", files.write("secret", "sixteen bytes or more"));
    let public = "--listen-http=0.0.0.0:5280";
    for (arguments, error) in [
        (&[public, "--http-allow-plaintext"][..], Some("--allow-no-secret")),
        (&[public, &secret], Some("--http-allow-plaintext")),
        (&[public, &secret, "--http-allow-plaintext"], None),
        (&[public, "--allow-no-secret", "--http-allow-plaintext"], None),
        (&["--listen-http=127.0.0.1:5225"], Some("127.0.0.1:5225")),
        (&["--listen-http=127.0.0.1:5280", "--base-protocol"], Some("--base-protocol")),
    ] {
        let output =
            ticketing("serve").args(["--check-config", "--in-memory"]).args(arguments).output().unwrap();
        assert_eq!(output.status.success(), error.is_none(), "{arguments:?}: {}", stderr(&output));
        assert!(stderr(&output).contains(error.unwrap_or_default()), "{}", stderr(&output));
    }
}

#[test]
fn a_low_open_file_limit_is_shared_with_tcp_clients() {
    let script = "ulimit -n 900 && exec \"$0\" serve --check-config --in-memory --listen-http 127.0.0.1:0";
    let output = Command::new("sh").args(["-c", script, env!("CARGO_BIN_EXE_ticketing")]).output().unwrap();
    let warnings = stderr(&output);
    assert!(warnings.contains("--http-max-connections from 10000 to 300"), "{warnings}");
    assert!(output.status.success() && warnings.contains("--max-connections from 10000 to 5"), "{warnings}");
}
