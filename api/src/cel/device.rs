//! Expressions that select devices for dynamic resource allocation.

use std::sync::{Arc, LazyLock};

use super::parse::Dialect;
use super::{Environment, Object, Program, Type};

static ENVIRONMENT: LazyLock<Environment> = LazyLock::new(|| {
    let by_domain = |value| Type::map(Type::map(value));
    let fields = [
        ("driver", Type::Simple("string")),
        ("attributes", by_domain(Type::Dyn)),
        ("capacity", by_domain(Type::Simple("kubernetes.Quantity"))),
        ("allowMultipleAllocations", Type::Simple("bool")),
    ];
    let fields = fields.map(|(name, of)| (name.to_owned(), of)).into();
    let device = Object { name: "kubernetes.DRADevice".to_owned(), fields: Some(fields) };
    Environment {
        variables: [("device".to_owned(), Type::Object(Arc::new(device)))].into(),
        has_patches: false,
    }
});

/// Compiles a selector. It sees the variable `device`, and unlike other expressions may use `cel.bind`.
pub fn compile(text: &str) -> Result<Program, String> {
    Program::compile_in(Dialect::WithBindings, text, &ENVIRONMENT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_selectors_can_bind() {
        assert_eq!(compile("cel.bind(d, device.driver, d == 'a')").unwrap().result(), &Type::BOOL);
        assert!(compile("cel.bind(d.e, 1, true)").unwrap_err().contains("simple name"));
        assert!(compile("device.bind(d, 1, true)").unwrap_err().contains("undeclared reference"));
        assert!(Program::compile("cel.bind(d, 1, true)", &Environment::default()).is_err());
    }
}
