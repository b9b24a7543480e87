//! Folders and files of the node itself.

use std::fs::{File, FileType};
use std::io::ErrorKind;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;

use k8s_openapi::api::core::v1::HostPathVolumeSource;

type Is = fn(&FileType) -> bool;

/// Checks that the path is what its type says, and makes it if the type says so.
pub(crate) fn check(source: &HostPathVolumeSource) -> Result<(), String> {
    let HostPathVolumeSource { path, type_ } = source;
    let path = Path::new(path);
    let (what, is): (_, Is) = match type_.as_deref().unwrap_or_default() {
        "" => return Ok(()),
        "DirectoryOrCreate" => {
            make(path, 0o755, |path| std::fs::create_dir_all(path))?;
            ("directory", FileType::is_dir)
        }
        "FileOrCreate" => {
            make(path, 0o644, |path| File::create(path).map(|_| ()))?;
            ("file", FileType::is_file)
        }
        "Directory" => ("directory", FileType::is_dir),
        "File" => ("file", FileType::is_file),
        "Socket" => ("socket", FileTypeExt::is_socket),
        "CharDevice" => ("character device", FileTypeExt::is_char_device),
        "BlockDevice" => ("block device", FileTypeExt::is_block_device),
        other => return Err(format!("{other:?} is an invalid volume type")),
    };
    let fits = std::fs::metadata(path).is_ok_and(|found| is(&found.file_type()));
    if fits { Ok(()) } else { Err(format!("hostPath type check failed: {} is not a {what}", source.path)) }
}

fn make(path: &Path, mode: u32, create: fn(&Path) -> std::io::Result<()>) -> Result<(), String> {
    match std::fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let made = create(path)
                .and_then(|()| std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)));
            made.map_err(|error| format!("cannot create {}: {error}", path.display()))
        }
        _ => Ok(()),
    }
}
