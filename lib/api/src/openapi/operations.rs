//! The operations of a resource: paths, methods and parameters.

use std::collections::BTreeMap;

use super::parameters::{DELETE, DELETE_COLLECTION, LIST, PATCH, PATH, Parameter, WRITE};
use crate::Resource;
use crate::descriptor::Subresource;
use crate::schema::{self, Field, Shape, StructRef};

/// Group, version and kind.
type Kind = (String, String, String);

/// The body of a request or response.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Body {
    None,
    Object(Kind),
    List,
    Meta(&'static str),
    Text,
}

/// One method of one path.
pub(super) struct Operation {
    pub(super) method: &'static str,
    pub(super) id: String,
    pub(super) action: &'static str,
    pub(super) kind: Kind,
    pub(super) description: String,
    pub(super) parameters: Vec<Parameter>,
    pub(super) request: Body,
    pub(super) response: Body,
}

const METHODS: [(&str, &[&str]); 7] = [
    ("delete", &["delete"]),
    ("get", &["get"]),
    ("head", &["delete", "get"]),
    ("options", &["delete", "get"]),
    ("patch", &["patch"]),
    ("post", &["create"]),
    ("put", &["update"]),
];

/// `rbac.authorization.k8s.io` as it appears in names: `rbacAuthorization`.
pub(super) fn group_name(group: &str) -> String {
    let group = if group.is_empty() { "core" } else { group.strip_suffix(".k8s.io").unwrap_or(group) };
    let mut words = group.split(['.', '-']);
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |name, word| name + &capitalize(word))
}

pub(super) fn capitalize(word: &str) -> String {
    let mut chars = word.chars();
    chars.next().map(|first| first.to_uppercase().chain(chars).collect()).unwrap_or_default()
}

struct Builder<'a> {
    resource: &'a Resource,
    gvk: Kind,
    /// The group and version in operation IDs, as `AppsV1`.
    group: String,
    /// `Namespaced` or nothing.
    scope: &'static str,
}

/// All operations of a resource, by path below its group version.
pub(super) fn for_resource(resource: &Resource) -> BTreeMap<String, Vec<Operation>> {
    let builder = Builder {
        resource,
        gvk: (resource.group.clone(), resource.version.clone(), resource.kind.clone()),
        group: capitalize(&group_name(&resource.group)) + &capitalize(&resource.version),
        scope: if resource.namespaced { "Namespaced" } else { "" },
    };
    let within = if resource.namespaced { "namespaces/{namespace}/" } else { "" };
    let plural = &resource.plural;
    let collection = format!("{within}{plural}");
    let object = format!("{collection}/{{name}}");
    let mut paths: BTreeMap<String, Vec<Operation>> = BTreeMap::new();
    paths.insert(collection.clone(), builder.collection());
    paths.insert(object.clone(), builder.object());
    if builder.supports("list") && resource.namespaced {
        paths.insert(plural.clone(), vec![builder.list("ForAllNamespaces", "")]);
    }
    if builder.supports("watch") {
        let watches = [
            (plural.clone(), if resource.namespaced { "ListForAllNamespaces" } else { "List" }, ""),
            (collection, "List", builder.scope),
            (object.clone(), "", builder.scope),
        ];
        for (path, suffix, scope) in watches {
            paths.insert(format!("watch/{path}"), vec![builder.watch(suffix, scope)]);
        }
    }
    for subresource in &resource.subresources {
        let path = format!("{object}/{}", subresource.name);
        let connects = subresource.takes.2.ends_with("Options");
        let operations =
            if connects { builder.connect(subresource, "") } else { builder.subresource(subresource) };
        if subresource.name == "proxy" {
            paths.insert(format!("{path}/{{path}}"), builder.connect(subresource, "WithPath"));
        }
        paths.insert(path, operations);
    }
    paths.retain(|_, operations| !operations.is_empty());
    paths
}

