//! Deploys by each method while all clients visit the app over HTTPS.

use crate::artifacts::Samples;
use crate::cluster::APP;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::scenes::proxy::app::{self, BASE, HOT, PATIENCE, RESTARTED};
use crate::hosts::scenes::proxy::client::DOMAIN;
use crate::hosts::scenes::proxy::load::{Load, LoadProfile};
use crate::hosts::scenes::proxy::steps::{self, Method};
use crate::hosts::scenes::proxy::tls::Trust;
use crate::limit::WaitLimit;
use crate::report::{Figure, Show};
use crate::wait;
use std::fs;
use std::time::Duration;

const DEPLOYS: [(&str, Method); 3] = [(HOT, Method::Hot), (RESTARTED, Method::Overlap), (BASE, Method::Hold)];

/// The low rate leaves processor time for the browser.
const LIGHT_LOAD: LoadProfile = LoadProfile { rate: 30, upload_sizes: [200, 100_000, 3_000_000] };

/// A request may wait for a hold, in which one VM stops and the next one boots.
const SLOWEST_REQUEST: WaitLimit = WaitLimit::new(Duration::from_secs(8), 16);

/// The load client sends more than this during the bakes alone.
const MIN_REQUESTS: u64 = 50;

/// The proxy serves the app over plain HTTP afterwards.
pub(super) async fn install(hosts: &ContainerHosts, samples: &Samples) -> anyhow::Result<()> {
    app::install_behind_proxy(hosts, samples, &[BASE, HOT, RESTARTED]).await
}

pub(super) async fn under_load(hosts: &ContainerHosts, show: Show) -> anyhow::Result<Vec<Figure>> {
    let trust = serve_https(hosts).await?;
    let load = Load::start_with(LIGHT_LOAD, hosts, Some(&trust), show).await?;
    for (version, method) in DEPLOYS {
        let phase = format!("the deploy of {version} ({method:?})");
        load.tally().await.phase.clone_from(&phase);
        let restart = if method == Method::Hold { "stop" } else { "overlap" };
        hosts.apply(&app::spec(restart, &app::alias(0))).await?;
        let rollout = hosts.ctl(0)?.roll(APP, version).await?;
        steps::expect(&rollout, method, "completed")?;
        show.confirmed(&format!("{phase} has completed under load"));
    }
    Ok(load.stop("realistic", MIN_REQUESTS, SLOWEST_REQUEST).await?.requests)
}

/// Browsers use HTTP/2 only over TLS.
async fn serve_https(hosts: &ContainerHosts) -> anyhow::Result<Trust> {
    let signed = rcgen::generate_simple_self_signed([DOMAIN.to_owned()])?;
    let file = hosts.directory().join("certificate.pem");
    fs::write(&file, signed.cert.pem() + &signed.signing_key.serialize_pem())?;
    hosts.ctl(0)?.run(&["app", "certificate", "set", APP, "--certificate", &file.to_string_lossy()]).await?;
    let trust = Trust::new(&signed.cert.pem())?;
    for host in hosts.all() {
        let is_served = async || trust.certificate(host.public_address(), DOMAIN).await.map(Some);
        wait::until(&format!("{} serves HTTPS", host.name()), PATIENCE, is_served).await?;
    }
    Ok(trust)
}
