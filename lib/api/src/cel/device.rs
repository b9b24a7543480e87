//! CEL device selectors of Dynamic Resource Allocation (DRA).

use std::sync::LazyLock;

use super::parse::Dialect;
use super::{Declared, Environment, Program};

static DEVICE: LazyLock<Declared> = LazyLock::new(Declared::device);
static ENVIRONMENT: LazyLock<Environment> = LazyLock::new(|| Environment {
    variables: [("device".to_owned(), DEVICE.of.clone())].into(),
    has_patches: false,
});

/// The worst-case cost of evaluating a compiled selector for one device.
pub(crate) fn estimate_cost(selector: &Program) -> u64 {
    selector.worst_cost(Some(&DEVICE))
}

/// Compiles a selector. It sees the variable `device`, and unlike other expressions may use `cel.bind`.
pub fn compile(text: &str) -> Result<Program, String> {
    Program::compile_in(Dialect::WithBindings, text, &ENVIRONMENT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cel::Type;

    #[test]
    fn only_selectors_can_bind() {
        assert_eq!(compile("cel.bind(d, device.driver, d == 'a')").unwrap().result(), &Type::BOOL);
        assert!(compile("cel.bind(d.e, 1, true)").unwrap_err().contains("simple name"));
        assert!(compile("device.bind(d, 1, true)").unwrap_err().contains("undeclared reference"));
        assert!(Program::compile("cel.bind(d, 1, true)", &Environment::default()).is_err());
    }

    /// The expected costs are those of upstream's DRA compiler.
    #[test]
    fn costs_are_estimated_from_the_sizes_of_a_device() {
        let costs = [
            ("device.driver == 'dra.example.com'", 4),
            ("device.attributes['d'].name == 'fish'", 5),
            ("device.attributes['d']['name']", 4),
            ("cel.bind(dra, device.attributes['d'], dra.name)", 15),
            ("device.attributes.exists_one(x, x == 'dra.example.com')", 164),
            ("device.capacity['d'].exists_one(x, x == 'memory')", 133),
            ("device.attributes['d'].services.split('example').size() >= 2", 19),
            ("device.attributes['d'].services.matches('[^a]?sym')", 18),
            ("device.attributes['d'].name.isGreaterThan(semver('0.0.1'))", 6),
            ("device.capacity['d'].name.isGreaterThan(quantity('1Ki'))", 6),
        ];
        assert_eq!(costs.map(|(text, _)| (text, estimate_cost(&compile(text).unwrap()))), costs);
    }
}
