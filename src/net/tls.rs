//! TLS for clients and peers, and a stream type that works with or without it.
//!
//! A [`Tls`] holds one port's certificate and trusted CAs, read from PEM files. It can be reloaded at run time: open
//! connections keep their configuration, and new ones use the new files.

mod certificate;
mod lenient;

use std::fmt;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::rustls::client::WantsClientCert;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{
    self, ClientConfig, ClientConnection, ConfigBuilder, InvalidMessage, RootCertStore, ServerConfig,
};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::base::limits::CONFIGURATION_MAX_BYTES;
use crate::base::text;
use crate::base::{address::split_address, lock};
use certificate::{Certificates, explain};
use lenient::Lenient;

const KEY_TYPES: &str = "ECDSA P-256 or P-384, Ed25519, or RSA with 2048 to 4096 bits";

/// The paths of a certificate, its key and the trusted CAs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate to present, followed by any intermediates, in PEM format.
    pub cert: PathBuf,
    /// Its private key, in PEM format.
    pub key: PathBuf,
    /// The trusted CAs, in PEM format. Without them, a listener does not request client certificates.
    pub ca: Option<PathBuf>,
}

/// A TLS file that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{}: {problem}", path.display())]
pub struct TlsError {
    /// The file's role: "cert", "key" or "ca".
    pub which: &'static str,
    /// The file's path.
    pub path: PathBuf,
    /// What is wrong with it.
    pub problem: String,
}

impl TlsError {
    fn new(which: &'static str, path: &Path, problem: impl fmt::Display) -> TlsError {
        TlsError {
            which,
            path: path.to_path_buf(),
            problem: problem.to_string(),
        }
    }
}

/// The TLS configuration of one port. Clones share it.
#[derive(Clone)]
pub struct Tls(Arc<Mutex<Keys>>);

#[derive(Clone)]
struct Keys {
    acceptor: TlsAcceptor,
    certificates: Certificates,
    /// `None` without a CA, in which case this configuration cannot be used to dial.
    client: Option<TlsClient>,
}

impl Tls {
    /// Reads the files.
    ///
    /// # Errors
    /// A file cannot be used.
    pub fn load(files: &TlsFiles) -> Result<Tls, TlsError> {
        Keys::load(files).map(|keys| Tls(Arc::new(Mutex::new(keys))))
    }

    /// Uses the configuration of `other` for all future connections.
    pub fn replace(&self, other: &Tls) {
        let keys = other.keys();
        *lock(&self.0) = keys;
    }

    /// The certificates that new connections use.
    pub(crate) fn certificates(&self) -> Certificates {
        self.keys().certificates
    }

    fn keys(&self) -> Keys {
        lock(&self.0).clone()
    }

    /// Performs the server side of the handshake.
    ///
    /// # Errors
    /// The peer does not speak TLS, or is not trusted.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<Stream> {
        let stream = self
            .keys()
            .acceptor
            .accept(stream)
            .await
            .map_err(|error| handshake_error(&error))?;
        Ok(Stream::Tls(Box::new(stream.into())))
    }

    /// Performs the client side of the handshake with `host:port`, whose certificate must be valid for that host.
    ///
    /// # Errors
    /// See [`Tls::accept`].
    pub async fn connect(&self, stream: TcpStream, address: &str) -> io::Result<Stream> {
        let client = self.keys().client;
        let client = client
            .ok_or_else(|| io::Error::other("no certificate authority to verify the other side with"))?;
        client.connect(stream, address).await
    }
}

/// Explains a failed handshake.
fn handshake_error(error: &io::Error) -> io::Error {
    let text = match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            "the other side has no TLS on this port".into()
        }
        Some(cause) => explain(cause),
        None => error.to_string(),
    };
    io::Error::new(error.kind(), format!("TLS: {text}"))
}

/// Like [`handshake_error`], for the side that connects. A server without TLS may also close the connection, or wait
/// for the rest of what it takes for a request.
fn connect_error(error: &io::Error) -> io::Error {
    let what = match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset => "closed the connection",
        ErrorKind::WouldBlock => "did not respond",
        _ => return handshake_error(error),
    };
    let text = format!("TLS: the other side {what} during the handshake; it may have no TLS on this port");
    io::Error::new(error.kind(), text)
}

