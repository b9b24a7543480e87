//! A quick test of whether two JSON texts have the same fields, without parsing them.

/// A hash of the name and depth of each field that is not null. Values and the order of fields do not count.
pub(super) fn fingerprint(json: &[u8]) -> u64 {
    let mut sum = 0u64;
    let mut depth = 0u64;
    let mut at = 0;
    while let Some(byte) = json.get(at) {
        at += 1;
        match byte {
            b'{' => depth = depth.wrapping_add(1),
            b'}' => depth = depth.wrapping_sub(1),
            b'"' => {
                let Some(end) = closing_quote(json, at) else { break };
                if let [b':', value @ ..] = json[end + 1..].trim_ascii_start()
                    && !value.trim_ascii_start().starts_with(b"n")
                {
                    let name = process::fnv::hash64(&json[at..end]);
                    sum = sum.wrapping_add(name.wrapping_mul(depth.wrapping_mul(2) | 1));
                }
                at = end + 1;
            }
            _ => {}
        }
    }
    sum
}

/// The position of the quote that ends the string whose text begins at `at`.
fn closing_quote(json: &[u8], mut at: usize) -> Option<usize> {
    loop {
        at += json.get(at..)?.iter().position(|byte| matches!(byte, b'"' | b'\\'))?;
        if json[at] == b'"' {
            return Some(at);
        }
        at += 2;
    }
}
