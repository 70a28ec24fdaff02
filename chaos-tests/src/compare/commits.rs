//! The latency of a commit, in relupd and in etcd. Each has three members on the same disk, with its own
//! defaults. One client sends the leader one small write after the other, by gRPC over a Unix socket, and
//! takes the time until the answer. relupd's members talk by TLS, etcd's in plain text.

use super::agents::Agent;
use super::percentile::percentile;
use crate::artifacts::Binaries;
use crate::cluster::{APP, LocalCluster, SpecConfig, free_port};
use crate::report::{Figure, RunReport};
use crate::wait;
use relupd_proto::api::v1::StartAppRequest;
use relupd_proto::api::v1::app_service_client::AppServiceClient;
use relupd_sys::clock::monotonic;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

/// The two take turns, so that whatever else the machine does affects both.
const TURNS: usize = 30;
const WRITES_IN_A_TURN: usize = 100;

/// About the size of relupd's entry.
const VALUE_BYTES: usize = 128;

const PATIENCE: Duration = Duration::from_secs(30);

pub(super) async fn play(binaries: &Binaries, directory: &Path) -> anyhow::Result<RunReport> {
    let mut cluster = LocalCluster::prepare(directory, binaries.clone(), 3)?;
    cluster.form().await?;
    let spec = cluster.write_spec(&SpecConfig::default())?;
    cluster.ctl(0).run(&["app", "apply", &spec.to_string_lossy()]).await?;
    let leader = cluster.index_of(cluster.ctl(0).status().await?.leader()?)?;
    let mut apps = AppServiceClient::new(connect(cluster.ctl(leader).socket())?);
    // The app has no release, so nothing follows from the command.
    let mut command = async || {
        Ok(apps.start_app(StartAppRequest { name: APP.to_owned(), without_lease: false }).await.map(drop)?)
    };

    let etcd = Etcd::start(directory)?;
    let leader = wait::until("etcd has a leader", PATIENCE, async || etcd.leader().await).await?;
    let write = PutRequest { key: APP.into(), value: vec![b'x'; VALUE_BYTES] };
    let mut put = async || call::<_, ()>(&leader, "/etcdserverpb.KV/Put", write.clone()).await;

    // Cold caches, and files that still grow.
    time(&mut command).await?;
    time(&mut put).await?;
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for _ in 0..TURNS {
        ours.extend(time(&mut command).await?);
        theirs.extend(time(&mut put).await?);
    }
    let mut report = RunReport::default();
    for (name, samples) in [("relupd", &ours), ("etcd", &theirs)] {
        for percent in [50, 99] {
            let figure = format!("{name}_commit_p{percent}_ms");
            report.push(Figure::measured(&figure, percentile(samples, percent), "ms"));
        }
    }
    let ratio = percentile(&ours, 50) / percentile(&theirs, 50);
    report.push(Figure::measured("commit_p50_ratio_to_etcd", ratio, "times"));
    report.note(format!("commits: {} writes each, in turns of {WRITES_IN_A_TURN}", ours.len()));
    Ok(report)
}

/// One turn, in milliseconds for each write.
async fn time(write: &mut impl AsyncFnMut() -> anyhow::Result<()>) -> anyhow::Result<Vec<f64>> {
    let mut samples = Vec::new();
    for _ in 0..WRITES_IN_A_TURN {
        let began = monotonic();
        write().await?;
        samples.push(monotonic().since(began).as_secs_f64() * 1000.0);
    }
    Ok(samples)
}

fn connect(socket: &Path) -> anyhow::Result<Channel> {
    Ok(Endpoint::from_shared(format!("unix://{}", socket.display()))?.timeout(PATIENCE).connect_lazy())
}

struct Etcd {
    members: Vec<(Agent, Channel)>,
    _sockets: TempDir,
}

impl Etcd {
    fn start(directory: &Path) -> anyhow::Result<Self> {
        let sockets = tempfile::tempdir()?;
        let mut peers = Vec::new();
        for number in 1..=3 {
            let address = Ipv4Addr::new(127, 0, 0, number);
            peers.push((format!("etcd{number}"), format!("http://{address}:{}", free_port(&[address])?)));
        }
        let all: Vec<_> = peers.iter().map(|(name, url)| format!("{name}={url}")).collect();
        let mut members = Vec::new();
        for (name, url) in &peers {
            // etcd wants a host and a port, and creates a socket of that name where it runs.
            let socket = format!("{name}:0");
            let clients = format!("unix://{socket}");
            let mut command = Command::new("etcd");
            command.current_dir(&sockets).args(["--name", name, "--data-dir"]).arg(directory.join(name));
            command.args(["--listen-peer-urls", url, "--initial-advertise-peer-urls", url]);
            command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
            command.args(["--initial-cluster", &all.join(","), "--enable-grpc-gateway=false"]);
            let agent = Agent::start(&mut command, &directory.join(format!("{name}.log")))?;
            members.push((agent, connect(&sockets.path().join(socket))?));
        }
        Ok(Self { members, _sockets: sockets })
    }

    async fn leader(&self) -> anyhow::Result<Option<Channel>> {
        for (_, member) in &self.members {
            let status: StatusResponse = call(member, "/etcdserverpb.Maintenance/Status", ()).await?;
            if status.header.is_some_and(|header| header.member_id == status.leader) {
                return Ok(Some(member.clone()));
            }
        }
        Ok(None)
    }
}

/// What a generated client does.
async fn call<Q, A>(member: &Channel, method: &'static str, request: Q) -> anyhow::Result<A>
where
    Q: prost::Message + 'static,
    A: prost::Message + Default + 'static,
{
    let mut client = tonic::client::Grpc::new(member.clone());
    client.ready().await?;
    let codec = tonic_prost::ProstCodec::default();
    Ok(client.unary(tonic::Request::new(request), method.parse()?, codec).await?.into_inner())
}

// The fields of etcd's `rpc.proto` that are used here.

#[derive(Clone, prost::Message)]
struct PutRequest {
    #[prost(bytes, tag = 1)]
    key: Vec<u8>,
    #[prost(bytes, tag = 2)]
    value: Vec<u8>,
}

#[derive(prost::Message)]
struct StatusResponse {
    #[prost(message, tag = 1)]
    header: Option<ResponseHeader>,
    #[prost(uint64, tag = 4)]
    leader: u64,
}

#[derive(prost::Message)]
struct ResponseHeader {
    #[prost(uint64, tag = 2)]
    member_id: u64,
}
