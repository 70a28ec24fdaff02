//! Characters that change how the text around them is displayed.

/// Control characters, Unicode's line and paragraph separators, and its `Bidi_Control` characters, which reorder text.
#[must_use]
pub fn is_display_control(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Removes the escape sequences that set colours and text styles (SGR). Other control characters stay.
#[must_use]
pub fn without_colours(text: &str) -> String {
    const OPENING: &str = "\x1b[";
    let mut parts = text.split(OPENING);
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';' || c == ':').strip_prefix('m')
        {
            Some(rest) => plain.push_str(rest),
            None => plain.extend([OPENING, part]),
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_colours_are_removed() {
        assert_eq!(without_colours("\x1b[1;49;95mred\x1b[m \x1b[38:5:9mmore\x1b[0m"), "red more");
        assert_eq!(without_colours("a\x1b[2Jm [0m \x1b["), "a\x1b[2Jm [0m \x1b[");
    }
}