/// Attributes the failure to use a certificate with its key to one of the two files.
fn key_pair_error(cert: &Path, key: &Path, error: &rustls::Error) -> TlsError {
    let problem = match error {
        rustls::Error::InvalidCertificate(_) => return TlsError::new("cert", cert, explain(error)),
        rustls::Error::InconsistentKeys(_) => {
            format!(
                "the key does not match the first certificate in {}",
                cert.display()
            )
        }
        _ => format!("the key is malformed or of an unsupported type; use {KEY_TYPES}"),
    };
    TlsError::new("key", key, problem)
}

/// The name that a certificate needs for `HOST:PORT`.
fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let name = ServerName::try_from(split_address(address).0.to_owned());
    name.map_err(|error| io::Error::new(ErrorKind::InvalidInput, error))
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").finish_non_exhaustive()
    }
}

/// The TLS configuration of a tool that connects to nodes.
#[derive(Clone)]
pub(crate) struct TlsClient(TlsConnector);

impl TlsClient {
    /// Trusts the CAs in `ca`. `identity` is the certificate and key to present if the server requests one.
    ///
    /// # Errors
    /// A file cannot be used.
    pub(crate) fn load(ca: &Path, identity: Option<(&Path, &Path)>) -> Result<TlsClient, TlsError> {
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| TlsError::new("ca", ca, error))?
            .with_root_certificates(roots(ca)?);
        TlsClient::with_identity(builder, identity)
    }

    /// Like [`TlsClient::load`], but accepts any host name, and without `ca` any certificate.
    pub(crate) fn load_lenient(
        ca: Option<&Path>,
        identity: Option<(&Path, &Path)>,
    ) -> anyhow::Result<TlsClient> {
        let verifier = Lenient {
            trusted: ca.map(|ca| certificates("ca", ca)).transpose()?,
            algorithms: provider().signature_verification_algorithms,
        };
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        Ok(TlsClient::with_identity(builder, identity)?)
    }

    fn with_identity(
        builder: ConfigBuilder<ClientConfig, WantsClientCert>,
        identity: Option<(&Path, &Path)>,
    ) -> Result<TlsClient, TlsError> {
        let config = match identity {
            Some((cert, key)) => builder
                .with_client_auth_cert(certificates("cert", cert)?, private_key(key)?)
                .map_err(|error| key_pair_error(cert, key, &error))?,
            None => builder.with_no_client_auth(),
        };
        Ok(TlsClient(Arc::new(config).into()))
    }

    /// Like [`Tls::connect`].
    ///
    /// # Errors
    /// See [`Tls::accept`].
    pub(crate) async fn connect(&self, stream: TcpStream, address: &str) -> io::Result<Stream> {
        let stream = self
            .0
            .connect(server_name(address)?, stream)
            .await
            .map_err(|error| connect_error(&error))?;
        Ok(Stream::Tls(Box::new(stream.into())))
    }

    /// Like [`TlsClient::connect`], on a blocking socket.
    pub(crate) fn handshake(
        &self,
        socket: &mut std::net::TcpStream,
        address: &str,
    ) -> io::Result<ClientConnection> {
        let session = ClientConnection::new(Arc::clone(self.0.config()), server_name(address)?);
        let mut session = session.map_err(io::Error::other)?;
        while session.is_handshaking() {
            session
                .complete_io(socket)
                .map_err(|error| connect_error(&error))?;
        }
        Ok(session)
    }
}

impl fmt::Debug for TlsClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsClient").finish_non_exhaustive()
    }
}

impl Keys {
    fn load(files: &TlsFiles) -> Result<Keys, TlsError> {
        let TlsFiles { cert, key, ca } = files;
        let builder = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| TlsError::new("key", key, error))?;
        let builder = match ca {
            Some(ca) => {
                let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots(ca)?), provider());
                let verifier = verifier.build().map_err(|error| TlsError::new("ca", ca, error))?;
                builder.with_client_cert_verifier(verifier)
            }
            None => builder.with_no_client_auth(),
        };
        let chain = certificates("cert", cert)?;
        let trusted = ca.as_deref().map(|ca| certificates("ca", ca)).transpose()?;
        let pair =
            key_pair(chain.clone(), private_key(key)?).map_err(|error| key_pair_error(cert, key, &error))?;
        let config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(pair)));
        let client = ca.as_deref().map(|ca| TlsClient::load(ca, Some((cert, key))));
        Ok(Keys {
            acceptor: Arc::new(config).into(),
            certificates: Certificates::new(chain, trusted.unwrap_or_default()),
            client: client.transpose()?,
        })
    }
}

