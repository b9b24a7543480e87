//! Checks that the changelog has nothing new under a released version's number, and that security comes first.
//!
//! A dated section carries the checksum of its text, so that the check needs neither tags nor history.

use base16ct::HexDisplay;
use pulldown_cmark::{Event, Parser};
use sha2::{Digest, Sha256};

const CHECKSUM_PREFIX: &str = "<!-- checksum: ";
const SECURITY: &str = "### Security";
const NEW_SECTION: &str =
    "raise the version in Cargo.toml, and put new entries under `## VERSION (unreleased)`";

/// Returns the violations of `changelog` in a workspace of the version `cargo_version`.
pub(crate) fn violations(changelog: &str, cargo_version: &str) -> Vec<String> {
    let mut violations = Vec::new();
    let mut report = |problem: String| violations.push(format!("CHANGELOG.md: {problem}"));
    let mut sections = Vec::new();
    for text in changelog.split("\n## ").skip(1) {
        let (heading, body) = text.split_once('\n').unwrap_or((text, ""));
        match Section::parse(heading, body) {
            Some(section) => sections.push(section),
            None => report(format!("write `{heading}` as `1.2.0 (unreleased)` or `1.2.0 (2030-01-31)`")),
        }
    }

    if sections.first().is_none_or(|section| section.version != cargo_version) {
        report(format!("the first section must be that of Cargo.toml's version, {cargo_version}"));
    }
    for (newer, older) in sections.iter().zip(sections.iter().skip(1)) {
        if !older.is_released {
            report(format!("{} needs its date: only the first section may be unreleased", older.version));
        } else if newer.numbers <= older.numbers {
            report(format!("{} is not above the released {}: {NEW_SECTION}", newer.version, older.version));
        }
    }

    for section in &sections {
        section.security_problem().into_iter().chain(section.checksum_problem()).for_each(&mut report);
    }
    violations
}

struct Section<'a> {
    version: &'a str,
    numbers: [u32; 3],
    is_released: bool,
    body: &'a str,
}

impl<'a> Section<'a> {
    fn parse(heading: &'a str, body: &'a str) -> Option<Self> {
        let (version, date) = heading.trim_end().strip_suffix(')')?.split_once(" (")?;
        let numbers: Option<Vec<_>> = version.split('.').map(|number| number.parse().ok()).collect();
        let numbers = numbers?.try_into().ok()?;
        let is_released = date.parse::<jiff::civil::Date>().is_ok();
        (is_released || date == "unreleased").then_some(Self { version, numbers, is_released, body })
    }

    /// An unreleased section always has the heading, so that nobody files an advisory under another.
    fn security_problem(&self) -> Option<String> {
        let mut lines =
            self.body.lines().filter(|line| !line.is_empty() && !line.starts_with(CHECKSUM_PREFIX));
        let is_first = lines.next() == Some(SECURITY);
        let is_later = lines.any(|line| line.starts_with(SECURITY));
        let is_missing = !is_first && !self.is_released;
        (is_later || is_missing).then(|| format!("{} must begin with its only `{SECURITY}`", self.version))
    }

    fn checksum_problem(&self) -> Option<String> {
        let version = self.version;
        let expected = format!("{CHECKSUM_PREFIX}{} -->", checksum(self.body));
        match self.body.lines().find(|line| line.starts_with(CHECKSUM_PREFIX)) {
            None if self.is_released => {
                Some(format!("to release {version}, put `{expected}` below its heading"))
            }
            Some(recorded) if recorded != expected || !self.is_released => {
                Some(format!("{version} has changed since its release: {NEW_SECTION}"))
            }
            _ => None,
        }
    }
}

/// Covers the visible characters only, so that lines can be wrapped anew and links can follow a page that moves.
fn checksum(markdown: &str) -> String {
    let mut digest = Sha256::new();
    for event in Parser::new(markdown) {
        if let Event::Text(text) | Event::Code(text) = event {
            text.split_whitespace().for_each(|word| digest.update(word));
        }
    }
    format!("{:x}", HexDisplay(&digest.finalize()))[..16].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The checksum is the start of SHA-256("abc"), the example of FIPS 180.
    const RELEASED: &str =
        "## 0.9.0 (2030-01-31)\n\n<!-- checksum: ba7816bf8f01cfea -->\n\n- a [b](page) `c`\n";
    const UNRELEASED: &str = "## 0.10.0 (unreleased)\n\n### Security\n\nNone.\n\n### New\n\n- d\n";

    fn check(first: &str, second: &str, cargo_version: &str) -> String {
        violations(&format!("# Changelog\n\n{first}\n{second}"), cargo_version).join("\n")
    }

    #[test]
    fn a_release_and_the_work_after_it_pass() {
        assert_eq!(check("", RELEASED, "0.9.0"), "");
        assert_eq!(check(UNRELEASED, RELEASED, "0.10.0"), "");
        assert_eq!(check(UNRELEASED, &RELEASED.replace("(page) ", "(moved)\n  "), "0.10.0"), "");
    }

    #[test]
    fn an_entry_below_a_dated_heading_fails() {
        let extended = format!("{RELEASED}- d\n");
        let reopened = RELEASED.replace("2030-01-31", "unreleased");

        assert!(check("", &extended, "0.9.0").contains("0.9.0 has changed"));
        assert!(check(UNRELEASED, &extended, "0.10.0").contains("0.9.0 has changed"));
        assert!(check("", &reopened, "0.9.0").contains("0.9.0 has changed"));
        assert!(check("", "## 0.9.0 (2030-01-31)\nabc", "0.9.0").contains("checksum: ba7816bf8f01cfea"));
    }

    #[test]
    fn unreleased_entries_fail_while_cargo_has_a_released_version() {
        for (heading, expected) in [
            ("Unreleased", "write `Unreleased` as"),
            ("0.9.0 (unreleased)", "not above the released 0.9.0"),
            ("0.10.0 (unreleased)", "Cargo.toml's version, 0.9.0"),
        ] {
            let found = check(&UNRELEASED.replace("0.10.0 (unreleased)", heading), RELEASED, "0.9.0");
            assert!(found.contains(expected), "{heading}: {found}");
        }
    }

    #[test]
    fn only_the_first_section_may_be_unreleased() {
        assert!(
            check(&UNRELEASED.replace("10", "11"), UNRELEASED, "0.11.0").contains("0.10.0 needs its date")
        );
    }

    #[test]
    fn security_comes_first() {
        for start in ["### New", "### New\n### Security", "- e\n### Security"] {
            let found = check(&UNRELEASED.replace(SECURITY, start), RELEASED, "0.10.0");
            assert!(found.contains("0.10.0 must begin with"), "{start}: {found}");
        }
    }
}
