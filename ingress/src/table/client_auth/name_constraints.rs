//! Holds the names of a path to the name constraints of its CAs (RFC 5280, section 4.2.1.10).

use std::mem::discriminant;

use http::Uri;
use x509_parser::oid_registry::OID_X509_EXT_NAME_CONSTRAINTS;
use x509_parser::prelude::{GeneralName, GeneralSubtree, ParsedExtension, X509Certificate};

use super::chain::{Defect, is_self_issued, require};
use super::name::{self, Name, members};

/// The most names times subtrees for one CA.
const MAX_COMPARISONS: usize = 1 << 14;
/// The type of an email address that is not in ASCII (RFC 9598).
const SMTP_UTF8_MAILBOX: &str = "1.3.6.1.5.5.7.8.9";

/// Where a name lies in relation to a subtree of its own form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Position {
    Inside,
    Outside,
    /// It is malformed, of a form that is not compared, or a wildcard around the subtree.
    Undecided,
}

/// Checks a path that begins with the client's certificate.
pub(super) fn check(path: &[X509Certificate<'_>]) -> Result<(), Defect> {
    for (position, ca) in path.iter().enumerate().skip(1) {
        let Some([permitted, excluded]) = subtrees(ca)? else { continue };

        // A CA may certify its own new key, whatever its name.
        let cas = path[1..position].iter().filter(|below| !is_self_issued(below));
        let mut texts = vec![(&path[0], SubjectTexts::of_client(&path[0]))];
        texts.extend(cas.map(|below| (below, SubjectTexts::of_ca(below))));
        let names = Vec::from_iter(texts.iter().flat_map(|(certificate, texts)| names(certificate, texts)));
        require(names.len() * (permitted.len() + excluded.len()) <= MAX_COMPARISONS, Defect::Rejected)?;

        for name in &names {
            let positions = |subtrees: &[GeneralSubtree<'_>]| {
                Vec::from_iter(subtrees.iter().filter_map(|subtree| locate(name, &subtree.base)))
            };
            let among_permitted = positions(permitted);
            let is_permitted = among_permitted.is_empty() || among_permitted.contains(&Position::Inside);
            require(is_permitted, Defect::NameNotPermitted)?;
            require(positions(excluded).iter().all(|at| *at == Position::Outside), Defect::NameExcluded)?;
        }
    }
    Ok(())
}

/// The permitted and the excluded subtrees of a CA.
fn subtrees<'a>(ca: &'a X509Certificate<'_>) -> Result<Option<[&'a [GeneralSubtree<'a>]; 2]>, Defect> {
    let extension = ca.get_extension_unique(&OID_X509_EXT_NAME_CONSTRAINTS).map_err(|_| Defect::Rejected)?;
    let Some(extension) = extension else { return Ok(None) };
    let ParsedExtension::NameConstraints(parsed) = extension.parsed_extension() else {
        return Err(Defect::Rejected);
    };
    let lists = [&parsed.permitted_subtrees, &parsed.excluded_subtrees];
    let lists = lists.map(|list| list.as_deref().unwrap_or_default());

    // x509-parser drops a malformed list, and a subtree's minimum and maximum.
    let descend =
        |outer: Vec<&'a [u8]>| Some(outer.into_iter().map(members).collect::<Option<Vec<_>>>()?.concat());
    let fields = members(extension.value).and_then(descend).and_then(descend);
    require(fields.is_some_and(|fields| fields.len() == lists[0].len() + lists[1].len()), Defect::Rejected)?;
    Ok(Some(lists))
}

/// The attributes of a subject that count as names of another form. Backends know a client by them.
struct SubjectTexts {
    addresses: Vec<String>,
    hosts: Vec<String>,
}

impl SubjectTexts {
    fn of_ca(certificate: &X509Certificate<'_>) -> Self {
        let addresses = certificate.subject().iter_email().map(|email| name::decode(email.attr_value()));
        Self { addresses: addresses.map(Option::unwrap_or_default).collect(), hosts: Vec::new() }
    }

    /// As in OpenSSL, a common name that looks like a host stands in for missing DNS names.
    fn of_client(certificate: &X509Certificate<'_>) -> Self {
        let has_dns_name =
            alternative_names(certificate).iter().any(|name| matches!(name, GeneralName::DNSName(_)));
        let common = certificate.subject().iter_common_name().filter(|_| !has_dns_name);
        let hosts = common.filter_map(|common| name::decode(common.attr_value()));
        let hosts = hosts.map(|text| text.trim_end_matches('\0').to_owned());
        Self {
            hosts: hosts.filter(|text| text.contains('.') && is_host(text)).collect(),
            ..Self::of_ca(certificate)
        }
    }
}

fn alternative_names<'a>(certificate: &'a X509Certificate<'_>) -> &'a [GeneralName<'a>] {
    let extension = certificate.subject_alternative_name().ok().flatten();
    extension.map_or(&[], |extension| &extension.value.general_names)
}

fn names<'a>(certificate: &'a X509Certificate<'_>, texts: &'a SubjectTexts) -> Vec<GeneralName<'a>> {
    let subject = certificate.subject();
    let mut all = alternative_names(certificate).to_vec();
    all.extend(subject.iter().next().map(|_| GeneralName::DirectoryName(subject.clone())));
    all.extend(texts.addresses.iter().map(|address| GeneralName::RFC822Name(address)));
    all.extend(texts.hosts.iter().map(|host| GeneralName::DNSName(host)));
    all
}

