//! The cost of CEL operations in cel-go's units. The same formulas serve the static estimate, where sizes are bounds,
//! and evaluation, where they are exact.

/// The cost of reading a variable or field.
pub(super) const ACCESS: u64 = 1;
/// The cost of creating a list.
pub(super) const LIST: u64 = 10;
/// The cost of creating a map.
pub(super) const MAP: u64 = 30;
/// The cost of creating an object.
pub(super) const OBJECT: u64 = 40;
/// The cost of an authorization check.
pub(super) const CHECK: u64 = 350_000;

/// The cost per character of traversing a string.
const STRING_TRAVERSAL: f64 = 0.1;
/// The cost per character of a regular expression.
const PATTERN: f64 = 0.25;

/// Bounds on a cost or size (cel-go's `CostEstimate` and `SizeEstimate`).
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Bounds {
    pub(super) min: u64,
    pub(super) max: u64,
}

impl Bounds {
    pub(super) const UNKNOWN: Self = Self { min: 0, max: u64::MAX };

    pub(super) fn exactly(number: u64) -> Self {
        Self { min: number, max: number }
    }

    pub(super) fn up_to(max: u64) -> Self {
        Self { min: 0, max }
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self { min: self.min.saturating_add(other.min), max: self.max.saturating_add(other.max) }
    }

    pub(super) fn times(self, other: Self) -> Self {
        Self { min: self.min.saturating_mul(other.min), max: self.max.saturating_mul(other.max) }
    }

    /// Multiplies both bounds by `factor`, rounding up.
    pub(super) fn by(self, factor: f64) -> Self {
        // `u64::MAX` means unbounded; the float conversion saturates to it.
        let scale = |number: u64| (number as f64 * factor).ceil() as u64;
        let max = if self.max == u64::MAX && factor >= 1.0 { u64::MAX } else { scale(self.max) };
        Self { min: scale(self.min), max }
    }

    pub(super) fn or(self, other: Self) -> Self {
        Self { min: self.min.min(other.min), max: self.max.max(other.max) }
    }
}

/// The cost of a call and, if known, the size of its result. `kind` is the cost column of `functions.txt`, and `sizes`
/// are the sizes of the arguments.
pub(super) fn of_call(kind: &str, sizes: &[Bounds]) -> (Bounds, Option<Bounds>) {
    let size = |at: usize| sizes.get(at).copied().unwrap_or(Bounds::UNKNOWN);
    let (first, second, one) = (size(0), size(1), Bounds::exactly(1));
    let address = Bounds { min: 4, max: 16 };
    let pattern = || first.plus(one).by(STRING_TRAVERSAL).times(second.by(PATTERN));
    // For functions that allocate a result list.
    let listed = |size: Bounds, factor: f64| (size.by(factor).plus(Bounds::exactly(1 + LIST)), Some(size));
    match kind {
        "traverse" => (first.by(STRING_TRAVERSAL), Some(first)),
        "traverse2" => (first.by(2.0 * STRING_TRAVERSAL), None),
        "format" | "read" => (first.by(STRING_TRAVERSAL), None),
        "prefix" => (second.by(STRING_TRAVERSAL), None),
        "member" => (second, None),
        "compare" => {
            let smaller = first.max.min(second.max);
            (Bounds { min: smaller.min(1), max: smaller }.by(STRING_TRAVERSAL), None)
        }
        "concat" => (first.plus(second).by(STRING_TRAVERSAL), Some(first.plus(second))),
        "append" => (one, Some(first.plus(second))),
        "contains" => (first.by(STRING_TRAVERSAL).times(second.by(STRING_TRAVERSAL)), None),
        "matches" => (pattern(), None),
        "find" => (pattern(), Some(Bounds::up_to(first.max))),
        "encode" => {
            (first.by(STRING_TRAVERSAL), Some(Bounds { min: first.min, max: first.max.saturating_mul(4) }))
        }
        "decode" => (first.by(STRING_TRAVERSAL), Some(Bounds { min: first.min / 4, max: first.max })),
        "quote" => (
            first.by(STRING_TRAVERSAL),
            Some(first.plus(Bounds::exactly(2)).or(first.times(Bounds::exactly(2)))),
        ),
        "replace" => (first.by(2.0 * STRING_TRAVERSAL), Some(replace_result_size(first, second, size(2)))),
        "split" => (first.by(2.0 * STRING_TRAVERSAL), Some(Bounds::up_to(first.max))),
        "pairs" => (first.times(second).plus(one), None),
        "pairs2" => (first.times(second).by(2.0).plus(one), None),
        "ip" => (address.plus(address).by(STRING_TRAVERSAL), None),
        "iptext" => (address.plus(address).by(STRING_TRAVERSAL).plus(second.by(STRING_TRAVERSAL)), None),
        "cidr" => {
            (address.plus(address).by(STRING_TRAVERSAL).plus(address.by(STRING_TRAVERSAL)).plus(one), None)
        }
        "cidrtext" => (
            address
                .plus(address)
                .by(STRING_TRAVERSAL)
                .plus(address.by(STRING_TRAVERSAL))
                .plus(one)
                .plus(second.by(STRING_TRAVERSAL)),
            None,
        ),
        "selector" => {
            (second.by(STRING_TRAVERSAL).plus(second.by(0.5).by(50.0)).plus(Bounds::exactly(LIST)), None)
        }
        "validate" => (second.by(STRING_TRAVERSAL).by(128.0 * PATTERN), None),
        "check" => (Bounds::exactly(CHECK), None),
        "reverse" | "flatten" | "slice" | "range" => listed(first, 1.0),
        "distinct" | "sort" => listed(first.times(first), 2.0),
        _ => (one, None),
    }
}

/// The size of the result of `replace`.
fn replace_result_size(text: Bounds, old: Bounds, new: Bounds) -> Bounds {
    let divide = |size: u64, by: u64| size.div_ceil(by.max(1));
    let (max_count, max_kept) = match () {
        () if old.min == 0 => (text.max.saturating_add(1), text.max),
        () if new.max <= old.min => (0, text.max),
        () => (divide(text.max, old.min), 0),
    };
    let (min_count, min_kept) = match () {
        () if old.max == 0 => (text.min.saturating_add(1), text.min),
        () if old.max <= new.min => (0, text.min),
        () => (divide(text.min, old.max), 0),
    };
    Bounds { min: min_count, max: max_count }.times(new).plus(Bounds { min: min_kept, max: max_kept })
}
