//! Parses the node's resolv.conf. Upstream: `parseResolvConf`.

use std::collections::HashSet;

use crate::cri::message::DnsConfig;

/// Bytes that are not UTF-8, as in a Latin-1 comment, affect only their own word.
pub(super) fn parse(text: &[u8]) -> DnsConfig {
    let mut config = DnsConfig::default();
    for line in String::from_utf8_lossy(text).lines() {
        let mut words = line.split_whitespace();
        match words.next() {
            Some("nameserver") => config.servers.extend(words.next().map(str::to_owned)),
            Some("search") => {
                let domains = words.filter(|domain| *domain != ".");
                config.searches = domains.map(|domain| domain.trim_end_matches('.').to_owned()).collect();
            }
            Some("options") => config.options.extend(words.map(str::to_owned)),
            _ => {}
        }
    }
    keep_last_options(&mut config.options);
    config
}

/// Of several options with one name, the last counts.
pub(super) fn keep_last_options(options: &mut Vec<String>) {
    let mut seen = HashSet::new();
    options.reverse();
    options.retain(|option| seen.insert(option.split(':').next().unwrap_or_default().to_owned()));
    options.reverse();
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_latin_1_comment_loses_no_server() {
        assert_eq!(super::parse(b"# g\xe9n\xe9r\xe9\nnameserver 192.0.2.1\n").servers, ["192.0.2.1"]);
    }
}
