//! The object that admission sees for a connect request, such as `PodExecOptions`.

use http::Uri;
use serde_json::{Value, json};

use super::proxy::split;
use crate::error::Error;
use crate::request::{Access, Query, query};

/// The options in a request's URL, without `apiVersion` and `kind`.
pub(super) fn parse(access: &Access, uri: &Uri, query: &Query) -> Result<Value, Error> {
    let mut options = json!({});
    match access.subresource.as_str() {
        "proxy" => {
            if let (_, Some(path)) = split(access, uri) {
                options["path"] = format!("/{}", query::decode(path, false)).into();
            }
        }
        "portforward" => {
            let lists = query.all("ports");
            let ports: Result<Vec<u16>, _> =
                lists.iter().flat_map(|list| list.split(',')).map(str::parse).collect();
            let ports =
                ports.map_err(|error| Error::BadRequest(format!("invalid ports {lists:?}: {error}")))?;
            if !ports.is_empty() {
                options["ports"] = ports.into();
            }
        }
        _ => {
            for flag in ["stdin", "stdout", "stderr", "tty"] {
                if query.boolean(flag) == Some(true) {
                    options[flag] = true.into();
                }
            }
            let command = query.all("command");
            if !command.is_empty() {
                options["command"] = command.into();
            }
            if !query.text("container").is_empty() {
                options["container"] = query.text("container").into();
            }
        }
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_have_the_fields_and_types_of_their_kind() {
        for (subresource, rest, expected) in [
            ("proxy", "/%61dmin/?path=/other&tty=1", Some(json!({"path": "/admin/"}))),
            ("proxy", "", Some(json!({}))),
            ("portforward", "?ports=80,443&ports=22", Some(json!({"ports": [80, 443, 22]}))),
            ("portforward", "?ports=http", None),
            ("exec", "?command=ls&tty=1&stdin=false", Some(json!({"command": ["ls"], "tty": true}))),
        ] {
            let access =
                Access { namespace: "a".into(), subresource: subresource.into(), ..Access::default() };
            let uri: Uri = format!("/api/v1/namespaces/a/pods/p/{subresource}{rest}").parse().unwrap();
            assert_eq!(
                parse(&access, &uri, &Query::parse(uri.query().unwrap_or_default())).ok(),
                expected,
                "{uri}"
            );
        }
    }
}
