//! Answers operators' queries about an app on this host.

use super::context::HostContext;
use super::{domain_list, one_off, own_port};
use crate::query::{AppHost, AppQuery, HostError};
use async_trait::async_trait;
use futures::future::join_all;
use relupd_core::gates::{Known, Signature};
use relupd_core::ids::AppName;
use relupd_core::spec::DriverKind;
use relupd_core::state::app::App;
use relupd_core::{causes, chain, message};
use relupd_host::service::logs;
use relupd_otp::audit;
use relupd_otp::launcher::dumps::CrashDump;
use relupd_otp::queries::app_vm::Connections;
use relupd_otp::queries::dumps;
use relupd_proto::api::v1;
use relupd_proto::peer::v1::AppAnswer;
use relupd_sys::clock::wall;
use std::net::SocketAddr;
use tokio::task::spawn_blocking;

#[async_trait]
impl AppHost for HostContext {
    async fn answer(&self, app: &AppName, query: AppQuery) -> Result<AppAnswer, HostError> {
        let node = self.node_settings();
        let state = node.cluster.state();
        let spec = &state.app(app)?.spec;
        let monitor = || self.monitor(app).ok_or("the app is not open");
        let mut answer = AppAnswer::default();
        match query {
            AppQuery::Log(asked) => {
                answer.log = Some(logs::read(&node.node.state_dir, spec, asked.lines, &asked.after).await?);
            }
            AppQuery::LogSearch(asked) => {
                answer.log = Some(logs::search(&node.node.state_dir, spec, asked).await?);
            }
            AppQuery::RequestSearch(asked) => {
                answer.log = Some(logs::search_requests(&node.node.state_dir, app, asked).await?);
            }
            AppQuery::Peers(_) => {
                let (vm, cluster) = (self.vm(app)?, state.app(app)?.cluster.as_ref());
                let port = cluster.map(|cluster| cluster.port + vm.slot().of(&[0, 1]));
                let (connections, address) = (vm.connections().await?, vm.tls_address().await?);
                answer.peer = Some(peer(connections, address.zip(port).map(SocketAddr::from)));
            }
            AppQuery::Audit(_) => return self.audit(Some(app)).await,
            AppQuery::Access(_) => return Err("access records belong to a node, not to an app".into()),
            AppQuery::Variables(_) => self.report_variables(app).await,
            AppQuery::Certificates(domains) => self.proxy().check_certificates(&domains.names)?,
            AppQuery::SiteAccess(_) => {
                // With an outdated state, this host would confirm the earlier rules.
                let caught_up = node.cluster.read_barrier().await;
                caught_up.map_err(|_| message!("it has not caught up with the cluster"))?;
                self.proxy().check_access(node.cluster.state().app(app)?, node.cluster.me())?;
            }
            AppQuery::StartWithoutLease(_) => self.start_without_lease(app).await?,
            AppQuery::OwnPorts(_) => {
                answer.has_open_port = own_port::is_open(state.app(app)?, node.cluster.me())?
            }
            AppQuery::ListedDomains(_) => {
                let address =
                    self.proxy().address_of(app).await.ok_or("the instance is not behind the proxy")?;
                let proxy = state.app(app)?.proxy().ok_or("the spec has no `[proxy]`")?;
                answer.listed_domains = domain_list::fetch(address, proxy).await?;
            }
            AppQuery::DnsCommand(asked) => {
                answer.run = Some(Box::pin(one_off::start_dns_command(self, app, asked)).await?)
            }
            AppQuery::Uid(_) => answer.uid = Some(self.vm(app)?.uid()),
            AppQuery::Console(asked) => {
                let step = asked.step.ok_or(message!(
                    "unsupported console request"; hint: "upgrade the daemon"
                ))?;
                answer.console = Some(self.vm(app)?.console(asked.handle, step).await?);
            }
            AppQuery::Run(asked) => answer.run = Some(Box::pin(one_off::answer(self, app, asked)).await?),
            AppQuery::RawRun(asked) => {
                answer.run = Some(Box::pin(one_off::answer_raw(self, app, asked)).await?)
            }
            AppQuery::Verdict(changes) => {
                let changes = serde_json::from_slice(&changes).map_err(|error| causes(&error))?;
                answer.data = to_json(&self.verdict(app, &changes).await?)?;
            }
            AppQuery::Errors(_) => {
                self.vm(app)?;
                let (history, problem) = monitor()?.history().await;
                answer.errors = history.current(wall()).map(app_error).collect();
                answer.no_collector = problem.unwrap_or_default();
            }
            AppQuery::Samples(_) => answer.samples = monitor()?.samples().await,
            AppQuery::Usage(_) => answer.usage = Some(monitor()?.usage().await?),
            AppQuery::RecentResponses(_) => answer.data = to_json(&self.meter().lock().await.recent(app))?,
            AppQuery::Minutes(_) => {
                let minutes = self.meter().lock().await.minutes(app);
                answer.data = to_json(&minutes)?;
            }
            AppQuery::FailedRequests(_) => answer.failed_requests = self.meter().lock().await.failures(app),
            AppQuery::Window(_) => {
                answer.verdict = crate::window::closed(&spec.upgrade.window, wall()).unwrap_or_default()
            }
            AppQuery::Baseline(_) => {
                let baseline = monitor()?.baseline().await;
                answer.data = baseline.map(|baseline| baseline.encode()).unwrap_or_default();
            }
            AppQuery::Dumps(_) => {
                let dump =
                    |CrashDump { name, size, slogan }| v1::Dump { name, size, slogan, ..Default::default() };
                answer.dumps = dumps::list(&self.job_host(app)?).await?.into_iter().map(dump).collect();
            }
            AppQuery::Dump(asked) => {
                answer.data = dumps::read_part(&self.job_host(app)?, &asked.name, asked.from).await?
            }
        }
        Ok(answer)
    }

