//! What may differ between two runs of a command: ages, times, and what a server allocates.

use std::sync::LazyLock;

use regex::Regex;

/// The header of a column of ages, with its padding: of `get`, of `get events`, and of the events in `describe`.
static AGE_HEADER: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"(?:^|  )((?:AGE|LAST SEEN|Age)(?:  +|$))").expect("a constant"));
/// A cell of an age column, with its padding.
static AGE_CELL: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"^(?:AGE|LAST SEEN|Age|-+|(?:\d+[smhd])+(?: \(x\d+ over \w+\))?) *$").expect("a constant")
});

/// Gives each column of ages one text and width. The alignment of other columns, and other durations, still count.
pub(crate) fn without_ages(text: &str) -> String {
    let mut column = None;
    let lines = text.split('\n').map(|line| {
        if line.is_empty() {
            column = None;
        } else if let Some(header) = AGE_HEADER.captures(line).and_then(|found| found.get(1)) {
            let is_last = header.end() == line.len();
            column = Some((header.start(), (!is_last).then_some(header.end())));
        }
        let Some((start, end)) = column else { return line.to_owned() };
        let end = end.unwrap_or(line.len());
        match line.get(start..end) {
            Some(cell) if AGE_CELL.is_match(cell) => format!("{}<age>{}", &line[..start], &line[end..]),
            _ => line.to_owned(),
        }
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// What each server chooses for itself, in YAML, in JSON, and in JSON within a string.
static GENERATED: LazyLock<[(Regex, &str); 6]> = LazyLock::new(|| {
    [
        (r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "<uid>"),
        (r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?(Z|[-+]\d\d:\d\d)", "<time>"),
        (r#"((?:resourceVersion|[nN]odePort)[\\"]*: ?[\\"]*)\d+"#, "$1<number>"),
        (r"\b10\.96\.\d+\.\d+", "<cluster-ip>"),
        (r"127\.0\.0\.1:\d+", "<address>"),
        (r"(kube-api-access|generated)-[a-z0-9]{5}\b", "$1-<suffix>"),
    ]
    .map(|(pattern, mask)| (Regex::new(pattern).expect("a constant"), mask))
});

/// Masks what two servers in the same state do not share.
pub(crate) fn without_generated(text: &str) -> String {
    let mask = |text: String, (pattern, mask): &(Regex, &str)| pattern.replace_all(&text, *mask).into_owned();
    GENERATED.iter().fold(text.to_owned(), mask)
}

/// Drops what kubectl logs when its rate limiter took more than a second, as on a loaded machine.
pub(crate) fn without_throttling(text: &str) -> String {
    text.split_inclusive('\n').filter(|line| !line.contains("client-side throttling")).collect()
}

#[test]
fn only_the_throttling_line_is_dropped() {
    let logged = r#"I0102 03:04:05.6 7 request.go:1] "Waited" reason="client-side throttling, not priority""#;
    assert_eq!(without_throttling(&format!("{logged}\nerror: no\n")), "error: no\n");
}

#[test]
fn ages_and_their_width_are_masked_and_nothing_else() {
    let labelled = "NAME   AGE   LABELS\npage   9s    app=web\n";
    for (one, other) in [
        (labelled, "NAME   AGE   LABELS\npage   10s   app=web\n"),
        (labelled, "NAME   AGE    LABELS\npage   2m3s   app=web\n"),
        (
            "NAME   AGE\nkey    119s\n\nNAME       AGE\ncm/page    1s\n",
            "NAME   AGE\nkey    2m\n\nNAME       AGE\ncm/page    2s\n",
        ),
        ("LAST SEEN   TYPE\n1s          Normal\n", "LAST SEEN   TYPE\n2s          Normal\n"),
        (
            "  Type    Age              From\n  ----    ---              ----\n  Normal  1s (x2 over 9s)  kubelet\n",
            "  Type    Age               From\n  ----    ---               ----\n  Normal  2s (x2 over 10s)  kubelet\n",
        ),
    ] {
        assert_eq!(without_ages(one), without_ages(other));
    }
    for (one, other) in [
        (labelled, "NAME   AGE   LABELS\npage   9s    app=db\n"),
        (labelled, "NAME   AGE   LABELS\npage   9s     app=web\n"),
        (labelled, "NAME    AGE   LABELS\npage    9s    app=web\n"),
        (labelled, "NAME   AGE   LABELS\npage         app=web\n"),
        ("Tolerations:  op=Exists for 300s\n", "Tolerations:  op=Exists for 30s\n"),
    ] {
        assert_ne!(without_ages(one), without_ages(other));
    }
}
