//! Determines a VM's name and cookie, and where it listens. The app's settings override the release's. If only the
//! start script enables distribution, the VM listens only on loopback unless an address is configured: older versions
//! of relupd start such a VM without distribution, and upgrading relupd must not open a port.

use super::arguments::{self, VmArguments};
use super::script::{NodeName, TEMPORARY_NAME};
use relupd_core::slots::Slot;
use std::env;
use std::ffi::{OsStr, OsString};
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

const NAMES: [&str; 2] = ["-name", "-sname"];
const COOKIE: &str = "-setcookie";
pub(crate) const INTERFACE: &str = "inet_dist_use_interface";
pub(crate) const LOOPBACK: &str = "{127,0,0,1}";

pub(super) struct DistributionSettings<'a> {
    /// The arguments from the script, before `-args_file` is expanded.
    pub(super) given: &'a [OsString],
    /// The arguments from ERL_FLAGS and similar variables, which `erlexec` adds.
    pub(super) of_variables: &'a [OsString],
    /// From the app's settings.
    pub(super) node: Option<&'a NodeName>,
    pub(super) cookie: Option<&'a str>,
    /// The content of the configuration that the VM boots with.
    pub(super) configuration: &'a [u8],
    pub(super) slot: Slot,
}

/// Adjusts the arguments, and returns whether the VM listens only on loopback. If the name comes only from the script
/// and is already in use, the VM gets no name, as with older versions of relupd.
pub(super) fn set_distribution(
    arguments: &mut VmArguments,
    settings: &DistributionSettings<'_>,
    is_taken: impl FnOnce(&str) -> bool,
) -> bool {
    let named = |of: &[OsString]| NAMES.iter().any(|flag| arguments::value(of, flag).is_some());
    let by_script =
        named(settings.given) && NAMES.iter().all(|flag| !is_in_files(arguments, settings.given, flag));
    prefer_arguments_files(arguments, settings.given);
    if named(settings.of_variables) {
        NAMES.iter().for_each(|flag| arguments.remove(flag));
    } else if let Some(node) = settings.node {
        let own = match node {
            NodeName::Named(flag, name) => Some((flag, name)),
            NodeName::None => None,
        };
        let others = NAMES.iter().filter(|other| own.is_none_or(|(flag, _)| flag != *other));
        others.for_each(|flag| arguments.remove(flag));
        if let Some((flag, name)) = own {
            arguments.set(flag, name);
        }
    }
    if NAMES.iter().any(|flag| arguments.value(flag) == Some(OsStr::new(TEMPORARY_NAME))) {
        NAMES.iter().for_each(|flag| arguments.remove(flag));
    }
    if arguments::value(settings.of_variables, COOKIE).is_some() {
        arguments.remove(COOKIE);
    } else if let Some(cookie) = settings.cookie {
        arguments.set(COOKIE, cookie);
    }
    let name =
        NAMES.iter().find_map(|flag| arguments.value(flag)).map(|name| name.to_string_lossy().into_owned());
    let Some(name) = name else { return false };
    if !by_script || names_address(arguments, settings) {
        return false;
    }
    // No other host knows the name, so each slot can have its own.
    let name = settings.slot.node_name(&name);
    let is_local = !is_taken(&name);
    if is_local {
        if let Some(flag) = NAMES.iter().find(|flag| arguments.value(flag).is_some()) {
            arguments.set(flag, &name);
        }
        arguments.flags.extend(["-kernel", INTERFACE, LOOPBACK].map(OsString::from));
    } else {
        NAMES.iter().for_each(|flag| arguments.remove(flag));
    }
    is_local
}

/// Whether a flag appears in an `-args_file`, and not only in the script's arguments.
fn is_in_files(arguments: &VmArguments, given: &[OsString], flag: &str) -> bool {
    arguments.count(flag) > given.iter().filter(|argument| *argument == flag).count()
}

/// A name or cookie in the release's `vm.args` replaces the script's default. OTP accepts only one of each.
fn prefer_arguments_files(arguments: &mut VmArguments, given: &[OsString]) {
    if NAMES.iter().any(|flag| is_in_files(arguments, given, flag)) {
        let of_script = NAMES.iter().filter(|flag| arguments::value(given, flag).is_some());
        of_script.for_each(|flag| arguments.remove_first(flag));
    }
    if is_in_files(arguments, given, COOKIE) && arguments::value(given, COOKIE).is_some() {
        arguments.remove_first(COOKIE);
    }
}

