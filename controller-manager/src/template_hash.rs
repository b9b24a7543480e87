//! The pod template hash that names ReplicaSets and ControllerRevisions. Upstream: `ComputeHash`.

use k8s_openapi::api::core::v1::PodTemplateSpec;
use serde_json::Value;

/// FNV-1a of the template's JSON and the collision count. The value differs from upstream's, which hashes a dump of
/// Go structs. `whole_spec` is the pod spec with its unknown fields, if it has any.
pub(crate) fn hash(
    template: &PodTemplateSpec,
    whole_spec: Option<&Value>,
    collisions: Option<i32>,
) -> String {
    let mut json = api::decode::to_vec(template);
    json.extend(whole_spec.map(api::decode::to_vec).unwrap_or_default());
    if let Some(collisions) = collisions {
        json.extend(collisions.to_le_bytes());
    }
    safe_encode(&process::fnv::hash32(&json).to_string())
}

/// Maps each byte to a consonant or digit, so that no word can result. Upstream: `SafeEncodeString`.
fn safe_encode(text: &str) -> String {
    const ALPHABET: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";
    text.bytes().map(|byte| char::from(ALPHABET[usize::from(byte) % ALPHABET.len()])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ordinary_template_keeps_the_hash_that_0_4_0_gave_it() {
        let json = r#"{"metadata":{"labels":{"a":"b"}},"spec":{"containers":[{"image":"i","name":"c"}]}}"#;
        assert_eq!(hash(&serde_json::from_str(json).unwrap(), None, None), "9db584f49");
    }

    #[test]
    fn hashes_use_upstreams_alphabet() {
        // rand.SafeEncodeString of upstream: '0'..='9' are bytes 48..=57, modulo 27.
        assert_eq!(safe_encode("0123456789"), "456789bcdf");
    }
}
