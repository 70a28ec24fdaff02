//! What the proxy serves between two specs, while a deploy may still be undone.

use super::listen::Proxy;

impl Proxy {
    /// This policy, with the protection of `next` if only that one is private. Such protection applies at once, and
    /// stays if the deploy fails, because the site may have had something to hide before the deploy.
    #[must_use]
    pub fn with_added_protection(&self, next: &Self) -> Self {
        let mut protected = self.clone();
        if self.is_private() || !next.is_private() {
            return protected;
        }
        protected.allow.clone_from(&next.allow);
        protected.password_secret.clone_from(&next.password_secret);
        // With other balancers, the list would be compared with other addresses than its author meant.
        if !next.allow.is_empty() {
            protected.trusted.clone_from(&next.trusted);
        }
        // The password must not cross plain HTTP.
        if next.password_secret.is_some()
            && self.https.is_none()
            && !self.domains.is_empty()
            && self.paths.is_empty()
        {
            protected.https.clone_from(&next.https);
        }
        protected
    }

    /// This policy, with the domains and redirects that `next` adds. Every name keeps its meaning, and everything else
    /// waits for the commit, except for `failover`, which the rollout's own restarts use.
    #[must_use]
    pub fn until_commit_of(&self, next: &Self) -> Self {
        let mut both = Self { failover: next.failover, ..self.clone() };
        // An app without domains already gets every name that no other app claims. With `paths`, a domain has
        // another meaning.
        if self.domains.is_empty() || !self.paths.is_empty() || !next.paths.is_empty() {
            return both;
        }
        let is_new = |name: &String| !self.serves(name) && self.names().all(|known| known != name);
        both.domains.extend(next.domains.iter().filter(|name| is_new(name)).cloned());
        for (name, target) in &next.redirects {
            if is_new(name) && both.serves(target) {
                both.redirects.insert(name.clone(), target.clone());
            }
        }
        both
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy(keys: &str) -> Proxy {
        *crate::spec::parse(&format!("name = 'shop'\n[proxy]\nports = [4000]\n{keys}"))
            .unwrap()
            .proxy
            .unwrap()
    }

    #[test]
    fn only_a_public_site_gets_protection_early() {
        const PASSWORD: &str = "password = '{{secret.DOOR}}'";
        const OFFICE: &str = "allow = ['10.1.0.0/16']\ntrusted = ['10.1.0.9']";
        for (old, new, expected) in [
            ("", PASSWORD, PASSWORD),
            ("trusted = ['10.2.0.9']", OFFICE, OFFICE),
            (PASSWORD, "", PASSWORD),
            (PASSWORD, OFFICE, PASSWORD),
            (OFFICE, "allow = ['10.3.0.0/16']", OFFICE),
            ("", "trusted = ['10.2.0.9']\nrequest_log = true", ""),
        ] {
            assert_eq!(proxy(old).with_added_protection(&proxy(new)), proxy(expected), "{old} to {new}");
        }
    }

    #[test]
    fn an_added_password_brings_its_https() {
        let new = proxy("domains = ['a.org']\nhttps.accept_terms = true\npassword = '{{secret.DOOR}}'");
        assert_eq!(proxy("domains = ['a.org']").with_added_protection(&new), new);
    }

    #[test]
    fn the_names_of_both_specs_are_served_and_none_changes_its_meaning() {
        const WWW: &str = "domains = ['a.org']\nredirects = { 'www.a.org' = 'a.org' }";
        for (old, new, expected) in [
            ("domains = ['a.org']", "domains = ['b.org']", "domains = ['a.org', 'b.org']"),
            ("domains = ['a.org']", WWW, WWW),
            (WWW, "domains = ['www.a.org']\nredirects = { 'a.org' = 'www.a.org' }", WWW),
            ("domains = ['*.a.org']", WWW, "domains = ['*.a.org', 'a.org']"),
            (WWW, "", WWW),
            (WWW, "domains = ['b.org']\npaths = ['/blog']", WWW),
            ("", WWW, ""),
            (WWW, "domains = ['a.org']\nservices = { 'g.a.org' = '127.0.0.1:3000' }", WWW),
        ] {
            assert_eq!(proxy(old).until_commit_of(&proxy(new)), proxy(expected), "{old} to {new}");
        }
    }
}
