//! `relupd check-tls`: boots two VMs of a release's runtime system with TLS distribution, and connects them.
//!
//! That boot depends on private details of OTP, which a patch may change. The VMs run no code of the app, listen only on
//! loopback, and have credentials of their own, so they cannot reach the app's cluster.

use super::arguments::VmArguments;
use super::boot_script::{self, Additions};
use super::distribution::{INTERFACE, LOOPBACK};
use super::home::make_private;
use super::managed;
use super::modules::LinkCode;
use crate::helper::{Helper, HelperOutput, run_vm};
use crate::root::peer_list::{AppPeerList, PeerListEntry};
use backon::{BlockingRetryable as _, ConstantBuilder};
use relupd_core::message;
use relupd_core::spec::DistributionMode;
use relupd_core::state::app::cluster::AppCredentials;
use relupd_host::launcher::error::{LaunchError, io_error};
use relupd_host::launcher::exec::print;
use socket2::{Domain, Socket, Type};
use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{env, fs, io, thread};

/// The output if the VMs have connected. Any other output says why they have not.
pub(crate) const CONNECTED: &str = "connected";

/// The time limit of a VM. Two VMs connect in a second on an idle host, so only a VM that hangs reaches it.
pub(crate) const VM_TIMEOUT: Duration = Duration::from_secs(90);

const NAMES: [&str; 2] = ["first@relupd", "second@relupd"];

const MAX_REASON_CHARACTERS: usize = 400;

#[derive(Clone, Debug, clap::Args)]
pub struct TlsCheckArgs {
    /// Also open plain distribution, as the mode `both` does
    #[arg(long)]
    pub with_plain: bool,
    /// A tree with `erts-VSN` and `lib`
    pub tree: PathBuf,
    pub erts: String,
    /// A boot file that starts only kernel and stdlib, without its extension
    pub boot: PathBuf,
    /// The `ebin` directories of the libraries that TLS needs
    pub code_path: Vec<PathBuf>,
}

impl TlsCheckArgs {
    pub(crate) fn words(self) -> Vec<OsString> {
        let mut words = vec!["check-tls".into(), self.tree.into(), self.erts.into(), self.boot.into()];
        words.extend(self.with_plain.then(|| "--with-plain".into()));
        words.extend(self.code_path.into_iter().map(OsString::from));
        words
    }
}

/// What one of the two VMs needs to join the other.
pub struct Member {
    /// The CA certificate, in DER.
    pub authority: Vec<u8>,
    pub credentials: AppCredentials,
    pub identity: u64,
    pub key: Vec<u8>,
    pub cookie: String,
}

/// Prints whether the VMs connect. Fails if that cannot be determined, as when no VM starts even without TLS.
pub fn check_tls(args: &TlsCheckArgs, members: &[Member; 2]) -> Result<(), LaunchError> {
    let directory = tempfile::tempdir().map_err(|source| io_error("write to", &env::temp_dir(), source))?;
    let epmd = args.with_plain.then(|| Epmd::start(args)).transpose()?;
    let runtime = Runtime { args, directory: directory.path(), epmd };
    let connection = runtime.connect(members)?;
    if has_succeeded(&connection) {
        return print(CONNECTED);
    }
    let control = run_vm(runtime.command(&args.boot, "crypto:info_lib(), halt(0).", Vec::new()), VM_TIMEOUT)?;
    if !has_succeeded(&control) {
        let reason = message!("a VM fails even without distribution: {}", cause(&control));
        return Err(LaunchError::Configuration { reason });
    }
    print(&cause(&connection))
}

struct Runtime<'a> {
    args: &'a TlsCheckArgs,
    /// The working directory of the VMs, with their boot script and peer lists.
    directory: &'a Path,
    /// Only for the mode `both`.
    epmd: Option<Epmd>,
}

/// A program that is killed when this is dropped.
struct Background(Child);

impl Background {
    fn start(mut command: Command) -> Result<Self, LaunchError> {
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        child.map(Self).map_err(|source| io_error("start", Path::new(command.get_program()), source))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // It may have exited already.
        let _killed = self.0.kill();
        let _reaped = self.0.wait();
    }
}

/// An epmd on a loopback port of its own, so that the VMs do not register with the host's.
struct Epmd {
    port: u16,
    _process: Background,
}

impl Epmd {
    /// Starts the release's epmd, and returns once it listens.
    fn start(args: &TlsCheckArgs) -> Result<Self, LaunchError> {
        let (_reserved, port) = reserve_port()?;
        let program = args.tree.join(format!("erts-{}/bin/epmd", args.erts));
        let mut command = Command::new(&program);
        command.args(["-address", "127.0.0.1", "-port", &port.to_string()]);
        let process = Background::start(command)?;
        let patience = ConstantBuilder::new().with_delay(Duration::from_millis(10)).with_max_times(1_000);
        let connected =
            (|| TcpStream::connect((Ipv4Addr::LOCALHOST, port))).retry(patience).sleep(thread::sleep).call();
        connected.map_err(|source| io_error("connect to", &program, source))?;
        Ok(Self { port, _process: process })
    }
}

