//! Runs the query of a Prometheus check.

use crate::health::probe::innermost;
use crate::http_client;
use relupd_core::chain;
use relupd_core::gates::{Narrowed, evaluate};
use relupd_core::spec::{NodeVariables, PrometheusCheck};
use relupd_core::state::rollout::finding::QueryResult;
use reqwest::Client;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_BODY: usize = 1 << 20;

pub(super) struct Query<'c> {
    check: &'c PrometheusCheck,
    /// The client, the endpoint and the expression, or why the check cannot run on this node.
    request: Result<(Client, String, String), String>,
}

impl<'c> Query<'c> {
    /// Unlike a health check, it verifies the server's certificate, with the host's CAs.
    pub(super) fn new(check: &'c PrometheusCheck, node: &NodeVariables) -> Self {
        let request = check.on(node).map_err(|error| chain(&error)).and_then(|(url, query)| {
            let client = http_client::verifying()
                .no_proxy()
                .timeout(TIMEOUT)
                .build()
                .map_err(|error| innermost(&error))?;
            Ok((client, format!("{}/api/v1/query", url.trim_end_matches('/')), query))
        });
        Self { check, request }
    }

    /// `elapsed` is the time since the upgrade.
    pub(super) async fn run(&self, elapsed: Duration, progress_deadline: Duration) -> QueryResult {
        let result = async {
            let (_, _, query) = self.request.as_ref()?;
            let (narrowed, mut responses) = (Narrowed::new(query, elapsed, progress_deadline), Vec::new());
            let queries: Vec<&String> = narrowed.iter().flat_map(Narrowed::queries).collect();
            for query in queries {
                responses.push(self.get(query).await?);
            }
            Ok::<_, String>(evaluate(self.check, narrowed.as_ref(), &responses))
        };
        result.await.unwrap_or_else(|reason| QueryResult::Unknown { reason })
    }

    async fn get(&self, query: &str) -> Result<(u16, Vec<u8>), String> {
        let (client, endpoint, _) = self.request.as_ref()?;
        let failed = |error: reqwest::Error| format!("GET {endpoint}: {}", innermost(&error));
        let mut response = client.get(endpoint).query(&[("query", query)]).send().await.map_err(failed)?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            body.extend_from_slice(&chunk);
            if body.len() > MAX_BODY {
                return Err("the query returned too many series; aggregate them, e.g. with `max`".to_owned());
            }
        }
        Ok((response.status().as_u16(), body))
    }
}