/// `None` if the subtree is for names of another form.
fn locate(name: &GeneralName<'_>, base: &GeneralName<'_>) -> Option<Position> {
    use GeneralName::{DNSName, DirectoryName, IPAddress, Invalid, OtherName, RFC822Name, URI};

    let is_inside = match (name, base) {
        (DNSName(name), DNSName(base)) => is_in_domain(name, base),
        (RFC822Name(address), RFC822Name(base)) => is_in_mail_domain(address, base),
        (URI(uri), URI(base)) => {
            uri.parse::<Uri>().ok().and_then(|uri| is_on_host(uri.scheme().and(uri.host())?, base))
        }
        (IPAddress(address), IPAddress(network)) => is_in_network(address, network),
        (DirectoryName(own), DirectoryName(base)) => {
            (name::is_whole(own) && name::is_whole(base)).then(|| Name::of(own).is_within(&Name::of(base)))
        }
        (OtherName(kind, _), RFC822Name(_)) if kind.to_id_string() == SMTP_UTF8_MAILBOX => None,
        (OtherName(kind, _), OtherName(other, _)) if kind != other => return None,
        (Invalid(..), _) | (_, Invalid(..)) => None,
        _ if discriminant(name) == discriminant(base) => None,
        _ => return None,
    };
    Some(match is_inside {
        Some(true) => Position::Inside,
        Some(false) => Position::Outside,
        None => Position::Undecided,
    })
}

fn is_host(text: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    text.split('.').all(is_label)
}

/// A base is one host, or with a leading dot all hosts below it.
fn is_on_host(host: &str, base: &str) -> Option<bool> {
    let is_valid = is_host(host) && is_host(base.strip_prefix('.').unwrap_or(base));
    let start = if base.starts_with('.') { host.len().saturating_sub(base.len()) } else { 0 };
    is_valid.then(|| host[start..].eq_ignore_ascii_case(base))
}

fn is_in_domain(name: &str, base: &str) -> Option<bool> {
    if base.is_empty() {
        return Some(true);
    }

    // Any label serves to tell whether all names of a wildcard are inside.
    let wildcard = name.strip_prefix("*.");
    let host = wildcard.map_or_else(|| name.to_owned(), |parent| format!("_.{parent}"));
    let below = format!(".{}", base.strip_prefix('.').unwrap_or(base));
    let is_inside = is_on_host(&host, base)? || is_on_host(&host, &below)?;
    let parents = wildcard.zip(base.split_once('.'));
    let is_around = parents.is_some_and(|(own, (_, of_base))| own.eq_ignore_ascii_case(of_base));
    (is_inside || !is_around).then_some(is_inside)
}

fn is_in_mail_domain(address: &str, base: &str) -> Option<bool> {
    let (user, host) = address.split_once('@')?;
    match base.split_once('@') {
        Some((only_user, base)) => {
            Some(is_on_host(host, base)? && (only_user.is_empty() || user == only_user))
        }
        None => is_on_host(host, base),
    }
}

/// `network` is an address and its mask.
fn is_in_network(address: &[u8], network: &[u8]) -> Option<bool> {
    let (base, mask) = network.split_at(network.len() / 2);
    let agrees = address.iter().zip(base).zip(mask).all(|((own, base), mask)| (own ^ base) & mask == 0);
    (matches!(address.len(), 4 | 16) && matches!(network.len(), 8 | 32))
        .then_some(address.len() == base.len() && agrees)
}

#[cfg(test)]
mod tests {
    use GeneralName::{DNSName, IPAddress, RFC822Name, URI};
    use Position::{Inside, Outside, Undecided};

    use super::*;

    #[test]
    fn names_lie_where_rfc_5280_says() {
        let network = || IPAddress(&[192, 0, 2, 0, 255, 255, 255, 0]);
        for (name, base, expected) in [
            (DNSName("WWW.host.test"), DNSName("host.test"), Inside),
            (DNSName("host.test"), DNSName("host.test"), Inside),
            (DNSName("host.test"), DNSName(".host.test"), Outside),
            (DNSName("myhost.test"), DNSName("host.test"), Outside),
            (DNSName("host.test"), DNSName(""), Inside),
            (DNSName("host.test."), DNSName("host.test"), Undecided),
            (DNSName("*.host.test"), DNSName("host.test"), Inside),
            (DNSName("*.host.test"), DNSName("a.host.test"), Undecided),
            (RFC822Name("root@Host.test"), RFC822Name("root@host.test"), Inside),
            (RFC822Name("Root@host.test"), RFC822Name("root@host.test"), Outside),
            (RFC822Name("a@host.test"), RFC822Name("host.test"), Inside),
            (RFC822Name("a@b.host.test"), RFC822Name("host.test"), Outside),
            (RFC822Name("a@b.host.test"), RFC822Name(".host.test"), Inside),
            (RFC822Name("a@other.test@host.test"), RFC822Name("host.test"), Undecided),
            (URI("spiffe://host.test/ns/a"), URI("host.test"), Inside),
            (URI("https://a.host.test:8443/"), URI(".host.test"), Inside),
            (URI("https://host.test:1@other.test/"), URI("host.test"), Outside),
            (URI("urn:host.test"), URI("host.test"), Undecided),
            (IPAddress(&[192, 0, 2, 7]), network(), Inside),
            (IPAddress(&[192, 0, 3, 7]), network(), Outside),
            (IPAddress(&[192, 0, 2, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]), network(), Outside),
        ] {
            assert_eq!(locate(&name, &base), Some(expected), "{name} in {base}");
        }
        assert_eq!(locate(&DNSName("host.test"), &URI("host.test")), None);
    }
}
