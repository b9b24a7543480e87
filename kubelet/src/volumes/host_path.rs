//! `hostPath` volumes.

use std::fs::{File, FileType};
use std::io::ErrorKind;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;

use k8s_openapi::api::core::v1::HostPathVolumeSource;

use super::operations;
use crate::error::{Context, Result};

type Is = fn(&FileType) -> bool;

/// Checks that the path has the volume's type, and creates it for the `OrCreate` types.
pub(super) async fn check(source: &HostPathVolumeSource) -> Result<()> {
    let owned = source.clone();
    // A path without a type is accessed too, since the runtime would otherwise hang on it.
    operations::quick(Path::new(&source.path), move || check_type(&owned)).await
}

fn check_type(source: &HostPathVolumeSource) -> Result<()> {
    let HostPathVolumeSource { path, type_ } = source;
    let path = Path::new(path);
    let kind = type_.as_deref().unwrap_or_default();
    match kind {
        "DirectoryOrCreate" => create_if_missing(path, 0o755, |path| std::fs::create_dir_all(path))?,
        "FileOrCreate" => create_if_missing(path, 0o644, |path| File::create(path).map(drop))?,
        _ => {}
    }

    let found = std::fs::metadata(path);
    let (what, is): (_, Is) = match kind {
        "" => return Ok(()),
        "Directory" | "DirectoryOrCreate" => ("directory", FileType::is_dir),
        "File" | "FileOrCreate" => ("file", FileType::is_file),
        "Socket" => ("socket", FileTypeExt::is_socket),
        "CharDevice" => ("character device", FileTypeExt::is_char_device),
        "BlockDevice" => ("block device", FileTypeExt::is_block_device),
        other => return Err(format!("{other:?} is an invalid volume type").into()),
    };
    let found = found.ok().map(|found| found.file_type());
    if found.as_ref().is_some_and(is) {
        return Ok(());
    }

    let actual = found.filter(|_| api::Release::V1_37.is_reached()).and_then(type_name);
    let actual = actual.map(|actual| format!(", it's a {actual}")).unwrap_or_default();
    Err(format!("hostPath type check failed: {} is not a {what}{actual}", source.path).into())
}

/// The `type` that a path of this kind would need.
fn type_name(found: FileType) -> Option<&'static str> {
    let types = [
        (found.is_dir(), "Directory"),
        (found.is_file(), "File"),
        (found.is_socket(), "Socket"),
        (found.is_char_device(), "CharDevice"),
        (found.is_block_device(), "BlockDevice"),
    ];
    types.into_iter().find_map(|(is_such, name)| is_such.then_some(name))
}

fn create_if_missing(path: &Path, mode: u32, create: fn(&Path) -> std::io::Result<()>) -> Result<()> {
    match std::fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let made = create(path)
                .and_then(|()| std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)));
            made.context(format!("cannot create {}", path.display()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mismatch_names_the_actual_type_from_1_37() {
        let source = HostPathVolumeSource { path: "/".to_owned(), type_: Some("File".to_owned()) };
        let error = || check_type(&source).unwrap_err().to_string();
        assert_eq!(error(), "hostPath type check failed: / is not a file");

        api::Release::V1_37.serve();
        assert_eq!(error(), "hostPath type check failed: / is not a file, it's a Directory");
    }
}
