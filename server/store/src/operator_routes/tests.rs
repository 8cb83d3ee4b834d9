//! Checks that `openapi.json` matches the implemented routes.

#[path = "../../tests/store/json_schema.rs"]
mod json_schema;

use std::collections::BTreeSet;

use axum::http::Method;
use serde_json::Value;
use switchboard_http::{BACK_END_ROUTES, OPENAPI, TAKE_ROUTE};
use switchboard_node::Scope;

use super::ROUTES;

/// The path, method and scope of each route, of back ends and of operators.
fn served_routes() -> impl Iterator<Item = (&'static str, &'static Method, Scope)> {
    let of_back_ends = BACK_END_ROUTES.iter().map(|it| (it.path, &it.method, it.scope));
    let take = (TAKE_ROUTE.path, &TAKE_ROUTE.method, TAKE_ROUTE.scope);
    of_back_ends.chain([take]).chain(ROUTES.iter().map(|it| (it.path, &it.method, it.scope)))
}

fn parse_openapi_document() -> Value {
    serde_json::from_str(OPENAPI).unwrap()
}

/// Returns each route in the OpenAPI document, with its required scope.
fn described_routes(description: &Value) -> BTreeSet<(String, String, String)> {
    let paths = description["paths"].as_object().unwrap();
    let routes = paths.iter().flat_map(|(path, methods)| {
        let methods = methods.as_object().unwrap();
        methods.iter().map(move |(method, route)| {
            let scope = route["security"][0]["apiKey"][0].as_str().unwrap_or_default();
            (path.clone(), method.to_uppercase(), scope.to_owned())
        })
    });
    routes.collect()
}

#[test]
fn the_description_has_the_same_routes_as_the_server() {
    let served = served_routes().map(|(path, method, scope)| {
        (path.to_owned(), method.to_string(), scope.name().to_owned())
    });
    let own = ("/v1/openapi.json".to_owned(), "GET".to_owned(), String::new());
    assert_eq!(described_routes(&parse_openapi_document()), served.chain([own]).collect());
}

#[test]
fn every_scope_is_needed_by_a_route() {
    for scope in Scope::ALL {
        assert!(served_routes().any(|(_, _, needed)| needed == scope), "{}", scope.name());
    }
}

#[test]
fn examples_are_valid() {
    let description = parse_openapi_document();
    let mut examples = 0;
    for (name, schema) in description["components"]["schemas"].as_object().unwrap() {
        for example in schema["examples"].as_array().into_iter().flatten() {
            let faults = json_schema::find_faults(&description, schema, example);
            assert!(faults.is_empty(), "{name}: {faults:?}");
            examples += 1;
        }
    }
    assert!(examples > 5);
}
