//! What each request is about.

use super::key::LimitedKey;
use crate::api::error::Denied;
use relupd_proto::api::v1;
use tonic::Streaming;

pub(crate) enum Scope<'a> {
    App(&'a str),
    /// A list, or a plan, rollout or release. The service looks it up in the state that the key can see.
    Visible,
    /// Limited keys are refused. The text completes "it cannot".
    Cluster(&'static str),
}

/// `ApiContext::admit` takes only requests that have this trait.
pub(crate) trait Scoped {
    fn scope(&self) -> Scope<'_>;
}

impl LimitedKey<'_> {
    pub(crate) fn admit(self, scope: &Scope<'_>) -> Result<(), Denied> {
        match scope {
            Scope::App(app) => self.expect_app(app),
            Scope::Visible => Ok(()),
            Scope::Cluster(what) => Err(self.refusal(*what)),
        }
    }
}

/// Implements the trait for several requests, with one expression.
macro_rules! scope {
    (|$request:pat_param| $scope:expr, for $($name:ident),+ $(,)?) => {$(
        impl Scoped for v1::$name {
            fn scope(&self) -> Scope<'_> {
                let $request = self;
                $scope
            }
        }
    )+};
}

scope!(|request| Scope::App(&request.name), for GetAppRequest, StartAppRequest, StopAppRequest, DiffAppRequest);

scope!(|request| Scope::App(&request.app), for
    CreatePlanRequest, SetFreezeRequest, SetMaintenanceRequest, CompareMigrationsRequest, CheckCertificatesRequest,
    SetSecretRequest, ListSecretsRequest, RemoveSecretRequest,
    FollowLogsRequest, ListErrorsRequest, ListDumpsRequest, ReadDumpRequest, ListPeersRequest, ListSamplesRequest,
    GetUsageHistoryRequest, ListFailedRequestsRequest, CheckSiteAccessRequest, CheckOwnPortsRequest,
    GetRunRequest, StartRunRequest,
);

scope!(|request| Scope::App(request.logs.as_ref().map_or("", |logs| &logs.app)), for SearchLogsRequest);

scope!(|request| one_or(&request.app, Scope::Visible), for
    GetUsageRequest, ListEventsRequest, ListRolloutsRequest, ListDomainsRequest, DropDomainsRequest,
    ListSchedulesRequest,
);

scope!(|request| one_or(&request.app, Scope::Cluster("repair all apps of a node")), for RepairNodeRequest);

scope!(|request| one_or(&request.app, Scope::Cluster("audit all apps")), for AuditRequest);

scope!(|_| Scope::Visible, for
    GetStatusRequest, GetCallerRequest, ListAppsRequest, ListNodesRequest, GetNodeRequest, ApplyAppRequest,
    GetPlanRequest, StartRolloutRequest, WatchRolloutRequest, ExplainRolloutRequest, GetRolloutRequest,
    PauseRolloutRequest, ResumeRolloutRequest, PromoteRolloutRequest, AbortRolloutRequest, SettleTaskRequest,
    ListReleasesRequest, GetReleaseRequest, DescribeReleaseRequest, DiffReleasesRequest, GetManifestRequest,
    ReadFileRequest, CheckManifestRequest, CommitPushRequest, DeriveRelupRequest,
    ListQuarantinesRequest, LiftQuarantineRequest,
);

// A certificate can name the domains of other apps, and all apps share the limits of the CA.
scope!(|_| Scope::Cluster("manage certificates"), for
    SetCertificateRequest, RemoveCertificateRequest, RenewCertificatesRequest,
);

scope!(|_| Scope::Cluster("remove apps"), for RemoveAppRequest);

scope!(|_| Scope::Cluster("change or remove releases"), for MakeRelupRequest, RemoveReleaseRequest);

scope!(|_| Scope::Cluster("inspect or manage the cluster"), for
    ListAccessRequest, CreateTokenRequest, RemoveNodeRequest, RaiseFormatRequest,
    RenameNodeRequest, SetNodeLabelsRequest, SetHostAddressesRequest, DrainNodeRequest, UndrainNodeRequest,
    GetUpgradeRequest, UpgradeNodeRequest, HandOverRequest,
    GetAuthorityRequest, RotateCaRequest, SkipOperatorsRequest,
    AddOperatorRequest, ReplaceOperatorKeyRequest, ListOperatorsRequest, RevokeOperatorRequest, SetConsoleRightRequest,
    SetWebhookRequest, ListWebhooksRequest, RemoveWebhookRequest, TestWebhookRequest,
);

/// Files change nothing until a release lists them.
impl Scoped for Streaming<v1::UploadFilesRequest> {
    fn scope(&self) -> Scope<'_> {
        Scope::Visible
    }
}

const fn one_or<'a>(app: &'a str, all: Scope<'a>) -> Scope<'a> {
    if app.is_empty() { all } else { Scope::App(app) }
}
