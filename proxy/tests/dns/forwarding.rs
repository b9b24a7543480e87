//! The forwarder against upstream servers that misbehave in ways that CoreDNS tolerates.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use futures_util::FutureExt;
use hickory_proto::op::{Edns, Message, ResponseCode};
use hickory_proto::rr::rdata::{A, NULL};
use hickory_proto::rr::{RData, Record, RecordType};
use tokio::time::advance;
use windlass_proxy::dns::{Resolver, encode};

use super::custom::{configure, configured};
use super::request;

/// Makes the response to a query; an empty one is not sent.
type Handler = fn(Message) -> Vec<u8>;
const SILENT: Handler = |_| Vec::new();
const ONE: Handler = |query| answer(query, 1);
const MANY: Handler = |query| answer(query, 200);
const REFUSED: Handler = |query| bare(&query, ResponseCode::Refused);

/// Keeps paused time from advancing by itself while the result lives, or until the test has hung for two minutes.
fn hold_clock() -> Sender<()> {
    let (running, ended) = channel();
    tokio::task::spawn_blocking(move || ended.recv_timeout(Duration::from_secs(120)));
    running
}

fn sockets() -> (UdpSocket, TcpListener) {
    let bind = |_| {
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        Some((UdpSocket::bind(tcp.local_addr().unwrap()).ok()?, tcp))
    };
    (0..100).find_map(bind).expect("a port that is free for both protocols")
}

fn server(over_udp: Handler, over_tcp: Handler) -> SocketAddr {
    let (udp, tcp) = sockets();
    let address = udp.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut bytes = [0; 512];
        while let Ok((length, client)) = udp.recv_from(&mut bytes) {
            let response = over_udp(Message::from_vec(&bytes[..length]).unwrap());
            if !response.is_empty() {
                udp.send_to(&response, client).unwrap();
            }
        }
    });
    std::thread::spawn(move || {
        let mut bytes = [0; 512];
        for mut stream in tcp.incoming().flatten() {
            let Ok(length @ 3..) = stream.read(&mut bytes) else { continue };
            let response = over_tcp(Message::from_vec(&bytes[2..length]).unwrap());
            let _ = stream
                .write_all(&[&u16::try_from(response.len()).unwrap().to_be_bytes(), &response[..]].concat());
        }
    });
    address
}

fn answer_with(query: Message, data: impl IntoIterator<Item = RData>) -> Vec<u8> {
    let (name, mut response) = (query.queries[0].name.clone(), query.into_response());
    response.add_answers(data.into_iter().map(|data| Record::from_rdata(name.clone(), 30, data)));
    response.to_vec().unwrap()
}

fn answer(query: Message, count: u8) -> Vec<u8> {
    answer_with(query, (0..count).map(|last| RData::A(A::new(192, 0, 2, last))))
}

fn bare(query: &Message, code: ResponseCode) -> Vec<u8> {
    Message::error_msg(query.metadata.id, query.metadata.op_code, code).to_vec().unwrap()
}

fn truncated(mut query: Message) -> Message {
    query.metadata.truncation = true;
    query
}

fn forwarding_to(servers: &[(Handler, Handler)]) -> Resolver {
    let servers: Vec<_> = servers.iter().map(|(udp, tcp)| server(*udp, *tcp).to_string()).collect();
    configured(&[("a.override", &format!("forward . {}", servers.join(" ")))]).0
}

async fn summary(resolver: &Resolver, name: &str) -> String {
    let Message { metadata, answers, .. } =
        resolver.complete(resolver.reply(&request(name, RecordType::A))).await;
    format!("{:?} {}{}", metadata.response_code, answers.len(), if metadata.truncation { " TC" } else { "" })
}

#[tokio::test(start_paused = true)]
async fn odd_servers_are_understood() {
    let _clock = hold_clock();
    let check = async |case: &str, udp: Handler, tcp: Handler, expected: &str| {
        assert_eq!(summary(&forwarding_to(&[(udp, tcp)]), "www.test.").await, expected, "{case}");
    };
    let old: Handler =
        |query| if query.edns.is_some() { bare(&query, ResponseCode::FormErr) } else { ONE(query) };
    tokio::join!(
        check("oversized", MANY, SILENT, "NoError 200"),
        check("cut with TC", |query| MANY(truncated(query))[..512].to_vec(), MANY, "NoError 200"),
        check("cut without TC", |query| MANY(query)[..512].to_vec(), MANY, "NoError 200"),
        check("only a header", |query| MANY(truncated(query))[..12].to_vec(), MANY, "NoError 200"),
        check("TC and no TCP", |query| ONE(truncated(query)), SILENT, "NoError 1 TC"),
        check("no EDNS", old, SILENT, "NoError 1"),
        check("refused", REFUSED, SILENT, "Refused 0"),
    );
}

