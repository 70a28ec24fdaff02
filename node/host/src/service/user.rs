//! Looks up users on this host.

use rustix::process::geteuid;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStringExt as _;

/// The user and the group of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct User {
    pub uid: u32,
    pub gid: u32,
}

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum UserError {
    #[error("cannot read /etc/passwd: {0}")]
    Passwd(io::Error),
    #[error("user {0:?} does not exist on this host")]
    #[diagnostic(help("create it, or correct `user` in the spec"))]
    Unknown(String),
    #[error("only root can switch to user {0:?}")]
    #[diagnostic(help("run relupd as root, or remove `user` from the spec"))]
    NotRoot(String),
}

/// Reads only /etc/passwd. Apps run as local system users, and a network lookup must not keep an app from starting.
pub(crate) fn lookup(name: &str) -> Result<User, UserError> {
    let passwd = fs::read("/etc/passwd").map_err(UserError::Passwd)?;
    find_in(&passwd, name).ok_or_else(|| UserError::Unknown(name.to_owned()))
}

/// The user to switch to in order to run a program as `name`. `None` if that is the daemon's own user.
pub(crate) fn to_switch_to(name: Option<&str>) -> Result<Option<User>, UserError> {
    let Some(name) = name else { return Ok(None) };
    let user = lookup(name)?;
    let own = geteuid();
    if user.uid == own.as_raw() {
        return Ok(None);
    }
    if !own.is_root() {
        return Err(UserError::NotRoot(name.to_owned()));
    }
    Ok(Some(user))
}

/// The home directory of this process's user, according to /etc/passwd.
pub fn own_home() -> Option<OsString> {
    name_and_home(geteuid().as_raw()).map(|(_, home)| home)
}

/// Falls back to the number if /etc/passwd has no such user.
pub fn name_of(uid: u32) -> String {
    name_and_home(uid).map_or_else(|| uid.to_string(), |(name, _)| name)
}

/// `None` if /etc/passwd lacks the user or is unreadable, as in some containers.
fn name_and_home(uid: u32) -> Option<(String, OsString)> {
    let (passwd, wanted) = (fs::read("/etc/passwd").ok()?, uid.to_string());
    passwd.split(|byte| *byte == b'\n').find_map(|line| {
        let fields: Vec<&[u8]> = line.split(|byte| *byte == b':').collect();
        let [name, _, uid, _, _, home, ..] = fields.as_slice() else { return None };
        (*uid == wanted.as_bytes())
            .then(|| (String::from_utf8_lossy(name).into_owned(), OsString::from_vec(home.to_vec())))
    })
}

/// Only the matching line must be valid. Others may contain names in any encoding.
fn find_in(passwd: &[u8], name: &str) -> Option<User> {
    let number = |field: &[u8]| std::str::from_utf8(field).ok()?.parse().ok();
    passwd.split(|byte| *byte == b'\n').find_map(|line| {
        let mut fields = line.split(|byte| *byte == b':');
        (fields.next()? == name.as_bytes()).then_some(())?;
        let (uid, gid) = (fields.nth(1)?, fields.next()?);
        Some(User { uid: number(uid)?, gid: number(gid)? })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_user_by_the_whole_name() {
        let passwd = b"root:x:0:0:root:/root:/bin/bash\nj\xfcrgen:x:5:5:J\xfcrgen:/:\nshopper:x:7:8::/:\n\
                       shop:x:990:991::/opt/shop:/bin/false\n";
        assert_eq!(find_in(passwd, "shop"), Some(User { uid: 990, gid: 991 }));
        assert_eq!(find_in(passwd, "sho"), None);
    }
}