/// Also takes an X.509 v1 certificate, as from `openssl x509 -req`. Most Redis clients accept one, but rustls cannot
/// read its public key.
fn key_pair(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<CertifiedKey, rustls::Error> {
    let pair = CertifiedKey::new(chain, provider().key_provider.load_private_key(key)?);
    let keys = pair
        .cert
        .first()
        .and_then(certificate::parse)
        .zip(pair.key.public_key());
    if keys.is_none_or(|(own, key)| *own.public_key().raw != *key) {
        pair.keys_match()?;
    }
    Ok(pair)
}

/// Uses ring, which needs only a C compiler to build. It is deprecated because it has no post-quantum algorithms yet.
#[allow(deprecated)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn certificates(which: &'static str, path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let wrong = |problem: &str| TlsError::new(which, path, problem);
    let text = read_pem(path).map_err(|error| wrong(&error.to_string()))?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    let found = found.map_err(|error| wrong(&describe(&error)))?;
    if found.is_empty() {
        return Err(wrong(
            "no certificate found; a line must start with -----BEGIN CERTIFICATE-----",
        ));
    }
    Ok(found)
}

fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let wrong = |problem: &str| TlsError::new("key", path, problem);
    let text = read_pem(path).map_err(|error| wrong(&error.to_string()))?;
    PrivateKeyDer::from_pem_slice(&text).map_err(|error| match error {
        _ if memchr::memmem::find(&text, b"ENCRYPTED").is_some() => {
            wrong("the key is encrypted; remove its passphrase with `openssl pkey -in FILE -out NEW-FILE`")
        }
        pem::Error::NoItemsFound => wrong("no private key found; it must be in PEM format and unencrypted"),
        error => wrong(&describe(&error)),
    })
}

fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    text::read(File::open(path)?, CONFIGURATION_MAX_BYTES)
}

fn describe(error: &pem::Error) -> String {
    match error {
        pem::Error::MissingSectionEnd { .. } => {
            "an -----END line is missing; the file may be truncated".into()
        }
        pem::Error::IllegalSectionStart { .. } => "a -----BEGIN line is malformed".into(),
        error => error.to_string(),
    }
}

fn roots(path: &Path) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates("ca", path)? {
        let added = roots.add(certificate);
        added.map_err(|error| TlsError::new("ca", path, error))?;
    }
    Ok(roots)
}

/// A connection with or without TLS.
#[derive(Debug)]
pub enum Stream {
    /// A plain TCP connection.
    Plain(TcpStream),
    /// A TLS connection.
    Tls(Box<TlsStream<TcpStream>>),
}

impl Stream {
    /// The certificates that the other side presented; `None` without TLS.
    pub(crate) fn peer_certificates(&self) -> Option<Certificates> {
        let Stream::Tls(stream) = self else {
            return None;
        };
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        Some(Certificates::new(chain.to_vec(), Vec::new()))
    }

    /// The underlying socket.
    pub fn socket(&self) -> &TcpStream {
        match self {
            Stream::Plain(stream) => stream,
            Stream::Tls(stream) => stream.get_ref().0,
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            Stream::Tls(stream) => match Pin::new(stream).poll_read(cx, buf) {
                // Many clients close the socket without a TLS close_notify. The protocols above detect truncation
                // themselves.
                Poll::Ready(Err(error)) if error.kind() == ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
                read => read,
            },
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_write(cx, bytes),
            Stream::Tls(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Stream::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Stream::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_marks_hide_no_section() {
        let made = rcgen::generate_simple_self_signed(["node".to_string()]).unwrap();
        let (cert, key) = (made.cert.pem(), made.signing_key.serialize_pem());
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("\u{feff}{cert}\u{feff}{cert}\u{feff}{key}")).unwrap();
        assert_eq!(certificates("ca", file.path()).unwrap().len(), 2);
        assert_eq!(
            private_key(file.path()).unwrap().secret_der(),
            made.signing_key.serialize_der()
        );
        std::fs::write(&file, &key[..60]).unwrap();
        assert!(
            private_key(file.path())
                .unwrap_err()
                .problem
                .contains("truncated")
        );
    }
}
