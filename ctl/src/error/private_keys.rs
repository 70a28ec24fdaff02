//! Keeps private keys out of errors. An error quotes the input that it rejects, and a key can be pasted into any flag,
//! variable or file.

use regex::Regex;
use std::sync::LazyLock;

/// Each form may be wrapped, and a quotation may have escaped its line breaks.
const FORMS: [&str; 3] = [
    // An encoded identity, which starts with the name of its first field in base64.
    r"(?:relupd-identity-)?eyJrZXkiOi(?:[[:word:]-]|(?:\s|\\[nr])+[[:word:]-]{16})*",
    r"-*BEGIN[A-Z\s]*PRIVATE\sKEY-*[[:alnum:]+/=\s\\]*(?:-+END[A-Z\s]*-+)?",
    // An Ed25519 key in PKCS #8, without the lines around it.
    r"M[[:alnum:]]{2}CAQ[AE]wBQYDK2Vw[[:alnum:]+/=]*",
];

static KEY: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(&FORMS.join("|")).expect("the patterns are constants"));

pub(crate) fn is_in(text: &str) -> bool {
    KEY.is_match(text)
}

pub(crate) fn masked(text: &str) -> String {
    KEY.replace_all(text, "[private key]").into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_masked_however_it_is_quoted() {
        let pem = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap().serialize_pem();
        let line = "relupd-identity-eyJrZXkiOiItLS0t\r\n  LUJFR0lOIFBSSVZBVEUgS0VZ";
        for key in [pem.trim(), pem.lines().nth(1).unwrap(), line] {
            assert_eq!(
                masked(&format!("cannot read {key}: too long")),
                "cannot read [private key]: too long"
            );
            assert_eq!(masked(&format!("{key:?} is no host")), "\"[private key]\" is no host");
        }
        assert!(!is_in("cannot read relupd-identity-ada/key.pem"));
    }
}