fn names_address(arguments: &VmArguments, settings: &DistributionSettings<'_>) -> bool {
    let sets_interface = |of: &[OsString]| of.iter().any(|argument| argument == INTERFACE);
    let configured = settings.configuration.windows(INTERFACE.len()).any(|part| part == INTERFACE.as_bytes());
    let host = arguments.value("-name").and_then(OsStr::to_str).and_then(|name| name.split_once('@'));
    let elsewhere = host.is_some_and(|(_, host)| host != "localhost" && !host.starts_with("127."));
    configured || elsewhere || sets_interface(&arguments.flags) || sets_interface(settings.of_variables)
}

const PORT: &str = "ERL_EPMD_PORT";
const ADDRESS: &str = "ERL_EPMD_ADDRESS";
const DEFAULT_PORT: u16 = 4369;
const OWN_PORT: u16 = 14369;
/// `erl_epmd:names/0` connects to the host's name, which Debian and Ubuntu resolve to the second address.
const OWN_ADDRESSES: &str = "127.0.0.1,127.0.1.1";
const EPMD_TIMEOUT: Duration = Duration::from_secs(2);
/// PORT_PLEASE2_REQ, and the response for a registered name (erl_dist_protocol(3)).
const REQUEST: u8 = 122;
const FOUND: [u8; 2] = [119, 0];

/// Variables that give a loopback-only VM its own epmd. The VM that starts epmd determines where it listens, and the
/// default epmd may have to serve the network. The app's own settings are kept. If they set only a port, epmd still
/// listens only on loopback, unless that is the default port.
pub(super) fn epmd_variables() -> Vec<(&'static str, String)> {
    epmd_variables_for(env::var_os(ADDRESS).is_some(), port())
}

fn epmd_variables_for(has_address: bool, port: Option<u16>) -> Vec<(&'static str, String)> {
    if has_address || port == Some(DEFAULT_PORT) {
        return Vec::new();
    }
    let local = (ADDRESS, OWN_ADDRESSES.to_owned());
    if port.is_some() { vec![local] } else { vec![local, (PORT, OWN_PORT.to_string())] }
}

fn port() -> Option<u16> {
    env::var(PORT).ok()?.parse().ok()
}

/// Whether another VM on this host has this name, which would prevent the start. False if epmd is not running.
pub(super) fn is_name_taken(node: &str) -> bool {
    let name = node.split('@').next().unwrap_or_default();
    let default = if env::var_os(ADDRESS).is_some() { DEFAULT_PORT } else { OWN_PORT };
    query_epmd(name, port().unwrap_or(default)).unwrap_or(false)
}

