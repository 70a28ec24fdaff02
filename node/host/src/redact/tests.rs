use super::*;
use proptest::prelude::*;

fn pairs(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

fn masked(secret: &str, text: &str) -> String {
    let redactor = Redactor::default();
    redactor.add_secrets(pairs(&[("PW", secret)]));
    redactor.mask(text)
}

fn list(numbers: impl Iterator<Item = u32>, separator: &str) -> String {
    numbers.map(|number| number.to_string()).collect::<Vec<_>>().join(separator)
}

fn escaped(text: &str, other: fn(char) -> String) -> String {
    let one = |c: char| match c {
        '"' | '\\' => format!("\\{c}"),
        '\n' => "\\n".to_owned(),
        c if c.is_ascii() => c.to_string(),
        c => other(c),
    };
    text.chars().map(one).collect()
}

/// Ways in which a program prints a value.
const PRINTERS: [fn(&str) -> String; 11] = [
    |text| text.bytes().map(|byte| format!("0x{byte:02X}")).collect::<Vec<_>>().join(", "),
    str::to_owned,
    |text| escaped(text, String::from),
    |text| escaped(&escaped(text, String::from), String::from),
    |text| escaped(text, |c| format!("\\x{{{:X}}}", u32::from(c))),
    |text| escaped(text, |c| format!("\\u{:04x}", u32::from(c))),
    |text| url::form_urlencoded::byte_serialize(text.as_bytes()).collect(),
    |text| text.bytes().map(|byte| format!("%{byte:02x}")).collect(),
    |text| text.bytes().map(char::from).collect(),
    |text| list(text.chars().map(u32::from), ",\n   "),
    |text| list(text.bytes().map(u32::from), ", "),
];

proptest! {
    #[test]
    fn nothing_of_a_secret_is_left_however_it_is_printed(
        secret in r#"[a-zA-Z0-9 "\\'%&+/:=@#{}\näß€я]{4,60}"#,
        print in prop::sample::select(&PRINTERS[..]),
        shown in 4..80_usize,
        (before, after) in ("[G-Z_]{0,4}", "[G-Z_]{0,4}"),
    ) {
        let head: String = secret.chars().take(shown).collect();
        let cut = if head == secret { "" } else { "..." };
        let text = masked(&secret, &format!("<{before}{}{cut}{after}>", print(&head)));
        // An adjacent character may be masked too, if it happens to continue the secret.
        let (left, right) = text.split_once("$PW").expect("it was found");
        prop_assert!(format!("<{before}").starts_with(left), "{text}");
        prop_assert!(format!("{cut}{after}>").ends_with(right), "{text}");
    }

    #[test]
    fn text_without_the_secret_stays_as_it_is(text in r"[^Q%\\0-9]{0,200}") {
        prop_assert_eq!(masked("QQxQQyQQzQQ", &text), text);
    }

    #[test]
    fn no_text_makes_it_panic(secret in ".{0,20}", text in r"(\\|%|x|u|\{|[0-9,]|.){0,60}") {
        masked(&secret, &text);
    }
}

#[test]
fn any_long_piece_and_the_password_of_a_url_are_masked() {
    assert_eq!(masked("0123456789abcdefghij", "..789abcdef.. 0123"), "..$PW.. 0123");
    assert_eq!(masked("ecto://shop:s3cret@db/shop", "wrong password s3cret"), "wrong password $PW");
    assert_eq!(masked("grüße1", "gr\u{fffd}\u{fffd}e1"), "$PW");
}

#[test]
fn spec_variables_are_kept_and_host_variables_are_masked_as_whole_words() {
    let spec = pairs(&[("MIX_ENV", "prod"), ("PORT", "4000"), ("URL", "ecto://shop:kT9x@database.internal")]);
    let redactor = Redactor::default();
    redactor.add_variables(spec.iter().chain(&pairs(&[("PIN", "7319"), ("HOME", "/opt/shop")])));
    redactor.declare(&spec);
    redactor.add_secrets(pairs(&[("DB", "kT9x")]));
    assert_eq!(
        redactor
            .mask("prod: no products at ecto://shop:kT9x@database.internal:4000 in /opt/shop, 7319, 73190"),
        "prod: no products at ecto://shop:$DB@database.internal:4000 in /opt/shop, $PIN, 73190"
    );
    assert_eq!(redactor.mask_secrets("7319 kT9x"), "7319 $DB");
}

#[test]
fn the_ordinary_words_of_a_url_stay() {
    let url =
        "postgres://orders:p%40ss-w0rd@localhost:5432/orders_production?sslmode=require&key=0123456789abcdef";
    let ordinary = "orders started on localhost:5432 in production; postgres may require it";
    assert_eq!(masked(url, ordinary), ordinary);
    assert_eq!(
        masked(url, &format!("no {url}, no p@ss-w0rd, no 0123456789abcdef")),
        "no $PW, no $PW, no $PW"
    );
}
