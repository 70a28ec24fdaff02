//! Keeps tokens out of the request log. Login and password reset links carry them in their path.

const MASK: &str = "***";

/// Shorter segments are too often ordinary ids.
const MIN_TOKEN: usize = 16;

/// Longer runs of letters or digits are probably not a word or a number.
const MAX_WORD: usize = 19;
const MAX_NUMBER: usize = 10;

/// Short mixes of letters and digits are common in names, as in `v2`, `2fa` or `html5`.
const MAX_MIXED: usize = 5;

/// The length of the digest that Phoenix adds to the name of an asset.
const ASSET_DIGEST: usize = 32;

/// Without the query, and with a mask for each segment that looks like a token.
pub(super) fn path(target: &str) -> String {
    let path = target.split('?').next().unwrap_or_default();
    let segments = path.split('/').map(|segment| if is_token(segment) { MASK } else { segment });
    Vec::from_iter(segments).join("/")
}

fn is_token(segment: &str) -> bool {
    let text = asset_name(segment).unwrap_or(segment);
    text.len() >= MIN_TOKEN && !text.split(|c: char| !c.is_ascii_alphanumeric()).all(is_word)
}

/// The `NAME` of `NAME-DIGEST.EXTENSION`.
fn asset_name(segment: &str) -> Option<&str> {
    let (stem, extension) = segment.rsplit_once('.')?;
    let (name, digest) = stem.rsplit_once('-')?;
    let is_digest = digest.len() == ASSET_DIGEST && digest.bytes().all(|b| b.is_ascii_hexdigit());
    (is_digest && is_word(extension)).then_some(name)
}

fn is_word(part: &str) -> bool {
    if part.bytes().all(|b| b.is_ascii_digit()) {
        return part.len() <= MAX_NUMBER;
    }
    if part.bytes().skip(1).any(|b| b.is_ascii_uppercase()) {
        return false;
    }
    if part.bytes().any(|b| b.is_ascii_digit()) {
        return part.len() <= MAX_MIXED;
    }
    // The letters of a hexadecimal number, such as the last part of a UUID, make no long word.
    let is_hexadecimal = part.bytes().all(|b| b.is_ascii_hexdigit());
    part.len() <= if is_hexadecimal { MAX_NUMBER } else { MAX_WORD }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_and_queries_are_left_out() {
        for token in [
            "q3Zk-1vXo_T8mWcY0bHs5uJdRfL2aNe7GiPxK9tB4yA",
            "SFMyNTY.g2gDYQFuBgBqXw.kVd0",
            "123e4567-e89b-12d3-a456-426614174000",
            "9f86d081884c7d659a2feaa0c55ad015",
            "mfrggzdfmztwqylknnwgmzlo",
            "4111111111111111",
            "9f86d081884c7d659a2feaa0c55ad015.js",
            "dGhpcyBpcyBzZWNyZXQ%3D",
        ] {
            assert_eq!(path(&format!("/users/log-in/{token}/edit?next={token}")), "/users/log-in/***/edit");
        }
    }

    #[test]
    fn ordinary_paths_stay_readable() {
        for ordinary in [
            "/",
            "/orders/1234567",
            "/blog/2026-12-24-whats-new-in-html5",
            "/users/settings/confirm_email_address",
            "/assets/app-9f86d081884c7d659a2feaa0c55ad015.js",
        ] {
            assert_eq!(path(ordinary), ordinary);
        }
    }
}
