//! POSIX ACLs: the text forms of acl(5), and the attribute values of `linux/posix_acl_xattr.h`.

use anyhow::{Context, Result, bail, ensure};

use super::quoted;

const VERSION: [u8; 4] = 2u32.to_le_bytes();
const USER_OBJ: u16 = 0x01;
const USER: u16 = 0x02;
const GROUP_OBJ: u16 = 0x04;
const GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const OTHER: u16 = 0x20;
const UNDEFINED_ID: u32 = u32::MAX;

/// The entries, of which the kernel checks that they are complete.
pub(super) struct Acl(Vec<AclEntry>);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct AclEntry {
    tag: u16,
    id: u32,
    permissions: u16,
}

impl Acl {
    pub(super) fn from_xattr(value: &[u8]) -> Result<Self> {
        let (entries, rest) = value.strip_prefix(&VERSION).context("an ACL is malformed")?.as_chunks::<8>();
        ensure!(rest.is_empty(), "an ACL is malformed");

        let entry = |bytes: &[u8; 8]| {
            let tag = u16::from_le_bytes([bytes[0], bytes[1]]);
            let permissions = u16::from_le_bytes([bytes[2], bytes[3]]);
            let id = u32::from_le_bytes([bytes[4], bytes[5], bytes[6], bytes[7]]);
            AclEntry { tag, id: if matches!(tag, USER | GROUP) { id } else { UNDEFINED_ID }, permissions }
        };
        Ok(Self(entries.iter().map(entry).collect()))
    }

    /// Reads the long form, which GNU tar writes, or the short one of bsdtar.
    pub(super) fn from_text(text: &[u8]) -> Result<Self> {
        let text = String::from_utf8_lossy(text);
        let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default());
        let entries = lines.flat_map(|line| line.split(',')).filter(|entry| !entry.trim().is_empty());

        let mut entries = entries.map(AclEntry::parse).collect::<Result<Vec<_>>>()?;
        entries.sort();
        Ok(Self(entries))
    }

    pub(super) fn to_xattr(&self) -> Vec<u8> {
        let mut value = VERSION.to_vec();
        for entry in &self.0 {
            value.extend(entry.tag.to_le_bytes());
            value.extend(entry.permissions.to_le_bytes());
            value.extend(entry.id.to_le_bytes());
        }
        value
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether it says more than a mode can. The kernel stores no other access ACL.
    pub(super) fn is_extended(&self) -> bool {
        !self.0.iter().map(|entry| entry.tag).eq([USER_OBJ, GROUP_OBJ, OTHER])
    }

    /// The permission bits of a file with this access ACL.
    pub(super) fn mode(&self) -> Result<u32> {
        let bits = |tag: u16| {
            let entry = self.0.iter().find(|entry| entry.tag == tag).context("its ACL is incomplete")?;
            anyhow::Ok(u32::from(entry.permissions & 0o7))
        };
        Ok(bits(USER_OBJ)? << 6 | bits(MASK).or_else(|_| bits(GROUP_OBJ))? << 3 | bits(OTHER)?)
    }
}

impl AclEntry {
    /// Reads `TAG:QUALIFIER:PERMISSIONS`. After a name, bsdtar and star append `:ID`.
    fn parse(text: &str) -> Result<Self> {
        let malformed = || format!("the ACL entry {} is malformed", quoted(text.as_bytes()));
        let fields = Vec::from_iter(text.split(':').map(str::trim).take(5));
        let (tag, qualifier, letters) = match fields[..] {
            [tag, qualifier, letters] | [tag, _, letters, qualifier] => (tag, qualifier, letters),
            _ => bail!(malformed()),
        };

        let tag = match (tag, qualifier) {
            ("user" | "u", "") => USER_OBJ,
            ("user" | "u", _) => USER,
            ("group" | "g", "") => GROUP_OBJ,
            ("group" | "g", _) => GROUP,
            ("mask" | "m", "") => MASK,
            ("other" | "o", "") => OTHER,
            _ => bail!(malformed()),
        };
        let permissions = letters.chars().try_fold(0, |bits, letter| match letter {
            'r' => Some(bits | 4),
            'w' => Some(bits | 2),
            'x' => Some(bits | 1),
            _ => (letter == '-').then_some(bits),
        });

        // On this node the name may be another user's, who would gain access.
        let id = if qualifier.is_empty() { Some(UNDEFINED_ID) } else { qualifier.parse().ok() };
        let id = id.with_context(|| {
            let name = quoted(qualifier.as_bytes());
            format!("its ACL has the name {name} without a number: create the archive with --xattrs")
        })?;
        Ok(Self { tag, id, permissions: permissions.with_context(malformed)? })
    }
}
