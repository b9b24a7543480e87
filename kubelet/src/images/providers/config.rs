//! Reads a CredentialProviderConfig (kubelet.config.k8s.io/v1): one file, or a directory of them.

use std::collections::HashSet;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use api::yaml::confidential;
use serde::Deserialize;
use serde_json::Value;

/// The versions of the exchange with a provider; the older ones lack tokens only.
const PROTOCOLS: [&str; 3] = ["v1", "v1beta1", "v1alpha1"];
const PROTOCOL_GROUP: &str = "credentialprovider.kubelet.k8s.io/";
const CONFIG_GROUP: &str = "kubelet.config.k8s.io/";

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct File {
    api_version: String,
    kind: String,
    providers: Option<Vec<Value>>,
}

/// One provider.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Config {
    /// The file name of its binary.
    pub(super) name: String,
    /// Patterns of hosts and paths, as in pull secrets.
    pub(super) match_images: Vec<String>,
    pub(super) default_cache_duration: GoDuration,
    pub(super) api_version: String,
    pub(super) args: Option<Vec<String>>,
    pub(super) env: Option<Vec<Variable>>,
    pub(super) token_attributes: Option<TokenAttributes>,
}

/// An environment variable of a provider.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Variable {
    pub(super) name: String,
    pub(super) value: Option<String>,
}

/// What a provider gets of the pod's service account (KEP-4412).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct TokenAttributes {
    pub(super) service_account_token_audience: String,
    pub(super) cache_type: CacheType,
    pub(super) require_service_account: bool,
    pub(super) required_service_account_annotation_keys: Option<Vec<String>>,
    pub(super) optional_service_account_annotation_keys: Option<Vec<String>>,
}

/// The scope in which credentials that were exchanged for a token are cached.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
pub(super) enum CacheType {
    /// That one token.
    Token,
    /// All pods of the service account.
    ServiceAccount,
}

/// A duration as Go writes it.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct GoDuration(pub(super) Duration);

impl TryFrom<String> for GoDuration {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        process::flags::duration(&text).map(Self).map_err(|error| format!("the duration {text:?}: {error}"))
    }
}

/// The providers in the order of their files and entries, each with a binary in `binaries`.
pub(super) fn load(path: &Path, binaries: &Path) -> Result<Vec<Config>, String> {
    let mut providers = Vec::new();
    for file in files(path).map_err(|error| format!("{}: {error}", path.display()))? {
        let parsed = input::read(&file).map_err(|error| error.to_string()).and_then(|text| parse(&text));
        providers.extend(parsed.map_err(|error| format!("{}: {error}", file.display()))?);
    }
    if providers.is_empty() {
        return Err(format!("{} names no provider", path.display()));
    }
    let mut names = HashSet::new();
    for Config { name, match_images, default_cache_duration, .. } in &providers {
        if !names.insert(name) {
            return Err(format!("the provider {name:?} is configured twice"));
        }
        let binary = binaries.join(name);
        if !binary.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0) {
            return Err(format!("the provider {name:?} has no executable at {}", binary.display()));
        }
        tracing::info!(name, ?match_images, cache = ?default_cache_duration.0, "loaded an image credential provider");
    }
    Ok(providers)
}

fn files(path: &Path) -> std::io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files =
        std::fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
    files.retain(|file| {
        file.is_file() && file.extension().is_some_and(|end| end == "json" || end == "yaml" || end == "yml")
    });
    files.sort();
    Ok(files)
}

fn parse(text: &str) -> Result<Vec<Config>, String> {
    let documents = confidential::documents(text).map_err(|error| error.to_string())?;
    let Ok([document]) = <[Value; 1]>::try_from(documents) else {
        return Err("it must hold exactly one document, a CredentialProviderConfig".to_owned());
    };
    if let Ok((_, Some(duplicates))) = api::yaml::read(text.as_bytes()) {
        return Err(duplicates);
    }
    let file: File = confidential::from_value(&document).map_err(|error| error.to_string())?;
    if file.kind != "CredentialProviderConfig" || !is_version_of(CONFIG_GROUP, &file.api_version) {
        let found = format!("{} of {}", file.kind, file.api_version);
        return Err(format!("it is a {found}, and must be a CredentialProviderConfig of {CONFIG_GROUP}v1"));
    }
    let providers = file.providers.into_iter().flatten().enumerate().map(|(index, provider)| {
        let provider = confidential::from_value(&provider).map_err(|error| error.to_string());
        provider.and_then(validate).map_err(|error| format!("providers[{index}]: {error}"))
    });
    providers.collect()
}

fn is_version_of(group: &str, api_version: &str) -> bool {
    api_version.strip_prefix(group).is_some_and(|version| PROTOCOLS.contains(&version))
}