    async fn audit(&self, only: Option<&AppName>) -> Result<AppAnswer, HostError> {
        let node = self.node_settings();
        let state = node.cluster.state();
        let own = state.present(node.cluster.me())?;
        let has_vm =
            |app: &&App| app.instances.contains_key(&own.id) && app.spec.driver == DriverKind::Erlang;
        let apps = state
            .apps
            .values()
            .filter(has_vm)
            .map(App::name)
            .filter(|app| only.is_none_or(|only| only == *app));
        let inspect = |app: AppName| async move {
            let facts = async {
                let facts = self.vm(&app)?.facts().await?.ok_or("the app is not running")?;
                self.inspect_firewall(&app).await?;
                Ok::<_, HostError>(facts)
            }
            .await;
            (app, facts.map_err(|error| chain(&*error)))
        };
        let apps: Vec<AppName> = apps.cloned().collect();
        let vms = join_all(apps.into_iter().map(inspect)).await;
        let address = own.address.ip();
        let audit = spawn_blocking(move || audit::report::of_host(address, &vms)).await;
        let audit = audit.map_err(|error| causes(&error))?.map_err(|error| causes(&error))?;
        Ok(AppAnswer { audit: Some(audit), ..AppAnswer::default() })
    }
}

fn to_json(value: &impl serde::Serialize) -> Result<Vec<u8>, HostError> {
    Ok(serde_json::to_vec(value).map_err(|error| causes(&error))?)
}

fn app_error((signature, Known { count, first, last, .. }): (&Signature, &Known)) -> v1::AppError {
    v1::AppError {
        kind: signature.kind.clone(),
        frames: signature.functions().map(ToString::to_string).collect(),
        origin: signature.origin.as_ref().map(ToString::to_string).unwrap_or_default(),
        count: *count,
        first_version: first.1.to_string(),
        first_at: Some(relupd_proto::time(first.0)),
        last_version: last.1.to_string(),
        last_at: Some(relupd_proto::time(last.0)),
        node_names: Vec::new(),
    }
}

fn peer(
    Connections { name, peers, reconnects, until, .. }: Connections,
    address: Option<SocketAddr>,
) -> v1::AppPeer {
    let seen =
        |by_tls| peers.iter().filter(|(_, is_tls)| *is_tls == by_tls).map(|(name, _)| name.clone()).collect();
    v1::AppPeer {
        name: name.unwrap_or_default(),
        address: address.map(|address| address.to_string()).unwrap_or_default(),
        certificate_until: until.map(relupd_proto::time),
        sees_by_tls: seen(true),
        reconnects: reconnects.into_iter().collect(),
        sees_without_tls: seen(false),
        ..Default::default()
    }
}
