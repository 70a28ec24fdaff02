//! Measures round trips and upload rates to the first host's proxy, from a client, a laptop and another host.

use crate::hosts::rig::{ContainerHosts, network};
use crate::hosts::scenes::proxy::app;
use crate::hosts::scenes::proxy::client::DOMAIN;
use crate::hosts::scenes::setup::laptop::Laptop;
use crate::report::Figure;
use anyhow::{Context as _, ensure};
use std::fs;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::path::PathBuf;
use tempfile::NamedTempFile;
use tokio::process::Command;

const LAPTOP: u8 = 100;

/// A busy machine only adds time, so the fastest of these handshakes is the link's own round trip.
const HANDSHAKES: usize = 8;
const TOLERANCE_MS: f64 = 20.0;

/// Long enough that the handshake and slow start matter little.
const LAPTOP_UPLOAD_SECONDS: usize = 5;
const CLIENT_UPLOAD_BYTES: usize = 20_000_000;

pub(super) async fn measure(hosts: &ContainerHosts) -> anyhow::Result<Vec<Figure>> {
    let round_trip = hosts.conditions().round_trip.context("this scene needs a round trip")?;
    let uplink_kbit = hosts.conditions().uplink_kbit.context("this scene needs a limited uplink")?;

    let machine = Laptop::boot(hosts, LAPTOP).await?;
    // Only the scenes that use ssh move the hosts into the laptop's usual subnet.
    machine
        .checkout
        .shell(&format!("ip address add {}/24 dev eth0", network::public_address(LAPTOP)))
        .await?;
    let pid = machine.checkout.machine.context("the laptop has no network of its own")?;

    let target = hosts.all()[0].public_address();
    let client = MeasuredLink { namespace: "/proc/self/ns/net".into(), target };
    let laptop = MeasuredLink { namespace: format!("/proc/{pid}/ns/net").into(), target };
    let peer = MeasuredLink { namespace: hosts.all()[1].path("/proc/1/ns/net")?, target };

    let delay = round_trip.as_secs_f64() * 1000.0;
    let limit = f64::from(uplink_kbit);
    let laptop_bytes = usize::try_from(uplink_kbit)? * 1000 / 8 * LAPTOP_UPLOAD_SECONDS;
    let laptop_rate = laptop.upload_kbit(laptop_bytes).await?;
    let client_rate = client.upload_kbit(CLIENT_UPLOAD_BYTES).await?;
    Ok(vec![
        within("client_round_trip_ms", client.round_trip_ms().await?, "ms", delay..delay + TOLERANCE_MS)?,
        within("laptop_round_trip_ms", laptop.round_trip_ms().await?, "ms", delay..delay + TOLERANCE_MS)?,
        within("host_round_trip_ms", peer.round_trip_ms().await?, "ms", 0.0..TOLERANCE_MS)?,
        within("laptop_upload_kbit", laptop_rate, "kbit/s", limit / 2.0..limit)?,
        within("client_upload_kbit", client_rate, "kbit/s", limit..f64::INFINITY)?,
    ])
}

/// A figure's own bound on a time applies only with `--measure`, but an option without effect must always fail.
fn within(name: &str, value: f64, unit: &str, expected: Range<f64>) -> anyhow::Result<Figure> {
    ensure!(expected.contains(&value), "{name} is {value:.1}, but the options require {expected:?}");
    Ok(Figure::measured(name, value, unit))
}

struct MeasuredLink {
    /// The network namespace that requests come from.
    namespace: PathBuf,
    target: Ipv4Addr,
}

impl MeasuredLink {
    /// The kernel completes a TCP handshake, so only a delay of the packets themselves can lengthen it.
    async fn round_trip_ms(&self) -> anyhow::Result<f64> {
        let mut fastest = f64::INFINITY;
        for _ in 0..HANDSHAKES {
            let seconds = self.curl("/hello", &["--write-out", "%{time_connect}"]).await?;
            fastest = fastest.min(seconds);
        }
        Ok(fastest * 1000.0)
    }

    async fn upload_kbit(&self, bytes: usize) -> anyhow::Result<f64> {
        let body = vec![0; bytes];
        let file = NamedTempFile::new()?;
        fs::write(&file, &body)?;
        let checksum = format!("x-checksum: {}", app::checksum(&body));
        let data = format!("@{}", file.path().display());
        let arguments = ["--header", &checksum, "--data-binary", &data, "--write-out", "%{time_total}"];
        let seconds = self.curl("/upload", &arguments).await?;
        Ok(bytes as f64 * 8.0 / 1000.0 / seconds)
    }

    /// Returns the number that `--write-out` prints.
    async fn curl(&self, path: &str, arguments: &[&str]) -> anyhow::Result<f64> {
        let url = format!("http://{}{path}", self.target);
        let output = Command::new("nsenter")
            .arg(format!("--net={}", self.namespace.display()))
            .args(["curl", "--disable", "--noproxy", "*", "--silent", "--show-error", "--fail"])
            .args(["--max-time", "60", "--output", "/dev/null", "--header", &format!("host: {DOMAIN}")])
            .args(arguments)
            .arg(&url)
            .kill_on_drop(true)
            .output()
            .await?;
        ensure!(output.status.success(), "cannot request {url}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).parse().context("curl did not print a time")
    }
}
