//! Converts the spec that a daemon of 0.6.0 or older prints. This file can go once `relupctl cluster upgrade` reads no
//! spec from such a daemon, and 0.6.0 is no longer the previous release.

use crate::checks::CheckId;
use toml::{Table, Value};

/// Replaces `already_sick` and the numbers of checks in a daemon's spec text with the names that `parse` accepts. Returns
/// any other text unchanged. It is not for a user's file, which gets an error that names the new spelling.
#[must_use]
pub fn respell(printed: &str) -> String {
    let Ok(original) = printed.parse::<Table>() else { return printed.to_owned() };
    let mut spec = original.clone();
    if let Some(Value::Table(upgrade)) = spec.get_mut("upgrade") {
        rename(upgrade, "already_sick", "already_unhealthy");
        if let Some(Value::Table(checks)) = upgrade.get_mut("checks") {
            for id in CheckId::ALL {
                rename(checks, id.number(), id.name());
            }
        }
    }
    if spec == original { printed.to_owned() } else { spec.to_string() }
}

fn rename(table: &mut Table, old: &str, new: &str) {
    if let Some(value) = table.remove(old) {
        table.insert(new.to_owned(), value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::parse;

    #[test]
    fn old_spellings_become_names_and_other_text_stays() {
        let old = "name = 'shop'\n[upgrade]\nalready_sick = 'skip'\nchecks.P7 = 'warn'";
        let new = "name = 'shop'\n[upgrade]\nalready_unhealthy = 'skip'\nchecks.native-libraries = 'warn'";
        assert_eq!(parse(&respell(old)).unwrap(), parse(new).unwrap());
        for text in [new, "name = 'shop'\nenvironment.P7 = 'already_sick'", "not TOML"] {
            assert_eq!(respell(text), text);
        }
    }
}
