//! Characters that change how the text around them is displayed.

/// Control characters, Unicode's line and paragraph separators, and its `Bidi_Control` characters, which reorder text.
#[must_use]
pub fn is_display_control(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}
