//! Clients and backends that a test scripts byte by byte or frame by frame.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use h2::RecvStream;
use h2::client::SendRequest;
use h2::server::SendResponse;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsConnector;
use windlass_ingress::table::{Certificate, Certificates, Host};

use crate::proxy::with_timeout;

pub(crate) const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";

pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Either end of a connection.
pub(crate) struct Wire(pub(crate) BufReader<Box<dyn Stream>>);

impl Wire {
    fn new(stream: impl Stream + 'static) -> Self {
        Self(BufReader::new(Box::new(stream)))
    }

    pub(crate) async fn connect(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        Self::new(stream)
    }

    /// Connects and sends `text`.
    pub(crate) async fn open(address: SocketAddr, text: &str) -> Self {
        let mut wire = Self::connect(address).await;
        wire.send(text).await;
        wire
    }

    pub(crate) async fn send(&mut self, text: &str) {
        self.0.write_all(text.as_bytes()).await.unwrap();
        self.0.flush().await.unwrap();
    }

    /// Reads up to and including `end`.
    pub(crate) async fn until(&mut self, end: &str) -> String {
        let mut text = Vec::new();
        while !text.ends_with(end.as_bytes()) {
            let byte = with_timeout(self.0.read_u8()).await;
            text.push(
                byte.unwrap_or_else(|error| panic!("{error} after {:?}", String::from_utf8_lossy(&text))),
            );
        }
        String::from_utf8_lossy(&text).into_owned()
    }

    pub(crate) async fn head(&mut self) -> String {
        self.until("\r\n\r\n").await
    }

    /// A message with the body that its Content-Length announces.
    pub(crate) async fn message(&mut self) -> String {
        let head = self.head().await;
        let mut body = vec![0; header(&head, "content-length").map_or(0, |length| length.parse().unwrap())];
        with_timeout(self.0.read_exact(&mut body)).await.unwrap();
        head + &String::from_utf8(body).unwrap()
    }

    /// Everything until the peer closes or resets the connection.
    pub(crate) async fn rest(&mut self) -> String {
        let mut text = Vec::new();
        let _ = with_timeout(self.0.read_to_end(&mut text)).await;
        String::from_utf8_lossy(&text).into_owned()
    }

    /// Writes until the peer has closed the connection.
    pub(crate) async fn fill(&mut self) {
        with_timeout(async { while self.0.write_all(&[b'x'; 16 << 10]).await.is_ok() {} }).await;
    }

    pub(crate) async fn http2(self) -> SendRequest<Bytes> {
        let (sender, connection) = h2::client::handshake(self.0).await.unwrap();
        tokio::spawn(connection);
        sender
    }
}

pub(crate) fn get(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nhost: a.test\r\n\r\n")
}

pub(crate) fn post(body: &str) -> String {
    format!("POST / HTTP/1.1\r\nhost: a.test\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

/// The response to `request` on a connection of its own.
pub(crate) async fn call(address: SocketAddr, request: &str) -> String {
    Wire::open(address, request).await.message().await
}

pub(crate) fn status(response: &str) -> u16 {
    response[9..12].parse().unwrap()
}

pub(crate) fn body(message: &str) -> &str {
    message.split_once("\r\n\r\n").unwrap().1
}

/// All values of a header, joined by `|`.
pub(crate) fn header(message: &str, name: &str) -> Option<String> {
    let lines = message.lines().take_while(|line| !line.is_empty());
    let values: Vec<_> = lines.filter_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).collect();
    (!values.is_empty()).then(|| values.join("|"))
}

/// A backend whose connections the test accepts itself.
pub(crate) struct Backend {
    listener: TcpListener,
    pub(crate) address: SocketAddr,
}

impl Backend {
    pub(crate) async fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Self { address: listener.local_addr().unwrap(), listener }
    }

    pub(crate) async fn accept(&self) -> Wire {
        let (stream, _) = with_timeout(self.listener.accept()).await.unwrap();
        stream.set_nodelay(true).unwrap();
        Wire::new(stream)
    }

    /// Accepts a connection and reads a request's headers.
    pub(crate) async fn accept_request(&self) -> Wire {
        let mut wire = self.accept().await;
        wire.head().await;
        wire
    }

    /// Accepts an HTTP/2 connection.
    pub(crate) async fn streams(&self) -> Streams {
        let mut connection = h2::server::handshake(self.accept().await.0).await.unwrap();
        let (sender, receiver) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Some(Ok(stream)) = connection.accept().await {
                let _ = sender.send(stream);
            }
        });
        Streams(receiver)
    }
}

pub(crate) struct Streams(mpsc::UnboundedReceiver<(Request<RecvStream>, SendResponse<Bytes>)>);

impl Streams {
    pub(crate) async fn next(&mut self) -> (Request<RecvStream>, SendResponse<Bytes>) {
        with_timeout(self.0.recv()).await.unwrap()
    }
}

/// Reads an HTTP/2 body to its end.
pub(crate) async fn collect(body: &mut RecvStream) -> String {
    let mut text = Vec::new();
    while let Some(data) = with_timeout(body.data()).await.transpose().unwrap() {
        body.flow_control().release_capacity(data.len()).unwrap();
        text.extend(data);
    }
    String::from_utf8(text).unwrap()
}

/// An HTTP/1.1 backend that responds with the request as it arrived, and with its name in `x-backend`.
pub(crate) async fn echo(name: &'static str) -> SocketAddr {
    let respond = move |request: Request<Incoming>| async move {
        let mut text = format!("{} {}\r\n", request.method(), request.uri());
        text.extend(
            request.headers().iter().map(|(name, value)| format!("{name}: {}\r\n", value.to_str().unwrap())),
        );
        let text = [text.as_bytes(), b"\r\n", &request.into_body().collect().await?.to_bytes()].concat();
        Ok::<_, hyper::Error>(
            Response::builder().header("x-backend", name).body(Full::<Bytes>::from(text)).unwrap(),
        )
    };
    let Backend { listener, address } = Backend::new().await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service_fn(respond)));
        }
    });
    address
}

/// An address that refuses connections for as long as the socket lives.
pub(crate) fn refusing() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

/// A self-signed certificate.
pub(crate) struct Identity {
    pub(crate) pem: String,
    pub(crate) key: String,
}

impl Identity {
    pub(crate) fn new(name: &str) -> Self {
        let generated = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
        Self { pem: generated.cert.pem(), key: generated.signing_key.serialize_pem() }
    }

    /// A connection that trusts this certificate alone and offers one protocol.
    pub(crate) async fn connect(&self, address: SocketAddr, name: &str, protocol: &str) -> io::Result<Wire> {
        let mut config = process::tls::client_config(self.pem.as_bytes(), None).unwrap();
        config.alpn_protocols = vec![protocol.into()];
        let (name, stream) = (name.to_owned().try_into().unwrap(), TcpStream::connect(address).await?);
        let stream = with_timeout(TlsConnector::from(Arc::new(config)).connect(name, stream)).await?;
        assert_eq!(stream.get_ref().1.alpn_protocol(), Some(protocol.as_bytes()));
        Ok(Wire::new(stream))
    }
}

pub(crate) fn certificates(identities: &[(&str, &Identity)]) -> Option<Certificates> {
    let mut certificates = Certificates::default();
    for (host, Identity { pem, key }) in identities {
        certificates
            .add(&Host::ingress(host), Certificate::from_pem(pem.as_bytes(), key.as_bytes()).unwrap());
    }
    Some(certificates)
}