impl Runtime<'_> {
    /// Runs both VMs, and returns the output of the second one, which calls the first.
    fn connect(&self, members: &[Member; 2]) -> Result<HelperOutput, LaunchError> {
        let reserved = [reserve_port()?, reserve_port()?];
        let peers = [0, 1].map(|index| PeerListEntry {
            name: NAMES[index].to_owned(),
            address: Ipv4Addr::LOCALHOST.into(),
            port: reserved[index].1,
            identity: members[index].identity,
            is_expected: true,
        });
        let additions = Additions { hook: None, has_tls: true };
        let original = self.args.boot.as_path();
        let boot = boot_script::copy([original; 2], additions, Ok(self.directory.to_owned()))?;
        let wait = format!("timer:sleep({}), halt(1).", VM_TIMEOUT.as_millis());
        let (first, _inherited) = self.with_tls(&boot, &wait, &peer_list(&members[0], NAMES[0], &peers))?;
        let (second, _inherited) =
            self.with_tls(&boot, &call(&peers[0]), &peer_list(&members[1], NAMES[1], &peers))?;
        let _first = Background::start(first)?;
        run_vm(second, VM_TIMEOUT)
    }

    /// Returns the command for a VM with the flags of an app's, and the files that it inherits.
    fn with_tls(
        &self,
        boot: &Path,
        expression: &str,
        (name, peer_list): &(&str, Vec<u8>),
    ) -> Result<(Command, LinkCode), LaunchError> {
        // In the mode `both`, each VM writes a random cookie into its home directory.
        let home = make_private(self.directory, name)?;
        let path = home.join("peers");
        fs::write(&path, peer_list).map_err(|source| io_error("write", &path, source))?;
        let (mode, given) = match self.epmd {
            Some(_) => {
                (DistributionMode::Both, &["-start_epmd", "false", "-kernel", INTERFACE, LOOPBACK][..])
            }
            None => (DistributionMode::Tls, &[][..]),
        };
        let given = VmArguments { flags: given.iter().map(OsString::from).collect(), extra: Vec::new() };
        let (mut files, mut unused) = (LinkCode::prepare()?, Command::new("erlexec"));
        let all = managed::take_over(mode, given, &mut unused, &path, &mut files)?;
        let mut command = self.command(boot, expression, all.flags);
        command
            .env("HOME", home)
            .envs(self.epmd.as_ref().map(|epmd| ("ERL_EPMD_PORT", epmd.port.to_string())));
        Ok((command, files))
    }

    fn command(&self, boot: &Path, expression: &str, flags: Vec<OsString>) -> Command {
        let helper = Helper {
            root: self.args.tree.clone(),
            erts: self.args.erts.clone(),
            boot: Some(boot.to_owned()),
            user: None,
            environment: env::vars_os().collect(),
        };
        let job = helper.eval(expression, &[]);
        let mut command = Command::new(job.program);
        command.args(flags).arg("-pa").args(&self.args.code_path).args(job.arguments);
        command.env_clear().envs(job.environment).env("ERL_CRASH_DUMP_SECONDS", "0");
        command.current_dir(self.directory);
        command
    }
}

/// Binds a free port without listening on it. A VM can then listen there, but the kernel gives the port to nobody else.
fn reserve_port() -> Result<(Socket, u16), LaunchError> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let reserve = || {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.bind(&address.into())?;
        socket.set_reuse_address(true)?;
        let bound = socket.local_addr()?.as_socket().ok_or(io::ErrorKind::AddrNotAvailable)?;
        Ok((socket, bound.port()))
    };
    reserve().map_err(|source| LaunchError::Listen { address, source })
}

fn peer_list<'n>(member: &Member, name: &'n str, peers: &[PeerListEntry]) -> (&'n str, Vec<u8>) {
    let list = AppPeerList {
        name: name.to_owned(),
        address: Ipv4Addr::LOCALHOST.into(),
        authority: member.authority.clone(),
        other_authorities: Vec::new(),
        expects_forgeries: false,
        credentials: member.credentials.clone(),
        peers: peers.to_vec(),
    };
    (name, list.encode(member.key.clone(), &member.cookie))
}

/// The expression that waits for a VM's port, and then calls that VM. A VM listens shortly before it accepts peers.
fn call(PeerListEntry { name, port, .. }: &PeerListEntry) -> String {
    format!(
        r#"Await = fun Await() ->
               case gen_tcp:connect({{127,0,0,1}}, {port}, []) of
                   {{ok, Socket}} -> gen_tcp:close(Socket);
                   {{error, _}} -> timer:sleep(10), Await()
               end
           end,
           Await(),
           [begin timer:sleep(Pause), net_adm:ping('{name}') =:= pong andalso halt(0) end
            || Pause <- [0, 50, 200, 1000, 3000]],
           io:put_chars("two VMs start, but cannot connect to each other\n"),
           halt(1)."#
    )
}

fn has_succeeded(output: &HelperOutput) -> bool {
    output.status.is_some_and(|status| status.success())
}

/// Picks the line of a VM's output that says why it has failed.
fn cause(HelperOutput { status, printed, errors }: &HelperOutput) -> String {
    if status.is_none() {
        return format!("a VM did not finish within {VM_TIMEOUT:?}");
    }
    let lines = || printed.lines().chain(errors.lines()).filter(|line| !line.trim().is_empty());
    let line = lines().find(|line| line.contains("terminat")).or_else(|| lines().next_back());
    line.unwrap_or("a VM exited without any output").chars().take(MAX_REASON_CHARACTERS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt as _;

    #[test]
    fn only_the_user_can_reach_the_file_with_a_vms_key() {
        let directory = tempfile::tempdir().unwrap();
        let (tree, boot) = (PathBuf::from("/tree"), PathBuf::from("/boot"));
        let args =
            TlsCheckArgs { with_plain: false, tree, erts: "16".to_owned(), boot, code_path: Vec::new() };
        let runtime = Runtime { args: &args, directory: directory.path(), epmd: None };
        // The file is written before it is parsed.
        let _corrupt = runtime.with_tls(&args.boot, "ok.", &(NAMES[0], b"key".to_vec()));

        let [home] = Vec::from_iter(fs::read_dir(directory.path()).unwrap().flatten()).try_into().unwrap();
        assert_eq!(home.metadata().unwrap().mode() & 0o777, 0o700);
        assert_eq!(fs::read(home.path().join("peers")).unwrap(), b"key");
    }
}
