//! Generates the page of HTTP routes. Another test compares `openapi.json` with the real routes.

use serde_json::Value;

use super::{check_reference_page, repository_root};

const INTRODUCTION: &str = "\
# HTTP routes

Each route needs an [API key](../http-api.md#keys) with its scope. `GET /v1/openapi.json` also describes the fields.

A route that answers *in pages* does so with `next_cursor`. Unless that is `null`, ask again with `?cursor=` and its value.

| route | does | scope |
|---|---|---|
";

fn format_row(method: &str, path: &str, operation: &Value) -> String {
    let method = method.to_uppercase();
    let summary = operation["summary"].as_str().unwrap();
    let choices = operation["security"].as_array().into_iter().flatten();
    let scopes = Vec::from_iter(choices.filter_map(|choice| choice["apiKey"][0].as_str()));
    let scope =
        if scopes.is_empty() { "none".to_owned() } else { format!("`{}`", scopes.join("` or `")) };
    let mut parameters = operation["parameters"].as_array().into_iter().flatten();
    let has_pages = parameters.any(|parameter| parameter["name"] == "cursor");
    let pages = if has_pages { ", in pages" } else { "" };
    format!("| `{method} {path}` | {summary}{pages} | {scope} |\n")
}

#[test]
fn the_reference_of_routes_matches_the_code() {
    let file = repository_root().join("server/http/src/openapi.json");
    let description: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    let mut routes = Vec::new();
    for (path, operations) in description["paths"].as_object().unwrap() {
        for (method, operation) in operations.as_object().unwrap() {
            routes.push((path, method, operation));
        }
    }
    routes.sort_by_key(|(path, method, _)| (*path, *method));
    let mut page = INTRODUCTION.to_owned();
    for (path, method, operation) in routes {
        page += &format_row(method, path, operation);
    }
    check_reference_page("routes", &page);
}
