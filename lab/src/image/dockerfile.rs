//! The part of the Dockerfile format that needs no container to build: everything but RUN.

use anyhow::{Context, Result, bail, ensure};
use wladm_host::image::archive::ImageConfig;

/// Linux's PATH_MAX. Each relative WORKDIR copies the path so far, which is quadratic without a bound.
const MAX_PATH_BYTES: usize = 4096;

/// A parsed Dockerfile.
#[derive(Debug, Default)]
pub(crate) struct Dockerfile {
    /// The image to start from.
    pub base: String,
    /// The COPY instructions: sources in the build context, and the target in the image.
    pub copies: Vec<(Vec<String>, String)>,
    /// The image configuration that the other instructions make.
    pub settings: ImageConfig,
}

/// Reads a Dockerfile.
pub(crate) fn parse(text: &str) -> Result<Dockerfile> {
    let mut parsed = Dockerfile::default();
    let mut rest = String::new();
    for (number, line) in text.lines().enumerate() {
        let line = line.trim();
        if line.starts_with('#') || line.is_empty() && rest.is_empty() {
            continue;
        }
        if let Some(part) = line.strip_suffix('\\') {
            rest.push_str(part);
            rest.push(' ');
            continue;
        }
        rest.push_str(line);
        apply(&mut parsed, &std::mem::take(&mut rest))
            .with_context(|| format!("Dockerfile, line {}", number + 1))?;
    }
    ensure!(!parsed.base.is_empty(), "the Dockerfile has no FROM");
    Ok(parsed)
}

fn apply(parsed: &mut Dockerfile, line: &str) -> Result<()> {
    let (word, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    let rest = rest.trim();
    let settings = &mut parsed.settings;
    match word.to_ascii_uppercase().as_str() {
        "FROM" => {
            ensure!(parsed.base.is_empty(), "builds in several stages need `docker build` or `buildah`");
            rest.clone_into(&mut parsed.base);
        }
        "COPY" | "ADD" => {
            let mut words: Vec<String> = rest.split_whitespace().map(str::to_owned).collect();
            ensure!(!rest.starts_with("--"), "options of COPY need `docker build` or `buildah`");
            let target =
                words.pop().filter(|_| !words.is_empty()).context("COPY needs a source and a target")?;
            parsed.copies.push((words, resolve(&settings.working_dir, &target)?));
        }
        "ENV" => {
            settings.environment.extend(parse_pairs(rest)?.map(|(name, value)| format!("{name}={value}")))
        }
        "LABEL" => settings.labels.extend(parse_pairs(rest)?),
        "EXPOSE" => settings.ports.extend(
            rest.split_whitespace()
                .map(|port| if port.contains('/') { port.to_owned() } else { format!("{port}/tcp") }),
        ),
        "USER" => rest.clone_into(&mut settings.user),
        "WORKDIR" => settings.working_dir = resolve(&settings.working_dir, rest)?,
        "ENTRYPOINT" => settings.entrypoint = parse_command(rest)?,
        "CMD" => settings.command = parse_command(rest)?,
        other => bail!("{other} needs `docker build` or `buildah`"),
    }
    Ok(())
}

/// Resolves a path against WORKDIR. `.` is that directory, which COPY copies into.
fn resolve(working_dir: &str, path: &str) -> Result<String> {
    let resolved = match path.strip_prefix("./").unwrap_or(path) {
        path if path.starts_with('/') => path.to_owned(),
        path => format!("{}/{}", working_dir.trim_end_matches('/'), if path == "." { "" } else { path }),
    };
    ensure!(resolved.len() <= MAX_PATH_BYTES, "the path is longer than {MAX_PATH_BYTES} bytes");
    Ok(resolved)
}

/// Parses the exec form `["binary", "argument"]`, or the shell form.
fn parse_command(text: &str) -> Result<Vec<String>> {
    if text.starts_with('[') {
        return serde_json::from_str(text).context("a list of words in double quotes is expected");
    }
    Ok(vec!["/bin/sh".to_owned(), "-c".to_owned(), text.to_owned()])
}

/// Parses `NAME=value OTHER="with spaces"`, or the old form `NAME value`.
fn parse_pairs(text: &str) -> Result<std::vec::IntoIter<(String, String)>> {
    let first = text.split_whitespace().next().unwrap_or_default();
    if !first.contains('=') {
        let (name, value) = text.split_once(char::is_whitespace).context("NAME=value is expected")?;
        return Ok(vec![(name.to_owned(), value.trim().to_owned())].into_iter());
    }
    let mut found = Vec::new();
    let mut rest = text.trim();
    while !rest.is_empty() {
        let (name, after) = rest.split_once('=').context("NAME=value is expected")?;
        let (value, after) = match after.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"').context("a double quote is missing")?,
            None => after.split_once(char::is_whitespace).unwrap_or((after, "")),
        };
        found.push((name.to_owned(), value.to_owned()));
        rest = after.trim_start();
    }
    Ok(found.into_iter())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_what_docker_reads() {
        let text = "# web\nFROM busybox:1.36\nCOPY a b \\\n  /www/\nENV A=1 B=\"two words\"\nEXPOSE 80 53/udp\n\
                    ENTRYPOINT [\"httpd\", \"-f\"]\nCMD exec sleep 1\n";
        let parsed = parse(text).unwrap();
        assert_eq!(parsed.base, "busybox:1.36");
        assert_eq!(parsed.copies, [(vec!["a".to_owned(), "b".to_owned()], "/www/".to_owned())]);
        assert_eq!(parsed.settings.environment, ["A=1", "B=two words"]);
        assert_eq!(parsed.settings.ports, ["80/tcp", "53/udp"]);
        assert_eq!(parsed.settings.entrypoint, ["httpd", "-f"]);
        assert_eq!(parsed.settings.command, ["/bin/sh", "-c", "exec sleep 1"]);
    }

    #[test]
    fn paths_begin_where_workdir_says() {
        let parsed =
            parse("FROM scratch\nCOPY a b\nWORKDIR /app\nCOPY . .\nWORKDIR data\nCOPY c ./\nCOPY d /e")
                .unwrap();
        let targets: Vec<_> = parsed.copies.iter().map(|(_, target)| target.as_str()).collect();
        assert_eq!(targets, ["/b", "/app/", "/app/data/", "/e"]);
        assert_eq!(parsed.settings.working_dir, "/app/data");
    }

    #[test]
    fn relative_workdirs_are_bounded() {
        let nested = |depth: usize| parse(&format!("FROM scratch\n{}", "WORKDIR a\n".repeat(depth)));
        assert_eq!(nested(2048).unwrap().settings.working_dir.len(), 4096);
        assert!(format!("{:#}", nested(2049).unwrap_err()).contains("longer than 4096 bytes"));
    }

    #[test]
    fn says_what_it_cannot_do() {
        let error = format!("{:#}", parse("FROM scratch\nRUN make").unwrap_err());
        assert_eq!(error, "Dockerfile, line 2: RUN needs `docker build` or `buildah`");
    }
}
