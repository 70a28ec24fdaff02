//! Drafts how clients reach the app: its port, its health check, and the proxy or a shared socket.

use super::distribution;
use super::draft::Draft;
use super::storage::Storage;
use super::web::{self, Port};
use crate::project::inspect::facts::{Facts, Place};
use crate::project::tool::Tool;

const HTTPS: &str = "# https = { accept_terms = true } # certificates from Let's Encrypt: https://letsencrypt.org/repository/";

const REQUEST_LOG: &str =
    "request_log = true # for `relupctl logs APP --requests`; it has the addresses of visitors";

const OVERLAP: &str = "\
restart = \"overlap\" # two instances run briefly, so a job may run twice; remove this to hold requests instead";

/// A visitor can send any user agent, but the proxy adds its header to every request.
const QUIET_HEALTH_CHECKS: &str = r#"plug Plug.Telemetry, event_prefix: [:phoenix, :endpoint], log: {__MODULE__, :log_level, []}

def log_level(conn) do
  case {get_req_header(conn, "user-agent"), get_req_header(conn, "x-forwarded-for")} do
    {["relupd/" <> _], []} -> false
    _ -> :info
  end
end"#;

#[derive(Clone, Copy, Debug)]
pub(super) enum Serving<'f> {
    Proxy(Port<'f>),
    /// The app accepts connections on the socket that relupd opens.
    Socket,
    /// With the port that the app seems to listen on.
    Direct(Option<Place<'f>>),
}

impl<'f> Serving<'f> {
    pub(super) fn of(facts: &'f Facts) -> Self {
        if web::has_server(facts)
            && let Some(port) = web::port(facts)
        {
            return Self::Proxy(port);
        }
        if !facts.find("", "RELUPD_SOCKET").is_empty() && Storage::of(facts).is_none() {
            return Self::Socket;
        }
        // Any other port in a configuration may be that of a database.
        let configured =
            r"(?s)\b(?:listen|listeners?|httpd)\b.{0,80}?\bport\s*(?:=>|[:,=])\s*([1-9]\d{1,4})\b";
        let in_code = r"\b(?:gen_tcp[:.]listen\(|glisten\.(?:start|supervised)\((?:\w+, )?)([1-9]\d{1,4})\b";
        let configurations = ["runtime.exs", "prod.exs", ".config", ".src", ".yml", ".yaml", ".example"];
        let port = facts.locate(&configurations, configured).or_else(|| facts.locate(&[""], in_code));
        Self::Direct(port.filter(|port| port.text.parse::<u16>().is_ok()))
    }

    /// The line of `[environment]` that gives the app its port. Behind the proxy, relupd sets PORT.
    pub(super) fn variable(self, draft: &mut Draft) -> Option<String> {
        let line = |name: &str| format!("{name} = \"{{{{app.port}}}}\"");
        match self {
            Self::Proxy(Port::Variable(name)) if name.text == "PORT" => None,
            Self::Proxy(Port::Variable(name)) => {
                Some(draft.guess(&line(name.text), &format!("read in {name}")))
            }
            Self::Socket => Some(draft.guess(&line("PORT"), "the variable with the app's own port")),
            Self::Proxy(Port::Fixed(_)) | Self::Direct(_) => None,
        }
    }

    /// Returns its lines of `[upgrade]`.
    pub(super) fn add(self, draft: &mut Draft, facts: &Facts) -> Option<&'static str> {
        self.health_check(draft, facts);
        match self {
            Self::Proxy(port) => proxy(draft, facts, port),
            Self::Socket => {
                let address = listen_address(facts);
                let marked = draft.guess(&address, "where clients connect");
                draft.spec += &format!("\n{}\n", listen_lines(facts).replace(&address, &marked));
                Some("restart = \"overlap\"")
            }
            Self::Direct(_) => {
                draft.note(about_restarts(facts));
                None
            }
        }
    }

    /// Behind the proxy, relupd requests `/` unless the spec has a better check.
    fn health_check(self, draft: &mut Draft, facts: &Facts) {
        let (port, source) = match self {
            Self::Proxy(_) | Self::Socket => ("{{app.port}}", String::new()),
            Self::Direct(Some(port)) => (port.text, format!("the port in {port}; ")),
            Self::Direct(None) => {
                draft.spec += "\n# [[health.check]]\n# http = \"http://127.0.0.1:8080/health\"\n";
                return draft
                    .note("init found no port, so only the VM is watched; add a health check to the spec");
            }
        };
        if !matches!(self, Self::Proxy(_)) {
            let why = source + "this only connects, so prefer a check that makes a request";
            let line = draft.guess(&format!("tcp = \"127.0.0.1:{port}\""), &why);
            return draft.section("[[health.check]]", &[line]);
        }
        if let Some(path) = web::health_path(facts) {
            let line = format!("http = \"http://127.0.0.1:{port}{path}\"");
            let mut lines = vec![draft.guess(&line, "it must return 200 without a login")];
            // The request looks as if it came through a TLS proxy, so `force_ssl` does not redirect it.
            if web::forces_tls(facts) {
                lines.push("headers = { x-forwarded-proto = \"https\" }".to_owned());
            }
            draft.section("[[health.check]]", &lines);
        }
        if web::logs_every_request(facts) {
            draft.note(format!(
                "Phoenix will log each health check. To keep them out of the logs, replace the line with \
                 Plug.Telemetry in your endpoint:\n\n{}",
                indented(QUIET_HEALTH_CHECKS)
            ));
        }
    }
}

