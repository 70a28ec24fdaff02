//! The format that a cluster needs to store a spec: the highest that any of its keys needs.

use super::app::AppSpec;
use super::keys::{KEYS, Key};
use crate::format::Format;
use crate::{Message, message};

impl AppSpec {
    /// The oldest live format that supports every key of this spec.
    #[must_use]
    pub fn format(&self) -> Format {
        let least = if self.derived.is_some() { Format::OF_0_7 } else { Format::OLDEST_LIVE };
        self.keys_newer_than(least).map(|key| key.format).fold(least, Format::max)
    }

    /// Fails if the spec has keys that need a newer format than this one, and names them.
    pub fn check_format(&self, format: Format) -> Result<(), Message> {
        // A cluster below the oldest live format refuses every spec when it is proposed, and says what it waits for.
        let newer = self.keys_newer_than(format.max(Format::OLDEST_LIVE));
        let keys = Vec::from_iter(newer.map(|key| format!("`{}`", key.name)));
        if keys.is_empty() {
            return Ok(());
        }
        Err(message!(
            "the spec requires format {}, but the cluster uses format {format}", self.format();
            hint: "upgrade relupd on every node, then run `relupctl cluster raise-format`; until then, remove from the \
                   spec: {}",
            keys.join(", ")
        ))
    }

    /// The keys of this spec that a cluster of this format cannot store.
    fn keys_newer_than(&self, format: Format) -> impl Iterator<Item = &'static Key> {
        KEYS.iter().filter(move |key| key.format > format && (key.value)(self).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::parse;

    #[test]
    fn only_a_spec_that_sets_a_new_key_needs_its_format() {
        let spec = |more: &str| {
            let proxy = "ports = [4000]\ndomains = ['a.org']\nhttps.accept_terms = true";
            parse(&format!("name = 'shop'\n[proxy]\n{proxy}\n{more}")).unwrap()
        };
        assert_eq!(spec("").format(), Format::OLDEST_LIVE);
        spec("").check_format(Format::OLDEST_LIVE).unwrap();

        let newer = spec("https.profile = 'classic'");
        assert_eq!(newer.format(), Format::OF_0_7);
        newer.check_format(Format::OF_0_7).unwrap();
        let refusal = newer.check_format(Format::OLDEST_LIVE).unwrap_err().line();
        assert!(refusal.ends_with("remove from the spec: `proxy.https.profile`"), "{refusal}");
    }
}
