//! The API's gRPC services.

mod app;
mod authority;
mod certificates;
mod cluster;
mod console;
mod event;
mod excerpts;
mod logs;
mod lost;
mod migrations;
mod node;
mod one_off;
mod operator;
mod plan;
mod quarantine;
mod queries;
mod raw_run;
mod release;
mod rollout;
mod session;
mod usage;
mod verdicts;
mod webhook;

use super::context::ApiContext;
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
    let releases = ReleaseServiceServer::new(release::ReleaseApi::new(context.clone()))
        .accept_compressed(Gzip)
        .send_compressed(Gzip);
    let clusters = ClusterServiceServer::new(cluster::ClusterApi(context.clone()));
    Routes::new(clusters.max_decoding_message_size(MAX_BACKUP_MESSAGE))
        .add_service(NodeServiceServer::new(node::NodeApi(context.clone())))
        .add_service(OperatorServiceServer::new(operator::OperatorApi(context.clone())))
        .add_service(AuthorityServiceServer::new(authority::AuthorityApi(context.clone())))
        .add_service(releases.max_decoding_message_size(MAX_MANIFEST_MESSAGE))
        .add_service(AppServiceServer::new(app::AppApi(context.clone())))
        .add_service(PlanServiceServer::new(plan::PlanApi(context.clone())))
        .add_service(RolloutServiceServer::new(rollout::RolloutApi(context.clone())))
        .add_service(QuarantineServiceServer::new(quarantine::QuarantineApi(context.clone())))
        .add_service(EventServiceServer::new(event::EventApi(context.clone())))
        .add_service(UpgradeServiceServer::new(node::UpgradeApi(context.clone())))
        .add_service(WebhookServiceServer::new(webhook::WebhookApi(context.clone())))
        .add_service(UsageServiceServer::new(usage::UsageApi(context.clone())))
        .add_service(AuditServiceServer::new(queries::AuditApi(context.clone())))
        .add_service(ConsoleServiceServer::new(console::ConsoleApi(context.clone(), session::Scope::Cluster)))
}

/// The routes for the socket that every local user can connect to.
pub(crate) fn console_routes(context: &ApiContext) -> Routes {
    Routes::new(
        ConsoleServiceServer::new(console::ConsoleApi(context.clone(), session::Scope::Host))
            .max_decoding_message_size(MAX_UNTRUSTED_MESSAGE),
    )
}
