//! What the included modules use of crates that are too slow to build here.

/// The fields of the ingress's type that `template` reads.
pub(crate) struct Source {
    pub namespace: String,
    pub name: String,
}

/// Catches nothing: a panic is a finding.
pub(crate) fn contain<T>(work: impl FnOnce() -> T) -> Result<T, ()> {
    Ok(work())
}

pub(crate) mod dns {
    pub(crate) const PORT: u16 = 53;
}

pub(crate) mod image {
    pub(crate) mod archive {
        #[derive(Debug, Default)]
        pub(crate) struct ImageConfig {
            pub entrypoint: Vec<String>,
            pub command: Vec<String>,
            pub environment: Vec<String>,
            pub user: String,
            pub working_dir: String,
            pub ports: Vec<String>,
            pub labels: std::collections::BTreeMap<String, String>,
        }
    }
}

/// Private keys are parsed by rustls, and not fuzzed.
pub(crate) mod tls {
    pub(crate) struct PrivateKey(Vec<u8>);

    impl PrivateKey {
        pub(crate) fn secret_der(&self) -> &[u8] {
            &self.0
        }
    }

    pub(crate) fn private_key(_: &[u8]) -> Result<PrivateKey, ()> {
        Err(())
    }
}