fn validate(config: Config) -> Result<Config, String> {
    let Config { name, api_version, match_images, .. } = &config;
    if matches!(name.as_str(), "" | "." | "..") || name.contains(['/', ' ']) {
        return Err(format!("name {name:?} must be the file name of a binary, without spaces"));
    }
    if !is_version_of(PROTOCOL_GROUP, api_version) {
        return Err(format!("apiVersion is {api_version:?}, and must be {PROTOCOL_GROUP}v1"));
    }
    if match_images.is_empty() {
        return Err("matchImages needs at least one pattern".to_owned());
    }
    if let Some(pattern) = match_images.iter().find(|pattern| !is_pattern(pattern)) {
        return Err(format!("matchImages: {pattern:?} is not HOST[:PORT][/PATH] with * in the host only"));
    }
    if let Some(index) =
        config.env.iter().flatten().position(|one| one.name.is_empty() || one.name.contains('='))
    {
        return Err(format!("env[{index}].name is not the name of a variable"));
    }
    let Some(token) = &config.token_attributes else { return Ok(config) };
    let required = token.required_service_account_annotation_keys.as_deref().unwrap_or_default();
    let mut optional = token.optional_service_account_annotation_keys.iter().flatten();
    let problem = if !api_version.ends_with("/v1") {
        format!("they need apiVersion {PROTOCOL_GROUP}v1")
    } else if token.service_account_token_audience.is_empty() {
        "serviceAccountTokenAudience is empty".to_owned()
    } else if !required.is_empty() && !token.require_service_account {
        "requiredServiceAccountAnnotationKeys needs requireServiceAccount: true".to_owned()
    } else if let Some(key) = optional.find(|key| required.contains(key)) {
        format!("the annotation {key:?} is both required and optional")
    } else {
        return Ok(config);
    };
    Err(format!("tokenAttributes: {problem}"))
}

/// Whether a `matchImages` entry is well formed; any other could never match.
fn is_pattern(pattern: &str) -> bool {
    let (host, path) = crate::images::credentials::split(pattern);
    let is_plain =
        |text: &str, more: &str| text.chars().all(|one| one.is_ascii_alphanumeric() || more.contains(one));
    let port = host.rsplit_once(':').map_or("", |(_, port)| port);
    !host.is_empty() && is_plain(host, ".-*:[]") && !port.contains('*') && is_plain(path, "._-/")
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "
apiVersion: kubelet.config.k8s.io/v1
kind: CredentialProviderConfig
providers:
- name: ecr
  apiVersion: credentialprovider.kubelet.k8s.io/v1
  matchImages: ['*.dkr.ecr.*.amazonaws.com', 'r.test:5000/team']
  defaultCacheDuration: 12h
  env: [{name: PROFILE, value: prod}]
  tokenAttributes: {serviceAccountTokenAudience: sts, cacheType: Token, requireServiceAccount: false}
";

    #[test]
    fn a_mistake_is_named() {
        assert_eq!(parse(FILE).unwrap()[0].default_cache_duration.0, Duration::from_secs(12 * 3600));
        for (right, wrong, message) in [
            (
                "kind: CredentialProviderConfig",
                "kind: KubeletConfiguration",
                "must be a CredentialProviderConfig",
            ),
            ("name: ecr", "name: ../ecr", "file name of a binary"),
            ("name: ecr", "name: ecr\n  name: gcr", "already set"),
            ("provider.kubelet.k8s.io/v1", "provider.kubelet.k8s.io/v2", "providers[0]: apiVersion"),
            ("provider.kubelet.k8s.io/v1", "provider.kubelet.k8s.io/v1beta1", "tokenAttributes"),
            ("matchImages", "matchImage", "unknown field `matchImage`"),
            (":5000", ":*", "r.test:*/team"),
            ("/team", "/*", "in the host only"),
            ("{name: PROFILE, value: prod}", "KEY=MARK", "env[0]: invalid type: string"),
            ("PROFILE", "KEY=MARK", "env[0].name"),
            ("prod", "*MARK", "line 9: unknown anchor"),
            ("12h", "soon", "soon"),
            ("  defaultCacheDuration: 12h\n", "", "defaultCacheDuration"),
            ("cacheType: Token", "cacheType: Pod", "ServiceAccount"),
            ("false}", "false, requiredServiceAccountAnnotationKeys: [a]}", "requireServiceAccount: true"),
        ] {
            let error = parse(&FILE.replace(right, wrong)).unwrap_err();
            assert!(error.contains(message) && !error.contains("MARK"), "{wrong}: {error}");
        }
    }

    #[test]
    fn a_directory_is_read_whole_and_binaries_must_exist() {
        let directory = tempfile::tempdir().unwrap();
        let load = || load(directory.path(), Path::new("/bin")).map(|providers| providers.len());
        let write =
            |file: &str, name| std::fs::write(directory.path().join(file), FILE.replace("name: ecr", name));
        assert!(load().unwrap_err().contains("names no provider"));
        write("a.yaml", "name: sh").unwrap();
        write("a.yaml.bak", "name: sh").unwrap();
        write("b.yml", "name: cat").unwrap();
        assert_eq!(load(), Ok(2));
        for (name, message) in [("name: sh", "twice"), ("name: absent", "no executable at /bin/absent")] {
            write("c.yaml", name).unwrap();
            assert!(load().unwrap_err().contains(message), "{name}");
        }
    }
}
