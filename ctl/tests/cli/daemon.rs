//! A mock daemon that returns canned responses, and helpers that run relupctl against it.

use assert_cmd::Command;
use assert_cmd::assert::Assert;
use relupd_proto::api::v1;
use relupd_proto::api::v1::app_service_server::{AppService, AppServiceServer};
use relupd_proto::api::v1::cluster_service_server::{ClusterService, ClusterServiceServer};
use relupd_proto::api::v1::event_service_server::{EventService, EventServiceServer};
use relupd_proto::api::v1::node_service_server::{NodeService, NodeServiceServer};
use relupd_proto::api::v1::operator_service_server::{OperatorService, OperatorServiceServer};
use relupd_proto::api::v1::plan_service_server::{PlanService, PlanServiceServer};
use relupd_proto::api::v1::quarantine_service_server::{QuarantineService, QuarantineServiceServer};
use relupd_proto::api::v1::release_service_server::{ReleaseService, ReleaseServiceServer};
use relupd_proto::api::v1::rollout_service_server::{RolloutService, RolloutServiceServer};
use relupd_proto::api::v1::upgrade_service_server::{UpgradeService, UpgradeServiceServer};
use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, mpsc};
use tempfile::TempDir;
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Response, Status, Streaming};

const SOCKET: &str = "relupd.sock";

type Changes = Pin<Box<dyn Stream<Item = Result<v1::WatchRolloutResponse, Status>> + Send>>;
type Logs = Pin<Box<dyn Stream<Item = Result<v1::FollowLogsResponse, Status>> + Send>>;
type Events = Pin<Box<dyn Stream<Item = Result<v1::ListEventsResponse, Status>> + Send>>;

/// One canned response per response type, regardless of the request. Other requests are rejected.
#[derive(Default)]
pub(crate) struct Prepared(HashMap<TypeId, Box<dyn Any + Send + Sync>>);

impl Prepared {
    /// Adds a response. For a stream, pass the `Vec` of its messages.
    pub(crate) fn with<T: Send + Sync + 'static>(mut self, answer: T) -> Self {
        self.0.insert(TypeId::of::<T>(), Box::new(answer));
        self
    }

    /// Starts the daemon.
    pub(crate) fn listen(self) -> Daemon {
        let directory = TempDir::new().unwrap();
        let listener = UnixListener::bind(directory.path().join(SOCKET)).unwrap();
        let (received, secrets) = mpsc::channel();
        let service = Service(Arc::new(self), received);
        let server = tonic::transport::Server::builder()
            .add_service(AppServiceServer::new(service.clone()))
            .add_service(ClusterServiceServer::new(service.clone()))
            .add_service(EventServiceServer::new(service.clone()))
            .add_service(NodeServiceServer::new(service.clone()))
            .add_service(OperatorServiceServer::new(service.clone()))
            .add_service(PlanServiceServer::new(service.clone()))
            .add_service(QuarantineServiceServer::new(service.clone()))
            .add_service(ReleaseServiceServer::new(service.clone()))
            .add_service(RolloutServiceServer::new(service.clone()))
            .add_service(UpgradeServiceServer::new(service));
        tokio::spawn(server.serve_with_incoming(UnixListenerStream::new(listener)));
        Daemon { directory, secrets }
    }
}

pub(crate) struct Daemon {
    directory: TempDir,
    secrets: mpsc::Receiver<Vec<u8>>,
}

impl Daemon {
    /// The values of the secrets that have been set since the last call.
    pub(crate) fn secrets(&self) -> Vec<Vec<u8>> {
        self.secrets.try_iter().collect()
    }

    /// The directory in which relupctl runs.
    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub(crate) async fn run(&self, arguments: &[&str]) -> Assert {
        let mut command = relupctl();
        command.current_dir(self.directory()).env("RELUPCTL_SOCKET", SOCKET).args(arguments);
        tokio::task::spawn_blocking(move || command.assert()).await.unwrap()
    }
}

/// relupctl, isolated from the contexts, socket and terminal of the user who runs the tests.
pub(crate) fn relupctl() -> Command {
    let mut command = Command::cargo_bin("relupctl").unwrap();
    command.env_clear().env("HOME", "/nonexistent");
    command
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

#[derive(Clone)]
struct Service(Arc<Prepared>, mpsc::Sender<Vec<u8>>);

impl Service {
    fn prepared<T: Clone + 'static>(&self) -> Result<T, Status> {
        let answer = self.0.0.get(&TypeId::of::<T>()).and_then(|answer| answer.downcast_ref::<T>());
        answer.cloned().ok_or_else(|| {
            let mut status = Status::failed_precondition("plan p1 is stale; hint: create the plan again");
            status.metadata_mut().insert("relupd-code", "rejected".parse().unwrap());
            status
        })
    }

    fn logs(&self) -> Result<Response<Logs>, Status> {
        let parts: Vec<v1::FollowLogsResponse> = self.prepared()?;
        Ok(Response::new(Box::pin(tokio_stream::iter(parts.into_iter().map(Ok)))))
    }
}

