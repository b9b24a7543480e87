//! Generates valid but extreme objects, and checks that the code which handles them neither panics nor costs too much.
//!
//! Each kind has examples in `examples/`. Its schema gives the fields to mutate: lists and maps grow, values nest, and
//! scalars take boundary values. A test binary that uses this crate declares [`Allocator`] as its global allocator.
//!
//! | variable | meaning |
//! |---|---|
//! | `WINDLASS_EXTREMES=long` | every case instead of a sample |
//! | `WINDLASS_EXTREMES_SEED` | the seed of the sample and of combined mutations; 1 by default |
//! | `WINDLASS_EXTREMES_CASE` | only the cases whose name contains this text |
//! | `WINDLASS_EXTREMES_SUSPECTS=fail` | a case whose CPU time grows too fast fails at once, without the slow count of instructions |

mod cases;
mod check;
mod cost;
mod examples;
mod fields;
mod growth;
mod instructions;
mod values;
mod watchdog;

pub use cases::requests;
pub use check::{assert_linear, check, check_products, check_requests};
pub use cost::{Allocator, Cost, measure};
pub use examples::{resource_of, validate};
