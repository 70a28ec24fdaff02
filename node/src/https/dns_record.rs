//! Finds the TXT record that proves a wildcard, and waits until a CA can see it.

use futures::future::join_all;
use hickory_resolver::config::{NameServerConfig, ResolverConfig};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::{RData, RecordType};
use hickory_resolver::{ResolverBuilder, TokioResolver};
use relupd_core::{Message, duration, message};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const PATIENCE: Duration = Duration::from_mins(5);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_ALIASES: usize = 8;

pub(super) struct DnsRecord {
    /// With a final dot.
    pub(super) name: String,
    /// The host's own.
    resolver: TokioResolver,
}

impl DnsRecord {
    /// Follows aliases, so that the program needs rights only in the zone to which they point.
    pub(super) async fn of_wildcard(wildcard: &str) -> Result<Self, Message> {
        let resolver = TokioResolver::builder_tokio().and_then(without_cache);
        let resolver = resolver.map_err(|error| message!("cannot use /etc/resolv.conf: {error}"))?;
        let mut name = format!("_acme-challenge.{}.", wildcard.trim_start_matches("*."));
        for _ in 0..MAX_ALIASES {
            let found = records(&resolver, &name, RecordType::CNAME).await.unwrap_or_default();
            let Some(RData::CNAME(target)) = found.first() else { break };
            name = target.0.to_ascii();
        }
        Ok(Self { name, resolver })
    }

    /// A CA asks the zone's own servers. The host's resolver would also remember that the record was missing.
    pub(super) async fn wait_for(&self, value: &str) -> Result<(), Message> {
        let waiting = async {
            let servers = self.servers_of_zone().await;
            while !self.is_visible(&servers, value).await {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(PATIENCE, waiting).await.map_err(|_| {
            message!(
                "the TXT record {} is not visible {} after `dns_command` has exited", self.name, duration::format(PATIENCE);
                hint: "check that the program sets that record, in the zone that the public sees"
            )
        })
    }

    /// Servers that do not respond are left out. If none does, as behind a firewall, the host's resolver decides.
    async fn is_visible(&self, servers: &[TokioResolver], value: &str) -> bool {
        let has_value =
            async |server| {
                let found = records(server, &self.name, RecordType::TXT).await.ok()?;
                Some(found.iter().any(
                    |data| matches!(data, RData::TXT(text) if text.txt_data.concat() == value.as_bytes()),
                ))
            };
        let answers = Vec::from_iter(join_all(servers.iter().map(has_value)).await.into_iter().flatten());
        if answers.is_empty() {
            return has_value(&self.resolver).await == Some(true);
        }
        answers.into_iter().all(|has_it| has_it)
    }

    async fn servers_of_zone(&self) -> Vec<TokioResolver> {
        let mut zone = self.name.as_str();
        let mut found = Vec::new();
        // A top-level domain is nobody's own zone.
        while found.is_empty() && zone.matches('.').count() > 1 {
            found = records(&self.resolver, zone, RecordType::NS).await.unwrap_or_default();
            zone = zone.split_once('.').map_or("", |(_, parent)| parent);
        }
        let mut servers = Vec::new();
        for data in found {
            if let RData::NS(server) = data
                && let Ok(addresses) = self.resolver.lookup_ip(server.0).await
            {
                let config = ResolverConfig::from_name_servers(
                    addresses.iter().map(NameServerConfig::udp_and_tcp).collect(),
                );
                servers.extend(without_cache(TokioResolver::builder_with_config(
                    config,
                    TokioRuntimeProvider::default(),
                )));
            }
        }
        servers
    }
}

fn without_cache(mut builder: ResolverBuilder<TokioRuntimeProvider>) -> Result<TokioResolver, NetError> {
    builder.options_mut().cache_size = 0;
    builder.options_mut().timeout = QUERY_TIMEOUT;
    builder.build()
}

/// The records of this type. Empty if the server says that there are none.
async fn records(resolver: &TokioResolver, name: &str, kind: RecordType) -> Result<Vec<RData>, NetError> {
    match resolver.lookup(name, kind).await {
        Ok(found) => {
            let of_kind = found.answers().iter().filter(|record| record.record_type() == kind);
            Ok(of_kind.map(|record| record.data.clone()).collect())
        }
        Err(error) if error.is_no_records_found() => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}