/// Implements a service with the canned responses, plus any items that follow.
macro_rules! service {
    ($service:ident { $($name:ident($request:ident) -> $response:ident,)* } $($more:tt)*) => {
        impl $service for Service {
            $(async fn $name(&self, _: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                self.prepared().map(Response::new)
            })*

            $($more)*
        }
    };
}

service! { AppService {
    apply_app(ApplyAppRequest) -> ApplyAppResponse,
    list_apps(ListAppsRequest) -> ListAppsResponse,
    get_app(GetAppRequest) -> GetAppResponse,
    list_secrets(ListSecretsRequest) -> ListSecretsResponse,
    remove_secret(RemoveSecretRequest) -> RemoveSecretResponse,
    start_app(StartAppRequest) -> StartAppResponse,
    stop_app(StopAppRequest) -> StopAppResponse,
    diff_app(DiffAppRequest) -> DiffAppResponse,
    set_freeze(SetFreezeRequest) -> SetFreezeResponse,
    set_maintenance(SetMaintenanceRequest) -> SetMaintenanceResponse,
    set_certificate(SetCertificateRequest) -> SetCertificateResponse,
    remove_certificate(RemoveCertificateRequest) -> RemoveCertificateResponse,
    renew_certificates(RenewCertificatesRequest) -> RenewCertificatesResponse,
    check_certificates(CheckCertificatesRequest) -> CheckCertificatesResponse,
    list_domains(ListDomainsRequest) -> ListDomainsResponse,
    drop_domains(DropDomainsRequest) -> DropDomainsResponse,
    compare_migrations(CompareMigrationsRequest) -> CompareMigrationsResponse,
    list_samples(ListSamplesRequest) -> ListSamplesResponse,
    remove_app(RemoveAppRequest) -> RemoveAppResponse,
    list_peers(ListPeersRequest) -> ListPeersResponse,
    list_errors(ListErrorsRequest) -> ListErrorsResponse,
    list_dumps(ListDumpsRequest) -> ListDumpsResponse,
    read_dump(ReadDumpRequest) -> ReadDumpResponse,
}
    async fn set_secret(
        &self,
        request: Request<v1::SetSecretRequest>,
    ) -> Result<Response<v1::SetSecretResponse>, Status> {
        self.1.send(request.into_inner().value).unwrap();
        self.prepared().map(Response::new)
    }

    type FollowLogsStream = Logs;

    async fn follow_logs(
        &self,
        _: Request<v1::FollowLogsRequest>,
    ) -> Result<Response<Self::FollowLogsStream>, Status> {
        self.logs()
    }

    type SearchRequestsStream = Logs;

    async fn search_requests(&self, _: Request<v1::SearchLogsRequest>) -> Result<Response<Logs>, Status> {
        self.logs()
    }

    type SearchLogsStream = Logs;

    async fn search_logs(&self, _: Request<v1::SearchLogsRequest>) -> Result<Response<Logs>, Status> {
        self.logs()
    }
}

service! { ClusterService {
    get_status(GetStatusRequest) -> GetStatusResponse,
    init_cluster(InitClusterRequest) -> InitClusterResponse,
    join_cluster(JoinClusterRequest) -> JoinClusterResponse,
    find_node(FindNodeRequest) -> FindNodeResponse,
    create_token(CreateTokenRequest) -> CreateTokenResponse,
    remove_node(RemoveNodeRequest) -> RemoveNodeResponse,
    recover_cluster(RecoverClusterRequest) -> RecoverClusterResponse,
    backup_cluster(BackupClusterRequest) -> BackupClusterResponse,
    restore_cluster(RestoreClusterRequest) -> RestoreClusterResponse,
    raise_format(RaiseFormatRequest) -> RaiseFormatResponse,
}}

