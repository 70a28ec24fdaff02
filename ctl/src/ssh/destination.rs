//! An ssh login that means the same on every machine, unlike an alias in one user's configuration.

use std::fmt;

const DEFAULT_PORT: u16 = 22;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Destination {
    pub(crate) user: String,
    pub(crate) name: String,
    pub(crate) port: u16,
}

impl Destination {
    /// Reads what `Display` writes.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (login, port) = match text.strip_prefix("ssh://") {
            Some(url) => {
                let (login, port) = url.rsplit_once(':')?;
                (login, port.parse().ok()?)
            }
            None => (text, DEFAULT_PORT),
        };
        let (user, name) = login.rsplit_once('@')?;
        Some(Self { user: user.to_owned(), name: name.trim_matches(['[', ']']).to_owned(), port })
    }

    pub(crate) fn is_same_machine(&self, other: &Self) -> bool {
        self.name == other.name && self.port == other.port
    }

    /// Its name in `known_hosts`, quoted for a shell.
    pub(crate) fn known_as(&self) -> String {
        if self.port == DEFAULT_PORT { self.name.clone() } else { format!("'[{}]:{}'", self.name, self.port) }
    }

    pub(crate) fn with_user(&self, user: &str) -> Self {
        Self { user: user.to_owned(), ..self.clone() }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { user, name, port } = self;
        if *port == DEFAULT_PORT {
            write!(formatter, "{user}@{name}")
        } else if name.contains(':') {
            write!(formatter, "ssh://{user}@[{name}]:{port}")
        } else {
            write!(formatter, "ssh://{user}@{name}:{port}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_destination_is_read_as_it_was_written() {
        for text in ["root@web", "a@b@2001:db8::1", "ssh://root@web:2222", "ssh://root@[2001:db8::1]:2222"] {
            assert_eq!(Destination::parse(text).unwrap().to_string(), text);
        }
        assert_eq!(Destination::parse("alias"), None);
    }
}
