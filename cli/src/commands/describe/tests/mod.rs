//! Tests of `wlctl describe`.

mod extreme;
mod kinds;
