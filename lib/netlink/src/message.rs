//! Netlink messages: a header, a fixed part that depends on the type, then attributes.
//!
//! netlink-packet-route would save no code here, and takes as long to compile as k8s-openapi.

/// Builds one message. Everything is in the machine's byte order unless given as bytes.
#[derive(Clone, Debug)]
pub struct Message {
    /// The message's type.
    pub kind: u16,
    /// The `NLM_F_*` flags, in addition to those that every request has.
    pub flags: u16,
    body: Vec<u8>,
}

impl Message {
    /// A message with its fixed part.
    pub fn new(kind: u16, flags: u16, fixed: &[u8]) -> Self {
        let mut body = fixed.to_vec();
        pad(&mut body);
        Self { kind, flags, body }
    }

    /// Adds an attribute.
    pub fn attribute(mut self, kind: u16, value: &[u8]) -> Self {
        self.body.extend(encode(kind, value));
        self
    }

    /// Adds an attribute if it has a value.
    pub(super) fn optional(self, kind: u16, value: Option<impl AsRef<[u8]>>) -> Self {
        let Some(value) = value else { return self };
        self.attribute(kind, value.as_ref())
    }

    /// Adds an attribute that holds others.
    pub fn nested(self, kind: u16, attributes: &[u8]) -> Self {
        self.attribute(kind | NESTED, attributes)
    }

    /// The encoded size in bytes.
    pub(super) fn size(&self) -> usize {
        self.body.len() + 16
    }

    /// The bytes to send.
    pub(super) fn encode(&self, flags: u16, sequence: u32) -> Vec<u8> {
        let length = u32::try_from(self.size()).expect("messages are small").to_ne_bytes();
        let (kind, flags) = (self.kind.to_ne_bytes(), (self.flags | flags).to_ne_bytes());
        // `struct nlmsghdr` ends with the sender's port ID, which the kernel fills in.
        [&length[..], &kind, &flags, &sequence.to_ne_bytes(), &[0; 4], &self.body].concat()
    }
}

/// `NLA_F_NESTED`.
const NESTED: u16 = 0x8000;

/// One attribute as bytes.
pub fn encode(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(value.len() + 4).expect("attributes are shorter than 64 KiB");
    let mut bytes = [length.to_ne_bytes(), kind.to_ne_bytes()].concat();
    bytes.extend_from_slice(value);
    pad(&mut bytes);
    bytes
}

/// One attribute that holds others, as bytes.
pub fn nested(kind: u16, attributes: &[u8]) -> Vec<u8> {
    encode(kind | NESTED, attributes)
}

fn pad(bytes: &mut Vec<u8>) {
    bytes.resize(bytes.len().next_multiple_of(4), 0);
}

/// Iterates over the attributes in `bytes`, as type and value. Stops at a malformed one.
pub fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    /// `NLA_F_NESTED` and `NLA_F_NET_BYTEORDER`.
    const FLAGS: u16 = 0xc000;
    std::iter::from_fn(move || {
        let length = usize::from(u16::from_ne_bytes(bytes.get(..2)?.try_into().ok()?));
        let kind = u16::from_ne_bytes(bytes.get(2..4)?.try_into().ok()?) & !FLAGS;
        let value = bytes.get(4..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind, value))
    })
}

/// The value of the first attribute of a type.
pub fn attribute(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes).find(|(found, _)| *found == kind).map(|(_, value)| value)
}

/// The value of the first attribute of a type, if it has `N` bytes.
pub(super) fn fixed<const N: usize>(bytes: &[u8], kind: u16) -> Option<[u8; N]> {
    attribute(bytes, kind)?.try_into().ok()
}
