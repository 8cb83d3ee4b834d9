//! Checks JSON against a schema. Supports only the JSON Schema keywords that `openapi.json` uses.

use serde_json::Value;

/// Validates `value` against `schema` and returns each violation with its location. A `$ref` is
/// resolved in `description`.
pub(crate) fn find_faults(description: &Value, schema: &Value, value: &Value) -> Vec<String> {
    let mut faults = Vec::new();
    check(description, schema, value, "", &mut faults);
    faults
}

fn check(description: &Value, schema: &Value, value: &Value, at: &str, faults: &mut Vec<String>) {
    let mut check_part = |schema: &Value, part: &Value, name: &str| {
        check(description, schema, part, &format!("{at}/{name}"), faults);
    };
    let matches = |schema: &Value| find_faults(description, schema, value).is_empty();
    let mut broken = Vec::new();
    for (keyword, rule) in schema.as_object().expect("a schema is an object") {
        let object = value.as_object();
        let array = value.as_array();
        let holds = match keyword.as_str() {
            "$ref" => {
                let pointer = rule.as_str().unwrap().trim_start_matches('#');
                check_part(description.pointer(pointer).expect("a schema"), value, "");
                true
            }
            "type" => match rule {
                Value::Array(names) => names.iter().any(|name| is_type(value, name)),
                name => is_type(value, name),
            },
            "properties" => {
                for (name, part) in object.into_iter().flatten() {
                    if let Some(schema) = rule.get(name) {
                        check_part(schema, part, name);
                    }
                }
                true
            }
            "required" => {
                let mut names = rule.as_array().unwrap().iter().filter_map(Value::as_str);
                object.is_none_or(|object| names.all(|name| object.contains_key(name)))
            }
            "additionalProperties" if *rule == false => {
                let is_known = |name: &String| schema["properties"].get(name).is_some();
                object.is_none_or(|object| object.keys().all(is_known))
            }
            "items" => {
                for (index, part) in array.into_iter().flatten().enumerate() {
                    check_part(rule, part, &index.to_string());
                }
                true
            }
            "minLength" => {
                string_length(value).is_none_or(|length| length >= rule.as_u64().unwrap())
            }
            "maxLength" => {
                string_length(value).is_none_or(|length| length <= rule.as_u64().unwrap())
            }
            "minimum" => value.as_f64().is_none_or(|number| number >= rule.as_f64().unwrap()),
            "maximum" => value.as_f64().is_none_or(|number| number <= rule.as_f64().unwrap()),
            "allOf" => rule.as_array().unwrap().iter().all(matches),
            "oneOf" => rule.as_array().unwrap().iter().filter(|it| matches(it)).count() == 1,
            "anyOf" => rule.as_array().unwrap().iter().any(matches),
            "maxItems" => array.is_none_or(|items| items.len() as u64 <= rule.as_u64().unwrap()),
            "not" => !matches(rule),
            "enum" => rule.as_array().unwrap().contains(value),
            "const" => value == rule,
            "description" | "examples" | "format" => true,
            _ => panic!("add the keyword `{keyword}` to this check"),
        };
        if !holds {
            broken.push(format!("{at}: {value} breaks `{keyword}: {rule}`"));
        }
    }
    faults.append(&mut broken);
}

fn is_type(value: &Value, name: &Value) -> bool {
    match name.as_str() {
        Some("object") => value.is_object(),
        Some("array") => value.is_array(),
        Some("string") => value.is_string(),
        Some("boolean") => value.is_boolean(),
        Some("integer") => value.is_i64() || value.is_u64(),
        Some("number") => value.is_number(),
        Some("null") => value.is_null(),
        _ => panic!("add the type {name} to this check"),
    }
}

fn string_length(value: &Value) -> Option<u64> {
    value.as_str().map(|text| text.chars().count() as u64)
}

#[test]
fn a_broken_rule_is_named_with_its_place() {
    let schema = serde_json::json!({
        "type": "object", "required": ["id"], "additionalProperties": false,
        "properties": { "id": { "type": "string", "maxLength": 2 } }
    });
    let faults_of = |value: Value| find_faults(&Value::Null, &schema, &value);
    assert!(faults_of(serde_json::json!({ "id": "ab" })).is_empty());
    let long = faults_of(serde_json::json!({ "id": "abc" }));
    assert!(long.len() == 1 && long[0].starts_with("/id: "), "{long:?}");
    assert_eq!(faults_of(serde_json::json!({ "other": 1 })).len(), 2);
    assert_eq!(faults_of(serde_json::json!([])).len(), 1);
}
