//! `wladm example`: the example application, for a host that has only the binaries.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};

const FILES: [(&str, u32, &str); 7] = [
    ("README.md", 0o644, include_str!("../../../deploy/package/example.md")),
    ("web.yaml", 0o644, include_str!("../../../deploy/example/web.yaml")),
    ("federation/namespace.yaml", 0o644, include_str!("../../../deploy/example/federation/namespace.yaml")),
    ("federation/policy.yaml", 0o644, include_str!("../../../deploy/example/federation/policy.yaml")),
    ("web/Dockerfile", 0o644, include_str!("../../../deploy/example/web/Dockerfile")),
    ("web/index.cgi", 0o755, include_str!("../../../deploy/example/web/index.cgi")),
    ("web/start", 0o755, include_str!("../../../deploy/example/web/start")),
];

/// Writes the files into `directory`, unless one of them is there.
pub fn run(directory: &Path) -> Result<()> {
    for (name, ..) in FILES {
        let path = directory.join(name);
        ensure!(path.symlink_metadata().is_err(), "{} exists: name a new directory", path.display());
    }
    for (name, mode, text) in FILES {
        let path = directory.join(name);
        let write = || {
            fs::create_dir_all(path.parent().unwrap_or(directory))?;
            let mut file = OpenOptions::new().write(true).create_new(true).open(&path)?;
            // Whatever the umask: the image keeps these modes, and does not run as root.
            file.set_permissions(fs::Permissions::from_mode(mode))?;
            file.write_all(text.as_bytes())
        };
        write().with_context(|| format!("cannot write {}", path.display()))?;
    }
    println!("{} says how to run it.", directory.join("README.md").display());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_writes_every_file_of_the_image_and_overwrites_none() {
        let directory = tempfile::tempdir().unwrap();
        run(directory.path()).unwrap();
        for source in
            fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/example/web")).unwrap().flatten()
        {
            let written = directory.path().join("web").join(source.file_name());
            assert_eq!(fs::read(written).unwrap(), fs::read(source.path()).unwrap());
        }
        fs::write(directory.path().join("web.yaml"), "edited").unwrap();
        assert!(run(directory.path()).is_err());
        assert_eq!(fs::read_to_string(directory.path().join("web.yaml")).unwrap(), "edited");
    }
}