fn query_epmd(name: &str, port: u16) -> std::io::Result<bool> {
    let mut connection = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    connection.set_read_timeout(Some(EPMD_TIMEOUT))?;
    let length = u16::try_from(name.len() + 1).map_err(std::io::Error::other)?;
    connection.write_all(&[&length.to_be_bytes()[..], &[REQUEST], name.as_bytes()].concat())?;
    let mut answer = [0; 2];
    connection.read_exact(&mut answer)?;
    Ok(answer == FOUND)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    struct Row {
        script: &'static str,
        /// The release's `vm.args`.
        file: &'static str,
        variables: &'static str,
        node: Option<NodeName>,
        cookie: Option<&'static str>,
        configuration: &'static str,
    }

    const MIX: Row = Row {
        script: "-sname greeter -setcookie drawn",
        file: "",
        variables: "",
        node: None,
        cookie: None,
        configuration: "[]",
    };

    fn settled(row: &Row) -> String {
        let words = |text: &str| arguments::words(text.as_bytes(), arguments::Comments::Text);
        let given = words(row.script);
        let mut all = VmArguments { flags: [given.clone(), words(row.file)].concat(), extra: Vec::new() };
        let of_variables = words(row.variables);
        let settings = DistributionSettings {
            given: &given,
            of_variables: &of_variables,
            node: row.node.as_ref(),
            cookie: row.cookie,
            configuration: row.configuration.as_bytes(),
            slot: Slot::A,
        };
        let is_local = set_distribution(&mut all, &settings, |name| name == "taken");
        let flags: Vec<_> = all.flags.iter().map(|flag| flag.to_str().unwrap()).collect();
        assert_eq!(is_local, flags.contains(&"{127,0,0,1}"));
        flags.join(" ").replace(" -kernel inet_dist_use_interface {127,0,0,1}", " LOCAL")
    }

    #[test]
    fn a_name_and_a_cookie_in_the_settings_take_precedence() {
        assert_eq!(settled(&MIX), "-sname greeter -setcookie drawn LOCAL");
        let by_flags = Row { variables: "-name greeter@10.0.0.7 -setcookie x", ..MIX };
        assert_eq!(settled(&by_flags), "");
        let named = |flag: &str, name: &str| Some(NodeName::Named(flag.to_owned(), name.to_owned()));
        let by_release_node = Row { node: named("-name", "greeter@10.0.0.7"), cookie: Some("x"), ..MIX };
        assert_eq!(settled(&by_release_node), "-setcookie x -name greeter@10.0.0.7");
        assert_eq!(settled(&Row { node: Some(NodeName::None), ..MIX }), "-setcookie drawn");
        let in_file = Row { file: "-name greeter@10.0.0.7 -setcookie own", ..MIX };
        assert_eq!(settled(&in_file), "-name greeter@10.0.0.7 -setcookie own");
        let relx = Row { script: "", file: "-sname shop", ..MIX };
        assert_eq!(settled(&relx), "-sname shop");
        assert_eq!(settled(&Row { node: named("-sname", "other"), ..relx }), "-sname other");
    }

    #[test]
    fn a_vm_named_by_its_script_listens_on_loopback_unless_an_address_is_set() {
        let local = |row: &Row| settled(row).ends_with("LOCAL");
        assert!(local(&Row { script: "-name greeter@127.0.0.1", ..MIX }));
        assert!(local(&Row { script: "-name greeter", ..MIX }));
        assert_eq!(settled(&Row { script: "-noinput -sname taken", ..MIX }), "-noinput");
        for named in [
            Row { script: "-name greeter@web-1.example", ..MIX },
            Row { file: "-kernel inet_dist_use_interface {0,0,0,0}", ..MIX },
            Row { variables: "-kernel inet_dist_use_interface {0,0,0,0}", ..MIX },
            Row { configuration: "[{kernel,[{inet_dist_use_interface,{10,0,0,7}}]}]", ..MIX },
            Row { script: "", file: "-sname shop", ..MIX },
            Row { script: "-noinput", ..MIX },
        ] {
            assert!(!local(&named), "{}", settled(&named));
        }
        assert_eq!(settled(&Row { script: "", file: "-sname relupd-lent@localhost", ..MIX }), "");
    }

    #[test]
    fn epmd_listens_on_loopback_if_only_a_port_is_set() {
        let names = |has_address, port| {
            epmd_variables_for(has_address, port).into_iter().map(|(name, _)| name).collect::<Vec<_>>()
        };
        assert_eq!(names(false, None), [ADDRESS, PORT]);
        assert_eq!(names(false, Some(5000)), [ADDRESS]);
        for settled in [(false, Some(DEFAULT_PORT)), (true, None), (true, Some(5000))] {
            assert!(names(settled.0, settled.1).is_empty(), "{settled:?}");
        }
    }

    #[test]
    fn a_name_is_taken_if_epmd_has_it_registered() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let mapper = std::thread::spawn(move || {
            for answer in [[119, 0], [119, 1]] {
                let (mut client, _) = listener.accept().unwrap();
                let mut request = [0; 7];
                client.read_exact(&mut request).unwrap();
                assert_eq!(&request, b"\x00\x05\x7ashop");
                client.write_all(&answer).unwrap();
            }
        });
        assert!(query_epmd("shop", port).unwrap());
        assert!(!query_epmd("shop", port).unwrap());
        mapper.join().unwrap();
        assert!(query_epmd("shop", port).is_err(), "the listener is closed");
    }
}
