//! `cargo xtask book`: renders the manual with conda-forge's mdBook.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::command::output;
use crate::conda::Environment;

/// Renders the manual into cargo's target directory, and prints the path of its first page.
pub(crate) fn run(root: &Path) -> Result<()> {
    let destination = crate::target_directory(root).join("book");
    render(root, &destination)?;
    println!("{}", destination.join("index.html").display());
    Ok(())
}

/// Replaces the contents of `destination`, which must be absolute.
pub(crate) fn render(root: &Path, destination: &Path) -> Result<()> {
    let mdbook = mdbook(root);
    mdbook.install()?;
    let mut build = Command::new(mdbook.prefix.join("bin/mdbook"));
    output(build.arg("build").arg(root).arg("--dest-dir").arg(destination)).map(drop)
}

/// The version is exact, so that equal sources give equal packages.
pub(crate) fn mdbook(root: &Path) -> Environment {
    Environment {
        prefix: crate::target_directory(root).join("mdbook"),
        packages: vec!["mdbook=0.5.2".into()],
    }
}