impl Builder<'_> {
    fn supports(&self, verb: &str) -> bool {
        self.resource.verbs.iter().any(|it| it == verb)
    }

    fn operation(
        &self,
        method: &'static str,
        verb: &str,
        action: &'static str,
        what: &str,
        description: String,
    ) -> Operation {
        let response = Body::Object(self.gvk.clone());
        Operation {
            method,
            id: format!("{verb}{}{what}", self.group),
            action,
            kind: self.gvk.clone(),
            description,
            parameters: Vec::new(),
            request: Body::None,
            response,
        }
    }

    fn named(&self, suffix: &str) -> String {
        format!("{}{}{suffix}", self.scope, self.resource.kind)
    }

    fn list(&self, suffix: &str, scope: &str) -> Operation {
        let kind = &self.resource.kind;
        let or_watch = if self.supports("watch") { "list or watch" } else { "list" };
        let description = format!("{or_watch} objects of kind {kind}");
        let operation = self.operation("get", "list", "list", &format!("{scope}{kind}{suffix}"), description);
        Operation { parameters: LIST.to_vec(), response: Body::List, ..operation }
    }

    fn watch(&self, suffix: &str, scope: &str) -> Operation {
        let kind = &self.resource.kind;
        let action = if suffix.is_empty() { "watch" } else { "watchlist" };
        let description =
            format!("watch {kind}. deprecated: use the 'watch' parameter with a list operation instead.");
        let operation =
            self.operation("get", "watch", action, &format!("{scope}{kind}{suffix}"), description);
        Operation { parameters: LIST.to_vec(), response: Body::Meta("WatchEvent"), ..operation }
    }

    fn collection(&self) -> Vec<Operation> {
        let kind = &self.resource.kind;
        let mut operations = Vec::new();
        if self.supports("deletecollection") {
            let description = format!("delete collection of {kind}");
            let what = format!("Collection{}", self.named(""));
            let operation = self.operation("delete", "delete", "deletecollection", &what, description);
            let (request, response) = (Body::Meta("DeleteOptions"), Body::Meta("Status"));
            operations.push(Operation {
                parameters: DELETE_COLLECTION.to_vec(),
                request,
                response,
                ..operation
            });
        }
        if self.supports("list") {
            operations.push(self.list("", self.scope));
        }
        if self.supports("create") {
            let operation =
                self.operation("post", "create", "post", &self.named(""), format!("create a {kind}"));
            let request = Body::Object(self.gvk.clone());
            operations.push(Operation { parameters: WRITE.to_vec(), request, ..operation });
        }
        operations
    }

    fn object(&self) -> Vec<Operation> {
        let kind = &self.resource.kind;
        let mut operations = self.read_write("", &self.gvk, &self.resource.verbs, kind);
        if self.supports("delete") {
            let operation =
                self.operation("delete", "delete", "delete", &self.named(""), format!("delete a {kind}"));
            // Upstream documents a `Status` for namespaces, although DELETE returns the terminating object.
            let returns_object = self.resource.returns_deleted() && kind != "Namespace";
            let response = if returns_object { Body::Object(self.gvk.clone()) } else { Body::Meta("Status") };
            let request = Body::Meta("DeleteOptions");
            operations.push(Operation { parameters: DELETE.to_vec(), request, response, ..operation });
        }
        operations
    }

    /// The read, patch and replace operations of an object or subresource.
    fn read_write(&self, suffix: &str, taken: &Kind, verbs: &[String], what: &str) -> Vec<Operation> {
        let name = self.named(suffix);
        let make =
            |(method, verb, action, description): (&'static str, &str, &'static str, &str)| Operation {
                kind: taken.clone(),
                response: Body::Object(taken.clone()),
                ..self.operation(method, verb, action, &name, format!("{description} the specified {what}"))
            };
        let has = |verb: &str| verbs.iter().any(|it| it == verb);
        let mut operations = Vec::new();
        if has("get") {
            operations.push(make(("get", "read", "get", "read")));
        }
        if has("patch") {
            let operation = make(("patch", "patch", "patch", "partially update"));
            operations.push(Operation {
                parameters: PATCH.to_vec(),
                request: Body::Meta("Patch"),
                ..operation
            });
        }
        if has("update") {
            let operation = make(("put", "replace", "put", "replace"));
            let request = Body::Object(taken.clone());
            operations.push(Operation { parameters: WRITE.to_vec(), request, ..operation });
        }
        operations
    }

    fn subresource(&self, part: &Subresource) -> Vec<Operation> {
        let suffix = capitalize(&part.name);
        let what = format!("{} of the {}", part.name, self.resource.kind);
        let mut operations = self.read_write(&suffix, &part.takes, &part.verbs, &what);
        if part.name == "log" {
            for operation in &mut operations {
                operation.parameters = option_parameters("PodLogOptions");
                operation.response = Body::Text;
            }
        }
        if part.verbs.iter().any(|verb| verb == "create") {
            let description = format!("create {} of a {}", part.name, self.resource.kind);
            let object = Body::Object(part.takes.clone());
            operations.push(Operation {
                kind: part.takes.clone(),
                parameters: WRITE.to_vec(),
                request: object.clone(),
                response: object,
                ..self.operation("post", "create", "post", &self.named(&suffix), description)
            });
        }
        operations
    }

    /// The operations of a streaming or proxy subresource.
    fn connect(&self, part: &Subresource, suffix: &str) -> Vec<Operation> {
        let allows = |needed: &[&str]| needed.iter().all(|verb| part.verbs.iter().any(|it| it == verb));
        let methods = METHODS.iter().filter(|(_, needed)| allows(needed));
        let make = |(method, _): &(&'static str, _)| {
            let description = format!(
                "connect {} requests to {} of {}",
                method.to_uppercase(),
                part.name,
                self.resource.kind
            );
            let what = capitalize(method) + &self.named(&(capitalize(&part.name) + suffix));
            Operation {
                kind: part.takes.clone(),
                parameters: option_parameters(&part.takes.2),
                response: Body::Text,
                ..self.operation(method, "connect", "connect", &what, description)
            }
        };
        methods.map(make).collect()
    }
}

/// The query parameters that correspond to the fields of an options kind.
fn option_parameters(kind: &str) -> Vec<Parameter> {
    if kind.ends_with("ProxyOptions") {
        return vec![PATH];
    }
    let root = schema::named("core.v1", kind).map(|schema| schema.root.shape);
    let Some(Shape::Struct(StructRef::BuiltIn(entry))) = root else { return Vec::new() };
    let fields = entry.fields();
    let fields = fields.fields.iter().filter(|field| field.name != "kind" && field.name != "apiVersion");
    let parameter = |field: &'static Field| {
        let kind = match field.kind.shape {
            Shape::Bool => "boolean",
            Shape::Int32 | Shape::Int64 => "integer",
            _ => "string",
        };
        (field.name.as_ref(), kind, "")
    };
    fields.map(parameter).collect()
}
