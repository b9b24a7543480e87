//! The parameters of a node log query (KEP-2258). Upstream: `nodeLogQuery`.

use std::str::FromStr;

use axum::http::StatusCode;
use jiff::Timestamp;

use super::HttpError;

const MAX_SERVICES: usize = 4;
const MAX_SERVICE_BYTES: usize = 256;
const MAX_TAIL_LINES: i64 = 100_000;

/// A valid query.
#[derive(Debug)]
pub(super) enum LogQuery {
    /// A path below the log directory.
    File(String),
    /// The logs of services. `filters` are arguments of journalctl.
    Services { names: Vec<String>, filters: Vec<String> },
}

/// `None` if no parameter belongs to a query. A value that does not parse is a 400, any other error a 406.
pub(super) fn parse(parameters: &[(String, String)]) -> Result<Option<LogQuery>, HttpError> {
    let filters = filters(parameters)?;
    let given =
        Vec::from_iter(parameters.iter().filter(|(key, _)| key == "query").map(|(_, value)| value.clone()));
    let (files, names): (Vec<_>, Vec<_>) =
        given.iter().filter(|one| !one.trim().is_empty()).cloned().partition(|one| one.contains(['/', '\\']));
    let is_safe =
        |name: &String| name.chars().all(|one| one.is_ascii_alphanumeric() || "-_.:@".contains(one));
    let problem = match (&files[..], &names[..]) {
        ([], []) if !given.is_empty() => {
            return Err(HttpError(StatusCode::BAD_REQUEST, "query: may not be empty".to_owned()));
        }
        ([], []) if filters.is_empty() => return Ok(None),
        ([], []) => "cannot be empty with options",
        ([file], []) if filters.is_empty() => return Ok(Some(LogQuery::File(file.replace('\\', "/")))),
        ([_], []) => "cannot specify file with options",
        (_, []) => "cannot specify more than one file",
        ([_, ..], _) => "cannot specify a file and service",
        _ if names.len() > MAX_SERVICES => &format!("must have at most {MAX_SERVICES} items"),
        _ if names.iter().any(|name| name.len() > MAX_SERVICE_BYTES) => {
            &format!("length must be less than {MAX_SERVICE_BYTES}")
        }
        _ if !names.iter().all(is_safe) => "input contains unsupported characters",
        _ => return Ok(Some(LogQuery::Services { names, filters })),
    };
    Err(HttpError(StatusCode::NOT_ACCEPTABLE, format!("query: Invalid value: {given:?}: {problem}")))
}

fn filters(parameters: &[(String, String)]) -> Result<Vec<String>, HttpError> {
    let time = |name| value::<Timestamp>(parameters, name, "invalid time format");
    let number = |name| value::<i64>(parameters, name, "must be an integer");
    let (since, until, boot, lines) =
        (time("sinceTime")?, time("untilTime")?, number("boot")?, number("tailLines")?);
    let pattern = value::<String>(parameters, "pattern", "must be text")?;
    let problem = if until.is_some() && since > until {
        "untilTime: must be after `sinceTime`".to_owned()
    } else if boot > Some(0) {
        "boot: must be less than 1".to_owned()
    } else if lines.is_some_and(|lines| !(0..=MAX_TAIL_LINES).contains(&lines)) {
        format!("tailLines: must be between 0 and {MAX_TAIL_LINES}, inclusive")
    } else if let Some(pattern) = &pattern
        && let Err(error) = check_pattern(pattern)
    {
        format!("pattern: Invalid value: {pattern:?}: {error}")
    } else {
        let all = [
            since.map(|time| format!("--since=@{}", time.as_second().max(0))),
            until.map(|time| format!("--until=@{}", time.as_second().max(0))),
            boot.map(|boot| format!("--boot={boot}")),
            lines.map(|lines| format!("--lines={lines}")),
            pattern.map(|pattern| format!("--grep={pattern}")),
        ];
        return Ok(all.into_iter().flatten().collect());
    };
    Err(HttpError(StatusCode::NOT_ACCEPTABLE, problem))
}

fn check_pattern(pattern: &str) -> Result<(), String> {
    if pattern.contains('\0') {
        return Err("must not contain a NUL character".to_owned());
    }
    api::cel::validate_pattern(pattern)
}

fn value<T: FromStr>(
    parameters: &[(String, String)],
    name: &str,
    rule: &str,
) -> Result<Option<T>, HttpError> {
    let Some((_, text)) = parameters.iter().find(|(key, text)| key == name && !text.is_empty()) else {
        return Ok(None);
    };
    let invalid = |_| HttpError(StatusCode::BAD_REQUEST, format!("{name}: Invalid value: {text:?}: {rule}"));
    text.parse().map(Some).map_err(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_are_accepted_and_rejected_as_upstream() {
        for (query, expected) in [
            ("other=1", "none"),
            (r"query=pods\a.log", "pods/a.log"),
            ("query=a&query=b@1&tailLines=3&boot=-1&pattern=-x", "a b@1 --boot=-1 --lines=3 --grep=-x"),
            (
                "query=a&sinceTime=1970-01-01T01:01:00+01:00&untilTime=1970-01-01T00:02:00Z",
                "a --since=@60 --until=@120",
            ),
            ("query= ", "400"),
            ("query=a&sinceTime=today", "400"),
            ("query=a&tailLines=x", "400"),
            ("query=a&tailLines=100001", "406"),
            ("query=a&boot=1", "406"),
            ("query=a&sinceTime=2026-01-02T00:00:00Z&untilTime=2026-01-01T00:00:00Z", "406"),
            ("query=a*", "406"),
            ("query=a&pattern=[", "406"),
            ("query=a&pattern=(?!a)", "406"),
            ("query=a&pattern=\0", "406"),
            ("query=a&query=b&query=c&query=d&query=e", "406"),
            ("query=/a&query=b", "406"),
            ("query=/a&query=/b", "406"),
            ("query=/a&tailLines=1", "406"),
        ] {
            let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
            let found = match parse(&Vec::from_iter(pairs.map(|(key, value)| (key.into(), value.into())))) {
                Ok(None) => "none".to_owned(),
                Ok(Some(LogQuery::File(path))) => path,
                Ok(Some(LogQuery::Services { names, filters })) => [names, filters].concat().join(" "),
                Err(HttpError(code, _)) => code.as_str().to_owned(),
            };
            assert_eq!(found, expected, "{query}");
        }
    }
}
