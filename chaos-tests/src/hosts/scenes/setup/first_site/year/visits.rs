//! Visitors who keep coming to some hosts while the operator works on another.

use super::super::user::User;
use futures::future::join_all;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Visits {
    pub(super) sent: u64,
    pub(super) errors: Vec<String>,
}

impl Visits {
    /// Requests the front page over HTTPS from each of these hosts until `work` is done.
    pub(super) async fn during(
        &mut self,
        visitor: &User,
        hosts: &[u8],
        work: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let done = CancellationToken::new();
        let working = async {
            let _ends_the_visits = done.drop_guard_ref();
            Box::pin(work).await
        };
        let visiting = hosts.iter().map(async |host| {
            let mut own = Self::default();
            while !done.is_cancelled() {
                own.sent += 1;
                if let Err(error) = visitor.visit(*host).await {
                    own.errors.push(format!("n{host}: {error:#}"));
                }
                tokio::time::sleep(INTERVAL).await;
            }
            own
        });
        let (worked, visited) = tokio::join!(working, join_all(visiting));
        for own in visited {
            own.errors.iter().for_each(|error| eprintln!("a visit failed on {error}"));
            self.sent += own.sent;
            self.errors.extend(own.errors);
        }
        worked
    }
}