fn proxy(draft: &mut Draft, facts: &Facts, port: Port<'_>) -> Option<&'static str> {
    let domains = match web::domain(facts) {
        Some(domain) => {
            draft.guess(&format!("domains = [\"{domain}\"]"), "the endpoint's URL; other names get a 404")
        }
        None => "# domains = [\"example.com\"] # without this, the app gets all requests".to_owned(),
    };
    let mut lines = vec![domains, HTTPS.to_owned(), REQUEST_LOG.to_owned()];
    if let Port::Fixed(port) = port {
        lines.push(draft.guess(&format!("ports = [{}]", port.text), &format!("the port in {port}")));
    }
    draft.section("[proxy]", &lines);
    let exclusive = match (Storage::of(facts).map(Storage::name), port) {
        (Some(database), _) => Some(format!("the files of {database}")),
        (None, Port::Fixed(port)) => Some(format!("port {}", port.text)),
        (None, Port::Variable(_)) => distribution::started_by_app(facts).map(|_| "a node name".to_owned()),
    };
    if let Some(exclusive) = &exclusive {
        draft.note(format!(
            "the proxy holds requests during a restart: two instances cannot share {exclusive}"
        ));
    }
    if web::forces_tls(facts) {
        draft.note(
            "force_ssl redirects to HTTPS, so set `domains` and `https` in [proxy]. If a load balancer or CDN ends TLS \
             instead, list its addresses as `trusted`",
        );
    }
    exclusive.is_none().then_some(OVERLAP)
}

/// Suggests an overlap only where one can work.
fn about_restarts(facts: &Facts) -> String {
    let down = "a restart takes each host down briefly";
    let listens =
        facts.uses_any(&["ranch", "thousand_island"]) || !facts.find("", r"gen_tcp[:.]listen").is_empty();
    // A client also opens a UDP socket, but on port 0.
    let serves_udp =
        !facts.find("", r"gen_udp[:.]open\((?:[^0]|0, \[[^\]]*\|)|\btransport\W+udp\b").is_empty();
    if serves_udp {
        format!("{down}: relupd cannot move UDP traffic between two instances")
    } else if web::has_server(facts) {
        "the web server's port is unknown. To restart without downtime, add [proxy] to the spec, and a health check on \
         that port, which cannot be 80 or 443"
            .to_owned()
    } else if let Some(database) = Storage::of(facts).map(Storage::name) {
        format!("{down}: two instances cannot share the files of {database}")
    } else if listens && let Some(listener) = second_listener(facts.tool) {
        format!(
            "{down}. To start the new instance before the old one stops, also accept connections on this socket:\n\n{}\n\n\
             Then use {{{{app.port}}}} for the app's own port in the spec, set `restart = \"overlap\"` in [upgrade], and add:\n\n{}",
            indented(listener),
            indented(&listen_lines(facts))
        )
    } else {
        down.to_owned()
    }
}

fn public_port(facts: &Facts) -> u16 {
    let ports = facts.find("runtime.exs", r#"get_env\("PORT"(?:,|\)\s*\|\|)\s*"?(\d+)"#);
    let found = ports.first().and_then(|port| port.parse().ok());
    found.filter(|port| *port < u16::MAX - 1).unwrap_or(if facts.tool == Tool::Mix { 4000 } else { 8080 })
}

fn listen_address(facts: &Facts) -> String {
    format!("address = \"0.0.0.0:{}\"", public_port(facts))
}

fn listen_lines(facts: &Facts) -> String {
    let (port, address) = (public_port(facts), listen_address(facts));
    let ports = if port < 1024 { [8081, 8082] } else { [port + 1, port + 2] };
    format!("[listen]\n{address}\nby = \"socket\"\nports = {ports:?}")
}

const fn second_listener(tool: Tool) -> Option<&'static str> {
    match tool {
        Tool::Mix => Some(
            "for fd <- List.wrap(System.get_env(\"RELUPD_SOCKET\")),\n  do: :gen_tcp.listen(0, [{:fd, String.to_integer(fd)} | options])",
        ),
        Tool::Rebar3 | Tool::ErlangMk => Some(
            "[gen_tcp:listen(0, [{fd, list_to_integer(Fd)} | Options]) || Fd <- [os:getenv(\"RELUPD_SOCKET\")], Fd =/= false]",
        ),
        Tool::Gleam => None,
    }
}

fn indented(text: &str) -> String {
    text.lines().map(|line| format!("  {line}").trim_end().to_owned()).collect::<Vec<_>>().join("\n")
}
