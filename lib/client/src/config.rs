//! Where the API server is and how to authenticate to it.

use std::path::PathBuf;
use std::str::FromStr;

use crate::Error;

/// The credentials that a client presents.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    /// Certificate and key, PEM.
    pub certificate: Option<(Vec<u8>, Vec<u8>)>,
    /// A bearer token.
    pub token: Option<String>,
    /// A file that holds the token and may change; read again for each connection or call.
    pub token_file: Option<PathBuf>,
}

/// The protocol between client and API server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// `proto/windlass.proto`, which Windlass' own API server speaks.
    #[default]
    Grpc,
    /// Kubernetes REST, which every API server speaks.
    Rest,
}

/// A client's configuration, as client-go's `rest.Config`.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// The API server's URL, such as `https://10.0.0.1:6443`.
    pub server: String,
    /// The CA that signed the server's certificate, PEM.
    pub ca: Vec<u8>,
    /// The credentials to present.
    pub credentials: Credentials,
    /// The name that field ownership and audit logs show.
    pub user_agent: String,
    /// Which protocol to speak.
    pub protocol: Protocol,
    /// The namespace of the kubeconfig's context, `default` if it names none.
    pub namespace: String,
}

impl Credentials {
    /// The `Authorization` header, as HTTP's or gRPC's type.
    pub(crate) fn authorization<T: FromStr>(&self) -> Result<Option<T>, Error> {
        let invalid =
            |_| Error::Config("the bearer token has characters that no header can carry".to_owned());
        self.bearer()?.map(|token| format!("Bearer {token}").parse().map_err(invalid)).transpose()
    }

    /// The current bearer token.
    pub(crate) fn bearer(&self) -> Result<Option<String>, Error> {
        if let Some(path) = &self.token_file {
            let text = input::read(path).map_err(|error| {
                Error::Config(format!("cannot read the token in {}: {error}", path.display()))
            })?;
            return Ok(Some(text.trim().to_owned()));
        }
        Ok(self.token.clone())
    }
}
