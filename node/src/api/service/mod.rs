//! The API's gRPC services.

mod app;
mod authority;
mod certificates;
mod cluster;
mod console;
mod defaults;
mod domains;
mod event;
mod excerpts;
mod logs;
mod lost;
mod migrations;
mod node;
mod one_off;
mod operator;
mod per_caller;
mod placement;
mod plan;
mod quarantine;
mod queries;
mod raw_run;
mod release;
mod release_limits;
mod risks;
mod rollout;
mod schedule;
mod session;
mod usage;
mod verdicts;
mod webhook;

use super::context::ApiContext;
use per_caller::per_caller;
use relupd_proto::api::v1;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::service::Routes;
use v1::app_service_server::AppServiceServer;
use v1::audit_service_server::AuditServiceServer;
use v1::authority_service_server::AuthorityServiceServer;
use v1::cluster_service_server::ClusterServiceServer;
use v1::console_service_server::ConsoleServiceServer;
use v1::event_service_server::EventServiceServer;
use v1::node_service_server::NodeServiceServer;
use v1::operator_service_server::OperatorServiceServer;
use v1::plan_service_server::PlanServiceServer;
use v1::quarantine_service_server::QuarantineServiceServer;
use v1::release_service_server::ReleaseServiceServer;
use v1::rollout_service_server::RolloutServiceServer;
use v1::schedule_service_server::ScheduleServiceServer;
use v1::upgrade_service_server::UpgradeServiceServer;
use v1::usage_service_server::UsageServiceServer;
use v1::webhook_service_server::WebhookServiceServer;

/// Fits the manifest of a large release: 50,000 files at about 300 bytes each.
const MAX_MANIFEST_MESSAGE: usize = 16 << 20;

/// Fits a backup: the state of a 1,000-node cluster is 2 MB.
const MAX_BACKUP_MESSAGE: usize = 64 << 20;

/// Kept small, because the message is read before its sender is authorized.
const MAX_UNTRUSTED_MESSAGE: usize = 2 << 20;

pub(crate) fn routes(context: &ApiContext) -> Routes {
    let uploads = release::upload_permits();
    let releases = move |context| {
        ReleaseServiceServer::new(release::ReleaseApi { context, uploads: uploads.clone() })
            .accept_compressed(Gzip)
            .send_compressed(Gzip)
            .max_decoding_message_size(MAX_MANIFEST_MESSAGE)
    };
    let clusters = |context| {
        ClusterServiceServer::new(cluster::ClusterApi(context)).max_decoding_message_size(MAX_BACKUP_MESSAGE)
    };
    let consoles = |context| ConsoleServiceServer::new(console::ConsoleApi(context, session::Scope::Cluster));
    Routes::new(per_caller(context, clusters))
        .add_service(per_caller(context, |api| NodeServiceServer::new(node::NodeApi(api))))
        .add_service(per_caller(context, |api| OperatorServiceServer::new(operator::OperatorApi(api))))
        .add_service(per_caller(context, |api| AuthorityServiceServer::new(authority::AuthorityApi(api))))
        .add_service(per_caller(context, |api| AppServiceServer::new(app::AppApi(api))))
        .add_service(per_caller(context, |api| PlanServiceServer::new(plan::PlanApi(api))))
        .add_service(per_caller(context, |api| RolloutServiceServer::new(rollout::RolloutApi(api))))
        .add_service(per_caller(context, |api| ScheduleServiceServer::new(schedule::ScheduleApi(api))))
        .add_service(per_caller(context, |api| QuarantineServiceServer::new(quarantine::QuarantineApi(api))))
        .add_service(per_caller(context, |api| EventServiceServer::new(event::EventApi(api))))
        .add_service(per_caller(context, |api| UpgradeServiceServer::new(node::UpgradeApi(api))))
        .add_service(per_caller(context, |api| WebhookServiceServer::new(webhook::WebhookApi(api))))
        .add_service(per_caller(context, |api| UsageServiceServer::new(usage::UsageApi(api))))
        .add_service(per_caller(context, |api| AuditServiceServer::new(queries::AuditApi(api))))
        .add_service(per_caller(context, releases))
        .add_service(per_caller(context, consoles))
}

/// The routes for the socket that every local user can connect to.
pub(crate) fn console_routes(context: &ApiContext) -> Routes {
    Routes::new(
        ConsoleServiceServer::new(console::ConsoleApi(context.clone(), session::Scope::Host))
            .max_decoding_message_size(MAX_UNTRUSTED_MESSAGE),
    )
}
