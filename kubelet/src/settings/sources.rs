//! Reads the file of `--config` and merges the drop-ins of `--config-dir` into it. Upstream:
//! `mergeKubeletConfigurations`.

use std::io;
use std::path::{Path, PathBuf};

use kubelet_config::config_file;
use serde_json::{Value, json};

/// The merged KubeletConfiguration, and a warning for each skipped file. An error names the file.
pub(super) fn read(file: Option<&Path>, directory: Option<&Path>) -> Result<(Value, Vec<String>), String> {
    let mut config = match file {
        Some(file) => read_file(file).map_err(|error| format!("--config {}: {error}", file.display()))?,
        None => json!({}),
    };
    let mut warnings = Vec::new();
    let Some(directory) = directory else { return Ok((config, warnings)) };
    // A drop-in that sets one threshold must not turn the default ones off.
    if config["evictionHard"].is_null() {
        config["evictionHard"] = config_file::default_thresholds().collect();
    }
    for path in files(directory).map_err(|error| format!("--config-dir {}: {error}", directory.display()))? {
        let named = |message: String| format!("--config-dir {}: {message}", path.display());
        if path.extension().is_some_and(|extension| extension == "conf") {
            config = api::patch::merge(&config, &read_file(&path).map_err(named)?);
        } else {
            warnings.push(named("skipped, because its name does not end in .conf".to_owned()));
        }
    }
    Ok((config, warnings))
}

/// All files below a directory, in lexical order. Links to directories are not followed.
fn files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let (mut directories, mut files) = (vec![directory.to_owned()], Vec::new());
    while let Some(directory) = directories.pop() {
        for entry in directory.read_dir()? {
            let entry = entry?;
            let list = if entry.file_type()?.is_dir() { &mut directories } else { &mut files };
            list.push(entry.path());
        }
    }
    files.sort();
    Ok(files)
}

fn read_file(path: &Path) -> Result<Value, String> {
    let text = input::read(path).map_err(|error| error.to_string())?;
    let path = std::path::absolute(path).map_err(|error| error.to_string())?;
    config_file::parse(&text, path.parent().unwrap_or(&path))
}
