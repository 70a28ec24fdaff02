//! `relupd delete-secrets`: deletes the copies of secrets that only the app's user can reach.

use super::environment::{SECRETS_FILE, VARIABLES_FILE};
use super::error::{LaunchError, io_error};
use super::task::{PRIVATE, TASKS};
use crate::files::{AtPath as _, PathError, delete_entries};
use relupd_sys::durable::sync_directory;
use std::path::Path;

/// Deletes the saved secrets and host variables, the rendered configuration and the crash dumps in an app's working
/// directory. The app's own files are kept, and so are the results of tasks, because one may still have to be stopped.
pub fn delete_secrets(home: &Path) -> Result<(), LaunchError> {
    // An interrupted write leaves `.NAME.new`.
    let is_saved = |name: &str| {
        [SECRETS_FILE, VARIABLES_FILE].iter().any(|file| name == *file || name == format!(".{file}.new"))
    };
    super::scratch::delete(home)
        .map_err(|source| io_error("delete the files in memory for", home, source))?;
    delete_in(home, is_saved)
        .and_then(|()| delete_in(&home.join(PRIVATE), |name| name != TASKS))
        .map_err(|PathError { path, source }| io_error("delete", &path, source))
}

fn delete_in(directory: &Path, is_chosen: impl Fn(&str) -> bool) -> Result<(), PathError> {
    delete_entries(directory, |entry| is_chosen(&entry.file_name().to_string_lossy()))?;
    sync_directory(directory).at(directory)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn every_copy_of_a_secret_is_deleted_and_the_data_of_the_app_is_kept() {
        let home = tempfile::tempdir().unwrap();
        let secret = [
            ".relupd-secrets",
            "..relupd-secrets.new",
            ".relupd-variables",
            ".release/1.0.0.config",
            ".release/1.0.0@b/sys.config",
            ".release/dumps/erl_crash.dump",
        ];
        let kept = ["shop.db", "shared/priv/upload", ".release/tasks/7.end"];
        for file in secret.iter().chain(&kept) {
            let path = home.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        std::os::unix::fs::symlink(home.path().join("shared"), home.path().join(".release/link")).unwrap();
        delete_secrets(home.path()).unwrap();
        let left = secret.into_iter().chain(kept).filter(|file| home.path().join(file).exists());
        assert_eq!(Vec::from_iter(left), kept);
        delete_secrets(home.path()).expect("a retry finds nothing to do");
    }
}