#[tokio::test(start_paused = true)]
async fn silence_leads_to_tcp_and_to_the_next_server() {
    let _clock = hold_clock();
    for servers in [vec![(SILENT, ONE)], vec![(SILENT, SILENT), (REFUSED, SILENT), (ONE, SILENT)]] {
        let resolver = forwarding_to(&servers);
        let mut lookup = std::pin::pin!(summary(&resolver, "www.test."));
        // The first poll starts the forwarder's timers.
        assert_eq!(lookup.as_mut().now_or_never(), None);
        advance(Duration::from_secs(3)).await;
        assert_eq!(lookup.await, "NoError 1");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_response_is_awaited_and_mismatched_ones_are_dropped() {
    let _clock = hold_clock();
    let (udp, _tcp) = sockets();
    let (resolver, _) = configured(&[("a.override", &format!("forward . {}", udp.local_addr().unwrap()))]);
    udp.set_nonblocking(true).unwrap();
    let udp = tokio::net::UdpSocket::from_std(udp).unwrap();
    tokio::spawn(async move {
        let mut bytes = [0; 512];
        let (length, client) = udp.recv_from(&mut bytes).await.unwrap();
        let query = Message::from_vec(&bytes[..length]).unwrap();
        advance(Duration::from_secs(4)).await;
        // A retransmission shows that the forwarder has seen the time pass.
        udp.recv_from(&mut bytes).await.unwrap();
        let mut other_id = query.clone();
        other_id.metadata.id ^= 1;
        for response in [MANY(other_id), bare(&query, ResponseCode::NXDomain), ONE(query)] {
            udp.send_to(&response, client).await.unwrap();
        }
        // A closed port would fail further retransmissions.
        std::future::pending::<()>().await;
    });
    assert_eq!(summary(&resolver, "www.test.").await, "NoError 1");
}

// RFC 3225, section 3, and RFC 6840, section 5.8. The cache must keep the variants apart.
#[tokio::test(start_paused = true)]
async fn dnssec_bits_pass_in_both_directions() {
    let _clock = hold_clock();
    let count_bits: Handler = |query| {
        let bits = u8::from(query.edns.as_ref().unwrap().flags().dnssec_ok)
            + 2 * u8::from(query.metadata.checking_disabled);
        answer(query, 1 + bits)
    };
    let resolver = forwarding_to(&[(count_bits, count_bits)]);
    for (bits, records, is_authentic) in [("", 1, false), ("AD", 1, true), ("DO", 2, true), ("CD", 3, false)]
    {
        let mut query = request("www.test.", RecordType::A);
        query.edns.insert(Edns::new()).set_dnssec_ok(bits == "DO");
        (query.metadata.authentic_data, query.metadata.checking_disabled) = (bits == "AD", bits == "CD");
        let response = resolver.complete(resolver.reply(&query)).await;
        assert_eq!(
            (response.answers.len(), response.metadata.authentic_data),
            (records, is_authentic),
            "{bits}"
        );
        assert_eq!(response.edns.unwrap().flags().dnssec_ok, bits == "DO");
    }
}

#[tokio::test(start_paused = true)]
async fn record_data_passes_unchanged() {
    let _clock = hold_clock();
    // The tag has a hyphen, which RFC 8659 does not allow.
    const CAA: &[u8] = b"\0\x05Is-Ueca.test";
    let odd: Handler = |query| {
        answer_with(
            query,
            [NULL::new(), NULL::with(CAA.into())]
                .map(|rdata| RData::Unknown { code: RecordType::CAA, rdata }),
        )
    };
    let resolver = forwarding_to(&[(odd, odd)]);
    let response = resolver.complete(resolver.reply(&request("www.test.", RecordType::CAA))).await;
    assert!(response.answers.len() == 2 && encode(response, None).unwrap().ends_with(CAA));
}

#[tokio::test(start_paused = true)]
async fn stub_domains_apply_at_once_and_never_fall_back() {
    let _clock = hold_clock();
    let (one, other) = (server(ONE, ONE), server(ONE, MANY));
    let root = ("a.override", &*format!("forward . {one}"));
    let (resolver, _) = configured(&[root]);
    assert_eq!(summary(&resolver, "www.corp.test.").await, "NoError 1");
    let corp = format!("corp.test:53 {{\n forward . {other} {{\n force_tcp\n except no.corp.test\n }}\n}}");
    configure(
        &resolver,
        &[root, ("b.server", &corp), ("c.server", "tls.test {\n forward . tls://127.0.0.1\n}")],
    );
    for (name, expected) in [
        ("www.corp.test.", "NoError 200"),
        ("a.no.corp.test.", "ServFail 0"),
        ("www.tls.test.", "ServFail 0"),
        ("mycorp.test.", "NoError 1"),
    ] {
        assert_eq!(summary(&resolver, name).await, expected, "{name}");
    }
}