service! { NodeService {
    list_nodes(ListNodesRequest) -> ListNodesResponse,
    get_node(GetNodeRequest) -> GetNodeResponse,
    repair_node(RepairNodeRequest) -> RepairNodeResponse,
    rename_node(RenameNodeRequest) -> RenameNodeResponse,
    set_node_labels(SetNodeLabelsRequest) -> SetNodeLabelsResponse,
    set_host_addresses(SetHostAddressesRequest) -> SetHostAddressesResponse,
    drain_node(DrainNodeRequest) -> DrainNodeResponse,
    undrain_node(UndrainNodeRequest) -> UndrainNodeResponse,
}}

service! { OperatorService {
    add_operator(AddOperatorRequest) -> AddOperatorResponse,
    list_operators(ListOperatorsRequest) -> ListOperatorsResponse,
    get_caller(GetCallerRequest) -> GetCallerResponse,
    replace_operator_key(ReplaceOperatorKeyRequest) -> AddOperatorResponse,
    revoke_operator(RevokeOperatorRequest) -> RevokeOperatorResponse,
    set_console_right(SetConsoleRightRequest) -> SetConsoleRightResponse,
}}

service! { PlanService {
    create_plan(CreatePlanRequest) -> CreatePlanResponse,
    get_plan(GetPlanRequest) -> GetPlanResponse,
}}

service! { QuarantineService {
    list_quarantines(ListQuarantinesRequest) -> ListQuarantinesResponse,
    lift_quarantine(LiftQuarantineRequest) -> LiftQuarantineResponse,
}}

service! { UpgradeService {
    get_upgrade(GetUpgradeRequest) -> GetUpgradeResponse,
    upgrade_node(UpgradeNodeRequest) -> UpgradeNodeResponse,
    hand_over(HandOverRequest) -> HandOverResponse,
}}

service! { ReleaseService {
    check_manifest(CheckManifestRequest) -> CheckManifestResponse,
    commit_push(CommitPushRequest) -> CommitPushResponse,
    list_releases(ListReleasesRequest) -> ListReleasesResponse,
    get_release(GetReleaseRequest) -> GetReleaseResponse,
    describe_release(DescribeReleaseRequest) -> DescribeReleaseResponse,
    diff_releases(DiffReleasesRequest) -> DiffReleasesResponse,
    make_relup(MakeRelupRequest) -> MakeRelupResponse,
    derive_relup(DeriveRelupRequest) -> DeriveRelupResponse,
    get_manifest(GetManifestRequest) -> GetManifestResponse,
    read_file(ReadFileRequest) -> ReadFileResponse,
    remove_release(RemoveReleaseRequest) -> RemoveReleaseResponse,
}
    async fn upload_files(
        &self,
        _: Request<Streaming<v1::UploadFilesRequest>>,
    ) -> Result<Response<v1::UploadFilesResponse>, Status> {
        self.prepared().map(Response::new)
    }
}

service! { RolloutService {
    start_rollout(StartRolloutRequest) -> StartRolloutResponse,
    explain_rollout(ExplainRolloutRequest) -> ExplainRolloutResponse,
    pause_rollout(PauseRolloutRequest) -> PauseRolloutResponse,
    settle_task(SettleTaskRequest) -> SettleTaskResponse,
    resume_rollout(ResumeRolloutRequest) -> ResumeRolloutResponse,
    promote_rollout(PromoteRolloutRequest) -> PromoteRolloutResponse,
    abort_rollout(AbortRolloutRequest) -> AbortRolloutResponse,
    list_rollouts(ListRolloutsRequest) -> ListRolloutsResponse,
    get_rollout(GetRolloutRequest) -> GetRolloutResponse,
}
    type WatchRolloutStream = Changes;

    /// Stays open after the last change, like a real daemon that waits for the next one.
    async fn watch_rollout(
        &self,
        _: Request<v1::WatchRolloutRequest>,
    ) -> Result<Response<Self::WatchRolloutStream>, Status> {
        let changes: Vec<v1::WatchRolloutResponse> = self.prepared()?;
        let changes = tokio_stream::iter(changes.into_iter().map(Ok)).chain(tokio_stream::pending());
        Ok(Response::new(Box::pin(changes)))
    }
}

service! { EventService {
    list_access(ListAccessRequest) -> ListAccessResponse,
}
    type ListEventsStream = Events;

    async fn list_events(
        &self,
        _: Request<v1::ListEventsRequest>,
    ) -> Result<Response<Self::ListEventsStream>, Status> {
        let events: Vec<v1::ListEventsResponse> = self.prepared()?;
        Ok(Response::new(Box::pin(tokio_stream::iter(events.into_iter().map(Ok)))))
    }
}
