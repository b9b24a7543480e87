//! The extended headers of the pax format, whose records are `LENGTH KEY=VALUE\n`. A value may have any bytes.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail};
use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine};
use percent_encoding::{percent_decode, percent_encode_byte};

use super::super::xattr::{ACCESS_ACL, DEFAULT_ACL};
use super::{decimal, quoted};

pub(super) const INCREMENTAL: &str =
    "the archive is incremental, and may lack files: create it without --listed-incremental";
pub(super) const MULTI_VOLUME: &str = "the archive is one of several volumes: create it in one piece";
const PLACEHOLDER: &[u8] = b"GNUSparseFile.";
const NANOSECONDS_PER_SECOND: i128 = 1_000_000_000;
/// Keys that say nothing that an import keeps. Owners go by number, and the kubelet labels files anew.
const IGNORED: &str = "atime ctime uname gname comment charset hdrcharset GNU.sparse.numblocks GNU.volume.label \
    LIBARCHIVE.creationtime LIBARCHIVE.symlinktype RHT.security.selinux SCHILY.dev SCHILY.devmajor SCHILY.devminor \
    SCHILY.ino SCHILY.nlink SCHILY.nlinks";

/// What extended headers say of an entry. It overrides the entry's own header.
#[derive(Clone, Default)]
pub(super) struct Extensions {
    pub path: Option<Vec<u8>>,
    pub link_path: Option<Vec<u8>>,
    pub size: Option<u64>,
    pub uid: Option<u64>,
    pub gid: Option<u64>,
    pub mtime: Option<(i64, i64)>,
    pub xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
    /// ACLs as text, by the names of the attributes that hold them.
    pub acls: BTreeMap<&'static [u8], Vec<u8>>,
    pub sparse: Sparse,
    /// What no volume keeps, as the objects of a warning.
    pub skipped: BTreeSet<String>,
}

/// The keys `GNU.sparse.*`.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Sparse {
    /// The major and the minor version. Versions 0.0 and 0.1 have no such keys.
    pub version: (u64, u64),
    pub path: Option<Vec<u8>>,
    /// With the holes.
    pub size: Option<u64>,
    /// Before version 1.0: the offset and the length of each extent, in turn.
    pub map: Vec<u64>,
}

impl Extensions {
    pub(super) fn parse(&mut self, mut records: &[u8]) -> Result<()> {
        while records.first().is_some_and(|byte| *byte != 0) {
            let (key, value) = next_record(&mut records).context("an extended header is malformed")?;
            self.set(key, value).with_context(|| format!("the extended header {}", quoted(key)))?;
        }
        Ok(())
    }

    /// The path of the entry whose header has `short`. A sparse file has a placeholder there, and its path in
    /// `GNU.sparse.name`. But bsdtar shortens that name, and has the whole in `path`, where GNU tar repeats the placeholder.
    pub(super) fn take_path(&mut self, short: Vec<u8>) -> Vec<u8> {
        let is_placeholder = |path: &[u8]| path.windows(PLACEHOLDER.len()).any(|part| part == PLACEHOLDER);

        match (self.path.take(), self.sparse.path.take()) {
            (Some(path), _) if is_placeholder(&short) && !is_placeholder(&path) => path,
            (path, name) => name.or(path).unwrap_or(short),
        }
    }

    fn set(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        // An empty value takes back that of a global header.
        let given = Some(value).filter(|value| !value.is_empty());
        let number = || given.map(decimal).transpose();

        match key {
            b"path" => self.path = given.map(<[u8]>::to_vec),
            b"linkpath" => self.link_path = given.map(<[u8]>::to_vec),
            b"size" => self.size = number()?,
            b"uid" => self.uid = number()?,
            b"gid" => self.gid = number()?,
            b"mtime" => self.mtime = given.map(parse_time).transpose()?,
            b"SCHILY.acl.access" => _ = self.acls.insert(ACCESS_ACL, value.to_vec()),
            b"SCHILY.acl.default" => _ = self.acls.insert(DEFAULT_ACL, value.to_vec()),
            b"SCHILY.acl.ace" => _ = self.skipped.insert("the NFSv4 ACL".to_owned()),
            b"SCHILY.fflags" => _ = self.skipped.insert(format!("the file flags {}", quoted(value))),
            b"GNU.sparse.major" => self.sparse.version.0 = decimal(value)?,
            b"GNU.sparse.minor" => self.sparse.version.1 = decimal(value)?,
            b"GNU.sparse.name" => self.sparse.path = given.map(<[u8]>::to_vec),
            b"GNU.sparse.size" | b"GNU.sparse.realsize" => self.sparse.size = number()?,
            b"GNU.sparse.offset" | b"GNU.sparse.numbytes" | b"GNU.sparse.map" => {
                for number in value.split(|byte| *byte == b',') {
                    self.sparse.map.push(decimal(number)?);
                }
            }
            b"GNU.dumpdir" => bail!(INCREMENTAL),
            b"GNU.volume.filename" => bail!(MULTI_VOLUME),
            _ => self.set_other(key, value)?,
        }
        Ok(())
    }

