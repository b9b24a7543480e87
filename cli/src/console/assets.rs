//! The page's files, which build.rs has embedded.

use anyhow::{Result, bail};
use http::{Response, StatusCode, header};
use hyper::body::Bytes;

use super::guard::random_hex;
use crate::session::forward::{Body, typed};

include!(concat!(env!("OUT_DIR"), "/assets.rs"));

/// Returns the licenses of the page's libraries. Fails if the build could not download the libraries.
pub(super) fn licenses() -> Result<&'static str> {
    match MISSING {
        None => Ok(LICENSES),
        Some(what) => bail!(
            "this wlctl was built without the console, for lack of {what}\n\
             Build it again with access to the npm registry (NPM_CONFIG_REGISTRY names a mirror), \
             or with WINDLASS_NPM_TARBALLS naming a directory of the tarballs."
        ),
    }
}

/// Serves the embedded file at a URL path. `host` must have passed the guard.
pub(super) fn get(path: &str, host: &str) -> Option<Response<Body>> {
    let path = if path == "/" { "/index.html" } else { path };
    let (_, content) = FILES.iter().find(|(route, _)| *route == path)?;
    let media_type = match path.rsplit('.').next()? {
        "html" => return page(content, host),
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    Some(typed(StatusCode::OK, Bytes::from_static(content), media_type))
}

/// The nonce admits the import map, and the style elements of the editor and the terminal.
fn page(content: &[u8], host: &str) -> Option<Response<Body>> {
    let nonce = random_hex();
    let text = String::from_utf8_lossy(content).replace("{nonce}", &nonce);
    let policy = format!(
        "default-src 'none'; script-src 'self' 'nonce-{nonce}'; style-src 'self' 'nonce-{nonce}'; img-src 'self'; \
         connect-src 'self' ws://{host}; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'"
    );
    let mut response = typed(StatusCode::OK, text.into(), "text/html; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_SECURITY_POLICY, policy.parse().ok()?);
    Some(response)
}
