//! The names of the preflight checks. The state and the API identify a check by its number, such as `P7`.

const NAMES: [(&str, &str); 31] = [
    ("P1", "release-present"),
    ("P1b", "release-intact"),
    ("P2", "same-erts"),
    ("P3", "relup"),
    ("P3b", "relup-down"),
    ("P4", "relup-modules"),
    ("P4b", "library-versions"),
    ("P4c", "relup-children"),
    ("P4d", "application-restarts"),
    ("P5", "configuration"),
    ("P6", "current-version"),
    ("P7", "native-libraries"),
    ("P7b", "native-modules"),
    ("P8", "permissions"),
    ("P9", "release-handler"),
    ("P10", "relup-accepted"),
    ("P11", "suspendable-processes"),
    ("P12", "old-code"),
    ("P13", "clean-state"),
    ("P14", "boot"),
    ("P15", "hardening"),
    ("P16", "exposure"),
    ("P17", "node-name"),
    ("P18", "memory"),
    ("P19", "second-slot"),
    ("P20", "data-files"),
    ("P21", "certificate"),
    ("P22", "host-variables"),
    ("P23", "adopted-variables"),
    ("P24", "derived-relup"),
    ("P25", "host-setup"),
];

/// The name of the check with this number. Other text is returned unchanged.
#[must_use]
pub fn name(number: &str) -> &str {
    NAMES.iter().find(|(known, _)| *known == number).map_or(number, |(_, name)| name)
}

/// The number of the check with this name. Other text is returned unchanged.
#[must_use]
pub fn number(name: &str) -> &str {
    NAMES.iter().find(|(_, known)| *known == name).map_or(name, |(number, _)| number)
}

/// Turns a reported title, `P7 TITLE`, into `native-libraries (P7, TITLE)`.
#[must_use]
pub fn label(reported: &str) -> String {
    let (number, title) = reported.split_once(' ').unwrap_or((reported, ""));
    // Daemons of 0.2.0 compare these titles, so they are reworded only for display.
    let title = title.replace("second life", "second instance").replace("closed to strangers", "not exposed");
    match name(number) {
        unknown if unknown == number => reported.to_owned(),
        name if title.is_empty() => format!("{name} ({number})"),
        name => format!("{name} ({number}, {title})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::Check;

    #[test]
    fn a_label_has_the_name_the_number_and_the_title() {
        assert_eq!(label(Check::MEMORY), "memory (P18, memory for a second instance)");
        assert_eq!(label("P7"), "native-libraries (P7)");
        assert_eq!(label("P99 from a newer daemon"), "P99 from a newer daemon");
    }
}