    fn set_other(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        if let Some(name) = key.strip_prefix(b"SCHILY.xattr.") {
            self.xattrs.insert(unescape(name), value.to_vec());
        } else if let Some(name) = key.strip_prefix(b"LIBARCHIVE.xattr.") {
            let unpadded = value.split(|byte| *byte == b'=').next().unwrap_or_default();
            let value = BASE64_STANDARD_NO_PAD.decode(unpadded).ok().context("it is not in base64")?;
            self.xattrs.insert(unescape(name), value);
        } else if !IGNORED.split(' ').any(|ignored| ignored.as_bytes() == key) {
            self.skipped.insert(format!("the unknown header {}", quoted(key)));
        }
        Ok(())
    }
}

/// Appends a record. Its length counts its own digits.
pub(super) fn push_record(records: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    let rest = key.len() + value.len() + " =\n".len();
    let digits = |length: usize| length.to_string().len();
    let length = rest + digits(rest + digits(rest));

    records.extend([format!("{length} ").as_bytes(), key, b"=", value, b"\n"].concat());
}

/// The key of an extended attribute.
pub(super) fn xattr_key(name: &[u8]) -> Vec<u8> {
    let mut key = b"SCHILY.xattr.".to_vec();
    for byte in name {
        match byte {
            b'%' | b'=' => key.extend(percent_encode_byte(*byte).bytes()),
            _ => key.push(*byte),
        }
    }
    key
}

pub(super) fn format_time((seconds, nanoseconds): (i64, i64)) -> String {
    let total = i128::from(seconds) * NANOSECONDS_PER_SECOND + i128::from(nanoseconds);
    let sign = if total < 0 { "-" } else { "" };
    format!("{sign}{}.{:09}", total.abs() / NANOSECONDS_PER_SECOND, total.abs() % NANOSECONDS_PER_SECOND)
}

fn parse_time(text: &[u8]) -> Result<(i64, i64)> {
    let (sign, text) = text.strip_prefix(b"-").map_or((1, text), |magnitude| (-1, magnitude));
    let (seconds, fraction) = split_once(text, b'.').unwrap_or((text, b""));
    let nanoseconds = Vec::from_iter(fraction.iter().copied().chain([b'0'; 9]).take(9));

    let magnitude =
        i128::from(decimal(seconds)?) * NANOSECONDS_PER_SECOND + i128::from(decimal(&nanoseconds)?);
    let total = sign * magnitude;
    Ok((
        total.div_euclid(NANOSECONDS_PER_SECOND).try_into()?,
        total.rem_euclid(NANOSECONDS_PER_SECOND).try_into()?,
    ))
}

fn next_record<'a>(records: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let (digits, _) = split_once(records, b' ')?;
    let (record, rest) = records.split_at_checked(decimal(digits).ok()?.try_into().ok()?)?;

    *records = rest;
    split_once(record.get(digits.len() + 1..)?.strip_suffix(b"\n")?, b'=')
}

fn split_once(text: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let position = text.iter().position(|byte| *byte == separator)?;
    Some((&text[..position], &text[position + 1..]))
}

/// Decodes `%XX`. GNU tar writes `%` and `=` so, and bsdtar also spaces and all that is not ASCII.
fn unescape(name: &[u8]) -> Vec<u8> {
    percent_decode(name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attributes_name_is_escaped_as_in_gnu_tar() {
        assert_eq!(xattr_key(b"user.a=b %25\xff"), b"SCHILY.xattr.user.a%3Db %2525\xff");
        assert_eq!(unescape(b"user.a%3Db%20%2525%ff+%+1%"), b"user.a=b %25\xff+%+1%");
    }
}
