//! The module path that the included files expect.

pub(crate) mod mounts {
    /// The fuzzer's temporary directory is local.
    pub(crate) fn outlasts_host(_: &std::path::Path) -> bool {
        false
    }
}
