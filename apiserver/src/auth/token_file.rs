//! Reads static tokens. Upstream: `tokenfile.NewCSV`.

use std::collections::HashMap;

use anyhow::Context;
use tracing::warn;

use crate::request::User;

/// Parses `--token-auth-file`: CSV lines of `token,user,uid,"group1,group2"`. Spaces belong to their field.
pub(super) fn parse_token_file(text: &str) -> anyhow::Result<HashMap<String, User>> {
    let mut users = HashMap::new();
    for (number, line) in
        (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty() && !line.starts_with('#'))
    {
        let columns =
            columns(line).with_context(|| format!("line {number} has a misplaced quotation mark"))?;
        let [token, name, uid, rest @ ..] = &columns[..] else {
            anyhow::bail!("line {number} needs a token, a user name and a uid");
        };
        let groups =
            rest.first().into_iter().flat_map(|list| list.split(',')).filter(|group| !group.is_empty());
        let groups: Vec<_> = groups.map(str::to_owned).collect();
        if [token, name, uid].into_iter().chain(&groups).any(|field| field.trim() != field) {
            warn!(
                line = number,
                "a field of --token-auth-file starts or ends with a space, which is part of its value"
            );
        }
        users.insert(token.clone(), User { name: name.clone(), uid: uid.clone(), groups, ..User::default() });
    }
    Ok(users)
}

/// Splits a CSV record (RFC 4180). `None` if a quotation mark is misplaced.
fn columns(line: &str) -> Option<Vec<String>> {
    let mut is_quoted = false;
    let fields = line.split(|character| {
        is_quoted ^= character == '"';
        character == ',' && !is_quoted
    });
    let unquote = |field: &str| match field.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(inner) => (!inner.replace("\"\"", "").contains('"')).then(|| inner.replace("\"\"", "\"")),
        None => (!field.contains('"')).then(|| field.to_owned()),
    };
    fields.map(unquote).collect()
}
