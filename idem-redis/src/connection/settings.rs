//! Validates connection settings and applies them to a URL.

use std::time::Duration;

use redis::io::tcp::TcpSettings;
use redis::io::tcp::socket2::TcpKeepalive;
use redis::{ConnectionAddr, ConnectionInfo};

use super::endpoint::{Direct, Endpoint};
use crate::error::BuildError;

/// Shorter than the idle timeouts of common NAT gateways and load balancers.
const DEFAULT_KEEPALIVE: Duration = Duration::from_secs(30);

/// Linux accepts at most 32,767 seconds.
const MAX_KEEPALIVE: Duration = Duration::from_hours(9);

/// The settings that a URL cannot express.
#[derive(Clone, Default)]
pub(crate) struct Settings {
    pub(crate) root_certificates: Option<Vec<u8>>,
    /// The certificate chain and the private key.
    pub(crate) client_certificate: Option<(Vec<u8>, Vec<u8>)>,
    pub(crate) tls_server_name: Option<String>,
    pub(crate) keepalive: Option<Duration>,
    #[cfg(feature = "credentials")]
    pub(crate) credentials: Option<super::credentials::Provider>,
    #[cfg(not(feature = "credentials"))]
    pub(crate) credentials: Option<!>,
}

impl Settings {
    pub(crate) fn is_default(&self) -> bool {
        !self.needs_tls() && self.keepalive.is_none() && self.credentials.is_none()
    }

    pub(crate) fn needs_tls(&self) -> bool {
        self.has_certificates() || self.tls_server_name.is_some()
    }

    fn has_certificates(&self) -> bool {
        self.root_certificates.is_some() || self.client_certificate.is_some()
    }

    pub(crate) fn endpoint(&self, info: ConnectionInfo) -> Result<Endpoint, BuildError> {
        let idle = self.keepalive.unwrap_or(DEFAULT_KEEPALIVE);
        let is_unix = matches!(info.addr(), ConnectionAddr::Unix(_));
        if !(Duration::from_secs(1)..=MAX_KEEPALIVE).contains(&idle) || (is_unix && self.keepalive.is_some()) {
            return Err(BuildError::Keepalive);
        }
        let login = info.redis_settings();
        if self.credentials.is_some() && login.username().or(login.password()).is_some() {
            return Err(BuildError::Credentials);
        }
        let is_label =
            |label: &str| !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
        if self.tls_server_name.as_ref().is_some_and(|name| !name.split('.').all(is_label)) {
            return Err(BuildError::ServerName);
        }
        // Calls share a connection, so Nagle's algorithm would make them wait for each other's replies.
        let tcp = TcpSettings::default().set_nodelay(true).set_keepalive(TcpKeepalive::new().with_time(idle));
        let mut info = info.set_tcp_settings(tcp);
        if self.has_certificates() && matches!(info.addr(), ConnectionAddr::TcpTls { .. }) {
            info = with_certificates(info, self)?;
        }
        let direct = Direct {
            info,
            #[cfg(feature = "credentials")]
            credentials: self.credentials.clone(),
            tls_server_name: self.tls_server_name.clone(),
            hostname: None,
        };
        Ok(Endpoint::Direct(direct.into()))
    }
}

#[cfg(any(feature = "tls-native-tls", feature = "tls-rustls"))]
fn with_certificates(info: ConnectionInfo, settings: &Settings) -> Result<ConnectionInfo, BuildError> {
    use rustls_pki_types::CertificateDer;
    use rustls_pki_types::pem::PemObject as _;

    // Editors on Windows add a byte order mark, which hides the first certificate from rustls.
    let without_mark = |pem: &[u8]| pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(pem).to_vec();
    let root_cert = settings.root_certificates.as_deref().map(without_mark);
    let client_certificate =
        settings.client_certificate.as_ref().map(|(chain, key)| (without_mark(chain), without_mark(key)));
    // Require a PEM certificate, because rustls would read any other text as an empty list of certificates.
    let mut chains = root_cert.iter().chain(client_certificate.iter().map(|(chain, _)| chain));
    if !chains.all(|pem| CertificateDer::from_pem_slice(pem).is_ok()) {
        return Err(BuildError::Certificate);
    }
    let client_tls =
        client_certificate.map(|(client_cert, client_key)| redis::ClientTlsConfig { client_cert, client_key });
    let client = redis::Client::build_with_tls(info, redis::TlsCertificates { client_tls, root_cert });
    Ok(client.map_err(|_| BuildError::Certificate)?.get_connection_info().clone())
}

#[cfg(not(any(feature = "tls-native-tls", feature = "tls-rustls")))]
fn with_certificates(_: ConnectionInfo, _: &Settings) -> Result<ConnectionInfo, BuildError> {
    Err(BuildError::Tls)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::address::Address;

    #[test]
    fn discovered_nodes_inherit_keepalive() {
        for (keepalive, expected) in [(None, "30s"), (Some(Duration::from_secs(7)), "7s")] {
            let seed = Settings { keepalive, ..Settings::default() }.endpoint("redis://seed".parse().unwrap());
            let other = seed.unwrap().at(&Address { host: "other".to_owned(), port: 1 }, None);
            let Some(Endpoint::Direct(other)) = other else { panic!("expected a TCP endpoint") };
            assert!(format!("{:?}", other.info.tcp_settings().keepalive()).contains(expected));
        }
    }
}
