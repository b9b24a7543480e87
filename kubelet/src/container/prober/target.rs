//! Request targets of HTTP probes, from `httpGet.path` and from redirects (RFC 3986, section 5).

/// A URI reference without its fragment.
pub(super) struct Reference<'a> {
    pub(super) scheme: Option<&'a str>,
    pub(super) authority: Option<&'a str>,
    path: &'a str,
    /// With its `?`, or empty.
    query: &'a str,
}

impl<'a> Reference<'a> {
    /// Splits any text; characters that a URI may not have are escaped later.
    pub(super) fn parse(text: &'a str) -> Self {
        let split = |text: &'a str, at: char| text.split_at(text.find(at).unwrap_or(text.len()));
        let (rest, query) = split(split(text, '#').0, '?');
        let (scheme, rest) = match rest.split_once(':') {
            Some((scheme, rest)) if !scheme.contains('/') && rest.starts_with("//") => (Some(scheme), rest),
            _ => (None, rest),
        };
        match rest.strip_prefix("//").map(|rest| split(rest, '/')) {
            Some((authority, path)) => Self { scheme, authority: Some(authority), path, query },
            None => Self { scheme, authority: None, path: rest, query },
        }
    }

    /// The path and query as a request line has them.
    pub(super) fn target(&self) -> String {
        escaped(&format!("/{}{}", self.path.strip_prefix('/').unwrap_or(self.path), self.query))
    }

    /// The request target that this reference resolves to, in a response to a request for `base`.
    pub(super) fn resolve(&self, base: &str) -> String {
        let base_path = base.split('?').next().unwrap_or_default();
        let path = match self.path {
            path if self.authority.is_some() || path.starts_with('/') => path.to_owned(),
            "" if self.query.is_empty() => return base.to_owned(),
            "" => base_path.to_owned(),
            path => format!("{}/{path}", base_path.rsplit_once('/').unwrap_or_default().0),
        };
        let mut segments = Vec::new();
        for segment in path.split('/').skip(1) {
            match segment {
                "." => {}
                ".." => _ = segments.pop(),
                _ => segments.push(segment),
            }
        }
        if path.ends_with("/.") || path.ends_with("/..") {
            segments.push("");
        }
        escaped(&format!("/{}{}", segments.join("/"), self.query))
    }
}

fn escaped(target: &str) -> String {
    const ESCAPED: &percent_encoding::AsciiSet =
        &percent_encoding::CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');
    percent_encoding::utf8_percent_encode(target, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_path_becomes_a_valid_target() {
        for (path, target) in [
            ("", "/"),
            ("healthz?full=1#top", "/healthz?full=1"),
            ("/a b/ü%2F", "/a%20b/%C3%BC%2F"),
            ("http://localhost:8080/ready", "/ready"),
            ("/go?to=http://other/", "/go?to=http://other/"),
        ] {
            assert_eq!(Reference::parse(path).target(), target);
        }
    }

    #[test]
    fn references_resolve_as_in_rfc_3986() {
        for (reference, target) in [
            ("g", "/b/c/g"),
            ("./g/", "/b/c/g/"),
            ("/g", "/g"),
            ("//g", "/"),
            ("?y", "/b/c/d;p?y"),
            ("#s", "/b/c/d;p?q"),
            ("..", "/b/"),
            ("../../../g", "/g"),
            ("g?y/../x", "/b/c/g?y/../x"),
        ] {
            assert_eq!(Reference::parse(reference).resolve("/b/c/d;p?q"), target, "{reference}");
        }
    }
}
