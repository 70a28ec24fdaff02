//! The scenes that `chaos hosts` can play, and their options.

use chaos_tests::hosts::rig::faults::HostFault;
use chaos_tests::hosts::scenes::incidents::Incident;
use chaos_tests::hosts::scenes::proxy::failover::FailoverCase;
use chaos_tests::hosts::scenes::setup::first_site::OwnProject;
use chaos_tests::hosts::scenes::upgrade::one_way::OneWay;
use clap::{Parser, Subcommand};
use std::path::PathBuf;

/// Separates the scenes that share their hosts.
pub(crate) const THEN: &str = "then";

/// A scene that continues on the cluster of the one before it, without its apps
#[derive(Debug, Parser)]
#[command(name = THEN, no_binary_name = true)]
pub(crate) struct NextScene {
    #[command(subcommand)]
    pub(crate) scene: Scene,
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Scene {
    /// List what this machine lacks for the tests: a module of tests and the reason on each line
    Check,
    /// Install relupd, form a cluster, roll an app hot, restart daemons and hosts
    Smoke {
        /// Also roll a host's own variables and an Elixir app, run hooks, crash an app, and drain a host
        #[arg(long)]
        full: bool,
    },
    /// Set up bare hosts over ssh from a laptop on their public network, and deploy from there and from CI; on five hosts
    Setup {
        /// Only set up, deploy and use the tunnel; on three hosts
        #[arg(long)]
        quick: bool,
    },
    /// Deploy from a laptop without Erlang, which builds on a host, with and without an image; on three hosts
    Builder {
        /// OTP of the hosts' and the image's Debian: 25, 27 or 29 [default: 25]
        #[arg(long)]
        otp: Option<u16>,
    },
    /// Install relupctl, take a server with ufw to HTTPS, add a teammate and two hosts, and restore a backup; on four hosts
    FirstSite(OwnProject),
    /// Replace, reinstall, move and add hosts again, rotate keys, and remove an app, with visitors; on four hosts
    Year(OwnProject),
    /// Run `init`, a deploy, a hot deploy and a rollback with the toolchain in `--elixir`; on three hosts
    Toolchain(OwnProject),
    /// Rotate the CA under load and through faults, replace it after a compromise, and outlive all certificates; on five hosts
    Rotation,
    /// Run both phases of the Ansible role, each of them twice
    Ansible,
    /// Recover from a lost quorum and a lost cluster, as documented; works with two hosts, too
    Recovery,
    /// Run a worker with `instances = 1` and a schedule through deploys and outages, before a witness; on three hosts
    Once,
    /// Deploy and roll back under load during incidents, using only what relupctl prints; on three hosts
    Incidents {
        /// Play only this incident; may be repeated
        #[arg(long)]
        incident: Vec<Incident>,
    },
    /// Upgrade relupd itself from a released version (--programs) to this one and back; also with a broken package, and
    /// with a power cut
    Upgrade {
        /// Directory of the relupd and relupctl to upgrade to
        #[arg(long, value_name = "DIRECTORY")]
        to: PathBuf,
        /// Upgrade from a release before the previous one, which has no way back
        #[arg(long, value_enum, value_name = "HOW")]
        one_way: Option<OneWay>,
    },
    /// Inject faults at each phase of rollouts, on each kind of host
    Chaos {
        /// Play the whole matrix
        #[arg(long)]
        full: bool,
        /// Play only this fault, and skip what is measured without faults; may be repeated
        #[arg(long)]
        fault: Vec<HostFault>,
        /// Continue the whole matrix where an earlier run of this build stopped, from the file next to --report
        #[arg(long, requires = "full", conflicts_with = "fault")]
        go_on: bool,
        /// Start no more cells after this many minutes
        #[arg(long)]
        minutes: Option<u64>,
        /// Play at most this many faults
        #[arg(long, value_name = "COUNT", conflicts_with_all = ["full", "fault"])]
        cells: Option<usize>,
        /// Seed that picks the faults, with their phases and hosts [default: another one each time]
        #[arg(long, conflicts_with = "full")]
        seed: Option<u32>,
    },
    /// Give hosts other addresses: the leader, voters, learners, then all of them at once
    Moves,
    /// Take Erlang clusters from plain distribution to TLS, through faults, and try to get in; on three hosts
    Distribution {
        /// OTP of the Debian that builds and runs the apps: 25, 27 or 29 [default: built with this machine's]
        #[arg(long)]
        otp: Option<u16>,
        /// Give the cluster IPv6 addresses
        #[arg(long)]
        ipv6: bool,
    },
    /// Restart without a gap, under load: by a passed socket and by a redirect
    Overlap {
        /// Requests to send during the rollouts; 0 plays everything once, and measures no latency
        #[arg(long, default_value_t = 100_000)]
        requests: u64,
    },
    /// Restart, roll back and reload behind the proxy, under load; on three hosts
    Proxy {
        /// Requests to send during the rollouts; 0 plays every step once
        #[arg(long, default_value_t = 100_000)]
        requests: u64,
    },
    /// Compare the proxy's throughput with that of a minimal HAProxy
    Throughput,
    /// Get certificates from pebble, and serve an operator's own; on three hosts
    Https {
        /// Also break the CA, the leader and the whole cluster, and renew under load
        #[arg(long)]
        full: bool,
    },
    /// Serve five apps at every host, with paths, listed domains and a wildcard; on three hosts
    Domains {
        /// Also certify 5,000 names, measure the idle daemons, restore a backup and join a host
        #[arg(long)]
        full: bool,
    },
    /// Check Debian 13, latency, a slow uplink, ufw, curl and Chromium, and deploy with all of them; on three hosts
    Realistic,
    /// Visit a site with curl and Chromium over a slow link: crashes, uploads, names, logs and ports; on one host
    Sites,
    /// Drain, crash, hang and reboot hosts, and fail their database, while visitors keep coming; on three hosts
    Failover {
        /// Play only these cases, separated by commas
        #[arg(long, value_delimiter = ',')]
        case: Vec<FailoverCase>,
    },
    /// Adopt another user's VM and a unit, allow a low port, and crash at boot; on two hosts
    Takeover,
    /// Misconfigure one host, and check that the audit finds each exposure
    Audit,
    /// Fetch a crash dump, drain the leader, and measure the disks after a hundred rollouts
    Servicing,
    /// Measure what idle daemons use with one app behind the proxy; on three hosts
    Idle {
        /// Length of the measurement in minutes
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
        minutes: u64,
    },
    /// Play faults and operator commands drawn from a seed
    Walk {
        /// Length of the walk in minutes
        #[arg(long, default_value_t = 10)]
        minutes: u64,
        /// Seed of the walk [default: another one each time]
        #[arg(long)]
        seed: Option<u64>,
        /// Play only this leg
        #[arg(long)]
        leg: Option<u64>,
        /// Version that every host runs at the start
        #[arg(long, default_value = "0.1.0")]
        from: String,
    },
}

impl Scene {
    /// Whether it also works on a cluster that another scene has formed.
    pub(crate) const fn can_follow(&self) -> bool {
        matches!(self, Self::Proxy { .. } | Self::Throughput | Self::Https { .. })
    }

    /// These leave a cluster whose ports 80 and 443 belong to the proxy.
    pub(crate) const fn uses_proxied_app(&self) -> bool {
        self.can_follow()
            || matches!(
                self,
                Self::Idle { .. }
                    | Self::Realistic
                    | Self::Sites
                    | Self::Domains { .. }
                    | Self::Failover { .. }
            )
    }
}
