//! Quantities: the canonical form has the same value, and is its own canonical form.
#![cfg_attr(feature = "libfuzzer", no_main)]

use api::quantity::{Quantity, canonical};

windlass_api_fuzz::fuzz_target!(|text: &str| {
    let Ok((quantity, notation)) = Quantity::parse_with_notation(text) else { return };
    let _ = (quantity.value(), quantity.milli(), quantity.text(notation));
    let stored = canonical(text).expect("what parses has a canonical form");
    assert_eq!(Quantity::parse(&stored).ok(), Some(quantity), "{stored} has the same value");
    assert_eq!(canonical(&stored).as_ref().ok(), Some(&stored), "the canonical form stays");
});
